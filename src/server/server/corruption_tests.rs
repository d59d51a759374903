//! Tests of members whose states or quotas differ: which member the alarm names, which member
//! stops, and which refuses to start.

use std::time::Duration;

use futures_util::future::try_join_all;
use kvorum_member::error::Error;
use kvorum_member::mvcc::{Revision, Store};
use kvorum_member::pb::etcdserverpb::alarm_request::AlarmAction;
use kvorum_member::pb::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, CompactionRequest, HashKvRequest, LeaseGrantRequest,
    LeaseRevokeRequest, MemberAddRequest, PutRequest,
};
use kvorum_member::pb::kvorumpb::Command;
use kvorum_member::pb::kvorumpb::command::Request;
use kvorum_member::pb::mvccpb::KeyValue;
use kvorum_member::runtime::fatal::Fatal;
use kvorum_member::state::Effects;
use prost::Message as _;
use test_support::ports::free_port;
use tokio::time::{sleep, timeout};

use super::{Server, StartError};
use crate::config::{ClusterState, Config, Gate, Url};

/// Time limit for steps that hang. It is far longer than any step takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// So long that a busy machine causes no election. The timeouts of requests and of calls between members grow with it.
/// A start and a closed connection to the leader do not wait for it.
const ELECTION_TIMEOUT_MS: u64 = 10_000;
/// With this election timeout, a starting member waits for answers about its alarm for longer than [`WAIT_TIMEOUT`].
const LONGEST_ELECTION_TIMEOUT_MS: u64 = 50_000;

/// Configurations for the members of a new cluster, in memory unless directories are set.
pub(super) fn configs(count: usize) -> Vec<Config> {
    let url = |_| -> Url { format!("http://127.0.0.1:{}", free_port()).parse().unwrap() };
    let peers: Vec<Url> = (0..count).map(url).collect();
    let cluster: std::collections::BTreeMap<String, Vec<Url>> = peers
        .iter()
        .enumerate()
        .map(|(number, url)| (format!("m{number}"), vec![url.clone()]))
        .collect();
    let config = |(number, peer): (usize, &Url)| Config {
        name: format!("m{number}"),
        listen_peer_urls: vec![peer.clone()],
        initial_advertise_peer_urls: vec![peer.clone()],
        initial_cluster: cluster.clone().into_iter().collect(),
        election_timeout: ELECTION_TIMEOUT_MS,
        ..Config::in_memory()
    };
    peers.iter().enumerate().map(config).collect()
}

pub(super) async fn start(configs: &[Config]) -> Vec<Server> {
    // The others may wait for a member that failed, so report its error at once.
    let starting = try_join_all(configs.iter().map(|config| Server::start(config.clone())));
    timeout(WAIT_TIMEOUT, starting).await.expect("in time").expect("started")
}

/// [`Server::shutdown`] without the wait for a new leader, which takes an election timeout if there is no successor.
pub(super) async fn shut_down(server: Server) -> Result<(), Fatal> {
    server.engine().shared().published.set_stopped();
    server.shutdown().await
}

pub(super) async fn put(server: &Server, key: &str) -> Result<(), Error> {
    let request = PutRequest { key: key.to_owned().into(), ..PutRequest::default() };
    server.engine().put(request).await.map(drop)
}

/// Makes one member apply a command that was never committed.
async fn plant(server: &Server) {
    server.engine().linearizable_barrier().await.expect("it has a leader");
    let mut state = server.engine().shared().state.write();
    let put = PutRequest { key: "planted".into(), ..PutRequest::default() };
    let command = Command { request: Some(Request::Put(put)), ..Command::default() };
    let applied = state.applied();
    state.apply(applied, command, &mut Effects::default()).expect("applied");
}

/// The next entry makes a planted difference visible to the others. If the members have written an
/// entry of their own meanwhile, the alarm may refuse this write.
async fn reveal(server: &Server) {
    let written = put(server, "after").await;
    assert!(matches!(written, Ok(()) | Err(Error::Corrupt)), "{written:?}");
}

/// Changes the value of the only key, "before", as if memory had been corrupted.
async fn tamper(server: &Server) {
    server.engine().linearizable_barrier().await.expect("it has a leader");
    let mut state = server.engine().shared().state.write();
    let revision = Revision { main: 2, sub: 0 };
    let kv = KeyValue {
        key: "before".into(),
        value: "tampered".into(),
        create_revision: revision.main,
        mod_revision: revision.main,
        version: 1,
        lease: 0,
    };
    let record = (revision, false, kv.encode_to_vec().into());
    let (newest, compacted) = (state.store().revision(), state.store().compact_revision());
    assert_eq!(newest, revision.main);
    *state.store_mut() = Store::restore(vec![record], newest, compacted).expect("a store");
}

