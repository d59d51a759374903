//! `kill -9` while space is being freed: during compactions, checkpoints, and rewrites of a
//! checkpoint.
//!
//! The test starts with a store that takes a while to write. Beside the usual load, which sometimes
//! compacts and defragments too, it starts one of these operations and kills the server after a
//! random time. Afterwards everything acknowledged must be there, and HashKV must be unchanged.

use std::sync::Arc;
use std::time::Duration;

use kvorum::pb::etcdserverpb::kv_client::KvClient;
use kvorum::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use kvorum::pb::etcdserverpb::{CompactionRequest, DefragmentRequest};
use kvorum_member::storage::Layout;
use test_common::cluster::Ask as _;
use test_support::member::TestServer;
use test_support::server::kvorum;
use tokio::task::JoinSet;

use crate::crash::history::History;
use crate::crash::killed::arguments;
use crate::crash::layouts::{Plan, in_each_layout};
use crate::crash::load::{Load, Mix};
use crate::crash::{seeded, setting, watcher};

/// The rounds take these in turn. An ordinary run takes each once for each layout.
const MOMENTS: [Moment; 3] = [Moment::Checkpoint, Moment::Compaction, Moment::Defragment];
/// How long the store is made larger in each round, so that writing it anew takes a while.
const GROWING: Duration = Duration::from_millis(200);
const VALUE_BYTES: usize = 8 << 10;
/// The longest time from the beginning of a compaction or defragmentation to the kill.
const WITHIN: Duration = Duration::from_millis(150);
/// As long as there is one checkpoint, at least.
const CHECKPOINT: Duration = Duration::from_millis(1_200);

/// What the server is in the middle of.
#[derive(Debug, Clone, Copy)]
enum Moment {
    Defragment,
    Compaction,
    Checkpoint,
}

in_each_layout!(nothing_is_lost_while_space_is_given_back);
async fn nothing_is_lost_while_space_is_given_back(layout: Layout) {
    kill_repeatedly(Plan::Stay(layout), MOMENTS.len() as u64).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes long: just test-long"]
async fn nothing_is_lost_while_space_is_given_back_and_the_versions_move() {
    kill_repeatedly(Plan::Move, Plan::ROUNDS_TO_MOVE).await;
}

async fn kill_repeatedly(plan: Plan, rounds: u64) {
    let rounds = setting("KVORUM_CRASH_ROUNDS_SPACE", rounds);
    let mut rng = seeded();
    let directory = tempfile::tempdir().unwrap();
    let mut node = TestServer::new(&kvorum(), directory.path(), "data", &[]);
    let history = Arc::new(History::new());
    let follower = tokio::spawn(watcher::follow(node.channel(), Arc::clone(&history)));
    for round in 0..rounds {
        node.flags = arguments(plan.cache_bytes(round), &mut rng);
        node.serve();
        history.verify(node.channel(), &mut rng).await;
        let growing = Load::start(&node.channel(), &history, Mix::Fill(VALUE_BYTES), &mut rng);
        tokio::time::sleep(GROWING).await;
        growing.finish().await;
        let load = Load::start(&node.channel(), &history, Mix::Everything, &mut rng);
        plan.wait_for_layout(round, &node.data_dir()).await;
        let moment = MOMENTS[round as usize % MOMENTS.len()];
        let mut asked = JoinSet::new();
        begin(moment, &node, &history, &mut asked);
        let within = if matches!(moment, Moment::Checkpoint) { CHECKPOINT } else { WITHIN };
        let micros = rng.next() % within.as_micros() as u64;
        tokio::time::sleep(Duration::from_micros(micros)).await;
        node.kill();
        load.stop().await;
        let answered = asked.try_join_next().is_some_and(|answer| answer.unwrap());
        println!(
            "round {round}: {moment:?}{}, {} acknowledged, at {}",
            if answered { ", done before" } else { "" },
            history.acknowledged(),
            history.seen()
        );
        assert!(!node.log().contains("panicked"), "{}", node.log_tail());
        assert!(!follower.is_finished(), "the watcher has failed");
    }
    node.serve();
    history.verify(node.channel(), &mut rng).await;
    let status = node.terminate();
    assert!(status.success(), "{status}");
    node.serve();
    history.verify(node.channel(), &mut rng).await;
    follower.abort();
}

/// Asks for what the server is to be killed in the middle of. Whether it was done is told,
/// if anything is.
fn begin(moment: Moment, node: &TestServer, history: &Arc<History>, asked: &mut JoinSet<bool>) {
    match moment {
        Moment::Defragment => {
            let mut maintenance = MaintenanceClient::new(node.channel());
            asked.spawn(async move { maintenance.defragment(DefragmentRequest {}).await.is_ok() });
        }
        Moment::Compaction => {
            let mut kv = KvClient::new(node.channel());
            let history = Arc::clone(history);
            asked.spawn(async move {
                let revision = history.seen();
                history.ask_compaction(revision);
                let done = kv.compact(CompactionRequest { revision, physical: true }).await.is_ok();
                if done {
                    history.compacted(revision);
                }
                done
            });
        }
        Moment::Checkpoint => {}
    }
}
