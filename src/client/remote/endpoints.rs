//! Chooses the endpoint of a request, logs in, and decides whether to send the request again.
//!
//! A request goes to the endpoint that answered last. If that cannot be used, it goes to the next one, until
//! its time ends. A request that may have changed something is sent only once. So one of several endpoints must first pass a health check. The checks
//! continue while a repeatable request or a stream waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;

use super::endpoint::{Endpoint, PATIENCE, has_tls};
use super::unusable::{Check, Unusable, is_unsent};
use super::{Credentials, Remote, Repeats, Session, error_of, is_lost};
use crate::error::Error;
use crate::invariant::Must as _;

/// Pause after no endpoint could be reached.
pub const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// An endpoint that has answered within this time needs no health check.
const TRUSTED_FOR: Duration = Duration::from_millis(100);
/// The time for a health check grows for so many rounds.
const ROUNDS_MAX: usize = 20;

/// The servers of one cluster. They share a token.
#[derive(Debug)]
pub struct Endpoints {
    /// There is at least one.
    all: Vec<Endpoint>,
    /// The index of the one to try first.
    current: AtomicUsize,
}

/// How to send one request.
#[derive(Clone, Copy, Default)]
pub struct Policy {
    /// Whether a server may get it twice.
    pub is_repeatable: bool,
    /// Whether an endpoint without a leader is of no use.
    pub needs_leader: bool,
    /// The time for all attempts.
    pub limit: Duration,
    /// Gets the first reason for waiting.
    pub tell: Option<fn(&str)>,
}

/// Sends a request once.
pub type Call<'a, A> = &'a (dyn Fn(Session<'_>) -> BoxFuture<'_, Result<A, Status>> + Sync);

/// Why a request has no response. Each text is the URL of a server.
pub enum Failed<'a> {
    /// No server has taken it in time.
    Unsent(Option<Unusable>),
    /// The time has ended while a server had it.
    Unanswered,
    /// The connection has broken while a server had it.
    Lost(&'a str),
    /// A server has refused the login.
    Login(&'a str, Status),
    /// A server has returned this error.
    Refused(&'a str, Status),
}

/// The attempts of one request.
struct Attempts<'a> {
    endpoints: &'a Endpoints,
    policy: Policy,
    tried: usize,
    is_sent: bool,
    /// Why it has not reached a server yet.
    problem: Option<Unusable>,
}

impl Endpoints {
    /// Takes URLs with their channels. Returns `None` if there are none.
    pub fn new(
        channels: Vec<(String, Channel)>,
        credentials: Credentials,
        headers: MetadataMap,
    ) -> Option<Endpoints> {
        let first = Remote { headers, ..Remote::new(channels.first()?.1.clone(), credentials) };
        let endpoint = |(url, channel)| Endpoint::new(url, Remote { channel, ..first.clone() });
        Some(Endpoints {
            all: channels.into_iter().map(endpoint).collect(),
            current: AtomicUsize::new(0),
        })
    }

    /// The index of the endpoint that the next request tries first.
    pub fn index(&self) -> usize {
        self.current.load(Ordering::Relaxed)
    }

    /// The endpoint with an index that this value has returned.
    pub fn get(&self, index: usize) -> &Endpoint {
        self.all.get(index).must("the index is that of an endpoint")
    }

    /// Waits until an endpoint answers.
    ///
    /// # Errors
    /// [`Failed::Unsent`].
    pub async fn reach(&self, limit: Duration) -> Result<(), Failed<'_>> {
        let mut attempts = self.attempts(Policy::default());
        let reached = timeout(limit, attempts.choose(false)).await;
        reached.map(drop).map_err(|_| Failed::Unsent(attempts.problem))
    }

    /// Sends a request to one endpoint after the other. Returns the index of the one that answers, and its response.
    ///
    /// # Errors
    /// See [`Failed`].
    pub async fn send<A>(
        &self,
        policy: Policy,
        call: Call<'_, A>,
    ) -> Result<(usize, A), Failed<'_>> {
        let mut attempts = self.attempts(policy);
        match timeout(policy.limit, attempts.run(call)).await {
            Ok(ended) => ended,
            Err(_) if attempts.is_sent => Err(Failed::Unanswered),
            Err(_) => Err(Failed::Unsent(attempts.problem)),
        }
    }

    /// Returns when a stream should move from this endpoint to another one.
    pub fn failure(
        self: Arc<Self>,
        index: usize,
        needs_leader: bool,
    ) -> BoxFuture<'static, Status> {
        Box::pin(async move {
            let status = self.failure_within(index, needs_leader, PATIENCE).await;
            self.leave(index);
            status
        })
    }

    /// Never returns if there is no other endpoint.
    async fn failure_within(&self, index: usize, needs_leader: bool, patience: Duration) -> Status {
        if self.all.len() == 1 {
            return std::future::pending().await;
        }
        // A server that is busy with the request gets more time.
        self.get(index).failure(needs_leader, 2 * patience).await
    }

    fn leave(&self, index: usize) {
        self.get(index).note_failure();
        // Another request may have chosen a later one already.
        let _ = self.current.compare_exchange(
            index,
            (index + 1) % self.all.len(),
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
    }

    fn attempts(&self, policy: Policy) -> Attempts<'_> {
        Attempts { endpoints: self, policy, tried: 0, is_sent: false, problem: None }
    }
}

