//! Single calls, each on a new connection.

use std::time::Duration;

use bytes::Bytes;
use kvorum::pb::etcdserverpb::{
    CompactionRequest, DefragmentRequest, PutRequest, SnapshotRequest, StatusRequest,
    StatusResponse,
};
use kvorum_member::pb::rpc::{self, Rpc};
use prost::Message;

use crate::error::Failure;
use crate::load::client::{Connection, frame};

/// Time limit for a status or a short read.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for a call that processes all data.
pub const WORK_TIMEOUT: Duration = Duration::from_secs(300);

/// The status of the member at `endpoint`.
pub async fn status(endpoint: &str) -> Result<StatusResponse, Failure> {
    call(endpoint, rpc::STATUS, &StatusRequest {}, RESPONSE_TIMEOUT).await
}

/// Compacts to `behind` revisions before the current one, and waits for the end.
pub async fn compact(endpoint: &str, behind: i64) -> Result<(), Failure> {
    let revision =
        status(endpoint).await?.header.ok_or("a status without a header")?.revision - behind;
    if revision > 0 {
        let compact = CompactionRequest { revision, physical: true };
        call(endpoint, rpc::COMPACT, &compact, WORK_TIMEOUT).await?;
    }
    Ok(())
}

/// Defragments, and waits for the end.
pub async fn defragment(endpoint: &str) -> Result<(), Failure> {
    call(endpoint, rpc::DEFRAGMENT, &DefragmentRequest {}, WORK_TIMEOUT).await?;
    Ok(())
}

/// Reads a snapshot as `etcdctl snapshot save` does, and discards it.
pub async fn snapshot(endpoint: &str) -> Result<(), Failure> {
    let mut connection = Connection::open(endpoint).await?;
    let path = connection.path(rpc::SNAPSHOT.path)?;
    let read = connection.discard(&path, frame(&SnapshotRequest {}));
    let read = tokio::time::timeout(WORK_TIMEOUT, read).await;
    read.map_err(|_| format!("the snapshot of {endpoint} has not ended after {WORK_TIMEOUT:?}"))?
}

/// One call on a connection of its own.
pub async fn call<Q: Message, T: Message + Default>(
    endpoint: &str,
    method: Rpc<Q, T>,
    request: &Q,
    timeout: Duration,
) -> Result<T, Failure> {
    let method = method.path;
    let answer = tokio::time::timeout(timeout, async {
        let mut connection = Connection::open(endpoint).await?;
        let path = connection.path(method)?;
        connection.unary(&path, frame(request)).await
    });
    let answer =
        answer.await.map_err(|_| format!("{method} of {endpoint}: no answer in {timeout:?}"))?;
    Ok(T::decode(answer.map_err(|error| format!("{method} of {endpoint}: {error}"))?)?)
}

/// Puts the first key.
pub async fn first_put(endpoint: &str) -> Result<(), Failure> {
    let mut connection = Connection::open(endpoint).await?;
    let path = connection.path(rpc::PUT.path)?;
    let put = PutRequest { key: Bytes::from_static(b"first"), ..Default::default() };
    connection.unary(&path, frame(&put)).await.map(drop)
}
