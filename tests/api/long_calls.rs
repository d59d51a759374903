//! Long calls. They do not block other calls, they wait as long as in etcd, and a cancelled call
//! leaves nothing behind.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::{Duration, Instant};

use kvorum::pb::etcdserverpb::request_op::Request as Op;
use kvorum::pb::etcdserverpb::{
    CompactionRequest, RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest,
};
use kvorum::{Config, Engine, Error};
use test_support::wait::{POLL, WAIT_TIMEOUT};
use tokio::sync::mpsc;

use crate::rig::*;

/// More than a read looks at in two steps.
const MANY: usize = 10_000;

async fn start_for_many() -> Rig {
    start_with(Config { max_txn_ops: MANY as u64, ..Config::in_memory() }).await
}

/// Puts keys that begin with `prefix`, all in one revision.
async fn put_many(rig: &Rig, prefix: &str, count: usize) {
    let success = (0..count).map(|number| put_op(&format!("{prefix}{number:06}"), "v")).collect();
    let request = TxnRequest { success, ..TxnRequest::default() };
    rig.server.engine().txn(request).await.unwrap();
}

/// How far a call gets without waiting for anybody.
async fn polled_once<F: Future>(mut call: Pin<&mut F>) -> Poll<F::Output> {
    poll_fn(|context| Poll::Ready(call.as_mut().poll(context))).await
}

/// How many reads are under way.
fn readers(engine: &Engine) -> i64 {
    engine.refresh_metrics();
    engine.metrics().mvcc_db_open_read_transactions.get()
}

type Stream = mpsc::Receiver<Result<RangeStreamResponse, Error>>;

/// The next message of a stream; `None` when it has ended.
async fn next(stream: &mut Stream) -> Option<Result<RangeResponse, Error>> {
    let message = soon("a message", stream.recv()).await?;
    Some(message.map(|message| message.range_response.unwrap()))
}

/// Longer than a client may take nothing before its pin is released.
const LONG: Duration = Duration::from_secs(61);

/// Lets time pass until no read holds a revision.
async fn until_nothing_is_pinned(engine: &Engine) {
    let began = Instant::now();
    while readers(engine) > 0 {
        assert!(
            began.elapsed() < WAIT_TIMEOUT,
            "a client that takes nothing holds its revision for ever"
        );
        pass(LONG).await;
        tokio::time::sleep(POLL).await;
    }
}

/// Waits until no read is under way. The hash of a compaction is one, and runs in the background.
async fn until_no_readers(engine: &Engine) {
    until("the end of all reads", async || (readers(engine) == 0).then_some(())).await;
}

/// Begins a physical compaction that cannot end, because of a stream that nobody reads.
/// Returns once the cluster has answered it.
async fn stuck_compaction(rig: &Rig) -> (Stream, tokio::task::JoinHandle<Result<(), Error>>) {
    let engine = rig.server.engine().clone();
    put_many(rig, "k", 1000).await;
    let stream = engine.range_stream(list_request("k")).await.unwrap();
    rig.put("k000000", "w").await;
    let revision = rig.put("k000000", "x").await;
    let compaction = tokio::spawn({
        let engine = engine.clone();
        let request = CompactionRequest { revision, physical: true };
        async move { engine.compact(request).await.map(drop) }
    });
    let old = RangeRequest { revision: 2, ..get_request("k000000") };
    until("the compaction to be in force", async || {
        (engine.range(old.clone()).await == Err(Error::Compacted)).then_some(())
    })
    .await;
    until("the cluster's answer", async || {
        (engine.metrics().server_proposals_pending.get() == 0).then_some(())
    })
    .await;
    assert!(!compaction.is_finished(), "a reader needs what is to be removed");
    (stream, compaction)
}

#[tokio::test]
async fn a_physical_compaction_waits_for_readers_and_not_as_a_proposal() {
    let rig = start_for_many().await;
    let (stream, compaction) = stuck_compaction(&rig).await;
    drop(stream);
    assert_eq!(soon("the compaction", compaction).await.unwrap(), Ok(()));
    assert_eq!(rig.server.engine().metrics().server_proposals_failed_total.get(), 0);
}

