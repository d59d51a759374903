//! Chooses the endpoint of a request, logs in, and decides whether to send the request again.
//!
//! A request goes to the endpoint that answered last. If that cannot be used, it goes to the next one, until
//! `--command-timeout` ends. A request that may have changed something is sent only once, except for those in
//! `REPEATABLE`, as in Go's client. So one of several endpoints must first pass a health check. The checks
//! continue while a repeatable request or a stream waits.

use std::cell::{Cell, RefCell};
use std::io::{self, Write as _};
use std::time::Duration;

use kvorum::Error;
use kvorum::client::remote::{Repeats, Session, error_of, is_lost};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::{Client, RETRY_PAUSE, failure, unusable};
use crate::program::cli::connection::{CERTIFICATE, Unusable, has_tls, is_unsent, transport_error};
use crate::program::cli::endpoint::{Endpoint, PATIENCE};
use crate::program::failure::{EXIT_BAD_CONNECTION, Failure};

/// An endpoint that has answered within this time needs no health check.
const TRUSTED_FOR: Duration = Duration::from_millis(100);
/// The time for a health check grows for so many rounds.
const ROUNDS_MAX: usize = 20;

impl Client {
    /// Never returns if there is no other endpoint.
    pub(super) fn failure_of(
        &self,
        at: usize,
        patience: Duration,
    ) -> impl Future<Output = Status> + use<> {
        let endpoint = self.endpoints.get(at).filter(|_| self.endpoints.len() > 1).cloned();
        let needs_leader = self.settings.needs_leader;
        async move {
            match endpoint {
                // A server that is busy with the request gets more time.
                Some(endpoint) => endpoint.failure(needs_leader, 2 * patience).await,
                None => std::future::pending().await,
            }
        }
    }

    /// Waits until an endpoint answers.
    pub(crate) async fn reach(&self, limit: Duration) -> Result<(), Failure> {
        let problem = Problem::default();
        let reached = timeout(limit, self.choose(&mut 0, false, &problem)).await;
        reached.map(drop).map_err(|_| self.timed_out(&problem))
    }

    /// Returns the next endpoint that passes a health check. `tried` counts those of this request.
    async fn choose(&self, tried: &mut usize, may_skip_check: bool, problem: &Problem) -> usize {
        let count = self.endpoints.len();
        loop {
            let (at, answered) = self.at.get();
            let Some(endpoint) = self.endpoints.get(at) else { return at };
            if *tried > 0 && (*tried).is_multiple_of(count) {
                sleep(RETRY_PAUSE).await;
            }
            *tried += 1;
            let is_trusted = *tried == 1 && answered.is_some_and(|at| at.elapsed() < TRUSTED_FOR);
            if may_skip_check && (is_trusted || (count == 1 && !has_tls(&endpoint.url))) {
                return at;
            }
            let needs_leader = may_skip_check && count > 1 && self.settings.needs_leader;
            match endpoint.problem(needs_leader, self.patience(*tried)).await {
                None => return at,
                Some(why) => self.leave(at, why, problem),
            }
        }
    }

    /// The time for a health check grows with each round of all endpoints, for slow networks.
    fn patience(&self, tried: usize) -> Duration {
        PATIENCE * tried.div_ceil(self.endpoints.len()).min(ROUNDS_MAX) as u32
    }

    /// Notes why an endpoint cannot be used. The next one comes first from now on.
    fn leave(&self, at: usize, why: Unusable, problem: &Problem) {
        self.at.set(((at + 1) % self.endpoints.len(), None));
        if problem.is_untold.take() {
            let _ = writeln!(io::stderr(), "{}; waiting for a server", why.cause);
        }
        // A server that refuses a certificate can reset the connection before its reason is read.
        let (mut known, is_refused) =
            (problem.why.borrow_mut(), |why: &Unusable| why.check == Some(CERTIFICATE));
        if is_refused(&why) || !known.as_ref().is_some_and(is_refused) {
            *known = Some(why);
        }
    }

    fn timed_out(&self, problem: &Problem) -> Failure {
        let problem = problem.why.take().map(|why| format!(": {why}"));
        let message = format!("context deadline exceeded{}", problem.unwrap_or_default());
        // The original logs in while it connects.
        match self.remote.awaits_login() {
            true => Failure::with_code(message, EXIT_BAD_CONNECTION),
            false => Failure::new(message),
        }
    }

    /// Sends a request to one endpoint after the other until one answers. `limit` is the timeout.
    pub(super) async fn attempt<A>(
        &self,
        is_repeatable: bool,
        limit: Duration,
        send: impl AsyncFn(Session<'_>) -> Result<A, Status>,
    ) -> Result<A, Failure> {
        if limit.is_zero() {
            return Err(Failure::new(
                "context deadline exceeded: --command-timeout is 0; set a longer one",
            ));
        }
        if let Some(wait) = self.settings.first_wait.filter(|_| !self.has_waited.get()) {
            self.reach(wait).await?;
            self.has_waited.set(true);
        }
        let problem =
            Problem { is_untold: Cell::new(limit == Duration::MAX), ..Problem::default() };
        let attempts = async {
            let (mut tried, mut repeats) = (0, Repeats::default());
            loop {
                let at = self.choose(&mut tried, true, &problem).await;
                let Some(Endpoint { url, remote }) = self.endpoints.get(at) else { continue };
                let is_down = || self.failure_of(at, self.patience(tried));
                let is_elsewhere = |status: &Status| {
                    is_unsent(status)
                        || (self.endpoints.len() > 1
                            && error_of(status) == Error::LearnerUnsupported)
                };
                if remote.awaits_login() && problem.why.borrow().is_none() {
                    let cause = format!("{url} does not answer the login, which needs a leader");
                    problem.why.replace(Some(Unusable {
                        cause,
                        check: Some("that a majority of the members runs"),
                    }));
                }
                let session = tokio::select! {
                    session = remote.log_in() => session,
                    status = is_down() => Err(status),
                };
                let session = match session {
                    Ok(session) => session.within(self.response_bytes_max),
                    Err(status) if is_elsewhere(&status) || is_lost(&status) => {
                        self.leave(at, unusable(url, &status), &problem);
                        continue;
                    }
                    Err(status) => {
                        return Err(Failure {
                            exit_code: EXIT_BAD_CONNECTION,
                            ..failure(url, &status)
                        });
                    }
                };
                // The server may get the request, even if another one was not reached before.
                problem.why.replace(None);
                let sent = tokio::select! {
                    sent = send(session.clone()) => sent,
                    status = is_down(), if is_repeatable => Err(status),
                };
                let status = match sent {
                    Ok(answer) => {
                        self.at.set((at, Some(Instant::now())));
                        return Ok(answer);
                    }
                    Err(status) => status,
                };
                if session.may_repeat(&status, &mut repeats) {
                    continue;
                } else if is_elsewhere(&status) || (is_repeatable && is_lost(&status)) {
                    self.leave(at, unusable(url, &status), &problem);
                } else if transport_error(url, &status).is_some() {
                    return Err(Failure::new(format!(
                        "lost the connection to {url} before the response: the request may have been executed"
                    )));
                } else {
                    return Err(failure(url, &status));
                }
            }
        };
        timeout(limit, attempts).await.unwrap_or_else(|_| Err(self.timed_out(&problem)))
    }
}

/// Why a request has not reached a server yet.
#[derive(Default)]
struct Problem {
    why: RefCell<Option<Unusable>>,
    /// A request without a timeout prints its first problem.
    is_untold: Cell<bool>,
}
