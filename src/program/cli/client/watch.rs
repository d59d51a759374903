//! A stream of watches that is opened again when it breaks. [`resume`](kvorum::client::remote::resume) tells where
//! each watch continues.

use kvorum::Error;
use kvorum::client::remote::{WATCH, error_of, is_lost};
use kvorum::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum::pb::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use tonic::Code;

use super::{Client, RETRY_PAUSE, Stream, failure};
use crate::program::failure::Failure;

/// See the module documentation.
pub(crate) struct WatchStream<'a> {
    client: &'a Client,
    stream: Option<Stream<WatchRequest, WatchResponse>>,
    was_open: bool,
    /// Whether it opens again after its server has lost the leader.
    waits_for_leader: bool,
}

impl<'a> WatchStream<'a> {
    pub(crate) fn new(client: &'a Client, waits_for_leader: bool) -> WatchStream<'a> {
        WatchStream { client, stream: None, was_open: false, waits_for_leader }
    }

    /// Opens the stream with these watches, unless it is open. Returns whether it is new.
    pub(crate) async fn open(
        &mut self,
        watches: impl Iterator<Item = &WatchCreateRequest>,
    ) -> Result<bool, Failure> {
        if self.stream.is_some() {
            return Ok(false);
        }
        if std::mem::replace(&mut self.was_open, true) {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        let first = watches.cloned().map(RequestUnion::CreateRequest).map(Some);
        let first: Vec<_> = first.map(|request_union| WatchRequest { request_union }).collect();
        self.stream = Some(self.client.open(WATCH, &first).await?);
        Ok(true)
    }

    /// Sends a request if the stream is open.
    pub(crate) async fn send(&mut self, request: RequestUnion) {
        if let Some((requests, _)) = &self.stream {
            // `receive` reports a broken stream.
            let _ = requests.send(WatchRequest { request_union: Some(request) }).await;
        }
    }

    /// The next response; `None` if the stream must be opened again. After an error, a new stream would fail in
    /// the same way. Cancel safe.
    pub(crate) async fn receive(&mut self) -> Result<Option<WatchResponse>, Failure> {
        let Some((_, responses)) = &mut self.stream else { return Ok(None) };
        let status = match responses.message().await {
            Ok(Some(response))
                if !self.client.endpoint().remote.is_revision_old(&response.cancel_reason) =>
            {
                return Ok(Some(response));
            }
            ended => ended.err(),
        };
        self.stream = None;
        let is_final = |status: &tonic::Status| match error_of(status) {
            Error::NoLeader => !self.waits_for_leader,
            _ => !is_lost(status) && ![Code::Internal, Code::Cancelled].contains(&status.code()),
        };
        status.filter(is_final).map_or(Ok(None), |status| Err(failure("the server", &status)))
    }
}
