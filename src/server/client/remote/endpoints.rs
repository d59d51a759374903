//! Chooses the endpoint of a request, logs in, and decides whether to send the request again.
//!
//! A request goes to the current endpoint. If that cannot be used, it goes to another one, until its time ends.
//! A request that may change something is sent only once, so one of several endpoints must first pass a health
//! check. While a repeatable request or a stream waits, its endpoint is checked regularly. It moves when another
//! endpoint passes the check instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use kvorum_member::error::Error;
use kvorum_member::invariant::Must as _;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::endpoint::{Endpoint, Need, RETRY_BACKOFF};
use super::errors::{error_of, is_broken, is_lost, is_other_protocol, is_unsent};
use super::link::{Link, Purpose};
use super::search::Search;
use super::server::{Credentials, Remote, Repeats, Session};
use super::unusable::{Check, Unusable};
use super::url::has_tls;

/// Time for the answer to a health check, before the next endpoint is checked too.
const OVERDUE_AFTER: Duration = Duration::from_millis(500);
/// A request that has moved gives its next server more time, at most this multiple of [`OVERDUE_AFTER`].
const OVERDUE_FACTOR_MAX: usize = 20;
/// An endpoint that has worked within this time needs no health check.
const TRUSTED_FOR: Duration = Duration::from_millis(100);
/// Time between two checks of the endpoint of a repeatable request that has no answer.
const CALL_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The same for a login. Its check has no token, so the server logs a refusal. A usual login is over before.
const LOGIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two checks of the endpoint of a stream.
const STREAM_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// [`OVERDUE_AFTER`] for a stream, which is more expensive to move.
const STREAM_OVERDUE_AFTER: Duration = Duration::from_secs(1);

/// The servers of one cluster. They share a token.
#[derive(Debug)]
pub struct Endpoints {
    /// There is at least one.
    all: Vec<Endpoint>,
    /// The index of the one to try first.
    current: AtomicUsize,
}

/// How to send one request.
#[derive(Debug, Clone, Copy)]
pub struct Policy {
    /// The connection that it uses.
    pub purpose: Purpose,
    /// Whether a server may get it twice.
    pub is_repeatable: bool,
    /// What its server must be able to do.
    pub need: Need,
    /// What its answer shows about the server.
    pub proves: Need,
    /// The time for all attempts.
    pub limit: Duration,
    /// Gets the first reason for waiting.
    pub tell: Option<fn(&str)>,
}

/// Sends a request once.
pub type Call<'a, A> = &'a (dyn Fn(Session<'_>) -> BoxFuture<'_, Result<A, Status>> + Sync);

/// Why a request has no response. Each text is the URL of a server.
#[derive(Debug, Clone)]
pub enum Failed {
    /// No server has taken it in time.
    Unsent(Option<Unusable>),
    /// The time has ended while a server had it.
    Unanswered,
    /// The connection has broken while a server had it.
    Lost(String),
    /// A server has refused the login.
    Login(String, Status),
    /// A server has returned this error.
    Refused(String, Status),
}

/// The attempts of one request.
struct Attempts<'a> {
    endpoints: &'a Endpoints,
    policy: Policy,
    /// How often an endpoint has failed it.
    failures: usize,
    stage: Stage,
}

/// What a request waits for, with the index of its endpoint.
#[derive(Clone, Copy)]
enum Stage {
    Endpoint,
    Login(usize),
    Response(usize),
}

impl Endpoints {
    /// Takes URLs with their connections. Returns `None` if there are none.
    pub fn new(
        links: Vec<(String, Link)>,
        credentials: Credentials,
        headers: MetadataMap,
    ) -> Option<Endpoints> {
        let first = Remote::with_link(links.first()?.1.clone(), credentials, headers);
        let all = links.into_iter().map(|(url, link)| Endpoint::new(url, first.sibling(link)));
        Some(Endpoints { all: all.collect(), current: AtomicUsize::new(0) })
    }