async fn wait_for_alarm(server: &Server, member_id: u64) {
    let wanted = AlarmMember { member_id, alarm: AlarmType::Corrupt as i32 };
    let raised = async {
        while !server.engine().alarms().contains(&wanted) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    let alarms = || server.engine().alarms();
    assert!(timeout(WAIT_TIMEOUT, raised).await.is_ok(), "no alarm: {:?}", alarms());
}

pub(super) fn leader(servers: &[Server]) -> usize {
    let is_leader = |server: &Server| server.engine().raft_status().is_leader;
    servers.iter().position(is_leader).expect("a leader")
}

/// Makes one of three members differ. The alarm must name it, it must stop, and the others must
/// continue.
async fn one_of_three(configs: &[Config], pick: impl Fn(usize) -> usize) {
    let servers = start(configs).await;
    put(&servers[0], "before").await.unwrap();
    let bad = pick(leader(&servers));
    plant(&servers[bad]).await;
    let good = (bad + 1) % 3;
    reveal(&servers[good]).await;
    let id = servers[bad].engine().member_id();
    for server in servers.iter().filter(|server| server.engine().member_id() != id) {
        wait_for_alarm(server, id).await;
        assert!(server.engine().serializable_check().is_ok());
        assert_eq!(server.engine().alarms().len(), 1);
    }
    let fatal = timeout(WAIT_TIMEOUT, servers[bad].wait_for_failure()).await.expect("it stops");
    let fatal = fatal.to_string();
    assert!(fatal.starts_with("self-check: ") && fatal.contains(&format!("{id:x}")), "{fatal}");
    assert_eq!(servers[bad].engine().serializable_check(), Err(Error::Stopped));
    // An election counts ticks, so on a busy machine it can take longer than a request may.
    let mut role = servers[good].engine().shared().published.role.subscribe();
    let has_good_leader = role.wait_for(|role| role.has_leader() && role.leader != id);
    timeout(WAIT_TIMEOUT, has_good_leader).await.expect("the others have a leader").unwrap();
    assert_eq!(put(&servers[good], "refused").await, Err(Error::Corrupt));
    for server in servers {
        let is_bad = server.engine().member_id() == id;
        assert_eq!(shut_down(server).await.is_err(), is_bad);
    }
}

// etcd #13839: proposals carry no hash of the state.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_differs_is_named_and_stops() {
    one_of_three(&configs(3), |leader| (leader + 1) % 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_differs_is_named_and_stops() {
    let mut configs = configs(3);
    for config in &mut configs {
        // The leader's connections stay open after it has stopped, so the others wait for this timeout.
        config.election_timeout = 3_000;
    }
    one_of_three(&configs, |leader| leader).await;
}

/// Configurations with one data directory each.
fn on_disk(count: usize) -> (Vec<tempfile::TempDir>, Vec<Config>) {
    let directories: Vec<_> = (0..count).map(|_| tempfile::tempdir().unwrap()).collect();
    let mut configs = configs(count);
    for (config, directory) in configs.iter_mut().zip(&directories) {
        config.in_memory = false;
        config.data_dir = directory.path().to_owned();
    }
    (directories, configs)
}

async fn set_alarm(server: &Server, member_id: u64, action: AlarmAction) {
    let alarm = AlarmType::Corrupt as i32;
    let request = AlarmRequest { action: action as i32, member_id, alarm };
    server.engine().alarm(request).await.expect("the alarm is set");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_alarm_alone_stops_nobody_also_after_a_restart() {
    let (_directories, configs) = on_disk(3);
    let mut servers = start(&configs).await;
    put(&servers[0], "before").await.unwrap();
    let compaction = CompactionRequest { revision: 2, physical: true };
    servers[0].engine().compact(compaction).await.unwrap();
    // If these members stopped, no client could disarm the alarms.
    let named = [servers[0].engine().member_id(), servers[1].engine().member_id()];
    for member in named {
        set_alarm(&servers[2], member, AlarmAction::Activate).await;
    }
    servers.remove(0).shutdown().await.expect("it did not stop by itself");
    let again = timeout(WAIT_TIMEOUT, Server::start(configs[0].clone())).await.expect("in time");
    servers.push(again.expect("it holds what the others hold"));
    assert_eq!(put(&servers[0], "refused").await, Err(Error::Corrupt));
    for member in named {
        set_alarm(&servers[2], member, AlarmAction::Deactivate).await;
    }
    put(&servers[2], "after").await.expect("the alarms are disarmed");
    for server in servers {
        shut_down(server).await.expect("it did not stop by itself");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_differs_on_disk_does_not_serve_again() {
    let (_directories, configs) = on_disk(3);
    let mut servers = start(&configs).await;
    put(&servers[0], "before").await.unwrap();
    plant(&servers[2]).await;
    servers[2].engine().defragment().await.expect("it is in the checkpoint");
    reveal(&servers[0]).await;
    let bad = servers.pop().unwrap();
    wait_for_alarm(&servers[0], bad.engine().member_id()).await;
    timeout(WAIT_TIMEOUT, bad.wait_for_failure()).await.expect("it stops");
    bad.shutdown().await.expect_err("it says why it stopped");
    let config = Config { election_timeout: LONGEST_ELECTION_TIMEOUT_MS, ..configs[2].clone() };
    for _ in 0..2 {
        // It does not wait for further answers.
        let started = timeout(WAIT_TIMEOUT, Server::start(config.clone())).await;
        let refused = started.expect("in time").expect_err("it does not serve").to_string();
        assert!(refused.starts_with("self-check: "), "{refused}");
    }
    for server in servers {
        shut_down(server).await.expect("the others go on");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_that_differ_none_is_named() {
    let servers = start(&configs(2)).await;
    plant(&servers[1]).await;
    reveal(&servers[0]).await;
    for server in &servers {
        wait_for_alarm(server, 0).await;
    }
    assert_eq!(put(&servers[0], "refused").await, Err(Error::Corrupt));
    for server in servers {
        shut_down(server).await.expect("it goes on");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn data_that_changed_in_memory_is_found_by_the_periodic_check() {
    let mut configs = configs(3);
    for config in &mut configs {
        config.corrupt_check_time = Duration::from_millis(300);
    }
    let servers = start(&configs).await;
    put(&servers[0], "before").await.unwrap();
    let bad = (leader(&servers) + 1) % 3;
    tamper(&servers[bad]).await;
    let id = servers[bad].engine().member_id();
    wait_for_alarm(&servers[(bad + 1) % 3], id).await;
    timeout(WAIT_TIMEOUT, servers[bad].wait_for_failure()).await.expect("it stops");
    for server in servers {
        let _ = shut_down(server).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn compactions_are_compared() {
    let mut configs = configs(3);
    for config in &mut configs {
        config.feature_gates.set(Gate::CompactHashCheck, true);
        config.compact_hash_check_time = Duration::from_millis(300);
    }
    let servers = start(&configs).await;
    put(&servers[0], "before").await.unwrap();
    let bad = (leader(&servers) + 1) % 3;
    tamper(&servers[bad]).await;
    let good = (bad + 1) % 3;
    put(&servers[good], "after").await.unwrap();
    let compaction = CompactionRequest { revision: 3, physical: false };
    servers[good].engine().compact(compaction).await.unwrap();
    wait_for_alarm(&servers[good], servers[bad].engine().member_id()).await;
    for server in servers {
        let _ = shut_down(server).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_compaction_of_a_large_store_is_hashed_only_for_the_gate() {
    for (has_gate, puts, is_hashed) in [(false, 3, true), (false, 5, false), (true, 5, true)] {
        let mut configs = configs(1);
        configs[0].feature_gates.set(Gate::CompactHashCheck, has_gate);
        let server = start(&configs).await.remove(0);
        for key in 0..puts {
            server.client().put(key.to_string(), vec![7; 1 << 20]).await.unwrap();
        }
        let revision = puts + 1;
        server.engine().compact(CompactionRequest { revision, physical: true }).await.unwrap();
        let hash = server.engine().hash_kv(HashKvRequest { revision }).await.unwrap();
        // The hash of a compaction begins at the compaction before it.
        assert_eq!(
            hash.compact_revision,
            if is_hashed { -1 } else { revision },
            "{has_gate} {puts}"
        );
        let _ = shut_down(server).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_whose_data_differs_does_not_start() {
    let (_directories, mut configs) = on_disk(3);
    for config in &mut configs {
        config.feature_gates.set(Gate::InitialCorruptCheck, true);
    }
    let mut servers = start(&configs).await;
    let last = servers.pop().unwrap();
    put(&last, "before").await.unwrap();
    // The log stores the commit index only with the next append.
    for _ in 0..2 {
        last.engine().lease_grant(LeaseGrantRequest { ttl: 1000, id: 0 }).await.unwrap();
    }
    last.shutdown().await.unwrap();
    let last = Server::start(configs[2].clone()).await.expect("it has what the others have");
    // Change the data of the members that will be asked.
    for server in &servers {
        tamper(server).await;
    }
    last.shutdown().await.unwrap();
    let refused = Server::start(configs[2].clone()).await.expect_err("it does not start");
    assert!(matches!(refused, StartError::Inconsistent(_)), "{refused}");
    assert!(refused.to_string().contains(" found data inconsistency with peers"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn who_does_not_answer_is_not_counted_as_compared() {
    let mut servers = start(&configs(3)).await;
    put(&servers[0], "before").await.unwrap();
    let last = servers.pop().unwrap();
    let compared = async || last.engine().check_initially().await.expect("nobody differs");
    let all = async {
        // A member may still lag behind.
        while compared().await < 2 {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(WAIT_TIMEOUT, all).await.expect("both answer");
    for server in servers {
        shut_down(server).await.expect("stopped");
    }
    assert_eq!(compared().await, 0);
    shut_down(last).await.expect("stopped");
}

/// Each member checks requests against its own quota, but the alarm applies to all members.
#[tokio::test(flavor = "multi_thread")]
async fn a_quota_that_one_member_has_reached_refuses_writes_at_all() {
    let mut configs = configs(3);
    configs[1].quota_backend_bytes = 600;
    let servers = start(&configs).await;
    put(&servers[0], "by another").await.expect("it has room");
    let request =
        PutRequest { key: "k".into(), value: vec![0; 1000].into(), ..PutRequest::default() };
    let refused = servers[1].engine().put(request).await;
    assert_eq!(refused.err(), Some(Error::NoSpace));
    for server in &servers {
        assert_eq!(put(server, "refused").await, Err(Error::NoSpace));
    }
    for server in servers {
        shut_down(server).await.expect("stopped");
    }
}

/// Checks that both members have the same applied index and the same rolling hash.
async fn assert_alike(one: &Server, other: &Server) {
    let at = |server: &Server| {
        let state = server.engine().shared().state.blocking_read();
        (state.applied(), state.rolling_hash())
    };
    let alike = async {
        while at(one).0 != at(other).0 {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(WAIT_TIMEOUT, alike).await.expect("they come to the same index");
    assert_eq!(at(one), at(other));
    assert_ne!(at(one).1, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rolling_hash_survives_a_snapshot_and_restarts() {
    let (_directories, mut configs) = on_disk(2);
    for config in &mut configs {
        config.snapshot_count = 20;
    }
    configs[0].initial_cluster.remove("m1");
    configs[1].initial_cluster_state = ClusterState::Existing;
    let first = Server::start(configs[0].clone()).await.expect("started");
    let lease = LeaseGrantRequest { ttl: 1000, id: 7 };
    first.engine().lease_grant(lease).await.unwrap();
    for number in 0..100 {
        put(&first, &format!("key {}", number % 10)).await.unwrap();
    }
    let compaction = CompactionRequest { revision: 50, physical: true };
    first.engine().compact(compaction).await.unwrap();
    let url = configs[1].listen_peer_urls[0].as_str().to_owned();
    let learner = MemberAddRequest { peer_ur_ls: vec![url], is_learner: true };
    first.engine().member_add(learner).await.unwrap();

    let second = Server::start(configs[1].clone()).await.expect("joined");
    assert_alike(&first, &second).await;
    first.engine().lease_revoke(LeaseRevokeRequest { id: 7 }).await.unwrap();
    second.shutdown().await.unwrap();
    for number in 0..30 {
        put(&first, &format!("key {number}")).await.unwrap();
    }
    let second = Server::start(configs[1].clone()).await.expect("started again");
    assert_alike(&first, &second).await;
    shut_down(first).await.unwrap();
    let first = Server::start(configs[0].clone()).await.expect("started again");
    put(&first, "after").await.unwrap();
    assert_alike(&first, &second).await;
    assert!(first.engine().alarms().is_empty());
    for server in [first, second] {
        shut_down(server).await.expect("nobody was accused");
    }
}
