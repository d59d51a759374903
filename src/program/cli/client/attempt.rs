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
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tonic::client::Grpc;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

use super::{Client, Login, RETRY_PAUSE, Sender, is_lost, message};
use crate::program::cli::connection::{Credentials, has_tls, is_unsent, transport_error};
use crate::program::cli::endpoint::{Endpoint, PATIENCE};
use crate::program::failure::{EXIT_BAD_CONNECTION, Failure};

/// An endpoint that has answered within this time needs no health check.
const TRUSTED_FOR: Duration = Duration::from_millis(100);
/// The time for a health check grows for so many rounds.
const ROUNDS_MAX: usize = 20;
/// How often a request is sent again because users or roles have changed, as in Go's client.
const OLD_REVISION_RETRIES_MAX: usize = 100;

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
                Some(text) => self.leave(at, text, problem),
            }
        }
    }

    /// The time for a health check grows with each round of all endpoints, for slow networks.
    fn patience(&self, tried: usize) -> Duration {
        PATIENCE * tried.div_ceil(self.endpoints.len()).min(ROUNDS_MAX) as u32
    }

    /// Notes why an endpoint cannot be used. The next one comes first from now on.
    fn leave(&self, at: usize, text: String, problem: &Problem) {
        self.at.set(((at + 1) % self.endpoints.len(), None));
        if problem.is_untold.take() {
            let (cause, _advice) = text.rsplit_once("; check").unwrap_or((&text, ""));
            let _ = writeln!(io::stderr(), "{cause}; waiting for a server");
        }
        // A server that refuses a certificate can reset the connection before its reason is read.
        let mut known = problem.text.borrow_mut();
        if text.contains("--cert") || !known.as_ref().is_some_and(|known| known.contains("--cert"))
        {
            *known = Some(text);
        }
    }

    fn timed_out(&self, problem: &Problem) -> Failure {
        let problem = problem.text.take().map(|text| format!(": {text}"));
        let message = format!("context deadline exceeded{}", problem.unwrap_or_default());
        // The original logs in while it connects.
        match self.has_password() && self.login.borrow().is_none() {
            true => Failure { message, exit_code: EXIT_BAD_CONNECTION },
            false => Failure::new(message),
        }
    }

    fn has_password(&self) -> bool {
        matches!(self.settings.credentials, Some(Credentials::Password { .. }))
    }

    /// Sends a request to one endpoint after the other until one answers. `limit` is the timeout.
    pub(super) async fn attempt<A>(
        &self,
        is_repeatable: bool,
        limit: Duration,
        send: impl AsyncFn(&mut Sender) -> Result<A, Status>,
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
            let (mut tried, mut is_login_renewed) = (0, false);
            loop {
                let at = self.choose(&mut tried, true, &problem).await;
                let Some(Endpoint { url, channel }) = self.endpoints.get(at) else { continue };
                let failure = || self.failure_of(at, self.patience(tried));
                let is_elsewhere = |status: &Status| {
                    is_unsent(status)
                        || (self.endpoints.len() > 1
                            && status.message() == Error::LearnerUnsupported.to_string())
                };
                if self.has_password() && problem.text.borrow().is_none() {
                    problem.text.replace(Some(format!(
                        "{url} does not answer the login, which needs a leader; check that a majority of \
                         the members runs"
                    )));
                }
                let login = tokio::select! {
                    login = self.log_in(channel) => login,
                    status = failure() => Err(status),
                };
                let login = match login {
                    Ok(login) => login,
                    Err(status) if is_elsewhere(&status) || is_lost(&status) => {
                        self.leave(at, message(url, &status), &problem);
                        continue;
                    }
                    Err(status) => {
                        return Err(Failure {
                            message: message(url, &status),
                            exit_code: EXIT_BAD_CONNECTION,
                        });
                    }
                };
                // The server may get the request, even if another one was not reached before.
                problem.text.replace(None);
                let sent = tokio::select! {
                    sent = self.send_once(channel, login, &send) => sent,
                    status = failure(), if is_repeatable => Err(status),
                };
                let status = match sent {
                    Ok(answer) => {
                        self.at.set((at, Some(Instant::now())));
                        return Ok(answer);
                    }
                    Err(status) => status,
                };
                // The server has refused the request with these, so it has had no effect.
                let is_token_old = status.message() == Error::InvalidAuthToken.to_string()
                    && self.has_password()
                    && !std::mem::replace(&mut is_login_renewed, true);
                if is_token_old
                    || (self.is_revision_old(status.message()) && tried < OLD_REVISION_RETRIES_MAX)
                {
                    self.login.replace(None);
                } else if is_elsewhere(&status) || (is_repeatable && is_lost(&status)) {
                    self.leave(at, message(url, &status), &problem);
                } else if transport_error(url, &status).is_some() {
                    return Err(Failure::new(format!(
                        "lost the connection to {url} before the response: the request may have been executed"
                    )));
                } else {
                    return Err(Failure::new(message(url, &status)));
                }
            }
        };
        timeout(limit, attempts).await.unwrap_or_else(|_| Err(self.timed_out(&problem)))
    }

    /// Whether this error means that users or roles have changed, and that another attempt can succeed.
    pub(crate) fn is_revision_old(&self, error: &str) -> bool {
        error.ends_with(&Error::AuthOldRevision.to_string())
            && !matches!(self.settings.credentials, Some(Credentials::Token(_)))
    }

    async fn send_once<A>(
        &self,
        channel: &Channel,
        login: Login,
        send: &impl AsyncFn(&mut Sender) -> Result<A, Status>,
    ) -> Result<A, Status> {
        let service = InterceptedService::new(channel.clone(), login);
        let mut sender = Grpc::new(service)
            .max_encoding_message_size(self.request_bytes_max)
            .max_decoding_message_size(self.response_bytes_max.get());
        sender.ready().await.map_err(|error| Status::from_error(error.into()))?;
        send(&mut sender).await
    }

    /// The first call gets a token from the server.
    async fn log_in(&self, channel: &Channel) -> Result<Login, Status> {
        let known = self.login.borrow().clone();
        if let Some(login) = known {
            return Ok(login);
        }
        let login = Login(self.settings.login(channel.clone()).await?);
        self.login.replace(Some(login.clone()));
        Ok(login)
    }
}

/// Why a request has not reached a server yet.
#[derive(Default)]
struct Problem {
    text: RefCell<Option<String>>,
    /// A request without a timeout prints its first problem.
    is_untold: Cell<bool>,
}
