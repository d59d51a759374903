//! The one stream on which a client renews all its leases.
//!
//! While the clock is stopped, the client opens no second stream for a late answer.

use std::time::Duration;

use kvorum::client::Lease;
use kvorum::{Client, Error};
use test_common::frozen_clock::FrozenClock;
use tokio::task::JoinHandle;

use super::proxy::{BREAKS, Call, KEEP_ALIVE};
use super::rig::{Rig, TIMEOUT, TTL_SECS, result};

/// If a renewal has no answer, the client opens another stream at the latest after this time, and again after each
/// such time.
const LATE: Duration = Duration::from_millis(500);

fn renew(lease: &Lease) -> JoinHandle<Result<i64, Error>> {
    let lease = lease.clone();
    tokio::spawn(async move { lease.keep_alive().await })
}

/// Grants a lease and renews it once. Returns it with the stream, on which nothing moves afterwards.
async fn open_stream(rig: &Rig, client: &Client) -> (Call, Lease) {
    let lease = client.lease_grant(TTL_SECS).await.unwrap();
    let stream = rig.proxy.catch(KEEP_ALIVE);
    let renewal = renew(&lease);
    let mut stream = stream.await;
    let answer = stream.apply_next().await;
    stream.deliver(answer);
    assert_eq!(result(renewal).await, Ok(TTL_SECS));
    (stream, lease)
}

#[tokio::test]
async fn renewals_are_retried_however_their_stream_breaks() {
    let rig = Rig::start(1).await;
    for how in BREAKS {
        let client = rig.client().await;
        let other = client.lease_grant(2 * TTL_SECS).await.unwrap();
        let clock = FrozenClock::new();
        let (mut stream, lease) = open_stream(&rig, &client).await;
        let renewals = [renew(&lease), renew(&other)];
        stream.apply_next().await;
        stream.apply_next().await;
        stream.interrupt(how);
        drop(clock);
        for (renewal, ttl_secs) in renewals.into_iter().zip([TTL_SECS, 2 * TTL_SECS]) {
            assert_eq!(result(renewal).await, Ok(ttl_secs), "{how:?}");
        }
    }
}

#[tokio::test]
async fn the_first_renewal_of_a_stream_is_retried_however_its_answer_is_lost() {
    let rig = Rig::start(1).await;
    for how in BREAKS {
        let lease = rig.client().await.lease_grant(TTL_SECS).await.unwrap();
        let clock = FrozenClock::new();
        let stream = rig.proxy.catch(KEEP_ALIVE);
        let renewal = renew(&lease);
        let mut stream = stream.await;
        stream.apply_next().await;
        stream.interrupt(how);
        drop(clock);
        assert_eq!(result(renewal).await, Ok(TTL_SECS), "{how:?}");
    }
}

#[tokio::test]
async fn renewals_leave_a_silent_stream_and_then_a_silent_connection() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    let clock = FrozenClock::new();
    let (mut first, lease) = open_stream(&rig, &client).await;
    let renewals = [renew(&lease), renew(&lease)];
    first.apply_next().await;

    let second = rig.proxy.catch(KEEP_ALIVE);
    clock.advance(LATE).await;
    let second = second.await;
    let third = rig.proxy.catch(KEEP_ALIVE);
    clock.advance(LATE).await;
    let third = third.await;
    assert_ne!(third.connection(), second.connection());
    third.release();
    for renewal in renewals {
        assert_eq!(result(renewal).await, Ok(TTL_SECS));
    }
}

#[tokio::test]
async fn a_renewal_without_an_answer_times_out() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    let clock = FrozenClock::new();
    let (mut silent, lease) = open_stream(&rig, &client).await;
    rig.proxy.silence(silent.endpoint());
    let renewal = renew(&lease);
    silent.apply_next().await;
    clock.advance(TIMEOUT).await;
    assert_eq!(result(renewal).await, Err(Error::Timeout));
}

#[tokio::test]
async fn a_slow_stream_is_kept_if_it_answers_before_the_new_one() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    let clock = FrozenClock::new();
    let (mut slow, lease) = open_stream(&rig, &client).await;
    let renewal = renew(&lease);
    let late_answer = slow.apply_next().await;
    let new = rig.proxy.catch(KEEP_ALIVE);
    clock.advance(LATE).await;
    let _silent = new.await;

    slow.deliver(late_answer);
    assert_eq!(result(renewal).await, Ok(TTL_SECS));
    slow.release();
    assert_eq!(result(renew(&lease)).await, Ok(TTL_SECS));
    assert_eq!(rig.proxy.count(KEEP_ALIVE), 2);
}

#[tokio::test]
async fn answers_in_another_order_reach_their_own_leases() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    let revoked = client.lease_grant(TTL_SECS).await.unwrap();
    revoked.revoke().await.unwrap();
    let _clock = FrozenClock::new();
    let (mut stream, lease) = open_stream(&rig, &client).await;
    let of_revoked = renew(&revoked);
    let first_answer = stream.apply_next().await;
    let of_lease = renew(&lease);
    let second_answer = stream.apply_next().await;
    stream.deliver(second_answer);
    stream.deliver(first_answer);
    assert_eq!(result(of_revoked).await, Err(Error::LeaseNotFound));
    assert_eq!(result(of_lease).await, Ok(TTL_SECS));
}

/// With that answer, a session would count its TTL from a time at which the lease was not renewed.
#[tokio::test]
async fn a_renewal_does_not_get_the_late_answer_to_an_earlier_one() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    let _clock = FrozenClock::new();
    let (mut stream, lease) = open_stream(&rig, &client).await;
    let abandoned = renew(&lease);
    let late_answer = stream.apply_next().await;
    abandoned.abort();
    assert!(abandoned.await.unwrap_err().is_cancelled());

    rig.direct.lease(lease.id()).revoke().await.unwrap();
    let renewal = renew(&lease);
    let answer = stream.apply_next().await;
    stream.deliver(late_answer);
    stream.deliver(answer);
    assert_eq!(result(renewal).await, Err(Error::LeaseNotFound));
}
