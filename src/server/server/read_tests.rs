//! Tests of a read that takes several steps, between which the state can change.

use std::pin::pin;

use futures_util::FutureExt as _;
use kvorum_member::error::Error;
use kvorum_member::pb::etcdserverpb::request_op::Request;
use kvorum_member::pb::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};

use super::Server;
use crate::config::Config;

/// More than a read looks at in one step.
const KEYS: u64 = 5000;

#[tokio::test]
async fn a_long_range_pins_its_revision_and_fails_if_a_snapshot_lacks_that() {
    let server = Server::start(Config { max_txn_ops: KEYS, ..Config::in_memory() }).await.unwrap();
    let (engine, pins) = (server.engine(), &server.engine().shared().pins);
    let put = |number: u64| {
        let put = PutRequest { key: format!("k{number}").into(), ..PutRequest::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    let puts = TxnRequest { success: (0..KEYS).map(put).collect(), ..TxnRequest::default() };
    let revision = engine.txn(puts).await.unwrap().header.unwrap().revision;

    let all = RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        serializable: true,
        ..Default::default()
    };
    {
        let mut range = pin!(engine.range(all));
        // The first step can wait for the lock.
        while pins.readers() == 0 {
            assert!(range.as_mut().now_or_never().is_none(), "it has ended in one step");
            tokio::task::yield_now().await;
        }
        assert_eq!(pins.lowest(), Some(revision), "a compaction would remove what it reads");
        pins.lose_below(revision + 1);
        assert_eq!(range.await, Err(Error::Compacted));
    }
    server.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_streamed_range_fails_if_a_snapshot_lacks_its_revision() {
    let server = Server::start(Config::in_memory()).await.unwrap();
    let engine = server.engine();
    server.client().put("k", "v").await.unwrap();
    let request = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    let mut stream = engine.range_stream(request).await.unwrap();
    // The runtime has one thread, so the task of the stream has not taken its first step.
    engine.shared().pins.lose_below(engine.revision() + 1);
    assert_eq!(stream.recv().await, Some(Err(Error::Compacted)));
    assert_eq!(stream.recv().await, None);
    server.shutdown().await.unwrap();
}
