//! A lost or late request of a lock neither blocks the queue nor takes the lock from its holder.

use kvorum::client::{Guard, KeyValue, Session};
use kvorum::{Client, Error};
use test_common::frozen_clock::FrozenClock;
use test_support::wait::{soon, until};

use super::proxy::{Call, RESET, TXN, WATCH};
use super::rig::{Rig, TTL, TTL_SECS, deadline_exceeded, result};

const NAME: &str = "job";

/// A client behind the proxy, and its session.
struct Contender {
    client: Client,
    session: Session,
}

impl Contender {
    async fn new(rig: &Rig) -> Contender {
        let client = rig.client().await;
        let session = client.session(TTL_SECS).await.unwrap();
        Contender { client, session }
    }

    /// One with the session of a command that takes one lock.
    async fn for_one_lock(rig: &Rig) -> Contender {
        let client = rig.client().await;
        let lease = client.lease_grant(TTL_SECS).await.unwrap();
        let session = Session::for_one_lock(lease).await.unwrap();
        Contender { client, session }
    }

    fn lock(&self) -> impl Future<Output = Result<Guard, Error>> + use<> {
        let mutex = self.client.mutex(NAME);
        let session = self.session.clone();
        async move { mutex.lock(&session).await }
    }

    /// Takes the lock although its first put is reset. Returns that put, which the server has not seen.
    async fn lock_with_late_put(&self, rig: &Rig) -> (Call, Guard) {
        let (mut late_put, lock) = rig.proxy.hold(TXN, self.lock()).await;
        late_put.interrupt(RESET);
        (late_put, result(lock).await.unwrap())
    }
}

/// The keys in the queue of the lock.
async fn queue(rig: &Rig) -> Vec<KeyValue> {
    rig.direct.get_prefix(NAME).await.unwrap().kvs
}

async fn until_queue_is_empty(rig: &Rig) {
    until("an empty queue", || async { queue(rig).await.is_empty().then_some(()) }).await;
}

/// Asserts that the queue has only the key of this guard.
async fn expect_holder(rig: &Rig, guard: &Guard) {
    let created = Vec::from_iter(queue(rig).await.iter().map(|kv| kv.create_revision));
    assert_eq!(created, [guard.revision()]);
    assert!(!guard.is_lost());
}

#[tokio::test]
async fn a_late_put_does_not_change_the_key_of_a_guard() {
    let rig = Rig::start(1).await;
    let contender = Contender::new(&rig).await;
    let (mut late_put, guard) = contender.lock_with_late_put(&rig).await;
    guard.proclaim("newer").await.unwrap();
    late_put.apply().await;
    expect_holder(&rig, &guard).await;
    assert_eq!(queue(&rig).await[0].value, "newer");
}

#[tokio::test]
async fn the_late_puts_of_a_failed_lock_are_deleted_and_its_session_lasts() {
    let rig = Rig::start(1).await;
    let contender = Contender::new(&rig).await;
    let (mut first, lock) = rig.proxy.hold(TXN, contender.lock()).await;
    let second = rig.proxy.catch(TXN);
    first.interrupt(RESET);
    let mut second = second.await;
    second.interrupt(RESET);
    assert_eq!(result(lock).await.unwrap_err(), Error::TimeoutConnectionLost);

    for mut late_put in [second, first] {
        late_put.apply().await;
        until_queue_is_empty(&rig).await;
    }
    assert!(!contender.session.is_lost());
}

#[tokio::test]
async fn the_removal_of_a_late_put_is_retried() {
    let rig = Rig::start(1).await;
    let contender = Contender::new(&rig).await;
    let (mut late_put, guard) = contender.lock_with_late_put(&rig).await;
    soon("the release", guard.release()).await.unwrap();
    let removal = rig.proxy.catch(TXN);
    late_put.apply().await;
    removal.await.interrupt(RESET);
    until_queue_is_empty(&rig).await;
    assert!(!contender.session.is_lost());
}

#[tokio::test]
async fn a_late_removal_of_a_late_put_spares_the_next_lock() {
    let rig = Rig::start(1).await;
    let contender = Contender::new(&rig).await;
    let (mut late_put, guard) = contender.lock_with_late_put(&rig).await;
    soon("the release", guard.release()).await.unwrap();
    let late_removal = rig.proxy.catch(TXN);
    late_put.apply().await;
    let mut late_removal = late_removal.await;
    let orphan = queue(&rig).await.remove(0);

    // The removal is not retried while the clock is stopped, so the next lock takes the key over.
    let _clock = FrozenClock::new();
    late_removal.interrupt(RESET);
    let guard = soon("the next lock", contender.lock()).await.unwrap();
    assert_eq!(guard.revision(), orphan.create_revision);
    late_removal.apply().await;
    expect_holder(&rig, &guard).await;
}

