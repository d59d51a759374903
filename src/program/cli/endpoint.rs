//! One server of a client, and whether it can answer.
//!
//! A member that hangs or is cut off from its peers still accepts connections. With TLS 1.3, so does a
//! server that refuses the client's certificate. A health check finds all of these before a write is sent.

use std::time::Duration;

use bytes::Bytes;
use kvorum::Error;
use kvorum::client::remote::{Remote, error_of};
use tonic::Status;

use super::connection::{Unusable, transport_error};

/// Time for the answer to a health check, at first.
pub(super) const PATIENCE: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) url: String,
    pub(super) remote: Remote,
}

impl Endpoint {
    /// Returns why the server cannot be used. Other errors are left to the request.
    pub(super) async fn problem(&self, needs_leader: bool, patience: Duration) -> Option<Unusable> {
        let (url, session) = (&self.url, self.remote.anonymous().needing_leader(needs_leader));
        let check = session.call("/grpc.health.v1.Health/Check", Bytes::new());
        let unusable =
            |is, check| Some(Unusable { cause: format!("{url} {is}"), check: Some(check) });
        match tokio::time::timeout(patience, check).await {
            Err(_) => unusable("does not answer", "that it runs"),
            Ok(Err(status)) if error_of(&status) == Error::NoLeader => {
                unusable("has no leader", "that a majority of the members runs")
            }
            Ok(checked) => transport_error(url, &checked.err()?),
        }
    }

    /// Returns when a server that was usable no longer is.
    pub(super) async fn failure(self, needs_leader: bool, patience: Duration) -> Status {
        loop {
            tokio::time::sleep(PATIENCE).await;
            if let Some(problem) = self.problem(needs_leader, patience).await {
                return Status::unavailable(problem.to_string());
            }
        }
    }
}
