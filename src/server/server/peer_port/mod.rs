//! The peer port: the gRPC service for other members, and HTTP endpoints for tools.
//!
//! ```text
//! gRPC kvorumpb.Peer ─▶ check the caller (`callers`) ─▶ net::Receiver
//! GET /version, /members, /downgrade/enabled
//! ```
//!
//! The check covers the caller's member and cluster IDs, its proof, and the ID of its data directory.
//!
//! `Members`, `Confirm` and the HTTP endpoints are open to everybody, and change no data. A link begins with
//! `Members`, so that is where a member learns that it is a second cluster, or was removed by
//! `--force-new-cluster`. `Join` checks its caller as the client port does.
//!
//! Raft messages and commands for the leader are passed to the receiver in batches as they arrive,
//! in the task of their connection. The caller is checked again for each batch: it may have been removed,
//! or authentication may have been enabled, since it opened the stream.
//!
//! A member that has lost its directory, and whose flags name only itself, creates a *second cluster* at its old
//! address. Its earlier peers tell it so, and it stops. It keeps running if it was restored or forced, has connected
//! to a member of its own, or has another `--initial-cluster-token`.
//!
//! A member refuses a peer with an empty directory only if it knows the ID of that peer's earlier directory. It does
//! not know the ID if it has been down since before the peer first voted or acknowledged data.
//!
//! A member demands proofs if its clients need certificates, once it has applied `auth enable`, and whenever it may have
//! missed that entry: from its start until it has caught up, and while it has no leader. It sends a copy of the store
//! without a proof only after a quorum has confirmed that authentication is off.

mod callers;
pub(super) mod contacts;
mod progress;
mod reverse;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::Router;
use axum::extract::{Request as HttpRequest, State};
use axum::response::{IntoResponse as _, Response as HttpResponse};
use axum::routing::any;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderName};
use http::{Method, StatusCode};
use kvorum_member::engine::Audit;
use kvorum_member::error::Error;
use kvorum_member::error::status::status;
use kvorum_member::metrics::{Metrics, PeerMetrics};
use kvorum_member::pb::etcdserverpb::{
    HashKvRequest, HashKvResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, MemberPromoteRequest, MemberPromoteResponse,
};
use kvorum_member::pb::kvorumpb::peer_server::{self, PeerServer};
use kvorum_member::pb::kvorumpb::{
    CanServeRequest, CanServeResponse, ConfirmRequest, ConfirmResponse, JoinRequest, JoinResponse,
    MembersRequest, MembersResponse, ProbeRequest, ProbeResponse, Proposal, PullImageRequest,
    RaftMessages, RaftMessagesReply, Refusal, ReverseBytes, RollingHashesRequest,
    RollingHashesResponse, SnapshotChunk,
};
use kvorum_member::pb::rpc;
use kvorum_member::peer::identity::Secret;
use kvorum_member::peer::pull::ImageChunks;
use kvorum_member::peer::{
    PEER_MESSAGE_BYTES_MAX, PeerCall, Receiver, Refusals, SnapshotReplies, refusal, renewal,
};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_stream::Stream;
use tonic::codegen::BoxFuture;
use tonic::server::{Grpc, NamedService as _};
use tonic::{Request, Response, Status, Streaming};

use self::callers::Callers;
use self::progress::{Progress, with_reports};
use crate::api::UntilStopped;
use crate::api::http::{
    JSON, Versions, method_not_allowed, not_found, version_answer, without_web_pages,
};
use crate::transport::listener::Connection;

/// Limit of refused commands in one reply. Further ones are in the next reply.
const REFUSALS_MAX: usize = 1024;

/// Limit of callers with metrics for received bytes. Callers choose their own IDs, so the number
/// must be limited.
const MAX_COUNTED_PEERS: usize = 64;

const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");

/// The router of the peer port. Streams end when `stopping` becomes true.
pub fn peer_router(
    receiver: Arc<dyn Receiver>,
    metrics: Arc<Metrics>,
    versions: impl Fn() -> Versions + Send + Sync + 'static,
    stopping: watch::Receiver<bool>,
) -> Router {
    let counted = Mutex::default();
    let callers = Arc::new(Callers::new(Arc::clone(&receiver)));
    let peer = Peer { receiver: Arc::clone(&receiver), callers, metrics, counted, stopping };
    let grpc = PeerServer::new(peer).max_decoding_message_size(PEER_MESSAGE_BYTES_MAX);
    let versions: Arc<dyn Fn() -> Versions + Send + Sync> = Arc::new(versions);
    let router = Router::new()
        .route_service(&format!("/{}/{{method}}", PeerServer::<Peer>::NAME), grpc)
        .route("/members", any(members).with_state(Arc::clone(&receiver)))
        .route("/downgrade/enabled", any(downgrade_enabled).with_state(receiver))
        .route("/version", any(version).with_state(versions))
        .fallback(not_found);
    // tonic takes any `POST` for a call, so a page could otherwise join the cluster.
    without_web_pages(router)
}

