//! Tests that membership changes are checked against the current state of the cluster, and that a health check notices
//! a cluster that cannot commit.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_member::error::Error;
use kvorum_member::os::faults::Faults;
use kvorum_member::pb::etcdserverpb::{
    MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest,
};
use kvorum_member::state::reconfig::HEALTHY_AFTER;
use test_support::ports::free_port;
use tokio::time::{sleep, timeout};

use super::corruption_tests::{configs, put, shut_down, start};
use super::{Hooks, OpenSockets, Server, Start};
use crate::config::{ClusterState, Config};

/// Time limit for steps that hang. It is far longer than any step takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Long enough for a call to return, if it wrongly does not wait.
const A_WHILE: Duration = Duration::from_millis(300);

async fn until(condition: impl AsyncFn() -> bool) {
    let met = async {
        while !condition().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(WAIT_TIMEOUT, met).await.expect("in time");
}

/// Starts three members, and waits until their connections are old enough for a change. The leader comes first.
async fn healthy_three() -> Vec<Server> {
    let patient = |config| Config {
        raft_read_timeout: WAIT_TIMEOUT,
        raft_write_timeout: WAIT_TIMEOUT,
        ..config
    };
    let mut servers = start(&configs(3).into_iter().map(patient).collect::<Vec<_>>()).await;
    for server in &servers {
        let engine = server.engine();
        for other in servers.iter().map(id_of).filter(|id| *id != id_of(server)) {
            let age = || engine.peers().active_since(other).map(|since| since.elapsed());
            until(async || age().is_some_and(|age| age > HEALTHY_AFTER)).await;
        }
        engine.linearizable_barrier().await.unwrap();
    }
    servers.sort_by_key(|server| !server.engine().raft_status().is_leader);
    servers
}

async fn shut_all_down(servers: impl IntoIterator<Item = Server>) {
    // A removed member reports its removal as an error.
    join_all(servers.into_iter().map(shut_down)).await;
}

fn id_of(server: &Server) -> u64 {
    server.engine().member_id()
}

/// Adds a member that never runs.
async fn add(server: &Server, is_learner: bool) -> Result<u64, Error> {
    let peer_ur_ls = vec![format!("http://127.0.0.1:{}", free_port())];
    let added = server.engine().member_add(MemberAddRequest { peer_ur_ls, is_learner }).await?;
    Ok(added.member.unwrap().id)
}

async fn remove(server: &Server, id: u64) -> Result<(), Error> {
    server.engine().member_remove(MemberRemoveRequest { id }).await.map(drop)
}

async fn promote(server: &Server, id: u64) -> Result<(), Error> {
    server.engine().member_promote(MemberPromoteRequest { id }).await.map(drop)
}

fn errors<T>(results: Vec<Result<T, Error>>) -> Vec<Error> {
    results.into_iter().filter_map(Result::err).collect()
}

/// Three running members are a quorum of five voters, but not of six.
#[tokio::test]
async fn parallel_additions_are_accepted_as_long_as_they_leave_a_quorum() {
    let through = async |members: [usize; 3]| {
        let servers = healthy_three().await;
        let results = join_all(members.map(|member| add(&servers[member], false))).await;
        assert_eq!(errors(results), [Error::NotEnoughStartedMembers], "through {members:?}");
        put(&servers[0], "key").await.unwrap();
        shut_all_down(servers).await;
    };
    join_all([[0, 0, 0], [1, 1, 1], [0, 1, 2]].map(through)).await;
}

#[tokio::test]
async fn parallel_removals_are_accepted_as_long_as_they_leave_a_quorum() {
    let remove_followers = async |has_unstarted_voter: bool| {
        let servers = healthy_three().await;
        if has_unstarted_voter {
            add(&servers[0], false).await.unwrap();
        }
        let removals = servers[1..].iter().map(|follower| remove(&servers[0], id_of(follower)));
        let errors = errors(join_all(removals).await);
        put(&servers[0], "key").await.unwrap();
        shut_all_down(servers).await;
        errors
    };
    let errors = join_all([true, false].map(remove_followers)).await;
    assert_eq!(errors, [vec![Error::NotEnoughStartedMembers], vec![]]);
}

/// No change is pending at the leader, so only the index of the check shows that it is void.
#[tokio::test]
async fn a_follower_that_has_yet_to_apply_a_change_gets_no_further_one_accepted() {
    let servers = healthy_three().await;
    let (leader, follower) = (&servers[0], &servers[1]);
    add(follower, false).await.unwrap();
    {
        let blocks_apply = follower.engine().shared().state.write();
        add(leader, false).await.unwrap();
        let mut adding = std::pin::pin!(add(follower, false));
        timeout(A_WHILE, &mut adding).await.expect_err("it waits for the other change");
        drop(blocks_apply);
        assert_eq!(adding.await, Err(Error::NotEnoughStartedMembers));
    }
    put(leader, "key").await.unwrap();
    shut_all_down(servers).await;
}

/// A leader, and a learner that is ready.
struct Pair {
    leader: Server,
    learner: Server,
    faults: Faults,
}

impl Pair {
    async fn start(heartbeat_interval: u64, election_timeout: u64) -> Pair {
        let mut configs = configs(2);
        for config in &mut configs {
            config.heartbeat_interval = heartbeat_interval;
            config.election_timeout = election_timeout;
        }
        let mut second = configs.remove(1);
        configs[0].initial_cluster.remove("m1");
        let leader = start(&configs).await.remove(0);
        let peer_ur_ls = vec![second.initial_advertise_peer_urls[0].to_string()];
        leader
            .engine()
            .member_add(MemberAddRequest { peer_ur_ls, is_learner: true })
            .await
            .unwrap();

        let faults = Faults::default();
        second.initial_cluster_state = ClusterState::Existing;
        let hooks = Hooks {
            policies: Arc::default(),
            faults: faults.clone(),
            wire: Arc::new(|_, connecting| connecting),
            layer: Arc::new(|services| services),
        };
        let learner = Server::start_with(second, OpenSockets::default(), Start::InTest(hooks));
        let learner = learner.await.unwrap();
        timeout(WAIT_TIMEOUT, learner.ready()).await.expect("in time").unwrap();
        Pair { leader, learner, faults }
    }

    /// Blocks the learner's disk, or lets it work again.
    fn set_disk_blocked(&self, is_blocked: bool) {
        self.faults.disk.set_sync_delay(if is_blocked {
            10 * WAIT_TIMEOUT
        } else {
            Duration::ZERO
        });
        self.faults.gate.wake();
    }

    /// Writes far more than a tenth of the log, and waits until the learner has applied it.
    async fn write_much(&self) {
        for _ in 0..20 {
            put(&self.leader, "key").await.unwrap();
        }
        self.learner.engine().linearizable_barrier().await.unwrap();
    }

    async fn promote(&self) -> Result<(), Error> {
        promote(&self.leader, id_of(&self.learner)).await
    }

    async fn shut_down(self) {
        shut_all_down([self.leader, self.learner]).await;
    }
}

#[tokio::test]
async fn a_ready_learner_is_promoted_before_the_next_tick() {
    let pair = Pair::start(2000, 10_000).await;
    pair.write_much().await;
    pair.promote().await.unwrap();
    pair.shut_down().await;
}

#[tokio::test]
async fn a_promotion_waits_for_the_sync_of_entries_that_the_learner_has_applied() {
    let pair = Pair::start(100, 10_000).await;
    pair.set_disk_blocked(true);
    pair.write_much().await;
    {
        let mut promoting = std::pin::pin!(pair.promote());
        timeout(A_WHILE, &mut promoting).await.expect_err("it waits for the disk");
        pair.set_disk_blocked(false);
        promoting.await.unwrap();
    }
    pair.shut_down().await;
}

#[tokio::test]
async fn a_learner_whose_disk_hangs_is_not_promoted() {
    let pair = Pair::start(100, 1000).await;
    pair.set_disk_blocked(true);
    pair.write_much().await;
    assert_eq!(pair.promote().await, Err(Error::LearnerNotReady));
    pair.set_disk_blocked(false);
    pair.shut_down().await;
}

#[tokio::test]
async fn a_learner_that_never_ran_is_not_promoted() {
    let servers = start(&configs(1)).await;
    let id = add(&servers[0], true).await.unwrap();
    assert_eq!(promote(&servers[0], id).await, Err(Error::LearnerNotReady));
    shut_all_down(servers).await;
}

#[tokio::test]
async fn a_member_is_unhealthy_while_a_hung_disk_lets_all_writes_time_out() {
    let pair = Pair::start(100, 1000).await;
    let servers = [&pair.leader, &pair.learner];
    for server in servers {
        server.engine().shared().policies.keep_leader.set(true);
    }
    until(async || pair.promote().await.is_ok()).await;
    put(&pair.learner, "key").await.unwrap();

    pair.set_disk_blocked(true);
    {
        let mut writing = std::pin::pin!(put(&pair.leader, "key"));
        timeout(A_WHILE, &mut writing).await.expect_err("it waits for the disk");
        pair.leader.engine().health_barrier().await.expect("the disk may only be slow");
    }
    for server in servers {
        until(async || server.engine().health_barrier().await.is_err()).await;
        server.engine().linearizable_barrier().await.expect("reads need no disk");
    }

    pair.set_disk_blocked(false);
    put(&pair.leader, "key").await.unwrap();
    for server in servers {
        server.engine().health_barrier().await.unwrap();
    }
    pair.shut_down().await;
}
