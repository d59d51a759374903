//! A watcher gets each change once and in order, whatever happens to the stream of the watches.
//!
//! The clock is stopped while a test moves single messages, so the client requests no progress and keeps its stream.

use kvorum::client::Watcher;
use kvorum::pb::etcdserverpb::WatchResponse;
use kvorum::{Client, Error};
use prost::Message as _;
use test_common::frozen_clock::FrozenClock;
use test_support::wait::soon;

use super::proxy::{BREAKS, Call, RANGE, RESET, WATCH};
use super::rig::{Rig, TIMEOUT, deadline_exceeded, result};

/// Starts the first watch of a client. Returns it with the stream, on which nothing moves after the confirmation.
async fn watch(rig: &Rig, client: &Client, key: &'static str) -> (Call, Watcher) {
    let (mut stream, watch) = rig.proxy.hold(WATCH, client.watch(key)).await;
    let confirmation = stream.apply_next().await;
    stream.deliver(confirmation);
    (stream, result(watch).await.unwrap())
}

/// Returns the revision of the put.
async fn put(rig: &Rig, key: &'static str) -> i64 {
    rig.direct.put(key, "").await.unwrap().revision
}

/// Asserts that the next changes are one event with this revision.
async fn expect_event(watcher: &mut Watcher, revision: i64) {
    let changes = soon("the next event", watcher.recv()).await.unwrap();
    assert_eq!((changes.revision, changes.events.len()), (revision, 1));
}

#[tokio::test]
async fn a_watch_continues_after_its_last_event_however_its_stream_breaks() {
    let rig = Rig::start(1).await;
    for how in BREAKS {
        println!("{how:?}");
        let client = rig.client().await;
        let clock = FrozenClock::new();
        let (mut stream, mut watcher) = watch(&rig, &client, "key").await;
        let received = put(&rig, "key").await;
        let event = stream.take_response().await;
        stream.deliver(event);
        expect_event(&mut watcher, received).await;

        let lost = put(&rig, "key").await;
        stream.take_response().await;
        stream.interrupt(how);
        drop(clock);
        expect_event(&mut watcher, lost).await;
        expect_event(&mut watcher, put(&rig, "key").await).await;
    }
}

#[tokio::test]
async fn a_watch_without_events_continues_after_its_first_confirmation() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    put(&rig, "key").await;
    let clock = FrozenClock::new();
    let (mut first, mut watcher) = watch(&rig, &client, "key").await;
    let missed = put(&rig, "key").await;
    let second = rig.proxy.catch(WATCH);
    first.interrupt(RESET);
    drop(clock);

    // This stream ends between its confirmation, which has a later revision, and the event.
    let mut second = second.await;
    let confirmation = second.apply_next().await;
    second.deliver(confirmation);
    second.end(deadline_exceeded());
    expect_event(&mut watcher, missed).await;
}

#[tokio::test]
async fn a_new_watch_is_retried_however_its_confirmation_is_lost() {
    let rig = Rig::start(1).await;
    for how in BREAKS {
        println!("{how:?}");
        let (mut stream, watch) = rig.proxy.hold(WATCH, rig.client().await.watch("key")).await;
        stream.apply_next().await;
        stream.interrupt(how);
        let mut watcher = result(watch).await.unwrap();
        expect_event(&mut watcher, put(&rig, "key").await).await;
    }
}

#[tokio::test]
async fn a_running_watch_outlasts_a_failed_attempt_to_open_its_next_stream() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    let clock = FrozenClock::new();
    let (mut stream, mut watcher) = watch(&rig, &client, "key").await;
    let missed = put(&rig, "key").await;
    let attempts = [rig.proxy.catch(WATCH), rig.proxy.catch(WATCH)];
    stream.interrupt(RESET);
    drop(clock);
    let errors = [deadline_exceeded(), tonic::Status::unknown("the proxy has no server")];
    for (attempt, error) in attempts.into_iter().zip(errors) {
        attempt.await.end(error);
    }
    expect_event(&mut watcher, missed).await;
}

#[tokio::test]
async fn a_watch_leaves_a_silent_endpoint_and_misses_nothing() {
    let rig = Rig::start(2).await;
    let client = rig.client().await;
    let clock = FrozenClock::new();
    let (silent, mut watcher) = watch(&rig, &client, "key").await;
    rig.proxy.silence(silent.endpoint());
    let missed = put(&rig, "key").await;
    drop(clock);
    expect_event(&mut watcher, missed).await;
}

#[tokio::test]
async fn a_new_watch_without_a_confirmation_times_out_and_a_running_one_does_not() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    let clock = FrozenClock::new();
    let (mut stream, mut running) = watch(&rig, &client, "key").await;
    let new = tokio::spawn(client.watch("other").into_future());
    let late_confirmation = stream.apply_next().await;
    clock.advance(TIMEOUT).await;
    assert_eq!(result(new).await.unwrap_err(), Error::Timeout);

    stream.deliver(late_confirmation);
    stream.release();
    put(&rig, "other").await;
    expect_event(&mut running, put(&rig, "key").await).await;
}

#[tokio::test]
async fn confirmations_in_another_order_reach_their_own_watches() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    let _clock = FrozenClock::new();
    let (mut stream, _first) = watch(&rig, &client, "first").await;
    // With the second watch, the client learns that it may choose the IDs, and so create several watches at once.
    let second = tokio::spawn(client.watch("second").into_future());
    let confirmation = stream.apply_next().await;
    stream.deliver(confirmation);
    let _second = result(second).await.unwrap();

    let early = tokio::spawn(client.watch("early").into_future());
    let early_confirmation = stream.apply_next().await;
    let late = tokio::spawn(client.watch("late").into_future());
    let late_confirmation = stream.apply_next().await;
    stream.deliver(late_confirmation);
    stream.deliver(early_confirmation);
    stream.release();
    let early_revision = put(&rig, "early").await;
    let late_revision = put(&rig, "late").await;
    expect_event(&mut result(early).await.unwrap(), early_revision).await;
    expect_event(&mut result(late).await.unwrap(), late_revision).await;
}

#[tokio::test]
async fn a_watch_whose_lost_events_are_compacted_ends_instead_of_skipping_them() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    let clock = FrozenClock::new();
    let (mut stream, mut watcher) = watch(&rig, &client, "key").await;
    put(&rig, "key").await;
    rig.direct.compact(put(&rig, "key").await).await.unwrap();
    stream.interrupt(RESET);
    drop(clock);
    assert_eq!(soon("the end", watcher.recv()).await, Err(Error::Compacted));
}

#[tokio::test]
async fn a_member_that_is_behind_is_not_taken_for_a_restored_cluster() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    let seen = put(&rig, "key").await;
    let clock = FrozenClock::new();
    let (mut first, mut watcher) = watch(&rig, &client, "key").await;
    let second = rig.proxy.catch(WATCH);
    first.interrupt(RESET);
    drop(clock);

    let mut second = second.await;
    let mut confirmation = WatchResponse::decode(second.apply_next().await).unwrap();
    confirmation.header.as_mut().unwrap().revision = seen - 1;
    let check = rig.proxy.catch(RANGE);
    second.deliver(confirmation.encode_to_vec().into());
    second.release();
    check.await.release();
    expect_event(&mut watcher, put(&rig, "key").await).await;
}
