//! Sessions, locks and elections. `tests/compat/locks.rs` tests them together with etcd's Go client.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use kvorum::client::Guard;
use kvorum::testing::Cluster;
use kvorum::{Client, Error};
use test_support::wait::{soon, until};
use tokio::time::{sleep, timeout};

use super::single;

/// The TTL of a session that must outlast a stall of a busy machine, and whose end a test waits for.
const TTL: Duration = Duration::from_secs(8);

/// Waits until so many keys are in the queue `name`.
async fn queued(client: &Client, name: &str, keys: i64) {
    let count = || client.get_prefix(format!("{name}/")).count_only();
    until("the keys of a queue", || async { (count().await.unwrap().count == keys).then_some(()) })
        .await;
}

async fn holds(client: &Client, guard: &Guard) -> bool {
    client.txn().when(guard.is_held()).then(client.put("work", "")).await.unwrap().succeeded
}

/// With authentication, followers forward renewals for a program that has no user.
async fn cluster_with_authentication() -> Cluster {
    Cluster::builder().kvorum_errors().root_password("secret").start().await.unwrap()
}

#[tokio::test]
async fn a_session_on_a_follower_keeps_its_lock_beyond_its_ttl() {
    let cluster = cluster_with_authentication().await;
    let client = cluster.client((cluster.leader().await.unwrap() + 1) % 3);
    let session = client.session(TTL.as_secs().cast_signed()).await.unwrap();
    let guard = client.mutex("jobs").lock(&session).await.unwrap();
    let lost = timeout(TTL + Duration::from_secs(1), guard.lost()).await;
    assert!(lost.is_err(), "the session was not renewed");
    assert!(holds(&client, &guard).await);
}

#[tokio::test]
async fn a_holder_on_an_isolated_leader_knows_of_its_loss_before_the_next_one_has_the_lock() {
    check_isolated_holder(0, Duration::ZERO).await;
}

#[tokio::test]
async fn a_holder_on_an_isolated_follower_knows_of_its_loss_before_the_next_one_has_the_lock() {
    // The session is renewed after a third of its TTL, so its deadline is that of a renewal.
    check_isolated_holder(1, TTL * 2 / 5).await;
}

/// The holder's member has the index of the leader plus `offset`. It is isolated after `held_for`.
async fn check_isolated_holder(offset: usize, held_for: Duration) {
    let cluster = cluster_with_authentication().await;
    let leader = cluster.leader().await.unwrap();
    let member = (leader + offset) % 3;
    let (first, second) = (cluster.client(member), cluster.client((leader + 2) % 3));
    let short_session = first.session(TTL.as_secs().cast_signed()).await.unwrap();
    let guard = first.mutex("jobs").lock(&short_session).await.unwrap();
    // The guard alone must keep the session.
    drop(short_session);
    sleep(held_for).await;
    let (mutex, session) = (second.mutex("jobs"), second.session(60).await.unwrap());
    let mut next = pin!(mutex.lock(&session));
    assert!(!guard.is_lost(), "the lock was lost before the isolation");
    cluster.isolate(member).await.unwrap();
    tokio::select! {
        biased;
        () = soon("the loss", guard.lost()) => {}
        // No later renewal has arrived, and the margin is a tenth of the TTL.
        () = sleep(TTL * 9 / 10) => assert!(guard.is_lost()),
        next = &mut next => panic!("before the loss: {next:?}"),
    }
    let next = soon("the lock", next).await.unwrap();
    assert!(next.revision() > guard.revision());
    assert!(!holds(&second, &guard).await);
    assert!(holds(&second, &next).await);
    cluster.heal().await.unwrap();
    assert!(guard.is_lost());
    next.release().await.unwrap();
}

