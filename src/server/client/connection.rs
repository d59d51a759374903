//! Where the calls of a client go: directly to the engine of a server in this process, to one of several
//! servers, or over one gRPC channel. Only the test tools create
//! clients with a channel. These repeat nothing, so that a test sees each fault.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use kvorum_member::engine::{Engine, WatchStream};
use kvorum_member::error::Error;
use kvorum_member::os::{paused_clock, task};
use kvorum_member::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum_member::pb::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    MemberListRequest, MemberListResponse, MemberRemoveRequest, MemberRemoveResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, StatusRequest, StatusResponse, TxnRequest,
    TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use kvorum_member::pb::rpc;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::Stream as _;
use tonic::{Status, Streaming};

use super::remote::{Remote, error_of};
use super::servers::{OnLeaderLoss, Servers, Subscription, error_of_failed};
use crate::client::remote::Effect;

/// A call over a channel fails after this time. Servers answer earlier, if they run.
const CALL_MAX: Duration = Duration::from_secs(10);

/// See the module documentation.
#[derive(Debug, Clone)]
pub enum Connection {
    Engine(Engine),
    Servers(Servers),
    Remote(Arc<Remote>),
}

/// Defines calls that all have.
macro_rules! calls {
    ($($name:ident($request:ty) -> $response:ty, $method:expr $(, $effect_of_request:path)?;)+) => {
        impl Connection {$(
            pub async fn $name(&self, request: $request) -> Result<$response, Error> {
                match self {
                    Connection::Engine(engine) => engine.$name(request).await,
                    Connection::Servers(servers) => {
                        let effect = Effect::of_method($method.path)$(.min($effect_of_request(&request)))?;
                        servers.calls().call($method, effect, request).await
                    }
                    Connection::Remote(remote) => answer(remote.call($method, request)).await,
                }
            }
        )+}
    };
}

calls! {
    range(RangeRequest) -> RangeResponse, rpc::RANGE, Effect::of_range;
    put(PutRequest) -> PutResponse, rpc::PUT;
    delete_range(DeleteRangeRequest) -> DeleteRangeResponse, rpc::DELETE_RANGE;
    txn(TxnRequest) -> TxnResponse, rpc::TXN, Effect::of_txn;
    compact(CompactionRequest) -> CompactionResponse, rpc::COMPACT;
    lease_grant(LeaseGrantRequest) -> LeaseGrantResponse, rpc::LEASE_GRANT;
    lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse, rpc::LEASE_REVOKE;
    lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse, rpc::LEASE_TIME_TO_LIVE;
    member_list(MemberListRequest) -> MemberListResponse, rpc::MEMBER_LIST;
    member_remove(MemberRemoveRequest) -> MemberRemoveResponse, rpc::MEMBER_REMOVE;
}

