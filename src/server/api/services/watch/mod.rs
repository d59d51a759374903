//! The Watch service. It connects a gRPC stream to a watch stream of the engine.
//!
//! ```text
//! client ── requests ──> pump task ──> engine's watch stream (bounded queue)
//! client <─ responses ── Responses <── engine's watch stream (bounded queue)
//! ```
//!
//! The engine implements the watches. This module only decides when a stream ends, as in etcd:
//! - If the client closes its sending side (half-close), the watches continue.
//! - If the client drops the response stream, the watches end.
//! - A request that cannot be decoded ends the stream with an error.
//! - If a client reads slowly, the engine's queue fills up, and the engine handles that.

mod spans;

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use kvorum_member::engine::{self, Engine, WatchStream};
use kvorum_member::error::Error;
use kvorum_member::error::status::status;
use kvorum_member::os::task;
use kvorum_member::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum_member::pb::etcdserverpb::{WatchRequest, WatchResponse};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;
use tonic::body::Body;

use self::spans::Spans;
use super::call::{Call, Method, answer};
use super::pieces;

pub(super) fn method(name: &str) -> Option<Method> {
    Some(match name {
        "Watch" => |call| answer(watch(call)),
        _ => return None,
    })
}

async fn watch(call: Call) -> Result<Body, Status> {
    let shares_frames = call.accepts_shared_frames();
    let (engine, requests) = call.requests().await?;
    // A stream takes memory even if all its watches are refused.
    engine
        .check_memory_for_watch()
        .map_err(|error| Status::resource_exhausted(error.to_string()))?;
    let stream = engine.watch().map_err(status)?;
    let spans = engine.trace().cloned().map(Spans::new);
    let requests = Box::pin(requests.then(move |request| when_ready(engine.clone(), request)));
    Ok(pieces::busy_stream(Responses::new(requests, stream, spans), shares_frames))
}

/// Delays a create request until the member can judge its start revision.
async fn when_ready(
    engine: Engine,
    request: Result<WatchRequest, Status>,
) -> Result<WatchRequest, Status> {
    if let Ok(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }) = &request
    {
        engine.before_watch(create.start_revision).await.map_err(status)?;
    }
    request
}

/// The responses of one client's watch stream.
struct Responses {
    responses: engine::Responses,
    /// The error of a request that could not be read; `None` after the last request.
    failure: Option<oneshot::Receiver<Status>>,
    pump: JoinHandle<()>,
    /// `None` unless the stream is sampled.
    spans: Option<Spans>,
}

impl Responses {
    fn new<S>(inbound: S, stream: WatchStream, spans: Option<Spans>) -> Responses
    where
        S: Stream<Item = Result<WatchRequest, Status>> + Send + Unpin + 'static,
    {
        let WatchStream { requests, responses } = stream;
        responses.set_remote();
        let (failed, failure) = oneshot::channel();
        let pump = task::spawn(pump(inbound, requests, failed, spans.clone()));
        Responses { responses, failure: Some(failure), pump, spans }
    }
}

impl Drop for Responses {
    fn drop(&mut self) {
        self.pump.abort();
    }
}

impl Stream for Responses {
    type Item = Result<WatchResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(failure) = &mut self.failure
            && let Poll::Ready(outcome) = Pin::new(failure).poll(cx)
        {
            self.failure = None;
            if let Ok(status) = outcome {
                return Poll::Ready(Some(Err(status)));
            }
        }
        // The engine ends a stream when it stops, or if the client may not read the next event. With `Unavailable`, etcd's clients resume
        // the watch. With any other code, the watch would end.
        let response = ready!(self.responses.poll_recv(cx));
        if let (Some(spans), Some(response)) = (&self.spans, &response) {
            spans.answered(response);
        }
        if response.is_none()
            && let Some(denial) = self.responses.denial()
        {
            let text = if denial == Error::PermissionDenied {
                "kvorum: the user may no longer read a watched key: grant the permission, and watch again"
            } else {
                "kvorum: authentication was enabled, or the password has changed: log in again"
            };
            return Poll::Ready(Some(Err(Status::unavailable(text))));
        }
        Poll::Ready(Some(response.ok_or_else(|| status(Error::Stopped))))
    }
}

