//! Normal stops and starts: SIGTERM under load, and a start on an empty directory.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum::pb::etcdserverpb::PutRequest;
use kvorum::pb::etcdserverpb::kv_client::KvClient;
use kvorum_member::storage::Layout;
use test_common::cluster::Ask as _;
use test_support::log::SHUTDOWN_TIMED_OUT;
use test_support::member::TestServer;
use test_support::server::kvorum;
use test_support::wait::until;

use crate::crash::history::History;
use crate::crash::layouts::{cache_flag, in_each_layout, is_in};
use crate::crash::load::{Load, Mix};
use crate::crash::{seeded, watcher};

/// The longest election timeout that a server accepts. A busy machine does not delay a start for so long.
const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(50);

in_each_layout!(sigterm_under_load_ends_all_calls_and_loses_nothing);
/// The benchmarks limit the time, as "SIGTERM under load to exit".
async fn sigterm_under_load_ends_all_calls_and_loses_nothing(layout: Layout) {
    let mut rng = seeded();
    let directory = tempfile::tempdir().unwrap();
    let flags = ["--snapshot-count=100", "--snapshot-catchup-entries=10", &cache_flag(layout)];
    let mut node = TestServer::new(&kvorum(), directory.path(), "data", &flags);
    let history = Arc::new(History::new());
    let follower = tokio::spawn(watcher::follow(node.channel(), Arc::clone(&history)));
    for round in 0..3 {
        node.serve();
        history.verify(node.channel(), &mut rng).await;
        let load = Load::start(&node.channel(), &history, Mix::Everything, &mut rng);
        until("the layout", async || is_in(layout, &node.data_dir()).then_some(())).await;
        tokio::time::sleep(Duration::from_millis(200 + rng.next() % 400)).await;
        let status = node.terminate();
        load.stop().await;
        println!("round {round}: {} acknowledged", history.acknowledged());
        assert!(status.success(), "{status}");
        assert!(!node.log().contains(SHUTDOWN_TIMED_OUT), "the load has delayed the stop");
    }
    node.serve();
    history.verify(node.channel(), &mut rng).await;
    assert!(!node.log().contains("repaired"), "an orderly stop leaves nothing to repair");
    assert!(!node.log().contains("panicked"), "{}", node.log_tail());
    follower.abort();
}

/// The benchmarks measure the time, as "start to first put".
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_server_takes_its_first_write_before_an_election_timeout() {
    let directory = tempfile::tempdir().unwrap();
    let flag = format!("--election-timeout={}", ELECTION_TIMEOUT_MAX.as_millis());
    let mut node = TestServer::new(&kvorum(), directory.path(), "data", &[&flag]);
    let began = Instant::now();
    node.spawn();
    until("the first write", async || {
        let put = PutRequest { key: "first".into(), ..Default::default() };
        // A connection of its own: one that was refused is not tried again at once.
        KvClient::new(node.channel()).put(put).await.ok()
    })
    .await;
    assert!(began.elapsed() < ELECTION_TIMEOUT_MAX, "it has waited for an election timeout");
}
