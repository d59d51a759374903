//! A session outlasts failed renewals, and is lost before its lease can expire.
//!
//! A session waits with the timers of its runtime, but calculates each wait with the system's clock. So after the clock
//! was advanced to a renewal, the session still has almost its whole lifetime for that renewal.

use std::time::Duration;

use kvorum::client::Session;
use kvorum::pb::etcdserverpb::{LeaseGrantResponse, LeaseKeepAliveResponse};
use kvorum::{Client, Config, Error};
use prost::Message as _;
use test_common::frozen_clock::FrozenClock;
use test_support::wait::{soon, until};
use tonic::Code;

use super::proxy::{Call, GRANT, KEEP_ALIVE};
use super::rig::{Rig, TTL, TTL_SECS, deadline_exceeded, result, status};

/// Starts a session, and advances the clock to its first renewal. The server has not seen that renewal.
async fn first_renewal(rig: &Rig, client: &Client, clock: &FrozenClock) -> (Call, Session) {
    let session = client.session(TTL_SECS).await.unwrap();
    // The task of the session has set its timer by the end of another call.
    client.get("key").await.unwrap();
    let stream = rig.proxy.catch(KEEP_ALIVE);
    clock.advance(TTL / 3).await;
    (stream.await, session)
}

/// Returns when the session has handled all answers that were sent to it so far.
async fn pass_another_renewal(stream: &mut Call, client: &Client) {
    let unknown = client.lease(1);
    let renewal = tokio::spawn(async move { unknown.keep_alive().await });
    let answer = stream.apply_next().await;
    stream.deliver(answer);
    assert_eq!(result(renewal).await, Err(Error::LeaseNotFound));
}

#[tokio::test]
async fn a_session_renews_again_after_a_temporary_error() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    let clock = FrozenClock::new();
    let (mut stream, session) = first_renewal(&rig, &client, &clock).await;
    let next = rig.proxy.catch(KEEP_ALIVE);
    stream.end(deadline_exceeded());
    drop(clock);
    next.await.apply_next().await;
    assert!(!session.is_lost());
}

#[tokio::test]
async fn a_session_renews_again_after_its_user_was_refused() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    let clock = FrozenClock::new();
    let (mut stream, session) = first_renewal(&rig, &client, &clock).await;
    stream.end(status(Code::PermissionDenied, Error::PermissionDenied));
    // The client opens a stream for this renewal only after it has passed the refusal to the session.
    let unknown = client.lease(1);
    let (mut stream, renewal) =
        rig.proxy.hold(KEEP_ALIVE, async move { unknown.keep_alive().await }).await;
    let answer = stream.apply_next().await;
    stream.deliver(answer);
    assert_eq!(result(renewal).await, Err(Error::LeaseNotFound));
    assert!(!session.is_lost());

    clock.advance(TTL / 3).await;
    stream.apply_next().await;
    assert!(!session.is_lost());
}

#[tokio::test]
async fn a_session_without_answers_is_lost_a_tenth_of_its_ttl_early() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    let clock = FrozenClock::new();
    let (silent, session) = first_renewal(&rig, &client, &clock).await;
    rig.proxy.silence(silent.endpoint());
    // The session also subtracts the real time since its grant, which the test keeps below a tenth of the TTL.
    let before_the_loss = tokio::time::sleep(TTL - TTL / 5);
    clock.advance(TTL - TTL / 5).await;
    // Each earlier timer has fired with this one, and the task of the session runs during the yield.
    before_the_loss.await;
    tokio::task::yield_now().await;
    assert!(!session.is_lost());
    clock.advance(TTL / 10).await;
    soon("the loss", session.lost()).await;
    assert!(session.is_lost());
}

#[tokio::test]
async fn a_session_counts_from_its_renewal_and_not_from_the_late_answer() {
    const DELAY: Duration = Duration::from_millis(400);
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    let clock = FrozenClock::new();
    let (mut stream, session) = first_renewal(&rig, &client, &clock).await;
    let answer = stream.apply_next().await;
    // Only real time counts here. A longer delay makes the next renewal due even earlier.
    tokio::task::spawn_blocking(|| std::thread::sleep(DELAY)).await.unwrap();
    stream.deliver(answer);
    pass_another_renewal(&mut stream, &client).await;

    clock.advance(TTL / 3 - DELAY).await;
    let answer = LeaseKeepAliveResponse::decode(stream.apply_next().await).unwrap();
    assert_eq!((answer.id, answer.ttl), (session.lease_id(), TTL_SECS));
}

#[tokio::test]
async fn a_grant_whose_answer_arrives_after_the_lease_has_expired_starts_no_session() {
    // With the default election timeout, the shortest TTL is two seconds.
    let rig = Rig::start_with(Config::in_memory(), 1).await;
    let client = rig.client().await;
    let (mut grant, session) = rig.proxy.hold(GRANT, async move { client.session(2).await }).await;
    let answer = grant.apply().await;
    let lease = rig.direct.lease(LeaseGrantResponse::decode(answer.clone()).unwrap().id);
    until("the lease to expire", || async {
        (lease.time_to_live().await == Err(Error::LeaseNotFound)).then_some(())
    })
    .await;
    grant.deliver(answer);
    grant.release();
    assert_eq!(result(session).await.unwrap_err(), Error::SessionLost);
}