/// The router of a member that calls its peers before it serves them. It only confirms its proofs.
pub fn confirming_router(secret: Secret) -> Router {
    let confirm = tower::service_fn(move |request: Request<ConfirmRequest>| {
        std::future::ready(Ok::<_, Status>(Response::new(secret.confirm(&request))))
    });
    let confirm = move |request: HttpRequest| async move {
        Grpc::new(tonic_prost::ProstCodec::default()).unary(confirm, request).await
    };
    let starting = || async {
        refusal::starting("kvorum: this member is starting").into_http::<axum::body::Body>()
    };
    let path = format!("/{}/Confirm", PeerServer::<Peer>::NAME);
    Router::new().route(&path, any(confirm)).fallback(starting)
}

async fn version(
    State(versions): State<Arc<dyn Fn() -> Versions + Send + Sync>>,
    request: HttpRequest,
) -> HttpResponse {
    match *request.method() {
        Method::GET => version_answer(versions()),
        _ => method_not_allowed(),
    }
}

/// Returns the members in the format of etcd's peer port.
async fn members(State(receiver): State<Arc<dyn Receiver>>, request: HttpRequest) -> HttpResponse {
    if request.method() != Method::GET {
        return method_not_allowed();
    }
    let MembersResponse { cluster_id, mut members, .. } = match receiver.members(false).await {
        Ok(members) => members,
        Err(error) => return (StatusCode::SERVICE_UNAVAILABLE, error.to_string()).into_response(),
    };
    members.sort_by_key(|member| member.id);
    let list: serde_json::Value = members
        .into_iter()
        .map(|member| {
            let mut fields = serde_json::Map::new();
            fields.insert("id".to_owned(), member.id.into());
            fields.insert("peerURLs".to_owned(), member.peer_urls.into());
            // Empty fields are omitted, as in etcd.
            if member.is_learner {
                fields.insert("isLearner".to_owned(), true.into());
            }
            if !member.name.is_empty() {
                fields.insert("name".to_owned(), member.name.into());
            }
            if member.client_urls.iter().any(|url| !url.is_empty()) {
                fields.insert("clientURLs".to_owned(), member.client_urls.into());
            }
            serde_json::Value::from(fields)
        })
        .collect();
    let cluster_id = [(CLUSTER_ID, format!("{cluster_id:x}"))];
    (cluster_id, [(CONTENT_TYPE, JSON)], format!("{list}\n")).into_response()
}

/// Returns `true` or `false`, as etcd's peer port does.
async fn downgrade_enabled(
    State(receiver): State<Arc<dyn Receiver>>,
    request: HttpRequest,
) -> HttpResponse {
    if request.method() != Method::GET {
        return method_not_allowed();
    }
    let cluster_id = [(CLUSTER_ID, format!("{:x}", receiver.identity().cluster_id))];
    match receiver.downgrade_enabled().await {
        Ok(is_enabled) => {
            (cluster_id, [(CONTENT_TYPE, "text/plain")], is_enabled.to_string()).into_response()
        }
        Err(error) => {
            let text = format!("failed linearized read: {error}\n");
            (StatusCode::INTERNAL_SERVER_ERROR, cluster_id, text).into_response()
        }
    }
}

struct Peer {
    receiver: Arc<dyn Receiver>,
    callers: Arc<Callers>,
    metrics: Arc<Metrics>,
    /// Callers that have metrics for received bytes.
    counted: Mutex<BTreeSet<u64>>,
    stopping: watch::Receiver<bool>,
}

impl Peer {
    /// The response to a call on behalf of a client.
    fn answer_for<T>(
        &self,
        call: &PeerCall,
        result: Result<T, Error>,
    ) -> Result<Response<T>, Status> {
        match result {
            Err(error) if Audit::is_denial(&error) => Err(self.callers.denied(call, status(error))),
            result => answer(result),
        }
    }

    fn counters(&self, from: u64) -> Option<PeerMetrics> {
        let mut counted = self.counted.lock();
        let local = self.receiver.identity().member_id;
        // Removed members leave room for their replacements. A call may have created their series again.
        counted.retain(|id| {
            let is_removed = self.receiver.is_removed(*id);
            if is_removed {
                self.metrics.forget_peer(local, *id);
            }
            !is_removed
        });
        if !counted.contains(&from) && counted.len() >= MAX_COUNTED_PEERS {
            return None;
        }
        counted.insert(from);
        Some(self.metrics.peer(local, from))
    }
}