/// So a script that does not know whether its compaction went through can send it again.
#[tokio::test]
async fn who_compacts_again_is_refused_once_the_first_compaction_has_ended() {
    let rig = start_for_many().await;
    let (stream, compaction) = stuck_compaction(&rig).await;
    let engine = rig.server.engine();
    let request = CompactionRequest { revision: engine.revision(), physical: false };
    assert_eq!(engine.compact(request).await.map(drop), Err(Error::Compacted));
    let mut again = pin!(engine.compact(CompactionRequest { physical: true, ..request }));
    // It has the cluster's answer when it is no proposal any more.
    soon("the cluster's answer", async {
        loop {
            assert!(polled_once(again.as_mut()).await.is_pending());
            if engine.metrics().server_proposals_pending.get() == 0 {
                break;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
    drop(stream);
    assert_eq!(soon("the second answer", again).await.map(drop), Err(Error::Compacted));
    assert_eq!(soon("the compaction", compaction).await.unwrap(), Ok(()));
}

#[tokio::test]
async fn a_physical_compaction_ends_with_the_server() {
    let rig = start_for_many().await;
    let (_stream, compaction) = stuck_compaction(&rig).await;
    soon("the server to stop", rig.server.shutdown()).await.unwrap();
    assert_eq!(soon("the compaction", compaction).await.unwrap(), Err(Error::Stopped));
}

#[test]
fn a_hash_is_of_the_moment_it_is_asked_for() {
    // The one thread that hashes is busy when the hash is asked for.
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.max_blocking_threads(1).enable_all().build().unwrap();
    runtime.block_on(async {
        let rig = start().await;
        let engine = rig.server.engine();
        rig.put("k", "v").await;
        rig.grant(60).await;
        let before = engine.hash().await.unwrap().hash;
        let (go, gate) = std::sync::mpsc::channel::<()>();
        let busy = tokio::task::spawn_blocking(move || gate.recv());
        let mut hash = pin!(engine.hash());
        assert!(polled_once(hash.as_mut()).await.is_pending());
        assert_eq!(readers(engine), 1);
        rig.put("k", "w").await;
        let changed = rig.put("l", "v").await;
        rig.grant(60).await;
        rig.compact(changed).await.unwrap();
        go.send(()).unwrap();
        busy.await.unwrap().unwrap();
        assert_eq!(soon("the hash", hash).await.unwrap().hash, before);
        assert_ne!(engine.hash().await.unwrap().hash, before);
        until_no_readers(engine).await;
    });
}

#[tokio::test]
async fn a_streamed_range_that_finds_nothing_lets_others_go_on_and_ends_with_its_client() {
    let rig = start_for_many().await;
    let engine = rig.server.engine();
    let revision = rig.put("a", "v").await;
    put_many(&rig, "k", MANY).await;
    // None of them existed then.
    let request = RangeRequest { revision, ..list_request("k") };
    let stream = engine.range_stream(request.clone()).await.unwrap();
    tokio::task::yield_now().await;
    assert_eq!(readers(engine), 1, "under way");
    drop(stream);
    // Far fewer turns than it takes to the end.
    for _ in 0..3 {
        tokio::task::yield_now().await;
    }
    assert_eq!(readers(engine), 0, "nobody receives");

    let mut stream = engine.range_stream(request).await.unwrap();
    let last = soon("the answer", stream.recv()).await.unwrap().unwrap().range_response.unwrap();
    assert_eq!((last.count, last.more), (0, false));
}

#[tokio::test]
async fn a_transaction_that_reads_much_lets_others_write_and_does_not_see_it() {
    let rig = start_for_many().await;
    let engine = rig.server.engine();
    put_many(&rig, "k", MANY).await;
    let before = rig.put("l", "1").await;
    let success =
        ["k", "l"].map(|prefix| RangeRequest { serializable: true, ..list_request(prefix) });
    let success = success.into_iter().map(|range| op(Op::RequestRange(range)));
    let request = TxnRequest { success: success.collect(), ..TxnRequest::default() };
    let mut txn = pin!(engine.txn(request));
    assert!(polled_once(txn.as_mut()).await.is_pending(), "others have their turn");
    rig.put("k000000", "2").await;
    let last = rig.put("l", "2").await;
    rig.compact(last).await.unwrap();
    let response = soon("the transaction", txn).await.unwrap();
    assert_eq!(response.header.as_ref().unwrap().revision, before);
    for (index, count) in [MANY, 1].into_iter().enumerate() {
        let range = range_of(&response, index);
        assert_eq!(range.header.as_ref().unwrap().revision, before);
        assert_eq!((range.count, range.kvs.len(), range.more), (count as i64, count, false));
        assert!(kvs(range).iter().all(|kv| kv.mod_revision <= before));
    }
    until_no_readers(engine).await;
}

#[tokio::test]
async fn a_stream_has_no_deadline_while_its_client_takes_messages() {
    let rig = start_for_many().await;
    let (mut stream, compaction) = stuck_compaction(&rig).await;
    let mut keys = 0;
    let last = loop {
        pass(LONG / 2).await;
        let message = next(&mut stream).await.expect("a last message").unwrap();
        keys += message.kvs.len();
        if message.header.is_some() {
            break message;
        }
    };
    assert_eq!((keys, last.count, last.more), (1000, 1000, false));
    assert_eq!(next(&mut stream).await, None);
    assert_eq!(soon("the compaction", compaction).await.unwrap(), Ok(()));
}

#[tokio::test]
async fn a_client_that_takes_nothing_for_long_does_not_hold_up_a_compaction() {
    let rig = start_for_many().await;
    let (mut stream, compaction) = stuck_compaction(&rig).await;
    until_nothing_is_pinned(rig.server.engine()).await;
    assert_eq!(soon("the compaction", compaction).await.unwrap(), Ok(()));
    let mut keys = 0;
    let end = loop {
        match next(&mut stream).await.expect("an error") {
            Ok(message) => keys += message.kvs.len(),
            Err(error) => break error,
        }
    };
    assert_eq!(end, Error::Compacted);
    assert!((10..1000).contains(&keys), "{keys}");
    assert_eq!(next(&mut stream).await, None);
}

#[tokio::test]
async fn a_client_that_pauses_gets_the_rest_if_nothing_was_compacted() {
    let rig = start_for_many().await;
    let engine = rig.server.engine();
    put_many(&rig, "k", 1000).await;
    let mut stream = engine.range_stream(list_request("k")).await.unwrap();
    until_nothing_is_pinned(engine).await;
    rig.put("k000999", "w").await;
    let mut kvs = Vec::new();
    while let Some(message) = next(&mut stream).await {
        kvs.extend(message.unwrap().kvs);
    }
    let merged = RangeResponse { kvs, ..RangeResponse::default() };
    assert_eq!(merged.kvs.len(), 1000);
    assert!(crate::rig::kvs(&merged).iter().all(|kv| kv.version == 1), "of one revision");
    assert_eq!(readers(engine), 0);
}