#[tokio::test]
async fn a_lock_survives_the_leader_but_not_its_own_member() {
    let cluster = Cluster::builder().kvorum_errors().start().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let client = cluster.client((leader + 1) % 3);
    let session = client.session(600).await.unwrap();
    let guard = client.mutex("jobs").lock(&session).await.unwrap();
    cluster.kill(leader).await.unwrap();
    cluster.wait_for_leader_other_than(leader).await.unwrap();
    assert!(holds(&client, &guard).await && !guard.is_lost());
    cluster.kill((leader + 1) % 3).await.unwrap();
    soon("the loss", guard.lost()).await;
    assert_eq!(guard.release().await, Err(Error::Stopped));
}

#[tokio::test]
async fn a_waiter_that_leaves_does_not_pass_the_lock_to_the_next_one() {
    let (_server, client) = single().await;
    let (mutex, mut sessions) = (client.mutex("jobs"), Vec::new());
    for _ in 0..3 {
        sessions.push(client.session(600).await.unwrap());
    }
    let guard = mutex.lock(&sessions[0]).await.unwrap();
    let mut leaves = Box::pin(mutex.lock(&sessions[1]));
    let mut next = pin!(mutex.lock(&sessions[2]));
    let some_time = Duration::from_millis(300);
    tokio::select! {
        _ = &mut leaves => panic!("two holders"),
        () = queued(&client, "jobs", 2) => {}
    }
    assert!(timeout(some_time, &mut next).await.is_err(), "two holders");
    drop(leaves);
    assert!(timeout(some_time, &mut next).await.is_err(), "two holders");
    drop(guard);
    assert!(holds(&client, &soon("the lock", next).await.unwrap()).await);
}

#[tokio::test]
async fn dropping_a_guard_a_waiter_or_a_session_leaves_nothing() {
    let (_server, client) = single().await;
    let (one, other) = (client.session(600).await.unwrap(), client.session(600).await.unwrap());
    let mutex = client.mutex("jobs");
    let guard = mutex.lock(&one).await.unwrap();
    assert_eq!(*guard.key(), format!("jobs/{:x}", one.lease_id()));
    tokio::select! {
        _ = mutex.lock(&other) => panic!("two holders"),
        () = queued(&client, "jobs", 2) => {}
    }
    queued(&client, "jobs", 1).await;
    // This one is dropped while its key is being put. The next one of its session waits for the cleanup.
    assert!(mutex.lock(&other).now_or_never().is_none());
    drop(guard);
    let guard = soon("the lock", mutex.lock(&other)).await.unwrap();
    assert!(holds(&client, &guard).await);
    drop(guard);
    soon("the lock", mutex.lock(&one)).await.unwrap().release().await.unwrap();
    assert!(mutex.try_lock(&one).await.unwrap().is_some());

    let lease = client.lease(one.lease_id());
    drop(one);
    until("the end of the lease", || async { lease.time_to_live().await.err() }).await;
    queued(&client, "jobs", 0).await;
}

#[tokio::test]
async fn a_lock_is_released_after_the_runtime_that_took_it_has_ended() {
    let (_server, client) = single().await;
    let (mutex, session) = (client.mutex("jobs"), client.session(600).await.unwrap());
    let same = session.clone();
    let take = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(mutex.lock(&same)).unwrap()
    };
    let guard = tokio::task::spawn_blocking(take).await.unwrap();
    assert!(holds(&client, &guard).await && guard.lost().now_or_never().is_none());
    drop(guard);
    queued(&client, "jobs", 0).await;
}

#[tokio::test]
async fn tasks_of_one_session_exclude_each_other() {
    let (_server, client) = single().await;
    let session = client.session(600).await.unwrap();
    client.put("count", "0").await.unwrap();
    let increment = async || {
        let _guard = client.mutex("jobs").lock(&session).await.unwrap();
        assert!(client.mutex("jobs").try_lock(&session).await.unwrap().is_none());
        let count = client.get("count").await.unwrap().unwrap().value;
        client.put("count", vec![count[0] + 1]).await.unwrap();
    };
    soon("all tasks", futures_util::future::join_all((0..9).map(|_| increment()))).await;
    assert_eq!(client.get("count").await.unwrap().unwrap().value, "9");
}

