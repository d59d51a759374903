//! A write is never retried once a server may have got it, and its error is then ambiguous.

use std::time::Duration;

use h2::Reason;
use kvorum::Error;
use kvorum::client::{Compare, KeyValue};
use test_common::frozen_clock::FrozenClock;
use test_support::wait::soon;

use super::proxy::{BREAKS, Break, COMPACT, DELETE, GRANT, PUT, RANGE, RESET, REVOKE, TXN};
use super::rig::{Rig, TIMEOUT, TTL_SECS, deadline_exceeded, result, without_response};

/// The client sends a write without a health check to an endpoint that has worked within this time.
const TRUSTED_FOR: Duration = Duration::from_millis(100);

#[tokio::test]
async fn no_kind_of_write_is_sent_again_after_a_reset() {
    for endpoints in [1, 2] {
        let rig = Rig::start(endpoints).await;
        let client = rig.client().await;
        let lease = client.lease_grant(TTL_SECS).await.unwrap();
        let granter = client.clone();
        let compacter = client.clone();
        let is_false = Compare::version("missing").equal(1);
        let read_or_write =
            client.txn().when(is_false).then(client.get("key")).otherwise(client.put("key", ""));
        let writes = [
            (PUT, without_response(client.put("key", ""))),
            (TXN, without_response(client.txn().then(client.put("key", "")))),
            (TXN, without_response(read_or_write)),
            (DELETE, without_response(client.delete("key"))),
            (COMPACT, without_response(async move { compacter.compact(2).await })),
            (GRANT, without_response(async move { granter.lease_grant(TTL_SECS).await })),
            (REVOKE, without_response(async move { lease.revoke().await })),
        ];
        for (method, write) in writes {
            let before = rig.proxy.count(method);
            let (mut call, write) = rig.proxy.hold(method, write).await;
            call.apply().await;
            call.interrupt(RESET);
            assert_eq!(result(write).await, Err(Error::TimeoutConnectionLost), "{method}");
            assert_eq!(rig.proxy.count(method), before + 1, "{method}");
        }
    }
}

#[tokio::test]
async fn a_write_is_applied_once_however_its_response_is_lost() {
    for endpoints in [1, 2] {
        let rig = Rig::start(endpoints).await;
        for (version, how) in (1..).zip(BREAKS) {
            let (mut call, put) = rig.proxy.hold(PUT, rig.client().await.put("key", "")).await;
            call.apply().await;
            call.interrupt(how);
            let put = result(put).await;
            assert!(put.as_ref().is_err_and(Error::is_ambiguous), "{how:?}: {put:?}");
            assert_eq!(rig.version("key").await, version, "{how:?}");
        }
    }
}

#[tokio::test]
async fn a_write_is_applied_once_if_only_the_status_of_its_response_is_lost() {
    let rig = Rig::start(1).await;
    for (version, how) in (1..).zip(BREAKS) {
        let (mut call, put) = rig.proxy.hold(PUT, rig.client().await.put("key", "")).await;
        let response = call.apply().await;
        call.deliver(response);
        // A reset discards the frames that the connection's task has not written yet.
        tokio::task::yield_now().await;
        call.interrupt(how);
        let put = result(put).await;
        assert!(put.as_ref().is_err_and(Error::is_ambiguous), "{how:?}: {put:?}");
        assert_eq!(rig.version("key").await, version, "{how:?}");
    }
}

#[tokio::test]
async fn a_write_that_is_reset_on_its_way_is_not_retried_because_it_can_still_arrive() {
    let rig = Rig::start(2).await;
    let (mut call, put) = rig.proxy.hold(PUT, rig.client().await.put("key", "")).await;
    call.interrupt(RESET);
    assert_eq!(result(put).await, Err(Error::TimeoutConnectionLost));
    assert_eq!(rig.version("key").await, 0);
    call.apply().await;
    assert_eq!(rig.version("key").await, 1);
}

/// HTTP/2 guarantees that the server has not processed such a stream.
#[tokio::test]
async fn a_write_whose_stream_is_refused_is_retried() {
    for endpoints in [1, 2] {
        let rig = Rig::start(endpoints).await;
        let (mut call, put) = rig.proxy.hold(PUT, rig.client().await.put("key", "")).await;
        call.interrupt(Break::Reset(Reason::REFUSED_STREAM));
        result(put).await.unwrap();
        assert_eq!(rig.version("key").await, 1);
    }
}

#[tokio::test]
async fn a_write_without_an_answer_times_out_with_an_ambiguous_error() {
    let rig = Rig::start(2).await;
    let (mut call, put) = rig.proxy.hold(PUT, rig.client().await.put("key", "")).await;
    call.apply().await;
    let clock = FrozenClock::new();
    clock.advance(TIMEOUT).await;
    assert_eq!(result(put).await, Err(Error::Timeout));
    assert_eq!(rig.proxy.count(PUT), 1);
}

#[tokio::test]
async fn a_deadline_of_the_server_is_an_ambiguous_error() {
    let rig = Rig::start(2).await;
    let (mut call, put) = rig.proxy.hold(PUT, rig.client().await.put("key", "")).await;
    call.apply().await;
    call.end(deadline_exceeded());
    assert_eq!(result(put).await, Err(Error::Timeout));
    assert_eq!(rig.version("key").await, 1);
}

#[tokio::test]
async fn a_write_waits_for_its_late_answer_at_an_endpoint_that_a_read_has_left() {
    let rig = Rig::start(2).await;
    let client = rig.client().await;
    let (mut call, put) = rig.proxy.hold(PUT, client.put("key", "")).await;
    let response = call.apply().await;
    rig.proxy.silence(call.endpoint());
    let read = soon("the read to move", client.get("key").into_future()).await.unwrap().unwrap();
    // A write that moved as reads do would have gone by the end of another read.
    soon("another read", client.get("key").into_future()).await.unwrap();
    call.deliver(response);
    call.release();
    assert_eq!(result(put).await.unwrap().revision, read.mod_revision);
    assert_eq!((rig.proxy.count(PUT), rig.version("key").await), (1, 1));
}

#[tokio::test]
async fn a_write_avoids_an_endpoint_that_has_become_silent_since_the_last_call() {
    let rig = Rig::start(2).await;
    let client = rig.client().await;
    let (call, first) = rig.proxy.hold(PUT, client.put("key", "")).await;
    rig.proxy.silence(call.endpoint());
    call.release();
    result(first).await.unwrap();
    // The client measures this time with the system's clock.
    tokio::time::sleep(TRUSTED_FOR).await;
    soon("the write", client.put("key", "").into_future()).await.unwrap();
    assert_eq!((rig.proxy.count(PUT), rig.version("key").await), (2, 2));
}

#[tokio::test]
async fn an_update_whose_write_is_overtaken_reads_again_and_loses_no_change() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    client.put("key", "a").await.unwrap();
    let append = |old: Option<&KeyValue>| [&old.unwrap().value[..], b"c"].concat();
    let update = async move { client.update("key", append).await };
    let (call, update) = rig.proxy.hold(TXN, update).await;
    rig.direct.put("key", "ab").await.unwrap();
    call.release();
    assert_eq!(result(update).await.unwrap().value, "abc");
    assert_eq!((rig.proxy.count(RANGE), rig.version("key").await), (2, 3));
}