/// The raft messages of one connection. As a stream, it yields refused commands, replies to
/// probes, and reports of progress. Polling it also processes incoming messages.
struct Messages {
    incoming: Streaming<RaftMessages>,
    call: PeerCall,
    callers: Arc<Callers>,
    /// A batch that waits until its sender is admitted again.
    held: Option<BoxFuture<RaftMessages, Status>>,
    receiver: Arc<dyn Receiver>,
    counters: Option<PeerMetrics>,
    /// `None` after the last message.
    refusals: Option<Refusals>,
    refused: mpsc::UnboundedReceiver<Refusal>,
    progress: Progress,
}

impl Messages {
    /// The next batch, if its sender may still send it.
    fn poll_batch(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<RaftMessages, Status>>> {
        loop {
            if let Some(held) = &mut self.held {
                let batch = ready!(held.as_mut().poll(context));
                self.held = None;
                return Poll::Ready(Some(batch));
            }
            let batch = match ready!(Pin::new(&mut self.incoming).poll_next(context)) {
                Some(Ok(batch)) => batch,
                ended => return Poll::Ready(ended),
            };
            if self.receiver.is_removed(self.call.claims.from) {
                return Poll::Ready(Some(Err(refusal::removed())));
            }
            if self.receiver.is_admitted(&self.call) {
                return Poll::Ready(Some(Ok(batch)));
            }
            // Ending the stream instead would lose commands, and look like the failure of a leader.
            let (callers, call) = (Arc::clone(&self.callers), self.call.clone());
            self.held =
                Some(Box::pin(async move { callers.admit_again(&call).await.map(|()| batch) }));
        }
    }

    fn take(&self, messages: Vec<Bytes>, proposals: Vec<Proposal>) {
        if let Some(counters) = &self.counters {
            let commands = proposals.iter().map(|proposal| proposal.command.len());
            let bytes: usize = messages.iter().map(Bytes::len).chain(commands).sum();
            counters.received_bytes.inc_by(u64::try_from(bytes).unwrap_or(u64::MAX));
        }
        if !messages.is_empty() {
            self.receiver.messages(self.call.claims.from, messages);
        }
        if let Some(refusals) = &self.refusals
            && !proposals.is_empty()
        {
            self.receiver.propose(proposals, refusals);
        }
    }
}

impl Stream for Messages {
    type Item = Result<RaftMessagesReply, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            let mut refusals = Vec::new();
            match self.refused.poll_recv_many(context, &mut refusals, REFUSALS_MAX) {
                // There are no more messages, and all received commands are decided.
                Poll::Ready(0) => return Poll::Ready(None),
                Poll::Ready(_) => {
                    let reply = RaftMessagesReply { refusals, ..RaftMessagesReply::default() };
                    return Poll::Ready(Some(Ok(reply)));
                }
                Poll::Pending if self.refusals.is_none() => return Poll::Pending,
                Poll::Pending => {}
            }
            let Poll::Ready(next) = self.poll_batch(context) else {
                let arrived = Some(ready!(self.progress.poll_report(context)));
                let reply = RaftMessagesReply { arrived, ..RaftMessagesReply::default() };
                return Poll::Ready(Some(Ok(reply)));
            };
            let RaftMessages { messages, probe, proposals } = match next {
                None => {
                    self.refusals = None;
                    continue;
                }
                Some(Ok(batch)) => batch,
                Some(Err(status)) => {
                    if let Some(counters) = &self.counters {
                        counters.received_failures.inc();
                    }
                    return Poll::Ready(Some(Err(status)));
                }
            };
            self.progress.note_batch();
            self.take(messages, proposals);
            if probe != 0 {
                let reply = RaftMessagesReply { probe, ..RaftMessagesReply::default() };
                return Poll::Ready(Some(Ok(reply)));
            }
        }
    }
}

fn answer<T>(result: Result<T, Error>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(status)
}

#[tonic::async_trait]
impl peer_server::Peer for Peer {
    type MessagesStream = UntilStopped<Messages>;
    type ReverseStream = UntilStopped<reverse::Replies>;
    type SnapshotStream = SnapshotReplies;
    type PullImageStream = UntilStopped<ImageChunks>;

    async fn messages(
        &self,
        request: Request<Streaming<RaftMessages>>,
    ) -> Result<Response<Self::MessagesStream>, Status> {
        let progress = Progress::of(&request);
        let (call, incoming) = self.callers.admit(rpc::PEER_MESSAGES.path, request).await?;
        let (refusals, refused) = mpsc::unbounded_channel();
        let messages = Messages {
            refusals: Some(refusals),
            refused,
            progress,
            incoming,
            counters: self.counters(call.claims.from),
            call,
            callers: Arc::clone(&self.callers),
            held: None,
            receiver: Arc::clone(&self.receiver),
        };
        Ok(Response::new(UntilStopped::new(messages, self.stopping.clone())))
    }

