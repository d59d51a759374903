//! A watch that continues after its last event when its server fails, hangs or loses the leader.

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tonic::{Status, Streaming};

use super::{Effect, Servers, invalid_response, next};
use crate::client::remote::{Call, RANGE, RETRY_PAUSE, WATCH, resume};
use crate::client::{is_temporary, revision};
use crate::error::Error;
use crate::pb::etcdserverpb::watch_request::RequestUnion;
use crate::pb::etcdserverpb::{
    RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};

/// A watch that requires a leader ends if no endpoint has had one for so long.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);

/// The responses of the watch. The lock only makes it `Sync`.
pub(in crate::client) struct ResumedWatch(Mutex<BoxStream<'static, Result<WatchResponse, Error>>>);

impl fmt::Debug for ResumedWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ResumedWatch")
    }
}

impl ResumedWatch {
    pub(in crate::client) async fn begin(
        servers: Servers,
        create: WatchCreateRequest,
        requires_leader: bool,
    ) -> Result<ResumedWatch, Error> {
        let mut position = Position { servers, create, requires_leader, newest: 0 };
        let (created, stream) = position.open().await.map_err(|error| match error {
            Error::Unreachable(_) if requires_leader => Error::NoLeader,
            error => error,
        })?;
        let later =
            stream::unfold((position, Some(stream)), |(mut position, mut stream)| async move {
                Some((position.receive(&mut stream).await, (position, stream)))
            });
        Ok(ResumedWatch(Mutex::new(stream::iter([Ok(created)]).chain(later).boxed())))
    }

    pub(in crate::client) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<WatchResponse, Error>> {
        Error::check_runtime()?;
        self.0.get_mut().poll_next_unpin(context).map(|next| next.unwrap_or(Err(Error::Stopped)))
    }
}

/// Where the watch continues.
struct Position {
    servers: Servers,
    create: WatchCreateRequest,
    requires_leader: bool,
    /// The highest revision that a server has had.
    newest: i64,
}

/// The watch on one server.
struct Stream {
    responses: Streaming<WatchResponse>,
    failure: BoxFuture<'static, Status>,
    /// The stream ends when this is dropped.
    _requests: mpsc::Sender<WatchRequest>,
}

impl Position {
    async fn receive(&mut self, stream: &mut Option<Stream>) -> Result<WatchResponse, Error> {
        loop {
            if let Some(Stream { responses, failure, .. }) = stream {
                let received = tokio::select! {
                    biased;
                    response = next(responses) => response,
                    status = failure => Err(status),
                };
                if let Ok(response) = received {
                    return self.advance(&response).map(|()| response);
                }
            }
            // The old stream must end while the new one waits for a server.
            *stream = None;
            *stream = Some(self.open_again().await?);
        }
    }

    fn advance(&mut self, response: &WatchResponse) -> Result<(), Error> {
        let &WatchResponse { header, created, ref events, .. } = response;
        let last = WatchResponse {
            header,
            created,
            events: Vec::from_iter(events.last().cloned()),
            ..Default::default()
        };
        self.newest = self.newest.max(revision(header));
        resume(&mut self.create, &last).map(drop).map_err(invalid_response)
    }

    async fn open_again(&mut self) -> Result<Stream, Error> {
        let requires_leader = self.requires_leader;
        // The attempts stand still while the program does not poll the watch, and so must this time.
        let patience = async {
            for _ in 0..LEADERLESS_MAX.as_millis() / RETRY_PAUSE.as_millis() {
                sleep(RETRY_PAUSE).await;
            }
        };
        let attempts = async {
            loop {
                sleep(RETRY_PAUSE).await;
                match self.open().await {
                    Err(error) if is_temporary(&error) || matches!(error, Error::Other(_)) => {
                        tracing::debug!(%error, "cannot resume a watch yet");
                    }
                    opened => return opened.map(|(_, stream)| stream),
                }
            }
        };
        tokio::select! {
            biased;
            opened = attempts => opened,
            () = patience, if requires_leader => Err(Error::NoLeader),
        }
    }

    /// Returns the confirmation of the server too.
    async fn open(&mut self) -> Result<(WatchResponse, Stream), Error> {
        let request =
            WatchRequest { request_union: Some(RequestUnion::CreateRequest(self.create.clone())) };
        let open: Call<'_, _> = &|session| {
            let (session, first) = (session.needing_leader(true), vec![request.clone()]);
            Box::pin(async move {
                let (requests, mut responses) =
                    session.open::<_, WatchResponse>(WATCH, first).await?;
                match next(&mut responses).await? {
                    // This is how a server refuses an expired token.
                    refused if refused.canceled => Err(Status::unknown(refused.cancel_reason)),
                    created => Ok((created, requests, responses)),
                }
            })
        };
        let (index, (created, _requests, responses)) =
            self.servers.send(Effect::Read, open).await?;
        if revision(created.header) < self.newest {
            self.check_restore().await?;
        }
        self.advance(&created)?;
        let failure = Arc::clone(&self.servers.endpoints).failure(index, true);
        Ok((created, Stream { responses, failure, _requests }))
    }

    /// A lower revision means that the member is behind, or that a backup was restored. After a restore, the
    /// program must read its keys again, as after a compaction.
    async fn check_restore(&self) -> Result<(), Error> {
        let key = self.create.key.clone().max(crate::client::ZERO);
        let read = RangeRequest { key, count_only: true, ..RangeRequest::default() };
        let now: RangeResponse = self.servers.call(RANGE, Effect::Read, read).await?;
        if revision(now.header) < self.newest { Err(Error::Compacted) } else { Ok(()) }
    }
}