#[tokio::test]
async fn a_release_is_retried_and_its_late_first_attempt_spares_the_next_lock() {
    let rig = Rig::start(1).await;
    let contender = Contender::new(&rig).await;
    let guard = soon("the lock", contender.lock()).await.unwrap();
    let (mut late_delete, release) = rig.proxy.hold(TXN, guard.release()).await;
    late_delete.interrupt(RESET);
    assert_eq!(result(release).await, Ok(()));
    assert_eq!(queue(&rig).await, []);

    let guard = soon("the next lock", contender.lock()).await.unwrap();
    late_delete.apply().await;
    expect_holder(&rig, &guard).await;
}

/// Otherwise its renewals would keep the key, which would block the queue for ever.
#[tokio::test]
async fn a_release_without_an_answer_ends_the_session() {
    let rig = Rig::start(1).await;
    let contender = Contender::new(&rig).await;
    let guard = soon("the lock", contender.lock()).await.unwrap();
    let clock = FrozenClock::new();
    let (_silent, release) = rig.proxy.hold(TXN, guard.release()).await;
    assert!(!contender.session.is_lost());
    clock.advance(TTL).await;
    assert_eq!(result(release).await, Err(Error::Timeout));
    assert!(contender.session.is_lost());
}

#[tokio::test]
async fn a_lock_that_is_dropped_before_the_late_answer_to_its_put_leaves_no_key() {
    let rig = Rig::start(1).await;
    let contender = Contender::new(&rig).await;
    let (mut put, lock) = rig.proxy.hold(TXN, contender.lock()).await;
    let answer = put.apply().await;
    lock.abort();
    assert!(lock.await.unwrap_err().is_cancelled());
    assert_eq!(queue(&rig).await.len(), 1);
    put.deliver(answer);
    put.release();
    until_queue_is_empty(&rig).await;
    assert!(!contender.session.is_lost());
}

#[tokio::test]
async fn a_waiter_gets_the_lock_after_a_failed_read_and_a_broken_watch() {
    let rig = Rig::start(1).await;
    let holder = rig.direct.session(TTL_SECS).await.unwrap();
    let held = rig.direct.mutex(NAME).lock(&holder).await.unwrap();
    let waiter = Contender::new(&rig).await;
    let stream = rig.proxy.catch(WATCH);
    let (put, lock) = rig.proxy.hold(TXN, waiter.lock()).await;
    let read = rig.proxy.catch(TXN);
    put.release();
    let mut read = read.await;
    let second_read = rig.proxy.catch(TXN);
    read.end(deadline_exceeded());
    let mut second_read = second_read.await;
    let holder_is_first = second_read.apply().await;

    // The waiter learns of the holder only after the release, and the stream of its watches breaks.
    assert!(!lock.is_finished());
    held.release().await.unwrap();
    second_read.deliver(holder_is_first);
    second_read.release();
    stream.await.interrupt(RESET);
    expect_holder(&rig, &result(lock).await.unwrap()).await;
}

#[tokio::test]
async fn the_put_of_a_command_is_retried_and_keeps_its_place() {
    let rig = Rig::start(1).await;
    let contender = Contender::for_one_lock(&rig).await;
    let (mut put, lock) = rig.proxy.hold(TXN, contender.lock()).await;
    put.apply().await;
    let before = queue(&rig).await;
    put.interrupt(RESET);
    let guard = result(lock).await.unwrap();
    expect_holder(&rig, &guard).await;
    assert_eq!(queue(&rig).await, before);
}

#[tokio::test]
async fn an_ambiguous_put_of_a_command_ends_its_session_and_leaves_no_key() {
    let rig = Rig::start(1).await;
    let contender = Contender::for_one_lock(&rig).await;
    let (mut put, lock) = rig.proxy.hold(TXN, contender.lock()).await;
    put.apply().await;
    put.end(deadline_exceeded());
    assert_eq!(result(lock).await.unwrap_err(), Error::SessionLost);
    assert!(contender.session.is_lost());
    drop(contender);
    until_queue_is_empty(&rig).await;
}

#[tokio::test]
async fn a_dropped_lock_spares_a_key_with_which_a_call_of_the_lock_service_holds_it() {
    let rig = Rig::start(1).await;
    let contender = Contender::new(&rig).await;
    let lease = contender.session.lease_id();
    rig.direct.put(format!("{NAME}/{lease:x}"), "").lease(lease).await.unwrap();
    let held = queue(&rig).await.remove(0);

    let (create, lock) = rig.proxy.hold(TXN, contender.lock()).await;
    let adoption = rig.proxy.catch(TXN);
    create.release();
    let adoption = adoption.await;
    lock.abort();
    assert!(lock.await.unwrap_err().is_cancelled());
    adoption.release();

    // The session's next lock begins after the dropped one has ended.
    let guard = soon("the next lock", contender.lock()).await.unwrap();
    assert_eq!(guard.revision(), held.create_revision);
}
