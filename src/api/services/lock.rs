//! The Lock service: mutual exclusion with a queue of keys (see [`super::concurrency`]).
//!
//! The lock is the key `<name>/<lease in hexadecimal>`. It is held as long as the key exists: until
//! `Unlock` deletes it or its lease ends. As in etcd, a call without a lease gets a lease of 60
//! seconds that is not renewed, so such a lock is for short work only. If a client disconnects
//! while it waits, it leaves the queue.

use tonic::Status;
use tonic::body::Body;

use super::call::{Call, Method, answer};
use super::concurrency::{Failure, Queue, Session, enter, first_kv, get, read_kv};
use super::pieces::encode;
use crate::api::status::lock_status;
use crate::engine::Engine;
use crate::pb::etcdserverpb::DeleteRangeRequest;
use crate::pb::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

pub(super) fn method(name: &str) -> Option<Method> {
    Some(match name {
        "Lock" => |call| answer(lock(call)),
        "Unlock" => |call| answer(unlock(call)),
        _ => return None,
    })
}

async fn lock(call: Call) -> Result<Body, Status> {
    let (engine, request) = call.request().await?;
    encode(&acquire(&engine, request).await?)
}

async fn unlock(call: Call) -> Result<Body, Status> {
    let (engine, UnlockRequest { key }) = call.request().await?;
    let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
    let response = engine.delete_range(delete).await.map_err(lock_status)?;
    encode(&UnlockResponse { header: response.header })
}

async fn acquire(engine: &Engine, request: LockRequest) -> Result<LockResponse, Failure> {
    let mut session = Session::open(engine, request.lease).await?;
    match wait(engine, &Queue::new(&request.name), &mut session).await {
        Ok(response) => {
            session.keep();
            Ok(response)
        }
        Err(failure) => {
            session.leave().await;
            Err(failure)
        }
    }
}

async fn wait(
    engine: &Engine,
    queue: &Queue,
    session: &mut Session,
) -> Result<LockResponse, Failure> {
    let key = queue.key(session.lease());
    let txn = enter(&key, Default::default(), session.lease(), Some(queue.oldest()));
    let entered = engine.txn(txn).await?;
    // The key was created by this transaction or by an earlier call.
    let created = match read_kv(&entered, 0)? {
        Some(own) => own.create_revision,
        None => entered.header.as_ref().map_or(0, |header| header.revision),
    };
    session.entered(key.clone(), created);
    let holder = read_kv(&entered, 1)?;
    if holder.is_none_or(|holder| holder.create_revision == created) {
        return Ok(LockResponse { header: entered.header, key });
    }
    queue.wait_for_deletes(engine, created - 1).await?;
    // The lease may have ended during the wait.
    let own = engine.range(get(&key)).await?;
    match first_kv(&own)? {
        Some(_) => Ok(LockResponse { header: own.header, key }),
        None => Err(Failure::SessionExpired),
    }
}
