//! The Lock service: mutual exclusion with a queue of keys (see [`super::concurrency`]).
//!
//! The lock is the key `<name>/<lease in hexadecimal>`. It is held as long as the key exists: until
//! `Unlock` deletes it or its lease ends. As in etcd, a call without a lease gets a lease of 60
//! seconds that is not renewed, so such a lock is for short work only. If a client disconnects
//! while it waits, it leaves the queue.

use kvorum_member::pb::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::Status;
use tonic::body::Body;

use super::call::{Call, Method, answer};
use super::concurrency::{Queue, acquire, release};
use super::pieces::encode;

pub(super) fn method(name: &str) -> Option<Method> {
    Some(match name {
        "Lock" => |call| answer(lock(call)),
        "Unlock" => |call| answer(unlock(call)),
        _ => return None,
    })
}

async fn lock(call: Call) -> Result<Body, Status> {
    call.disconnect().ends_call();
    let (engine, LockRequest { name, lease }) = call.request().await?;
    let acquired = acquire(engine, Queue::new(&name), lease, None).await?;
    encode(&LockResponse { header: acquired.header, key: acquired.key })
}

async fn unlock(call: Call) -> Result<Body, Status> {
    let disconnect = call.disconnect();
    let (engine, UnlockRequest { key }) = call.request().await?;
    encode(&UnlockResponse { header: release(engine, key, None, disconnect).await? })
}
