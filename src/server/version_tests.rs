//! Tests of what the leader does about the cluster version without a request of a client. They plant
//! states that only members of other versions could leave behind.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Server;
use super::corruption_tests::{configs, leader, put, shut_down, start};
use crate::config::Config;
use crate::error::Error;
use crate::pb::etcdserverpb::DowngradeRequest;
use crate::pb::etcdserverpb::downgrade_request::DowngradeAction;
use crate::pb::kvorumpb::VersionsSet;
use crate::state::{Response, StateMachine};

/// Time limit for steps that hang. It is far longer than any step takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Sets the cluster version and the target of a downgrade on one member only.
fn plant(server: &Server, cluster: &str, target: &str) {
    let mut state = server.engine().state().write();
    let index = state.applied().index;
    let (cluster_version, downgrade_target) = (cluster.to_owned(), target.to_owned());
    let versions = VersionsSet { cluster_version, downgrade_target, decided_at: index };
    assert_eq!(state.set_versions(index, versions), Response::Done);
}

async fn reaches(server: &Server, what: &str, condition: impl Fn(&StateMachine) -> bool) {
    let reached = async {
        while !condition(&server.engine().state().blocking_read()) {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(WAIT_TIMEOUT, reached).await.expect(what);
}

async fn downgrade(server: &Server, action: DowngradeAction) -> Result<String, Error> {
    let request = DowngradeRequest { action: action.into(), version: "3.6".to_owned() };
    Ok(server.engine().downgrade(request).await?.version)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_ends_a_complete_downgrade_and_follows_an_update() {
    let downgrade_check_time = Duration::from_millis(10);
    let server = Server::start(Config { downgrade_check_time, ..Config::in_memory() }).await;
    let server = server.expect("started");
    // All members were replaced by those of this version.
    plant(&server, "3.7.0", "3.7.0");
    reaches(&server, "the end", |state| state.downgrade_target().is_none()).await;
    // All members were updated to this version.
    plant(&server, "3.6.0", "");
    reaches(&server, "the rise", |state| state.cluster_version() == "3.7.0").await;
    server.shutdown().await.expect("stopped");
}

/// A member that ran an earlier kvorum has ignored that a downgrade was enabled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_missed_a_downgrade_learn_of_it() {
    let servers = start(&configs(3)).await;
    for is_leader in [false, true] {
        // The versions are planted as of this entry, which all members must have applied.
        put(&servers[0], "key").await.expect("stored");
        for server in &servers {
            server.engine().linearizable_barrier().await.expect("a leader");
        }
        let leader = leader(&servers);
        let missed = if is_leader { leader } else { (leader + 1) % servers.len() };
        for (index, server) in servers.iter().enumerate() {
            if index != missed {
                plant(server, "3.7.0", "3.6.0");
            }
        }
        let is_lowered = |state: &StateMachine| {
            (state.cluster_version(), state.downgrade_target()) == ("3.6.0", Some("3.6.0"))
        };
        for server in &servers {
            reaches(server, "the downgrade", is_lowered).await;
        }
        let cancelled = downgrade(&servers[missed], DowngradeAction::Cancel).await;
        assert_eq!(cancelled.as_deref(), Ok("3.6"));
        let is_raised = |state: &StateMachine| {
            (state.cluster_version(), state.downgrade_target()) == ("3.7.0", None)
        };
        for server in &servers {
            reaches(server, "the end of the downgrade", is_raised).await;
        }
    }
    for server in servers {
        shut_down(server).await.expect("stopped");
    }
}

/// The leader corrects this within a second. A cancel does not wait for that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancel_reaches_members_that_know_more_than_the_one_that_is_asked() {
    let servers = start(&configs(2)).await;
    let asked = (leader(&servers) + 1) % servers.len();
    let other = &servers[leader(&servers)];
    servers[asked].engine().linearizable_barrier().await.expect("a leader");
    plant(other, "3.7.0", "3.6.0");
    downgrade(&servers[asked], DowngradeAction::Cancel).await.expect("cancelled");
    reaches(other, "the cancel", |state| state.downgrade_target().is_none()).await;
    for server in servers {
        shut_down(server).await.expect("stopped");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_downgrade_is_enabled_while_a_member_is_down() {
    let mut servers = start(&configs(3)).await;
    let down = servers.pop().expect("three members");
    down.shutdown().await.expect("stopped");
    downgrade(&servers[0], DowngradeAction::Enable).await.expect("enabled, as in etcd");
    for server in servers {
        shut_down(server).await.expect("stopped");
    }
}
