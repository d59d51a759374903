//! The watches of the Lock and Election services.

use kvorum_member::engine::{Engine, WatchStream};
use kvorum_member::error::Error;
use kvorum_member::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum_member::pb::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};

use super::failure::Failure;

/// A watch of one range with its own stream. Dropping it ends the watch.
pub(crate) struct Watcher {
    stream: WatchStream,
}

impl Watcher {
    pub(crate) async fn open(engine: &Engine, create: WatchCreateRequest) -> Result<Self, Failure> {
        let stream = engine.watch()?;
        // An observer's values wait for its client, and must count in the memory budget meanwhile.
        stream.responses.set_remote();
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        stream.requests.send(request).await.map_err(|_| Error::Stopped)?;
        Ok(Watcher { stream })
    }

    /// Returns the next response, or `None` if the start revision is compacted.
    pub(crate) async fn next(&mut self) -> Result<Option<WatchResponse>, Failure> {
        let responses = &mut self.stream.responses;
        let Some(response) = responses.recv().await else {
            return Err(match responses.denial() {
                None => Error::Stopped.into(),
                Some(Error::PermissionDenied) => Error::PermissionDenied.into(),
                // Clients log in again after this error.
                Some(_) => Error::InvalidAuthToken.into(),
            });
        };
        match response {
            WatchResponse { canceled: false, .. } => Ok(Some(response)),
            WatchResponse { compact_revision: 1.., .. } => Ok(None),
            WatchResponse { cancel_reason, .. } => Err(Failure::WatchRefused(cancel_reason)),
        }
    }
}
