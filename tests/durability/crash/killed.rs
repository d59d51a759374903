//! `kill -9` at random times, repeatedly on the same directory.
//!
//! The page cache survives a kill. So these tests show that a write reaches the operating system before its answer,
//! and that a start recovers it, but not that it is synced. [`super::syncs`] and [`super::power_cut`] show that.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kvorum_member::random::Rng;
use kvorum_member::storage::Layout;
use test_common::cluster::Ask as _;
use test_support::member::TestServer;
use test_support::server::kvorum;
use test_support::wait::until;

use crate::crash::history::History;
use crate::crash::layouts::{Plan, in_each_layout};
use crate::crash::load::{Load, Mix};
use crate::crash::{seeded, setting, watcher};

/// Kills under load in an ordinary run, for each layout.
const ROUNDS: u64 = 6;

/// Flags that decide when checkpoints are made and the log is cut; another set in each
/// life.
pub(crate) fn arguments(cache_bytes: u64, rng: &mut Rng) -> Vec<String> {
    let count = rng.pick(&[20, 50, 200, 10_000]);
    let kept = rng.pick(&[1, 10, 100, 5_000]);
    vec![
        format!("--snapshot-count={count}"),
        format!("--snapshot-catchup-entries={kept}"),
        "--compaction-sleep-interval=1ms".to_owned(),
        format!("--compaction-batch-limit={}", rng.pick(&[5, 50, 1000])),
        format!("--value-cache-bytes={cache_bytes}"),
    ]
}

/// Removes the index of each checkpoint. The next start then rewrites the checkpoint in the background,
/// as it does with one of an earlier format.
fn remove_indexes(data_dir: &Path) {
    for entry in fs::read_dir(data_dir.join("member")).unwrap() {
        let index = entry.unwrap().path().join("index");
        if index.exists() {
            fs::remove_file(index).unwrap();
        }
    }
}

in_each_layout!(a_killed_process_loses_nothing_acknowledged);
async fn a_killed_process_loses_nothing_acknowledged(layout: Layout) {
    kill_repeatedly(Plan::Stay(layout), ROUNDS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes long: just test-long"]
async fn a_killed_process_loses_nothing_while_the_versions_move() {
    kill_repeatedly(Plan::Move, Plan::ROUNDS_TO_MOVE).await;
}

async fn kill_repeatedly(plan: Plan, rounds: u64) {
    let rounds = setting("KVORUM_CRASH_ROUNDS", rounds);
    let mut rng = seeded();
    let directory = tempfile::tempdir().unwrap();
    let mut node = TestServer::new(&kvorum(), directory.path(), "data", &[]);
    let history = Arc::new(History::new());
    let follower = tokio::spawn(watcher::follow(node.channel(), Arc::clone(&history)));
    for round in 0..rounds {
        while rng.chance(if round == 0 { 70 } else { 25 }) {
            // Killed while it comes up, perhaps several times in a row.
            node.flags = arguments(plan.cache_bytes(round), &mut rng);
            node.spawn();
            tokio::time::sleep(Duration::from_micros(rng.next() % 150_000)).await;
            node.kill();
        }
        node.flags = arguments(plan.cache_bytes(round), &mut rng);
        node.serve();
        history.verify(node.channel(), &mut rng).await;
        let load = Load::start(&node.channel(), &history, Mix::Everything, &mut rng);
        plan.wait_for_layout(round, &node.data_dir()).await;
        // All rounds can be short by chance, so the last one waits for enough writes.
        let is_enough = || round + 1 < rounds || history.acknowledged() as u64 > rounds * 10;
        until("enough acknowledged writes", async || is_enough().then_some(())).await;
        tokio::time::sleep(Duration::from_millis(rng.next() % 900)).await;
        node.kill();
        load.stop().await;
        println!("round {round}: {} acknowledged, at {}", history.acknowledged(), history.seen());
        assert!(!node.log().contains("panicked"), "{}", node.log_tail());
        assert!(!follower.is_finished(), "the watcher has failed");
        if rng.chance(30) {
            remove_indexes(&directory.path().join("data"));
        }
    }
    node.serve();
    history.verify(node.channel(), &mut rng).await;
    let status = node.terminate();
    assert!(status.success(), "{status}");
    node.serve();
    history.verify(node.channel(), &mut rng).await;
    follower.abort();
    assert!(history.acknowledged() as u64 > rounds * 10, "hardly any load");
}
