//! Members that missed more than the log still holds, that were removed, or that start with the
//! wrong data or flags.

use std::time::Duration;

use futures_util::future::try_join_all;
use kvorum::pb::etcdserverpb as pb;
use test_common::cluster::{Ask as _, Cluster, QUICK_RECONFIG, put};
use test_common::last_used;
use test_common::scrape::Scrape;
use test_support::server;
use test_support::wait::{soon, until};

use crate::every_member::Watch;

/// The leader's log holds little, so that who is stopped for a moment needs a snapshot.
const SHORT_LOG: [&str; 2] = ["--snapshot-count=100", "--snapshot-catchup-entries=10"];

async fn write(cluster: &Cluster, at: usize, round: usize, count: usize) -> i64 {
    let mut revision = 0;
    let client = cluster[at].kv();
    let value = "v".repeat(3000);
    for first in (0..count).step_by(100) {
        let mut writes = tokio::task::JoinSet::new();
        for key in first..first + 100 {
            let (mut client, value) = (client.clone(), value.clone());
            writes.spawn(async move {
                let request = put(&format!("k/{round}/{key}"), &value);
                client.put(request).await.unwrap().into_inner().header.unwrap().revision
            });
        }
        revision = soon("writes", writes.join_all()).await.into_iter().max().unwrap();
    }
    let compaction = pb::CompactionRequest { revision, physical: true };
    soon("a compaction", { client }.compact(compaction)).await.unwrap();
    revision
}

