//! The Maintenance service.

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio_stream::Stream;
use tonic::{Request, Response, Status};

use super::caller::acting_for;
use super::forward::forward;
use crate::api::status::status;
use crate::engine::{Engine, Snapshot};
use crate::pb::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
    maintenance_server,
};

pub(super) struct Maintenance {
    pub(super) engine: Engine,
}

/// The parts of a snapshot file. A slow client slows the snapshot. If the client disconnects, the
/// snapshot ends.
pub(super) struct Blobs(Snapshot);

impl Stream for Blobs {
    type Item = Result<SnapshotResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_response(cx).map(|response| response.map(|response| response.map_err(status)))
    }
}

#[tonic::async_trait]
impl maintenance_server::Maintenance for Maintenance {
    forward! {
        alarm(AlarmRequest) -> AlarmResponse;
        downgrade(DowngradeRequest) -> DowngradeResponse;
        hash_kv(HashKvRequest) -> HashKvResponse;
        move_leader(MoveLeaderRequest) -> MoveLeaderResponse;
    }

    async fn status(
        &self,
        request: Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        let engine = acting_for(&self.engine, &request).await;
        engine.status().await.map(Response::new).map_err(status)
    }

    async fn defragment(
        &self,
        request: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        let engine = acting_for(&self.engine, &request).await;
        engine.defragment().await.map(Response::new).map_err(status)
    }

    async fn hash(&self, request: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        let engine = acting_for(&self.engine, &request).await;
        engine.hash().await.map(Response::new).map_err(status)
    }

    type SnapshotStream = Blobs;

    async fn snapshot(
        &self,
        request: Request<SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let engine = acting_for(&self.engine, &request).await;
        let login = request.metadata().get_bin(crate::api::LOGIN_KEY);
        let login = login.and_then(|login| prost::Message::decode(login.to_bytes().ok()?).ok());
        let snapshot = match login {
            Some(login) => engine.snapshot_with_password(login).await,
            None => engine.snapshot(),
        };
        Ok(Response::new(Blobs(snapshot.map_err(status)?)))
    }
}
