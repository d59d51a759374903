//! The Lease service.
//!
//! As in etcd, a keepalive stream answers its requests one by one and in order, and ends with the
//! first request that fails. For a lease that does not exist, the engine returns a response with a
//! TTL of 0 or -1 instead of an error.

use tokio_stream::StreamExt as _;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::caller::acting_for;
use super::forward::forward;
use super::until_stopped::UntilStopped;
use crate::api::status::status;
use crate::engine::Engine;
use crate::pb::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, lease_server,
};

pub(super) struct Lease {
    pub(super) engine: Engine,
}

#[tonic::async_trait]
impl lease_server::Lease for Lease {
    forward! {
        lease_grant(LeaseGrantRequest) -> LeaseGrantResponse;
        lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse;
        lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse;
        lease_leases(LeaseLeasesRequest) -> LeaseLeasesResponse;
    }

    type LeaseKeepAliveStream = UntilStopped<BoxStream<LeaseKeepAliveResponse>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let engine = acting_for(&self.engine, &request).await;
        let stopping = engine.stopping();
        let answers = request.into_inner().then(move |request| {
            let engine = engine.clone();
            async move { engine.lease_keep_alive(request?.id).await.map_err(status) }
        });
        Ok(Response::new(UntilStopped::new(Box::pin(answers), stopping)))
    }
}
