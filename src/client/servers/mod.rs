//! The calls of a client from [`Client::connect`](super::Client::connect). Reads, renewals and watches continue on
//! another endpoint. A write does so only if no server has got it.

mod watch;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tonic::{Status, Streaming};

pub(super) use self::watch::ResumedWatch;
use super::remote::{Call, Endpoints, Failed, KEEP_ALIVE, Policy, SNAPSHOT, Unusable, error_of};
use crate::error::Error;
use crate::os::paused_clock;
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, RangeRequest, SnapshotRequest, SnapshotResponse,
    TxnRequest,
};

/// See the module documentation.
#[derive(Debug, Clone)]
pub(crate) struct Servers {
    endpoints: Arc<Endpoints>,
    timeout: Duration,
}

/// What a request does. A transaction has the highest effect of its parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Effect {
    LocalRead,
    Read,
    Write,
}

impl Effect {
    pub(super) fn of_range(range: &RangeRequest) -> Effect {
        if range.serializable { Effect::LocalRead } else { Effect::Read }
    }

    pub(super) fn of_txn(txn: &TxnRequest) -> Effect {
        let parts = txn.success.iter().chain(&txn.failure).map(|part| match &part.request {
            Some(Request::RequestRange(range)) => Effect::of_range(range),
            _ => Effect::Write,
        });
        parts.max().unwrap_or(Effect::LocalRead)
    }
}

impl Servers {
    /// Waits until an endpoint answers, and logs in.
    pub(super) async fn reach(endpoints: Endpoints, timeout: Duration) -> Result<Servers, Error> {
        let _slow = paused_clock::slow_down();
        endpoints.reach(timeout).await.map_err(error)?;
        let needs_login = endpoints.get(0).remote.awaits_login();
        let servers = Servers { endpoints: Arc::new(endpoints), timeout };
        if needs_login {
            servers.send(Effect::Read, &|_| Box::pin(async { Ok(()) })).await?;
        }
        Ok(servers)
    }

    pub(super) async fn call<A: Message + Default>(
        &self,
        method: &'static str,
        effect: Effect,
        request: impl Message,
    ) -> Result<A, Error> {
        // The box keeps the futures of calls in this process small.
        let response =
            Box::pin(self.call_encoded(method, effect, request.encode_to_vec().into())).await?;
        A::decode(response).map_err(invalid_response)
    }

    async fn call_encoded(
        &self,
        method: &'static str,
        effect: Effect,
        request: Bytes,
    ) -> Result<Bytes, Error> {
        let call: Call<'_, _> = &|session| {
            let request = request.clone();
            Box::pin(async move { session.call(method, request).await })
        };
        Ok(self.send(effect, call).await?.1)
    }

    pub(super) async fn keep_alive(&self, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
        let renew: Call<'_, _> = &|session| {
            Box::pin(async move {
                let session = session.needing_leader(true);
                next(&mut session.open(KEEP_ALIVE, vec![LeaseKeepAliveRequest { id }]).await?.1)
                    .await
            })
        };
        Ok(self.send(Effect::Read, renew).await?.1)
    }

    /// Returns the first response of a snapshot file, and the others.
    pub(super) async fn snapshot(
        &self,
    ) -> Result<(SnapshotResponse, Streaming<SnapshotResponse>), Error> {
        let begin: Call<'_, _> = &|session| {
            Box::pin(async move {
                let mut responses = session.download(SNAPSHOT, SnapshotRequest {}).await?;
                Ok((next(&mut responses).await?, responses))
            })
        };
        Ok(self.send(Effect::Read, begin).await?.1)
    }

    async fn send<A>(&self, effect: Effect, call: Call<'_, A>) -> Result<(usize, A), Error> {
        Error::check_runtime()?;
        let _slow = paused_clock::slow_down();
        let (is_repeatable, needs_leader) = (effect != Effect::Write, effect != Effect::LocalRead);
        let policy = Policy { is_repeatable, needs_leader, limit: self.timeout, tell: None };
        self.endpoints.send(policy, call).await.map_err(error)
    }
}

async fn next<A>(responses: &mut Streaming<A>) -> Result<A, Status> {
    responses.message().await?.ok_or_else(|| Status::unavailable("the server has ended the stream"))
}

fn invalid_response(error: prost::DecodeError) -> Error {
    Error::Other(format!(
        "invalid response: {error}; check that the endpoints are those of etcd or kvorum"
    ))
}

fn error(failed: Failed<'_>) -> Error {
    match failed {
        Failed::Unsent(Some(why)) => Error::Unreachable(why.for_library()),
        Failed::Unsent(None) => Error::Unreachable(
            "no answer in time; check that the servers run, or raise Connect::timeout".to_owned(),
        ),
        Failed::Unanswered => Error::Timeout,
        Failed::Lost(_) => Error::TimeoutConnectionLost,
        Failed::Login(url, status) | Failed::Refused(url, status) => match error_of(&status) {
            // etcd and proxies can say this about a write that raft has already.
            Error::DeadlineExceeded => Error::Timeout,
            Error::Other(_) => Error::Other(Unusable::of(url, &status).for_library()),
            error => error,
        },
    }
}
