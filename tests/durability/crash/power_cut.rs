//! Power failures: only the content of the block device at that moment remains.
//!
//! The data is on an ext4 image. The test freezes the server under load, copies the image and
//! mounts the copy, which replays the journal of the file system as after a real power failure. The
//! copy must contain everything that the server acknowledged. It does not contain the page cache.
//! In a cluster, each member has a disk of its own.

use std::sync::Arc;
use std::time::Duration;

use kvorum_member::random::Rng;
use kvorum_member::storage::Layout;
use rustix::process::Signal;
use test_common::cluster::Ask as _;
use test_common::disk::Disk;
use test_support::member::{TestServer, initial_cluster};
use test_support::server::kvorum;
use test_support::wait::until;

use crate::crash::history::History;
use crate::crash::killed::arguments;
use crate::crash::layouts::{Plan, in_each_layout};
use crate::crash::load::{Load, Mix};
use crate::crash::{seeded, setting, watcher};

/// Power cuts in an ordinary run, for each layout.
const ROUNDS: u64 = 2;
const DISK_BYTES: u64 = 512 << 20;
/// Power cuts of a whole cluster in an ordinary run.
const CLUSTER_ROUNDS: u64 = 3;
/// The writes that a cluster acknowledges before each power cut, at least.
const CLUSTER_WRITES_MIN: usize = 50;

in_each_layout!(a_power_cut_loses_nothing_acknowledged, as root);
async fn a_power_cut_loses_nothing_acknowledged(layout: Layout) {
    cut_repeatedly(Plan::Stay(layout), ROUNDS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root: just test-root"]
async fn a_power_cut_loses_nothing_while_the_versions_move() {
    cut_repeatedly(Plan::Move, Plan::ROUNDS_TO_MOVE).await;
}

/// No member survives to supply a write that the others have acknowledged too early.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root: just test-root"]
async fn a_power_cut_of_all_members_loses_nothing_acknowledged() {
    let rounds = setting("KVORUM_CRASH_ROUNDS_POWER", CLUSTER_ROUNDS);
    let mut rng = seeded();
    let directory = tempfile::tempdir().unwrap();
    let mut disks = [(); 3].map(|()| Disk::ext4(DISK_BYTES));
    let mut members =
        ["a", "b", "c"].map(|name| TestServer::named(&kvorum(), directory.path(), name, &[]));
    let cluster = format!("--initial-cluster={}", initial_cluster(&members));
    for (member, disk) in members.iter_mut().zip(&disks) {
        member.move_to(&disk.path().join("data"));
        member.flags.push(cluster.clone());
    }
    let history = Arc::new(History::new());
    let follower = tokio::spawn(watcher::follow(members[0].channel(), Arc::clone(&history)));
    serve_and_verify(&mut members, &history, &mut rng).await;
    for round in 0..rounds {
        let enough = history.acknowledged() + CLUSTER_WRITES_MIN;
        let channel = members[round as usize % members.len()].channel();
        let load = Load::start(&channel, &history, Mix::Everything, &mut rng);
        until("acknowledged writes", async || (history.acknowledged() >= enough).then_some(()))
            .await;
        tokio::time::sleep(Duration::from_millis(rng.next() % 1500)).await;
        // All members get the signal before the test waits for any of them.
        members.iter().for_each(|member| member.signal(Signal::STOP));
        members.iter().for_each(|member| member.freeze());
        for (member, disk) in members.iter_mut().zip(&mut disks) {
            *disk = cut(member, disk);
        }
        load.stop().await;
        println!("round {round}: {} acknowledged, at {}", history.acknowledged(), history.seen());
        serve_and_verify(&mut members, &history, &mut rng).await;
        assert!(!follower.is_finished(), "the watcher has failed");
    }
    follower.abort();
}

/// Starts all members, and compares each of them with the history.
async fn serve_and_verify(members: &mut [TestServer], history: &History, rng: &mut Rng) {
    members.iter_mut().for_each(TestServer::spawn);
    members.iter_mut().for_each(TestServer::wait_until_healthy);
    for member in members {
        history.verify(member.channel(), rng).await;
    }
}

async fn cut_repeatedly(plan: Plan, rounds: u64) {
    let rounds = setting("KVORUM_CRASH_ROUNDS_POWER", rounds);
    let mut rng = seeded();
    let directory = tempfile::tempdir().unwrap();
    let mut disk = Disk::ext4(DISK_BYTES);
    let mut node = TestServer::new(&kvorum(), directory.path(), "data", &[]);
    node.move_to(&disk.path().join("data"));
    let history = Arc::new(History::new());
    let follower = tokio::spawn(watcher::follow(node.channel(), Arc::clone(&history)));
    for round in 0..rounds {
        if rng.chance(if round == 0 { 60 } else { 20 }) {
            // While it comes up, at first on an empty directory.
            node.flags = arguments(plan.cache_bytes(round), &mut rng);
            node.spawn();
            tokio::time::sleep(Duration::from_micros(rng.next() % 250_000)).await;
            node.freeze();
            disk = cut(&mut node, &disk);
            println!("round {round}: cut during start-up");
        }
        node.flags = arguments(plan.cache_bytes(round), &mut rng);
        node.serve();
        history.verify(node.channel(), &mut rng).await;
        let load = Load::start(&node.channel(), &history, Mix::Everything, &mut rng);
        plan.wait_for_layout(round, &node.data_dir()).await;
        // All rounds can be short by chance, so the last one waits for enough writes.
        let is_enough = || round + 1 < rounds || history.acknowledged() as u64 > rounds * 10;
        until("enough acknowledged writes", async || is_enough().then_some(())).await;
        tokio::time::sleep(Duration::from_millis(rng.next() % 2500)).await;
        node.freeze();
        // What was sent before counts; it has arrived by the time the copy is made.
        let after = cut(&mut node, &disk);
        load.stop().await;
        disk = after;
        println!("round {round}: {} acknowledged, at {}", history.acknowledged(), history.seen());
        assert!(!node.log().contains("panicked"), "{}", node.log_tail());
        assert!(!follower.is_finished(), "the watcher has failed");
    }
    node.serve();
    history.verify(node.channel(), &mut rng).await;
    let status = node.terminate();
    assert!(status.success(), "{status}");
    follower.abort();
    assert!(history.acknowledged() as u64 > rounds * 10, "hardly any load");
}

/// What is left when a frozen server's power fails; the server is killed, and to be
/// started there.
fn cut(node: &mut TestServer, disk: &Disk) -> Disk {
    let after = disk.after_a_power_cut();
    node.kill();
    node.move_to(&after.path().join("data"));
    after
}