    /// The endpoint that the next request tries first.
    pub fn current(&self) -> &Endpoint {
        self.get(self.index())
    }

    fn index(&self) -> usize {
        self.current.load(Ordering::Relaxed)
    }

    /// The endpoint with an index that this value has returned.
    pub fn get(&self, index: usize) -> &Endpoint {
        self.all.get(index).must("the index is that of an endpoint")
    }

    /// The problem of an endpoint that best explains why a request waits.
    pub fn problem(&self) -> Option<Unusable> {
        self.all.iter().filter_map(Endpoint::problem).max_by_key(Unusable::rank)
    }

    /// The bytes that have arrived for watches.
    pub(in crate::client) fn received_watch_bytes(&self) -> u64 {
        self.all.iter().map(|endpoint| endpoint.remote.link.received_watch_bytes()).sum()
    }

    /// Waits until an endpoint meets this need, and makes it the current one.
    ///
    /// # Errors
    /// [`Failed::Unsent`].
    pub async fn reach(&self, need: Need, limit: Duration) -> Result<(), Failed> {
        let found = timeout(limit, self.search(need, |_| ())).await;
        found.map(drop).map_err(|_| Failed::Unsent(self.problem()))
    }

    /// Sends a request to one endpoint after the other. Returns the index of the one that answers, and its response.
    ///
    /// # Errors
    /// See [`Failed`].
    pub async fn send<A>(&self, policy: Policy, call: Call<'_, A>) -> Result<(usize, A), Failed> {
        let mut attempts =
            Attempts { endpoints: self, policy, failures: 0, stage: Stage::Endpoint };
        match timeout(policy.limit, attempts.run(call)).await {
            Ok(ended) => ended,
            Err(_) => Err(attempts.time_out()),
        }
    }

    /// Returns when a stream should move from this endpoint to another one. It also checks the only endpoint, so
    /// that [`Endpoint::problem`] tells why a stream is silent.
    pub fn replaced(self: Arc<Self>, index: usize, need: Need) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                sleep(STREAM_CHECK_INTERVAL).await;
                if self.replace_if_worse(index, need, STREAM_OVERDUE_AFTER).await {
                    return;
                }
            }
        })
    }

    /// Like [`Endpoints::replaced`], for a stream whose connection has its `own` health. Also returns if that fails
    /// while the same endpoint works for calls, because a load balancer has chosen different members.
    pub(in crate::client) async fn connection_replaced(
        &self,
        own: &Endpoint,
        index: usize,
        need: Need,
    ) {
        loop {
            sleep(STREAM_CHECK_INTERVAL).await;
            let other_works = async {
                // On a slow link, the answer can also wait behind the bytes of the other connections.
                let shared = self.get(index);
                tokio::join!(
                    own.overdue(STREAM_OVERDUE_AFTER),
                    shared.overdue(STREAM_OVERDUE_AFTER)
                );
                own.note_silence(need);
                self.search_after(index, need).await
            };
            let found = tokio::select! {
                biased;
                () = own.passed(need) => continue,
                found = other_works => found,
            };
            if found != index {
                self.switch(index, found);
                return;
            }
            // After an election, both connections to one member recover at about the same time.
            tokio::select! {
                biased;
                () = own.passed(need) => {}
                () = own.overdue(STREAM_OVERDUE_AFTER) => {
                    own.redial(Purpose::Watches);
                    return;
                }
            }
        }
    }

    /// Returns the index of an endpoint that passes a health check. The one with this index is checked last.
    async fn search_after(&self, index: usize, need: Need) -> usize {
        let first = (index + 1) % self.all.len();
        Search { endpoints: &self.all, first, need, overdue_after: STREAM_OVERDUE_AFTER }
            .run(|_| ())
            .await
    }

    /// Checks an endpoint that is in use. Returns `true` if another one has passed before it, and is now current.
    async fn replace_if_worse(&self, index: usize, need: Need, overdue_after: Duration) -> bool {
        self.search_from(index, need, overdue_after, |_| ()).await != index
    }

    /// Returns the index of an endpoint that has passed a health check, and makes it the current one.
    async fn search(&self, need: Need, skipped: impl FnMut(&Endpoint)) -> usize {
        self.search_from(self.index(), need, OVERDUE_AFTER, skipped).await
    }

    async fn search_from(
        &self,
        first: usize,
        need: Need,
        overdue_after: Duration,
        skipped: impl FnMut(&Endpoint),
    ) -> usize {
        let found = Search { endpoints: &self.all, first, need, overdue_after }.run(skipped).await;
        self.switch(first, found);
        found
    }

    /// Lets later requests try the endpoint after this one first.
    fn leave(&self, index: usize) {
        self.switch(index, (index + 1) % self.all.len());
    }

    fn switch(&self, from: usize, to: usize) {
        // Another request may have left it already.
        let _ = self.current.compare_exchange(from, to, Ordering::Relaxed, Ordering::Relaxed);
    }

    fn has_choice(&self) -> bool {
        self.all.len() > 1
    }
}

