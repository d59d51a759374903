//! The Lease service.
//!
//! As in etcd, a keepalive stream answers its requests one by one and in order, and ends with the
//! first request that fails. For a lease that does not exist, the engine returns a response with a
//! TTL of 0 or -1 instead of an error.

use std::sync::Arc;

use tokio_stream::StreamExt as _;
use tonic::Status;
use tonic::body::Body;

use super::call::{Call, Method, answer, forward};
use super::pieces::{self, InPieces};
use super::until_stopped::UntilStopped;
use crate::api::status::status;
use crate::pb::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};

pub(super) fn method(name: &str) -> Option<Method> {
    Some(match name {
        "LeaseGrant" => forward!(lease_grant),
        "LeaseRevoke" => forward!(lease_revoke),
        "LeaseTimeToLive" => forward!(lease_time_to_live),
        "LeaseLeases" => forward!(lease_leases),
        "LeaseKeepAlive" => |call| answer(lease_keep_alive(call)),
        _ => return None,
    })
}

async fn lease_keep_alive(call: Call) -> Result<Body, Status> {
    let shares_frames = call.accepts_shared_frames();
    let (engine, requests) = call.requests::<LeaseKeepAliveRequest>().await?;
    let stopping = engine.stopping();
    // A clone of the engine itself writes to a counter that all threads share.
    let engine = Arc::new(engine);
    let answers = requests.then(move |request| {
        let engine = Arc::clone(&engine);
        async move { engine.lease_keep_alive(request?.id).await.map_err(status) }
    });
    Ok(pieces::busy_stream(UntilStopped::new(Box::pin(answers), stopping), shares_frames))
}

impl InPieces for LeaseKeepAliveResponse {}