fn restart_the_first_two(cluster: &mut Cluster) {
    let members = &mut cluster.members[..2];
    members.iter_mut().for_each(|member| member.kill());
    members.iter_mut().for_each(|member| member.spawn());
    members.iter_mut().for_each(|member| member.wait_until_healthy());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_fell_behind_is_sent_the_state_again_and_again() {
    let mut cluster = Cluster::start(&SHORT_LOG).await;
    let behind = 2;
    for round in 0..2 {
        cluster[behind].kill();
        cluster[behind].forget_log();
        // A leader keeps its log for a while for a member that it has sent a snapshot. A restart ends that, so that
        // the member cannot catch up from the log.
        restart_the_first_two(&mut cluster);
        let leader = cluster.leader().await;
        let revision = write(&cluster, leader, round, 300).await;
        // Killed while it takes the state in; the more often, the more places. A start can get further than its step
        // before the kill, so the line of a step may be that of an earlier start.
        for step in ["following leader", "receiving a snapshot", "received a snapshot"] {
            cluster[behind].spawn();
            cluster[behind].wait_for_log(step);
            cluster[behind].kill();
        }
        cluster[behind].serve();
        cluster.equal().await;
        // It takes part: what is written there is there.
        let mut watch = Watch::open(&cluster[behind], "after", revision + 1).await;
        let revision = cluster[behind].put("after", "v").await.unwrap();
        assert_eq!(watch.next().await.0, revision);
        cluster.equal().await;
    }
}

/// The writes exceed what the leader keeps in memory, and would truncate its log many times.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes long: just test-long"]
async fn one_snapshot_is_enough_although_much_is_written_during_its_transfer() {
    let flags = [
        "--snapshot-count=5",
        "--snapshot-catchup-entries=2",
        "--unsafe-no-fsync",
        "--election-timeout=5000",
    ];
    let mut cluster = Cluster::new(&server::kvorum(), 3, &flags, false);
    for member in &mut cluster.members[..2] {
        let arguments = member.arguments();
        member.run(&arguments, &[("KVORUM_SNAPSHOT_SEND_BYTES_PER_SEC", "4000000")]);
    }
    let (leader, value) = (cluster.leader().await, "v".repeat(1 << 20));
    for _ in 0..8 {
        cluster[leader].put("before", &value).await.unwrap();
    }
    cluster[2].spawn();
    cluster[2].wait_for_log("receiving a snapshot");
    // With a part of the data, the transfer can resume if its connection is closed.
    until("a part of the snapshot", || async {
        let file = cluster[2].data_dir().join("member/snap/incoming-1.image/frozen");
        (file.metadata().ok()?.len() > 1000).then_some(())
    })
    .await;
    cluster[2].freeze();
    for _ in 0..90 {
        cluster[leader].put("during", &value).await.unwrap();
    }
    cluster[2].signal(rustix::process::Signal::CONT);
    cluster[2].wait_until_healthy();
    assert_eq!(cluster[2].log().matches("installed snapshot").count(), 1);
    cluster.equal().await;
    until("the postponed truncation", || async {
        let scrape = Scrape::of(&cluster[leader].client_address());
        (scrape.value("kvorum_raft_log_first_index") > 30.0).then_some(())
    })
    .await;
}

/// The missed entries exceed what a member keeps in memory, and what it reads at its start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes long: just test-long"]
async fn a_member_gets_large_entries_from_the_log_also_after_a_restart_of_the_others() {
    let mut cluster = Cluster::start(&["--unsafe-no-fsync", "--election-timeout=5000"]).await;
    cluster[2].put("before", "value").await.unwrap();
    assert!(cluster[2].terminate().success());
    let (leader, value) = (cluster.leader().await, "v".repeat(1 << 20));
    for _ in 0..75 {
        cluster[leader].put("missed", &value).await.unwrap();
    }
    for member in &mut cluster.members[..2] {
        assert!(member.terminate().success());
    }
    cluster.members[..2].iter_mut().for_each(|member| member.spawn());
    cluster.leader().await;
    cluster[2].serve();
    cluster.equal().await;
    assert!(!cluster[2].log().contains("receiving a snapshot"), "{}", cluster[2].log());
}

/// A watch at a member that stood still goes on where it was.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_goes_on_across_a_state_that_was_sent() {
    use rustix::process::Signal;

    let mut cluster = Cluster::start(&SHORT_LOG).await;
    let behind = 2;
    let mut watch = Watch::open(&cluster[behind], "watched", 0).await;
    cluster[0].put("watched", "before").await.unwrap();
    assert_eq!(watch.next().await.2, "before");
    cluster[behind].freeze();
    // Otherwise the entries would wait for the member in its connections.
    restart_the_first_two(&mut cluster);
    // Not compacted: the watch is told everything.
    for write in 0..10 {
        try_join_all((0..20).map(|_| cluster[0].put("other", "v"))).await.unwrap();
        cluster[0].put("watched", &write.to_string()).await.unwrap();
    }
    cluster[behind].signal(Signal::CONT);
    for write in 0..10 {
        assert_eq!(watch.next().await.2, write.to_string());
    }
    assert!(cluster[behind].log().contains("received a snapshot"));
    cluster.equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_ends_and_comes_back_only_as_a_new_one() {
    let mut cluster = Cluster::start(&[QUICK_RECONFIG]).await;
    cluster[0].put("k", "v").await.unwrap();
    let leader = cluster.leader().await;
    let [gone, other] = [(leader + 1) % 3, (leader + 2) % 3];
    let id = cluster[gone].id().await;
    cluster.remove(leader, id).await;
    let said = "the member has been permanently removed from the cluster";
    assert_eq!(cluster[gone].ended().code(), Some(0));
    assert!(cluster[gone].log().contains(said));
    until("the series of the removed member to be gone", || async {
        let series = Scrape::of(&cluster[leader].client_address()).series;
        let left = series.keys().filter(|name| name.contains(&format!("{id:x}")));
        (left.count() == 2).then_some(())
    })
    .await;

    // With its data it ends again, and nobody's term grows. Without a majority, no election can raise the term.
    cluster[other].kill();
    let term = cluster[leader].status().await.unwrap().raft_term;
    for _ in 0..2 {
        let seen = cluster[gone].log().matches(said).count();
        cluster[gone].spawn();
        assert_eq!(cluster[gone].ended().code(), Some(0));
        let log = cluster[gone].log();
        assert!(log.matches(said).count() > seen);
        assert!(log.contains("move the directory away"), "it says what to do");
    }
    assert_eq!(cluster[leader].status().await.unwrap().raft_term, term);

    // Nor does it go on alone, when nobody is left who could tell it.
    cluster[leader].kill();
    cluster[gone].spawn_with(&["--force-new-cluster"]);
    assert_eq!(cluster[gone].ended().code(), Some(1));
    assert!(cluster[gone].log().contains("was removed from its cluster, so its data may be old"));
    for at in [leader, other] {
        cluster[at].spawn();
    }
    for at in [leader, other] {
        cluster[at].wait_until_healthy();
    }

    // As a new member, in the same place.
    std::fs::remove_dir_all(cluster[gone].data_dir()).unwrap();
    let added = cluster.add(leader, cluster[gone].peer_url(), false).await;
    assert_ne!(added.member.unwrap().id, id);
    let flags = &mut cluster[gone].flags;
    flags.push("--initial-cluster-state=existing".to_owned());
    cluster[gone].serve();
    cluster[gone].put("k", "w").await.unwrap();
    cluster.equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_lost_its_data_is_refused() {
    let mut cluster = Cluster::start(&[]).await;
    cluster[0].put("k", "v").await.unwrap();
    let wiped = cluster.follower().await;
    cluster[wiped].terminate();
    std::fs::remove_dir_all(cluster[wiped].data_dir()).unwrap();
    cluster[wiped].spawn();
    assert_eq!(cluster[wiped].ended().code(), Some(1));
    let log = cluster[wiped].log();
    assert!(log.contains("has already been bootstrapped"), "{log}");
    let leader = cluster.leader().await;
    cluster[leader].put("k", "w").await.unwrap();
}

/// It does not know any more what it voted and promised: its data is of no use to it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_a_damaged_log_comes_back_as_a_new_one() {
    let mut cluster = Cluster::start(&[QUICK_RECONFIG]).await;
    for number in 0..50 {
        cluster[0].put(&format!("key {number}"), "v").await.unwrap();
    }
    cluster.equal().await;
    let forgotten = cluster.follower().await;
    let id = cluster[forgotten].id().await;
    cluster[forgotten].kill();
    let logs = std::fs::read_dir(cluster[forgotten].data_dir().join("member/wal")).unwrap();
    let logs = logs.map(|entry| entry.unwrap().path());
    let segment = logs.filter(|path| path.extension().is_some_and(|end| end == "segment")).max();
    let segment = segment.unwrap();
    let mut bytes = std::fs::read(&segment).unwrap();
    let used = last_used(&bytes).unwrap();
    bytes[used / 2] ^= 1;
    std::fs::write(&segment, bytes).unwrap();
    cluster[forgotten].spawn();
    assert_eq!(cluster[forgotten].ended().code(), Some(1));
    let log = cluster[forgotten].log();
    for words in [segment.to_str().unwrap(), "member remove", "member add"] {
        assert!(log.contains(words), "{words:?} is not in {log}");
    }

    let leader = cluster.leader().await;
    cluster.remove(leader, id).await;
    std::fs::remove_dir_all(cluster[forgotten].data_dir()).unwrap();
    cluster.add(leader, cluster[forgotten].peer_url(), false).await;
    cluster[forgotten].flags.push("--initial-cluster-state=existing".to_owned());
    cluster[forgotten].serve();
    assert_ne!(cluster[forgotten].id().await, id);
    cluster.equal().await;
    // It counts: with it alone there is a majority.
    let other = (0..3).find(|at| ![leader, forgotten].contains(at)).unwrap();
    cluster[other].kill();
    until("a majority", || async { cluster[forgotten].put("k", "w").await.ok() }).await;
}

/// Two clusters that were given the same addresses by mistake keep apart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_of_another_cluster_is_refused() {
    let mut cluster = Cluster::new(&server::kvorum(), 3, &[], false);
    cluster[2].flags.push("--initial-cluster-token=another".to_owned());
    // If the others had already elected a leader, it would refuse to start, and never contact them as a member.
    cluster[2].spawn();
    cluster[2].wait_for_log("serving peer traffic");
    cluster[0].spawn();
    cluster[1].spawn();
    cluster[0].wait_until_healthy();
    cluster[1].wait_until_healthy();
    cluster[0].put("k", "v").await.unwrap();
    cluster[2].wait_for_log("cluster ID mismatch");
    let answer = tokio::time::timeout(Duration::from_secs(1), cluster[2].status()).await;
    assert_eq!(answer.unwrap_or_default(), None, "it does not serve");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_three_goes_on_alone_and_gets_new_members() {
    let mut cluster = Cluster::start(&[QUICK_RECONFIG]).await;
    for write in 0..50 {
        cluster[write % 3].put(&format!("k{write}"), "v").await.unwrap();
    }
    // A member can apply an entry before it has it on disk, unless the majority needs that member.
    cluster[2].kill();
    cluster[1].put("last", "v").await.unwrap();
    cluster.equal().await;
    let all = pb::RangeRequest { key: "k".into(), range_end: "m".into(), ..Default::default() };
    let decode = |kv| <kvorum::pb::mvccpb::KeyValue as prost::Message>::decode(kv).unwrap();
    let before = cluster[1].kv().range(all.clone()).await.unwrap().into_inner().kvs;
    let before = Vec::from_iter(before.into_iter().map(decode));
    for member in &mut cluster.members {
        member.kill();
    }
    cluster[1].spawn_with(&["--force-new-cluster"]);
    cluster[1].wait_until_healthy();
    let after = cluster[1].kv().range(all).await.unwrap().into_inner();
    // The writes that the member did not know to be committed follow the jump, in their order.
    let distance = after.header.unwrap().revision - before.last().unwrap().mod_revision;
    let without_jump = |revision| if revision > distance { revision - distance } else { revision };
    let mut after = Vec::from_iter(after.kvs.into_iter().map(decode));
    for kv in &mut after {
        kv.create_revision = without_jump(kv.create_revision);
        kv.mod_revision = without_jump(kv.mod_revision);
    }
    assert_eq!((after.len(), after), (51, before));
    let members = |cluster: &Cluster| {
        let mut members = cluster[1].members();
        async move {
            let list = members.member_list(pb::MemberListRequest { linearizable: true }).await;
            list.unwrap().into_inner().members
        }
    };
    assert_eq!(members(&cluster).await.len(), 1);
    cluster[1].put("alone", "v").await.unwrap();
    cluster[1].terminate();
    cluster[1].serve();
    assert_eq!(members(&cluster).await.len(), 1);
    // Those that were lost are not let in with what they had.
    cluster[0].spawn();
    assert_eq!(cluster[0].ended().code(), Some(0));
    assert!(cluster[0].log().contains("permanently removed"));
    // New ones are.
    let kept = cluster.members.remove(1);
    cluster.members = vec![kept];
    for name in ["n2", "n3"] {
        let new = cluster.join(name);
        let url = cluster[new].peer_url();
        cluster.add(0, url, false).await;
        cluster[new].serve();
        cluster.equal().await;
    }
    assert_eq!(cluster[2].read("alone").await.unwrap().unwrap().value, "v");
}

/// Four of which one is down have the quorum that five need.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_is_added_while_another_is_down() {
    let mut cluster = Cluster::new(&server::kvorum(), 4, &[], false);
    cluster.start_all().await;
    cluster[0].put("k", "v").await.unwrap();
    cluster[3].kill();
    let new = cluster.join("m5");
    let url = cluster[new].peer_url();
    cluster.add(0, url, false).await;
    cluster[new].serve();
    cluster.equal().await;
    assert_eq!(cluster[new].read("k").await.unwrap().unwrap().value, "v");
    cluster[3].serve();
    cluster.equal().await;
}