impl<'a> Attempts<'a> {
    async fn run<A>(&mut self, call: Call<'_, A>) -> Result<(usize, A), Failed> {
        let mut repeats = Repeats::default();
        loop {
            let index = self.choose().await;
            let Some(session) = self.log_in(index).await? else { continue };
            let endpoint = self.endpoints.get(index);
            self.stage = Stage::Response(index);
            let sent = call(session.clone());
            let answer = if self.policy.is_repeatable {
                self.unless_replaced(index, CALL_CHECK_INTERVAL, sent).await
            } else {
                Some(sent.await)
            };
            let status = match answer {
                Some(Ok(answer)) => {
                    endpoint.note_answer(self.policy.proves);
                    return Ok((index, answer));
                }
                Some(Err(status)) => status,
                None => continue,
            };
            if session.may_repeat(&status, &mut repeats) {
                continue;
            }
            if self.is_for_another(&status) || self.policy.is_repeatable && is_lost(&status) {
                self.fail_over(index, &status).await;
                continue;
            }
            return Err(self.give_up(index, status));
        }
    }

    /// Returns the index of the endpoint for the next attempt.
    async fn choose(&mut self) -> usize {
        self.stage = Stage::Endpoint;
        let index = self.endpoints.index();
        let endpoint = self.endpoints.get(index);
        let need = if self.endpoints.has_choice() {
            self.policy.need
        } else if has_tls(&endpoint.url) {
            // Without a check, a refused certificate would look like a write that may have happened.
            Need::Answer
        } else {
            return index;
        };
        // A repeatable request loses nothing at an endpoint that has failed since its last use.
        let trusted_for = if self.policy.is_repeatable { Duration::MAX } else { TRUSTED_FOR };
        if endpoint.has_met(need, trusted_for) {
            return index;
        }
        // The login that follows shows whether the server works.
        let is_before_login = need == Need::Work && endpoint.remote.awaits_login();
        let need = if is_before_login { Need::Leader } else { need };
        let endpoints = self.endpoints;
        Box::pin(endpoints.search(need, |skipped| self.tell(skipped))).await
    }