    async fn reverse(
        &self,
        request: Request<Streaming<ReverseBytes>>,
    ) -> Result<Response<Self::ReverseStream>, Status> {
        let (call, incoming) = self.callers.admit(rpc::PEER_REVERSE.path, request).await?;
        let (reverse, replies) = reverse::accept(&self.callers, &call, incoming)?;
        self.receiver.keep_reverse(&call, reverse);
        Ok(Response::new(UntilStopped::new(replies, self.stopping.clone())))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        let progress = Progress::of(&request);
        let (call, chunks) = self.callers.admit(rpc::PEER_SNAPSHOT.path, request).await?;
        let replies = with_reports(self.receiver.snapshot(call.claims.from, chunks), progress);
        let replies = UntilStopped::new(replies, self.stopping.clone());
        Ok(Response::new(Box::pin(replies)))
    }

    async fn pull_image(
        &self,
        request: Request<PullImageRequest>,
    ) -> Result<Response<Self::PullImageStream>, Status> {
        let (call, request) = self.callers.admit(rpc::PEER_PULL_IMAGE.path, request).await?;
        let chunks = self.receiver.pull_image(&call, request.at_least).await;
        let chunks = chunks.map_err(|status| self.callers.denied(&call, status))?;
        Ok(Response::new(UntilStopped::new(chunks, self.stopping.clone())))
    }

    async fn lease_keep_alive(
        &self,
        request: Request<LeaseKeepAliveRequest>,
    ) -> Result<Response<LeaseKeepAliveResponse>, Status> {
        let waited = renewal::waited(&request);
        let (call, request) = self.callers.admit(rpc::PEER_LEASE_KEEP_ALIVE.path, request).await?;
        self.answer_for(&call, self.receiver.lease_keep_alive(&call, request.id, waited).await)
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        let (call, request) =
            self.callers.admit(rpc::PEER_LEASE_TIME_TO_LIVE.path, request).await?;
        self.answer_for(&call, self.receiver.lease_time_to_live(&call, request).await)
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Result<Response<MemberPromoteResponse>, Status> {
        let (call, request) = self.callers.admit(rpc::PEER_MEMBER_PROMOTE.path, request).await?;
        self.answer_for(&call, self.receiver.member_promote(&call, request.id).await)
    }

    async fn hash_kv(
        &self,
        request: Request<HashKvRequest>,
    ) -> Result<Response<HashKvResponse>, Status> {
        let (_, request) = self.callers.admit(rpc::PEER_HASH_KV.path, request).await?;
        answer(self.receiver.hash_kv(request).await)
    }

    async fn rolling_hashes(
        &self,
        request: Request<RollingHashesRequest>,
    ) -> Result<Response<RollingHashesResponse>, Status> {
        let (_, request) = self.callers.admit(rpc::PEER_ROLLING_HASHES.path, request).await?;
        Ok(Response::new(self.receiver.rolling_hashes(request)))
    }

    async fn can_serve(
        &self,
        request: Request<CanServeRequest>,
    ) -> Result<Response<CanServeResponse>, Status> {
        let (_, request) = self.callers.admit(rpc::PEER_CAN_SERVE.path, request).await?;
        if !request.padding.is_empty() {
            return Ok(Response::new(CanServeResponse::default()));
        }
        Ok(Response::new(self.receiver.can_serve().await))
    }

    async fn members(
        &self,
        request: Request<MembersRequest>,
    ) -> Result<Response<MembersResponse>, Status> {
        self.callers.check_cluster(&request).await?;
        let mut response = answer(self.receiver.members(request.into_inner().linearizable).await)?;
        self.receiver.directories().add_to_metadata(response.metadata_mut());
        Ok(response)
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let remote = request.extensions().get::<Arc<Connection>>().and_then(|of| of.remote);
        answer(self.receiver.join(request.into_inner(), remote).await)
    }

    async fn probe(
        &self,
        request: Request<ProbeRequest>,
    ) -> Result<Response<ProbeResponse>, Status> {
        let (call, request) = self.callers.admit(rpc::PEER_PROBE.path, request).await?;
        let ProbeRequest { member, new_urls } = request;
        if new_urls.is_empty() {
            let may_run = self.receiver.may_run(member).await;
            return Ok(Response::new(ProbeResponse { may_run, unreachable: None }));
        }
        let reason =
            self.receiver.reach(call.claims.from, &new_urls).await.err().unwrap_or_default();
        Ok(Response::new(ProbeResponse { may_run: true, unreachable: Some(reason) }))
    }

    async fn confirm(
        &self,
        request: Request<ConfirmRequest>,
    ) -> Result<Response<ConfirmResponse>, Status> {
        Ok(Response::new(self.receiver.secret().confirm(&request)))
    }
}
