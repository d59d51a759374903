//! A test cluster whose members are processes. The same tests run with kvorum and with etcd.

use std::path::Path;
use std::time::{Duration, Instant};

use kvorum::client::Event;
use kvorum::pb::etcdserverpb::RangeRequest;
use kvorum::pb::etcdserverpb::kv_client::KvClient;
use kvorum::testing::{Cluster, Error, State};
use serde_json::Value;
use test_common::judge;
use test_support::server::kvorum;
use test_support::wait::{soon, until};
use tokio::time::timeout;

use super::command::processes_with;
use super::soon_gone;

/// Longer than an election takes.
const SILENCE: Duration = Duration::from_millis(600);

/// An election timeout with which a busy machine causes no election.
const STEADY_ELECTION_MS: u64 = 5000;

/// Writes a key on a member. It may have to try again, because leaders change.
async fn put(cluster: &Cluster, member: usize, key: &str) {
    until(&format!("a write of {key}"), async || {
        cluster.client(member).put(key.to_owned(), "value").await.ok()
    })
    .await;
}

/// Whether a member has a key, without asking the others.
async fn has(cluster: &Cluster, member: usize, key: &str) -> bool {
    let read = cluster.client(member).get(key.to_owned()).serializable().await;
    read.is_ok_and(|kv| kv.is_some())
}

async fn arrives(cluster: &Cluster, member: usize, key: &str) {
    until(&format!("{key} on member {member}"), async || {
        has(cluster, member, key).await.then_some(())
    })
    .await;
}

judge::also_with_etcd!(async a_leader_that_fails_is_replaced);
async fn a_leader_that_fails_is_replaced(judges: Option<judge::Judges>) {
    let program = judge::etcd_or_kvorum(judges);
    let cluster = Cluster::builder().program(program).start().await.unwrap();
    let old = cluster.leader().await.unwrap();
    put(&cluster, old, "first").await;
    let channel = cluster.channel(old);

    cluster.kill(old).await.unwrap();
    assert_eq!(cluster.members()[old].state, State::Down);
    let error = cluster.kill(old).await.unwrap_err().to_string();
    assert!(error.contains("is down; restart it first"), "{error}");
    assert_eq!(cluster.client(old).get("first").await.unwrap_err(), kvorum::Error::Stopped);
    let new = cluster.wait_for_leader_other_than(old).await.unwrap();
    put(&cluster, new, "killed").await;
    cluster.restart(old).await.unwrap();
    arrives(&cluster, old, "killed").await;
    // A linearizable read could fail in an election.
    let range = RangeRequest { key: "first".into(), serializable: true, ..RangeRequest::default() };
    let answer = KvClient::new(channel).range(range).await.unwrap().into_inner();
    assert_eq!(answer.count, 1, "the same channel reaches the member again");

    let old = cluster.leader().await.unwrap();
    cluster.pause(old).await.unwrap();
    assert_eq!(cluster.members()[old].state, State::Paused);
    let new = cluster.wait_for_leader_other_than(old).await.unwrap();
    put(&cluster, new, "paused").await;
    cluster.resume(old).await.unwrap();
    arrives(&cluster, old, "paused").await;

    let old = cluster.leader().await.unwrap();
    cluster.isolate(old).await.unwrap();
    let new = cluster.wait_for_leader_other_than(old).await.unwrap();
    put(&cluster, new, "isolated").await;
    tokio::time::sleep(SILENCE / 4).await;
    assert!(!has(&cluster, old, "isolated").await);
    cluster.heal().await.unwrap();
    arrives(&cluster, old, "isolated").await;

    let old = cluster.leader().await.unwrap();
    cluster.stop(old).await.unwrap();
    cluster.wait_for_leader_other_than(old).await.unwrap();
    cluster.restart(old).await.unwrap();
    cluster.shutdown().await.unwrap();
}