/// Passes the client's requests to the engine until there are no more.
async fn pump<S>(
    mut inbound: S,
    requests: engine::Requests,
    failed: oneshot::Sender<Status>,
    spans: Option<Spans>,
) where
    S: Stream<Item = Result<WatchRequest, Status>> + Unpin,
{
    while let Some(request) = inbound.next().await {
        match request {
            // A request type that this version does not know. etcd ignores it too.
            Ok(WatchRequest { request_union: None }) => {}
            Ok(request) => {
                if let Some(spans) = &spans {
                    spans.requested(&request);
                }
                if requests.send(request).await.is_err() {
                    return;
                }
            }
            Err(status) => {
                // An error means that the response stream was dropped.
                let _ = failed.send(status);
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use kvorum_member::mvcc::watch::{Compacted, History, Page, Watched};
    use kvorum_member::pb::etcdserverpb::{ResponseHeader, WatchCancelRequest, WatchCreateRequest};
    use kvorum_member::runtime::watch_hub::{Feed, HubHandle, WatchConfig, WatchHub};
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;

    /// A store without any changes.
    struct Empty;

    impl History for Empty {
        fn revision(&self) -> i64 {
            1
        }
        fn compact_revision(&self) -> i64 {
            -1
        }
        fn changes_of(
            &self,
            _: &Watched<'_>,
            _: i64,
            _: usize,
            _: usize,
        ) -> Result<Page, Compacted> {
            Ok(Page { changes: Vec::new(), through: 1 })
        }
    }

    struct Rig {
        client: Option<mpsc::Sender<Result<WatchRequest, Status>>>,
        hub: HubHandle,
        stream: Responses,
        _feed: Feed,
    }

    fn rig() -> Rig {
        let header = |revision| ResponseHeader { revision, ..ResponseHeader::default() };
        let config = WatchConfig {
            progress_interval: Duration::from_secs(3600),
            max_request_bytes: 1 << 20,
            seed: 1,
        };
        let (task, hub, feed) = WatchHub::new(Empty, Arc::new(header), config);
        task::spawn(task.run());
        let (client, inbound) = mpsc::channel(4);
        let stream = Responses::new(ReceiverStream::new(inbound), hub.open_stream(None), None);
        Rig { client: Some(client), hub, stream, _feed: feed }
    }

    fn request(union: RequestUnion) -> WatchRequest {
        WatchRequest { request_union: Some(union) }
    }

    fn create() -> WatchRequest {
        let create = WatchCreateRequest { key: "k".into(), ..WatchCreateRequest::default() };
        request(RequestUnion::CreateRequest(create))
    }

    impl Rig {
        async fn send(&self, request: Result<WatchRequest, Status>) {
            self.client.as_ref().unwrap().send(request).await.unwrap();
        }

        /// Waits until the hub has this number of streams.
        async fn streams(&self, streams: usize) {
            while self.hub.stats().streams.load(std::sync::atomic::Ordering::Relaxed) != streams {
                tokio::task::yield_now().await;
            }
        }
    }

    #[tokio::test]
    async fn half_close_keeps_the_watches_and_dropping_the_stream_ends_them() {
        let mut rig = rig();
        rig.send(Ok(create())).await;
        rig.client = None;
        while !rig.stream.pump.is_finished() {
            tokio::task::yield_now().await;
        }
        assert!(rig.stream.next().await.unwrap().unwrap().created);
        rig.streams(1).await;

        let Rig { stream, hub, client, _feed } = rig;
        drop(stream);
        let (_, inbound) = mpsc::channel(1);
        let other = Responses::new(ReceiverStream::new(inbound), hub.open_stream(None), None);
        Rig { client, hub, stream: other, _feed }.streams(1).await;
    }

    #[tokio::test]
    async fn unknown_requests_are_ignored() {
        let mut rig = rig();
        rig.send(Ok(WatchRequest { request_union: None })).await;
        rig.send(Ok(create())).await;
        let cancel = WatchCancelRequest { watch_id: 0 };
        rig.send(Ok(request(RequestUnion::CancelRequest(cancel)))).await;
        assert!(rig.stream.next().await.unwrap().unwrap().created);
        assert!(rig.stream.next().await.unwrap().unwrap().canceled);
    }

    #[tokio::test]
    async fn an_unreadable_request_ends_the_stream_with_the_reason() {
        let mut rig = rig();
        rig.send(Err(Status::resource_exhausted("too large"))).await;
        let end = rig.stream.next().await.unwrap().unwrap_err();
        assert_eq!((end.code(), end.message()), (tonic::Code::ResourceExhausted, "too large"));
    }

    #[tokio::test]
    async fn a_stopping_engine_makes_the_client_resume_elsewhere() {
        let mut rig = rig();
        rig.hub.close();
        let end = rig.stream.next().await.unwrap().unwrap_err();
        assert_eq!(end.code(), tonic::Code::Unavailable);
        assert_eq!(end.message(), "etcdserver: server stopped");
    }
}