    /// Returns `None` if another endpoint must be tried.
    async fn log_in(&mut self, index: usize) -> Result<Option<Session<'a>>, Failed> {
        let Endpoint { url, remote, .. } = self.endpoints.get(index);
        if let Some(session) = remote.logged_in() {
            return Ok(Some(session));
        }
        self.stage = Stage::Login(index);
        match self.unless_replaced(index, LOGIN_CHECK_INTERVAL, Box::pin(remote.log_in())).await {
            Some(Ok(session)) => Ok(Some(session)),
            Some(Err(status)) if self.is_for_another(&status) || is_lost(&status) => {
                self.fail_over(index, &status).await;
                Ok(None)
            }
            Some(Err(status)) => Err(Failed::Login(url.clone(), status)),
            None => Ok(None),
        }
    }

    /// Waits for an answer of an endpoint, which is checked at this interval. Returns `None` if another endpoint
    /// has replaced it.
    async fn unless_replaced<T>(
        &mut self,
        index: usize,
        interval: Duration,
        answer: BoxFuture<'_, T>,
    ) -> Option<T> {
        let (endpoints, need) = (self.endpoints, self.policy.need);
        if !endpoints.has_choice() {
            return Some(answer.await);
        }
        // The request itself may keep each server so busy that its check is overdue.
        let overdue_after = OVERDUE_AFTER * (1 + self.failures).min(OVERDUE_FACTOR_MAX) as u32;
        let replaced = async {
            loop {
                sleep(interval).await;
                if !endpoints.get(index).has_met(need, TRUSTED_FOR)
                    && Box::pin(endpoints.replace_if_worse(index, need, overdue_after)).await
                {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            answer = answer => return Some(answer),
            () = replaced => {}
        }
        self.failures += 1;
        None
    }

    /// Whether the request has certainly had no effect, and another endpoint may take it.
    fn is_for_another(&self, status: &Status) -> bool {
        if is_unsent(status) {
            return true;
        }
        let is_wrong_server =
            is_other_protocol(status) || error_of(status) == Error::LearnerUnsupported;
        is_wrong_server && self.endpoints.has_choice()
    }

    /// Leaves an endpoint that has failed the request. Pauses after each round of all endpoints.
    async fn fail_over(&mut self, index: usize, status: &Status) {
        self.stage = Stage::Endpoint;
        self.leave_failed(index, status);
        self.tell(self.endpoints.get(index));
        self.failures += 1;
        if self.failures.is_multiple_of(self.endpoints.all.len()) {
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// Lets later requests use another endpoint or, behind a load balancer, another member.
    fn leave_failed(&self, index: usize, status: &Status) {
        let endpoint = self.endpoints.get(index);
        endpoint.note_failure(status);
        // A broken connection is dialed again anyway. These errors are those of a cluster that works.
        let is_of_cluster = matches!(
            error_of(status),
            Error::TooManyRequests | Error::LeaderChanged | Error::ProposalDropped
        );
        if !is_broken(status) && !is_of_cluster {
            endpoint.redial(self.policy.purpose);
        }
        self.endpoints.leave(index);
    }

    fn tell(&mut self, skipped: &Endpoint) {
        if let Some(why) = skipped.problem()
            && let Some(tell) = self.policy.tell.take()
        {
            tell(&why.cause);
        }
    }

    /// Ends a request that must not be repeated. If the server is the cause, the next request goes elsewhere.
    fn give_up(&self, index: usize, status: Status) -> Failed {
        let endpoint = self.endpoints.get(index);
        if error_of(&status).is_temporary() {
            self.leave_failed(index, &status);
        }
        if is_broken(&status) {
            Failed::Lost(endpoint.url.clone())
        } else {
            Failed::Refused(endpoint.url.clone(), status)
        }
    }

    /// Ends a request whose time is over.
    fn time_out(&self) -> Failed {
        match self.stage {
            Stage::Endpoint => Failed::Unsent(self.endpoints.problem()),
            Stage::Login(index) => {
                let url = &self.endpoints.get(index).url;
                let cause = format!("{url} does not answer the login, which needs a leader");
                let problem = self.endpoints.problem();
                Failed::Unsent(problem.or(Some(Unusable::new(cause, Check::Login))))
            }
            Stage::Response(index) => {
                let endpoint = self.endpoints.get(index);
                let was_checked = self.policy.is_repeatable && self.endpoints.has_choice();
                if was_checked && endpoint.problem().is_some() {
                    // The request has only stayed because no other endpoint has passed its check.
                    return Failed::Unsent(self.endpoints.problem());
                }
                endpoint.note_silence(self.policy.need);
                endpoint.redial(self.policy.purpose);
                self.endpoints.leave(index);
                Failed::Unanswered
            }
        }
    }
}