impl Connection {
    /// Like [`Connection::txn`], for a transaction that servers may get several times.
    pub(super) async fn idempotent_txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        match self {
            Connection::Servers(servers) => {
                servers.calls().call(rpc::TXN, Effect::IdempotentWrite, request).await
            }
            Connection::Engine(_) | Connection::Remote(_) => self.txn(request).await,
        }
    }

    pub(super) async fn status(&self) -> Result<StatusResponse, Error> {
        match self {
            Connection::Engine(engine) => engine.status().await,
            Connection::Servers(servers) => {
                servers.calls().call(rpc::STATUS, Effect::LocalRead, StatusRequest {}).await
            }
            Connection::Remote(remote) => answer(remote.call(rpc::STATUS, StatusRequest {})).await,
        }
    }

    pub(super) async fn lease_keep_alive(&self, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
        match self {
            Connection::Engine(engine) => engine.lease_keep_alive(id).await,
            Connection::Servers(servers) => {
                Error::check_runtime()?;
                Box::pin(servers.keep_alive(id)).await.map_err(error_of_failed)
            }
            Connection::Remote(remote) => {
                let (session, first) = (remote.anonymous(), vec![LeaseKeepAliveRequest { id }]);
                let mut answers = answer(session.open(rpc::LEASE_KEEP_ALIVE, first)).await?.1;
                answer(answers.message()).await?.ok_or(Error::Stopped)
            }
        }
    }

    /// Whether it sends a renewal again by itself while there is no answer.
    pub(super) fn repeats_renewals(&self) -> bool {
        matches!(self, Connection::Servers(_))
    }

    /// Waits until the server has stopped for good. A member in another process can start again.
    pub(super) async fn stopped(&self) {
        match self {
            // An error means that the sender was dropped, which also means stop.
            Connection::Engine(engine) => drop(engine.stopping().wait_for(|stops| *stops).await),
            Connection::Servers(_) | Connection::Remote(_) => std::future::pending().await,
        }
    }

    /// Creates a watch. Returns the server's confirmation or refusal, and the later responses.
    pub(super) async fn watch(
        &self,
        create: WatchCreateRequest,
        requires_leader: bool,
    ) -> Result<(WatchResponse, Responses), Error> {
        let request =
            |create| WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut responses = match self {
            Connection::Servers(servers) => {
                let on_loss =
                    if requires_leader { OnLeaderLoss::EndAfterSearch } else { OnLeaderLoss::Wait };
                let (first, later) = Box::pin(servers.watch(create, on_loss)).await?;
                return Ok((first, Responses::Servers(later)));
            }
            Connection::Engine(engine) => {
                tokio::task::coop::consume_budget().await;
                engine.before_watch(create.start_revision).await?;
                let stream = engine.watch()?;
                let mut leader_lost = JoinSet::new();
                if requires_leader {
                    Error::check_runtime()?;
                    engine.has_leader().then_some(()).ok_or(Error::NoLeader)?;
                    leader_lost.spawn(task::boxed(engine.clone().leader_lost()));
                }
                stream.requests.send(request(create)).await.map_err(|_| Error::Stopped)?;
                Responses::Engine { stream, leader_lost }
            }
            Connection::Remote(remote) => {
                let session = remote.anonymous().needing_leader(requires_leader);
                let (requests, responses) =
                    answer(session.open(rpc::WATCH, vec![request(create)])).await?;
                Responses::Remote { responses: Box::new(responses), _requests: requests }
            }
        };
        let first = poll_fn(|context| responses.poll_next(context)).await?;
        Ok((first, responses))
    }
}

/// The responses of a watch stream.
#[derive(Debug)]
pub(super) enum Responses {
    Engine {
        stream: WatchStream,
        /// Has a task if the watch requires a leader.
        leader_lost: JoinSet<()>,
    },
    Servers(Subscription),
    Remote {
        responses: Box<Streaming<WatchResponse>>,
        /// The stream ends when this is dropped.
        _requests: mpsc::Sender<WatchRequest>,
    },
}

impl Responses {
    /// Returns the next response, or why the stream has ended.
    pub(super) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<WatchResponse, Error>> {
        match self {
            Responses::Engine { stream, leader_lost } => {
                if let Poll::Ready(next) = stream.responses.poll_recv(context) {
                    return Poll::Ready(next.ok_or(Error::Stopped));
                }
                match leader_lost.poll_join_next(context) {
                    Poll::Ready(Some(_)) => Poll::Ready(Err(Error::NoLeader)),
                    Poll::Ready(None) | Poll::Pending => Poll::Pending,
                }
            }
            Responses::Servers(watch) => watch.poll_next(context).map_err(Error::from),
            Responses::Remote { responses, .. } => {
                Poll::Ready(match ready!(Pin::new(&mut **responses).poll_next(context)) {
                    Some(Ok(response)) => Ok(response),
                    Some(Err(status)) if error_of(&status) == Error::NoLeader => {
                        Err(Error::NoLeader)
                    }
                    Some(Err(_)) | None => Err(Error::Stopped),
                })
            }
        }
    }
}

/// Waits for the answer to a call over a channel.
async fn answer<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Error> {
    Error::check_runtime()?;
    let _slow = paused_clock::slow_down();
    let answer = timeout(CALL_MAX, call).await.map_err(|_| Error::Timeout)?;
    answer.map_err(|status| error_of(&status))
}
