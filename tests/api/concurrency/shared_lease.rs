//! Calls that wait with the same lease, and so with the same key.

use kvorum::Config;
use kvorum::pb::etcdserverpb::{PutRequest, StatusRequest};
use kvorum::pb::mvccpb::KeyValue;
use tonic::Code;

use super::{campaign, done, lock, queue, unlock};
use crate::rig::{Rig, refused, soon, start, start_with, until};

/// The name that `campaign` uses. Locks and elections with one name share a queue.
const NAME: &str = "chief";

fn key(lease: i64) -> String {
    format!("{NAME}/{lease:x}")
}

/// Waits until the key of a lease has been written so many times.
async fn written(rig: &Rig, lease: i64, version: i64) -> KeyValue {
    let found = || async { rig.get(&key(lease)).await.filter(|kv| kv.version == version) };
    until("a write of the key", found).await
}

async fn applied_index(rig: &Rig) -> u64 {
    rig.maintenance().status(StatusRequest {}).await.unwrap().into_inner().raft_applied_index
}

/// Abandons a waiting call, and waits until its conditional delete is applied.
async fn abandon<T>(rig: &Rig, call: tokio::task::JoinHandle<T>) {
    let before = applied_index(rig).await;
    call.abort();
    until("the delete", || async { (applied_index(rig).await > before).then_some(()) }).await;
}

#[tokio::test]
async fn a_retry_keeps_its_place_when_the_first_call_is_abandoned() {
    let rig = start().await;
    let holder = done(lock(&rig, NAME, 0)).await.unwrap();
    let lease = rig.grant(100).await;
    let first = campaign(&rig, lease, "v");
    let entered = written(&rig, lease, 1).await;
    let retry = campaign(&rig, lease, "v");
    written(&rig, lease, 2).await;
    abandon(&rig, first).await;

    unlock(&rig, &holder.key).await;
    assert_eq!(done(retry).await.unwrap().leader.unwrap().rev, entered.create_revision);
    assert_eq!(written(&rig, lease, 2).await.value, "v");
}

#[tokio::test]
async fn calls_need_no_more_operations_in_a_transaction_than_in_etcd() {
    let rig = start_with(Config { max_txn_ops: 2, ..Config::in_memory() }).await;
    let holder = done(lock(&rig, NAME, 0)).await.unwrap();
    let lease = rig.grant(100).await;
    let calls = [campaign(&rig, lease, "a"), campaign(&rig, lease, "b")];
    written(&rig, lease, 2).await;
    unlock(&rig, &holder.key).await;
    for call in calls {
        done(call).await.unwrap();
    }
}

#[tokio::test]
async fn no_call_succeeds_without_its_key() {
    let rig = start().await;
    let holder = done(lock(&rig, NAME, 0)).await.unwrap();
    let lease = rig.grant(100).await;
    let locking = lock(&rig, NAME, lease);
    written(&rig, lease, 1).await;
    let campaigning = campaign(&rig, lease, "");
    written(&rig, lease, 2).await;
    let leaves = lock(&rig, NAME, lease);
    written(&rig, lease, 3).await;
    leaves.abort();
    queue(&rig, NAME, 1).await;

    unlock(&rig, &holder.key).await;
    refused(done(locking).await, Code::Unknown, "mutex: session is expired");
    refused(done(campaigning).await, Code::Unknown, "election: not leader");
}

#[tokio::test]
async fn a_call_whose_key_was_created_again_waits_at_the_new_place() {
    let rig = start().await;
    let holder = done(lock(&rig, NAME, 0)).await.unwrap();
    let lease = rig.grant(100).await;
    let first = lock(&rig, NAME, lease);
    until("the watch of the waiter", || async {
        rig.server.engine().refresh_metrics();
        (rig.server.engine().metrics().debugging_mvcc_watcher_total.get() == 1).then_some(())
    })
    .await;
    unlock(&rig, &key(lease).into()).await;
    let between = lock(&rig, NAME, 0);
    queue(&rig, NAME, 2).await;
    let second = lock(&rig, NAME, lease);
    queue(&rig, NAME, 3).await;

    unlock(&rig, &holder.key).await;
    let between = done(between).await.unwrap();
    let released = rig.server.client().delete(&between.key).await.unwrap().revision;
    for call in [first, second] {
        assert!(done(call).await.unwrap().header.unwrap().revision >= released, "two holders");
    }
}

/// The put stands for a call on a partitioned member, whose delete can still arrive.
#[tokio::test]
async fn a_waiter_writes_its_key_before_it_succeeds_only_if_another_call_has_written_it() {
    for (is_shared, version) in [(false, 1), (true, 3)] {
        let rig = start().await;
        let client = rig.server.client();
        let session = client.session(100).await.unwrap();
        let lease = rig.grant(100).await;
        let holder = done(lock(&rig, NAME, 0)).await.unwrap();
        let of_service = lock(&rig, NAME, lease);
        queue(&rig, NAME, 2).await;
        let (mutex, own_session) = (client.mutex(NAME), session.clone());
        let of_library = tokio::spawn(async move { mutex.lock(&own_session).await });
        queue(&rig, NAME, 3).await;
        if is_shared {
            for lease in [lease, session.lease_id()] {
                let put = PutRequest { key: key(lease).into(), lease, ..PutRequest::default() };
                rig.kv().put(put).await.unwrap();
            }
        }

        unlock(&rig, &holder.key).await;
        let held = done(of_service).await.unwrap();
        assert_eq!(rig.get(&key(lease)).await.unwrap().version, version);
        unlock(&rig, &held.key).await;
        let guard = soon("the guard", of_library).await.unwrap().unwrap();
        assert_eq!(rig.get(&key(session.lease_id())).await.unwrap().version, version);
        guard.release().await.unwrap();
        queue(&rig, NAME, 0).await;
    }
}

#[tokio::test]
async fn a_dropped_lock_of_the_library_spares_the_key_of_a_later_call() {
    let rig = start().await;
    let client = rig.server.client();
    let holder = done(lock(&rig, NAME, 0)).await.unwrap();
    let session = client.session(100).await.unwrap();
    let lease = session.lease_id();
    let (mutex, own_session) = (client.mutex(NAME), session.clone());
    let first = tokio::spawn(async move { mutex.lock(&own_session).await });
    written(&rig, lease, 1).await;
    let retry = lock(&rig, NAME, lease);
    written(&rig, lease, 2).await;
    abandon(&rig, first).await;

    unlock(&rig, &holder.key).await;
    assert_eq!(done(retry).await.unwrap().key, key(lease));
}
