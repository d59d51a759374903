//! Tests of violated invariants: wherever one is found, the member stops and its program continues. The
//! tests of `stop` have the raft thread.

use std::time::Duration;

use kvorum_member::error::Error;
use kvorum_member::invariant::violated;
use kvorum_member::mvcc::Store;
use kvorum_member::pb::etcdserverpb::{HashKvRequest, PutRequest, RangeRequest};
use tokio::time::timeout;

use super::Server;
use super::blocking::blocking;
use super::corruption_tests::put;
use crate::config::Config;

/// Time limit for steps that hang. It is far longer than any step takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

fn all_keys() -> RangeRequest {
    RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() }
}

/// Starts a member with one key, damages its store, and calls `reach`. The part `who` must stop the member,
/// and the next start must have the key. Returns the number of keys then.
async fn stops(who: &str, damage: fn(&mut Store), reach: impl AsyncFnOnce(&Server)) -> i64 {
    let directory = tempfile::tempdir().unwrap();
    let start = async || Server::start(Config::on_disk(directory.path())).await.unwrap();
    let server = start().await;
    put(&server, "k").await.unwrap();
    damage(server.engine().shared().state.write().store_mut());
    timeout(WAIT_TIMEOUT, reach(&server)).await.expect("the call ends");
    let fatal =
        timeout(WAIT_TIMEOUT, server.wait_for_failure()).await.expect("it stops").to_string();
    assert!(
        fatal.starts_with(&format!("{who}: an invariant is violated at src/member/mvcc/")),
        "{fatal}"
    );
    let serializable = RangeRequest { serializable: true, ..all_keys() };
    assert_eq!(server.engine().range(serializable).await, Err(Error::Stopped));
    let stopped = timeout(WAIT_TIMEOUT, server.shutdown()).await.expect("its threads end");
    assert_eq!(stopped.unwrap_err().to_string(), fatal);

    let server = start().await;
    assert!(server.client().get("k").await.unwrap().is_some());
    let count = server.engine().range(all_keys()).await.unwrap().count;
    server.shutdown().await.unwrap();
    count
}

async fn read_stops(who: &str, reach: impl AsyncFnOnce(&Server)) {
    stops(who, Store::free_too_much, reach).await;
}

/// A small write is usually applied in a quick turn, and a large one by the apply thread.
#[tokio::test]
async fn nobody_sees_or_stores_half_of_a_write() {
    for value_bytes in [1, 1 << 20] {
        let write = async |server: &Server| {
            let (engine, value) = (server.engine(), vec![0; value_bytes].into());
            let put = PutRequest { key: "half".into(), value, ..PutRequest::default() };
            assert_eq!(engine.put(put).await, Err(Error::Stopped));
            // Like readers that have begun before the member stopped.
            let keys = engine.shared().read(|state| Ok(state.store().keys_total())).await;
            assert_eq!(keys, Err(Error::Stopped));
            assert_eq!(engine.hash_kv(HashKvRequest::default()).await, Err(Error::Stopped));
            assert_eq!(engine.defragment().await, Err(Error::Stopped));
            engine.refresh_metrics();
            assert_eq!(engine.revision(), 2);
        };
        assert_eq!(stops("apply", Store::run_ahead, write).await, 2, "the log has the write");
    }
}

#[tokio::test]
async fn a_read_in_the_task_of_the_program_gets_an_error() {
    let past = || RangeRequest { revision: 1, limit: 1, ..all_keys() };
    read_stops("read", async |server| {
        assert_eq!(server.engine().range(past()).await, Err(Error::Stopped));
    })
    .await;
    read_stops("read", async |server| {
        let mut stream = server.engine().range_stream(past()).await.unwrap();
        assert_eq!(stream.recv().await, Some(Err(Error::Stopped)));
    })
    .await;
}

#[tokio::test]
async fn a_read_in_a_blocking_task_gets_an_error() {
    read_stops("read", async |server| {
        assert_eq!(server.engine().hash_kv(HashKvRequest::default()).await, Err(Error::Stopped));
    })
    .await;
    read_stops("read", async |server| {
        server.engine().snapshot().unwrap().next().await.unwrap_err();
    })
    .await;
}

#[tokio::test]
async fn a_watch_ends_with_an_error() {
    read_stops("watch", async |server| {
        let changes = async { server.client().watch("k").start_revision(1).await?.recv().await };
        assert!(changes.await.is_err());
    })
    .await;
}

#[tokio::test]
async fn the_checkpoint_is_not_rewritten_from_a_damaged_store() {
    read_stops("checkpoint", async |server| {
        assert_eq!(server.engine().defragment().await, Err(Error::Stopped));
    })
    .await;
}

#[tokio::test]
async fn a_step_of_a_start_gets_an_error() {
    let error = blocking(|| -> u8 { violated("7 is even") }).await.unwrap_err().to_string();
    assert!(
        error.starts_with("an invariant is violated") && error.contains("7 is even"),
        "{error}"
    );
}