#[tokio::test]
async fn a_candidate_whose_lease_or_key_has_ended_is_not_elected() {
    let (_server, client) = single().await;
    let election = client.election("primary");
    for revokes in [true, false] {
        let (one, other) = (client.session(600).await.unwrap(), client.session(600).await.unwrap());
        let elected = election.campaign(&one, "one").await.unwrap();
        let mut waiting = pin!(election.campaign(&other, "other"));
        tokio::select! {
            _ = &mut waiting => panic!("two leaders"),
            () = queued(&client, "primary", 2) => {}
        }
        if revokes {
            client.lease(other.lease_id()).revoke().await.unwrap();
        }
        client.delete_prefix("primary/").await.unwrap();
        assert_eq!(soon("the result", waiting).await.unwrap_err(), Error::SessionLost);
        soon("the loss", elected.lost()).await;
        assert_eq!(elected.proclaim("late").await, Err(Error::SessionLost));
        let again = election.campaign(&other, "other").await;
        assert_eq!((again.is_err(), other.is_lost()), (revokes, revokes));
        other.clone().close().await.unwrap();
    }
}

#[tokio::test]
async fn observers_get_each_leader_and_its_values() {
    let (_server, client) = single().await;
    let (one, other) = (client.session(600).await.unwrap(), client.session(600).await.unwrap());
    let election = client.election("primary");
    let mut observer = election.observe().await.unwrap();
    let first = election.campaign(&one, "a").await.unwrap();
    let resign = async {
        queued(&client, "primary", 2).await;
        first.proclaim("b").await.unwrap();
        assert_eq!(election.leader().await.unwrap().unwrap().value, "b");
        one.close().await.unwrap();
        assert!(first.is_lost());
    };
    let (second, ()) = tokio::join!(election.campaign(&other, "c"), resign);
    second.unwrap().release().await.unwrap();
    for expected in [None, Some("a"), Some("b"), Some("c"), None] {
        let leader = soon("a change", observer.recv()).await.unwrap();
        assert_eq!(leader.map(|leader| leader.value), expected.map(Into::into));
    }
}

#[tokio::test]
async fn a_put_with_a_lost_response_ends_neither_the_lock_nor_the_session() {
    let cluster = Cluster::builder().members(1).kvorum_errors().start().await.unwrap();
    let client = Client::connect(cluster.endpoints()).await.unwrap();
    let session = client.session(600).await.unwrap();
    let elected = client.election("leader").campaign(&session, "a").await.unwrap();
    cluster.apply(&"lose-response".parse().unwrap()).await.unwrap();
    let guard = client.mutex("job").lock(&session).await.unwrap();
    assert!(holds(&client, &guard).await && !elected.is_lost());

    // The first put could still be applied now. Its key must not block the queue.
    let key = guard.key().clone();
    guard.release().await.unwrap();
    for _ in 0..2 {
        cluster.client(0).put(&key, "").lease(session.lease_id()).await.unwrap();
        queued(&client, "job", 0).await;
    }
    let guard = client.mutex("job").lock(&session).await.unwrap();
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(holds(&client, &guard).await && !elected.is_lost());
}

/// The lock's key is the last write before the members are killed, so the forced member gives it a new revision.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_whose_key_was_renumbered_by_a_forced_start_does_not_block_its_queue() {
    let mut cluster = test_common::cluster::Cluster::start(&[]).await;
    let leader = cluster.leader().await;
    let client = Client::connect([cluster[leader].client_url()]).await.unwrap();
    let session = client.session(2 * TTL.as_secs().cast_signed()).await.unwrap();
    let guard = client.mutex("jobs").lock(&session).await.unwrap();
    cluster[leader].kill();
    cluster.members.iter_mut().for_each(|member| member.kill());
    cluster[leader].spawn_with(&["--force-new-cluster"]);
    cluster[leader].wait_until_healthy();
    drop(guard);
    queued(&client, "jobs", 0).await;
    // Until here, the session would have kept the key.
    drop(session);
}
