//! One server of a client, and whether it can answer.
//!
//! A member that hangs or is cut off from its peers still accepts connections. With TLS 1.3, so does a
//! server that refuses the client's certificate. A health check finds all of these before a write is sent.

use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use kvorum::Error;
use tonic::client::Grpc;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::connection::transport_error;
use super::encoded::Encoded;

/// Time for the answer to a health check, at first.
pub(super) const PATIENCE: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) url: String,
    pub(super) channel: Channel,
}

impl Endpoint {
    /// Returns why the server cannot be used. Other errors are left to the request.
    pub(super) async fn problem(&self, needs_leader: bool, patience: Duration) -> Option<String> {
        let Endpoint { url, channel } = self;
        let check = async {
            let mut sender = Grpc::new(channel.clone());
            sender.ready().await.map_err(|error| Status::from_error(error.into()))?;
            let path = PathAndQuery::from_static("/grpc.health.v1.Health/Check");
            sender.unary(request(Bytes::new(), needs_leader), path, Encoded).await
        };
        match tokio::time::timeout(patience, check).await {
            Err(_) => Some(format!("{url} does not answer; check that it runs")),
            Ok(Err(status)) if status.message() == Error::NoLeader.to_string() => {
                Some(format!("{url} has no leader; check that a majority of the members runs"))
            }
            Ok(checked) => transport_error(url, &checked.err()?),
        }
    }

    /// Returns when a server that was usable no longer is.
    pub(super) async fn failure(self, needs_leader: bool, patience: Duration) -> Status {
        loop {
            tokio::time::sleep(PATIENCE).await;
            if let Some(problem) = self.problem(needs_leader, patience).await {
                return Status::unavailable(problem);
            }
        }
    }
}

/// With `needs_leader`, a server without a leader refuses the request.
pub(super) fn request<T>(message: T, needs_leader: bool) -> Request<T> {
    let mut request = Request::new(message);
    if needs_leader {
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    }
    request
}