impl<'a> Attempts<'a> {
    async fn run<A>(&mut self, call: Call<'_, A>) -> Result<(usize, A), Failed<'a>> {
        let (endpoints, mut repeats) = (self.endpoints, Repeats::default());
        let Policy { is_repeatable, needs_leader, .. } = self.policy;
        loop {
            let index = self.choose(true).await;
            let Some(session) = self.log_in(index).await? else { continue };
            (self.is_sent, self.problem) = (true, None);
            let sent = tokio::select! {
                biased;
                sent = call(session.clone()) => sent,
                status = endpoints.failure_within(index, needs_leader, self.patience()), if is_repeatable => Err(status),
            };
            self.is_sent = false;
            let endpoint @ Endpoint { url, .. } = endpoints.get(index);
            match sent {
                Ok(answer) => {
                    endpoint.note_answer(needs_leader);
                    return Ok((index, answer));
                }
                Err(status) if session.may_repeat(&status, &mut repeats) => {}
                Err(status)
                    if self.is_for_another(&status) || is_repeatable && is_lost(&status) =>
                {
                    self.leave(index, Unusable::of(url, &status));
                }
                Err(status) if Unusable::of_connection(url, &status).is_some() => {
                    endpoints.leave(index);
                    return Err(Failed::Lost(url));
                }
                Err(status) => return Err(Failed::Refused(url, status)),
            }
        }
    }

    /// Returns the next endpoint that passes a health check.
    async fn choose(&mut self, may_skip_check: bool) -> usize {
        let count = self.endpoints.all.len();
        let needs_leader = count > 1 && self.policy.needs_leader;
        loop {
            if self.tried > 0 && self.tried.is_multiple_of(count) {
                sleep(RETRY_PAUSE).await;
            }
            self.tried += 1;
            let index = self.endpoints.index();
            let endpoint = self.endpoints.get(index);
            let is_trusted = || self.tried == 1 && endpoint.has_answered(TRUSTED_FOR, needs_leader);
            if may_skip_check && (count == 1 && !has_tls(&endpoint.url) || is_trusted()) {
                return index;
            }
            match endpoint.problem(needs_leader, self.patience()).await {
                None => return index,
                Some(why) => self.leave(index, why),
            }
        }
    }

    /// Returns `None` if the next endpoint must be tried.
    async fn log_in(&mut self, index: usize) -> Result<Option<Session<'a>>, Failed<'a>> {
        let Endpoint { url, remote, .. } = self.endpoints.get(index);
        if remote.awaits_login() && self.problem.is_none() {
            let cause = format!("{url} does not answer the login, which needs a leader");
            self.problem = Some(Unusable::new(cause, Check::Login));
        }
        let session = tokio::select! {
            biased;
            session = remote.log_in() => session,
            status = self.endpoints.failure_within(index, self.policy.needs_leader, self.patience()) => Err(status),
        };
        match session {
            Ok(session) => Ok(Some(session)),
            Err(status) if self.is_for_another(&status) || is_lost(&status) => {
                self.leave(index, Unusable::of(url, &status));
                Ok(None)
            }
            Err(status) => Err(Failed::Login(url, status)),
        }
    }

    /// Whether the request has certainly had no effect, and another endpoint may take it.
    fn is_for_another(&self, status: &Status) -> bool {
        is_unsent(status)
            || self.endpoints.all.len() > 1 && error_of(status) == Error::LearnerUnsupported
    }

    /// The time for a health check grows with each round of all endpoints, for slow networks.
    fn patience(&self) -> Duration {
        PATIENCE * self.tried.div_ceil(self.endpoints.all.len()).min(ROUNDS_MAX) as u32
    }

    /// Notes why an endpoint cannot be used. The next one comes first from now on.
    fn leave(&mut self, index: usize, why: Unusable) {
        self.endpoints.leave(index);
        if let Some(tell) = self.policy.tell.take() {
            tell(&why.cause);
        }
        // A server that refuses a certificate can reset the connection before its reason is read.
        // And a member without a leader explains more than one that is down.
        let rank = |why: &Unusable| {
            (why.check == Some(Check::Certificate), why.check == Some(Check::Leader))
        };
        if Some(rank(&why)) >= self.problem.as_ref().map(rank) {
            self.problem = Some(why);
        }
    }
}