judge::also_with_etcd!(async the_network_and_the_members_change);
async fn the_network_and_the_members_change(judges: Option<judge::Judges>) {
    let program = judge::etcd_or_kvorum(judges);
    let builder = Cluster::builder().config(|config| config.election_timeout = STEADY_ELECTION_MS);
    let cluster = builder.program(program).start().await.unwrap();
    // One direction: a member hears nobody, and the others hear it.
    let leader = cluster.leader().await.unwrap();
    let deaf = (leader + 1) % 3;
    for other in (0..3).filter(|other| *other != deaf) {
        cluster.cut(other, deaf).await.unwrap();
    }
    put(&cluster, leader, "cut").await;
    tokio::time::sleep(SILENCE / 4).await;
    assert!(!has(&cluster, deaf, "cut").await);
    cluster.heal().await.unwrap();
    arrives(&cluster, deaf, "cut").await;

    let leader = cluster.leader().await.unwrap();
    let delay = Duration::from_millis(30);
    cluster.delay_network(leader, delay).await.unwrap();
    let began = Instant::now();
    put(&cluster, leader, "delayed").await;
    assert!(began.elapsed() >= 2 * delay, "there and back");
    cluster.heal().await.unwrap();

    let next = (cluster.leader().await.unwrap() + 1) % 3;
    cluster.move_leader(next).await.unwrap();
    assert_eq!(cluster.leader().await.unwrap(), next);
    assert_eq!(cluster.add_member().await.unwrap(), 3);
    arrives(&cluster, 3, "delayed").await;
    cluster.remove_member(next).await.unwrap();
    assert_eq!(cluster.members()[next].state, State::Removed);
    put(&cluster, 3, "removed").await;

    // The client has the same calls as for a member in this process.
    let client = cluster.client(3);
    let mut watcher = client.watch_prefix("lock/").await.unwrap();
    let lease = client.lease_grant(600).await.unwrap();
    client.put("lock/1", "mine").lease(lease.id()).await.unwrap();
    assert!(lease.keep_alive().await.unwrap() > 0);
    assert_eq!(lease.time_to_live().await.unwrap().keys, ["lock/1"]);
    // A watcher that is behind would get both events in one response.
    let put_event = soon("the put", watcher.recv()).await;
    lease.revoke().await.unwrap();
    let events = [put_event, soon("the delete", watcher.recv()).await];
    assert!(matches!(&events[0].as_ref().unwrap().events[..], [Event::Put { .. }]), "{events:?}");
    assert!(matches!(&events[1].as_ref().unwrap().events[..], [Event::Delete { .. }]));
    assert_eq!(client.put("", "value").await.unwrap_err(), kvorum::Error::EmptyKey);

    let hour = Duration::from_secs(3600);
    for error in [
        cluster.delay_disk(3, hour).await,
        cluster.fail_disk(3).await,
        cluster.fill_disk(3).await,
        cluster.advance_clock(hour).await,
    ] {
        let error = error.unwrap_err();
        assert!(matches!(error, Error::NotSimulated { .. }), "{error}");
        assert!(error.to_string().contains("because it runs as a process of its own; "), "{error}");
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_program_that_does_not_start_is_explained() {
    let start = async |program: &Path, name: &'static str| {
        let builder = Cluster::builder().members(1).program(program);
        let builder =
            builder.config(move |config| config.auto_compaction_retention = name.to_owned());
        builder.start().await.map(drop).unwrap_err().to_string()
    };
    let error = start(Path::new("no-such-program"), "").await;
    assert!(error.contains("no such program in PATH"), "{error}");
    let error = start(&kvorum(), "soon").await;
    assert!(error.contains("has exited unexpectedly") && error.contains("soon"), "{error}");
}

#[test]
fn etcds_errors_are_refused_with_a_kvorum_named_etcd() {
    let directory = tempfile::tempdir().unwrap();
    let etcd = directory.path().join("etcd");
    std::os::unix::fs::symlink(kvorum(), &etcd).unwrap();
    let mut command = std::process::Command::new(kvorum());
    command
        .args(["test-cluster", "--errors=etcd", "--schedule=at 0s: heal", "--program"])
        .arg(etcd);
    let output = command.output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("it is kvorum"), "{error}");
}

judge::also_with_etcd!(a_report_names_the_program);
fn a_report_names_the_program(judges: Option<judge::Judges>) {
    let directory = tempfile::tempdir().unwrap();
    let programs = match judges {
        Some(judges) => vec![(Some(judges.etcd), "etcd 3.7.")],
        None => vec![
            (Some(kvorum()), "kvorum "),
            (None, concat!("kvorum ", env!("CARGO_PKG_VERSION"), " in one process")),
        ],
    };
    for (program, title) in programs {
        let mut command = std::process::Command::new(kvorum());
        command.args(["test-cluster", "--schedule=at 100ms: kill leader; end at 1s"]);
        command.arg("--report=report.json").current_dir(directory.path());
        if let Some(program) = &program {
            command.arg("--program").arg(program);
        }
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let report = std::fs::read(directory.path().join("report.json")).unwrap();
        let report: Value = serde_json::from_slice(&report).unwrap();
        assert!(report["program"].as_str().unwrap().starts_with(title), "{}", report["program"]);
        let kill = &report["actions"][0];
        assert!(kill["error"].is_null() && kill["new_leader"].is_object(), "{kill}");
    }
}

/// With one thread, nothing else runs between the end of a process and its next start.
#[tokio::test]
async fn members_restart_on_one_thread() {
    let cluster = Cluster::builder().members(1).program(kvorum()).start().await.unwrap();
    for _ in 0..10 {
        cluster.kill(0).await.unwrap();
        cluster.restart(0).await.unwrap();
    }
    cluster.shutdown().await.unwrap();
}

/// With one thread, the restart goes on only after the end of the cluster.
#[tokio::test]
async fn a_restart_that_nobody_waits_for_leaves_no_process() {
    let directory = tempfile::tempdir().unwrap();
    let name = directory.path().to_str().unwrap();
    let builder = Cluster::builder().members(1).directory(directory.path());
    let cluster = builder.program(kvorum()).start().await.unwrap();
    assert!(!processes_with(name).is_empty());
    timeout(Duration::ZERO, cluster.restart(0)).await.unwrap_err();
    drop(cluster);
    tokio::time::sleep(SILENCE).await;
    soon_gone("the end of the member", || processes_with(name).is_empty());
}
