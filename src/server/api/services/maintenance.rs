//! The Maintenance service.

use futures_util::stream::poll_fn;
use kvorum_member::error::status::status;
use kvorum_member::pb::etcdserverpb::{
    DefragmentRequest, HashRequest, SnapshotRequest, SnapshotResponse, StatusRequest,
};
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataMap;

use super::call::{Call, Method, answer, forward};
use super::pieces::{self, InPieces, encode};

pub(super) fn method(name: &str) -> Option<Method> {
    Some(match name {
        "Alarm" => forward!(alarm),
        "Downgrade" => forward!(downgrade),
        "HashKV" => forward!(hash_kv),
        "MoveLeader" => forward!(move_leader),
        "Status" => |call| answer(member_status(call)),
        "Defragment" => |call| answer(defragment(call)),
        "Hash" => |call| answer(hash(call)),
        "Snapshot" => |call| answer(snapshot(call)),
        _ => return None,
    })
}

async fn member_status(call: Call) -> Result<Body, Status> {
    let (engine, StatusRequest {}) = call.request().await?;
    encode(&engine.status().await.map_err(status)?)
}

async fn defragment(call: Call) -> Result<Body, Status> {
    let (engine, DefragmentRequest {}) = call.request().await?;
    encode(&engine.defragment().await.map_err(status)?)
}

async fn hash(call: Call) -> Result<Body, Status> {
    let (engine, HashRequest {}) = call.request().await?;
    encode(&engine.hash().await.map_err(status)?)
}

/// A slow client slows the snapshot. If the client disconnects, the snapshot ends.
async fn snapshot(call: Call) -> Result<Body, Status> {
    let metadata = MetadataMap::from_headers(call.http.headers().clone());
    let login = metadata.get_bin(crate::api::LOGIN_KEY);
    let login = login.and_then(|login| prost::Message::decode(login.to_bytes().ok()?).ok());
    let (engine, SnapshotRequest {}) = call.request().await?;
    let snapshot = match login {
        Some(login) => engine.snapshot_with_password(login).await,
        None => engine.begin_snapshot().await,
    };
    let mut snapshot = snapshot.map_err(status)?;
    Ok(pieces::stream(poll_fn(move |cx| snapshot.poll_response(cx).map_err(status))))
}

impl InPieces for SnapshotResponse {}
