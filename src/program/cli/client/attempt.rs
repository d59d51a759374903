//! Sends a request with the timeouts of a command, and gives each failure etcdctl's text and exit code.

use std::io::{self, Write as _};
use std::time::Duration;

use kvorum_server::client::remote::{Call, Failed, Need, Policy, Purpose};

use super::{Client, failure};
use crate::program::failure::{EXIT_BAD_CONNECTION, Failure};

impl Client {
    /// Waits until an endpoint answers.
    pub(crate) async fn reach(&self, limit: Duration) -> Result<(), Failure> {
        self.endpoints.reach(Need::Answer, limit).await.map_err(|failed| self.explain(failed))
    }

    /// Before the first request, waits for a server as long as [`Settings::first_wait`](super::Settings::first_wait) says.
    pub(crate) async fn wait_for_server(&self) -> Result<(), Failure> {
        if let Some(wait) = self.settings.first_wait
            && !self.has_waited.get()
        {
            self.reach(wait).await?;
            self.has_waited.set(true);
        }
        Ok(())
    }

    /// Sends a request to one endpoint after the other until one answers. `limit` is the timeout.
    pub(super) async fn attempt<A>(
        &self,
        is_repeatable: bool,
        limit: Duration,
        call: Call<'_, A>,
    ) -> Result<A, Failure> {
        if limit.is_zero() {
            return Err(Failure::new(
                "context deadline exceeded: --command-timeout is 0; set a longer one",
            ));
        }
        self.wait_for_server().await?;
        let tell: Option<fn(&str)> = if limit == Duration::MAX { Some(tell_waiting) } else { None };
        let need = self.settings.need();
        let policy =
            Policy { purpose: Purpose::Calls, is_repeatable, need, proves: need, limit, tell };
        let sent = self.endpoints.send(policy, call).await;
        let (index, answer) = sent.map_err(|failed| self.explain(failed))?;
        self.answered.set(index);
        Ok(answer)
    }

    pub(crate) fn explain(&self, failed: Failed) -> Failure {
        let problem = match failed {
            Failed::Unsent(Some(why)) => format!(": {why}"),
            Failed::Unsent(None) | Failed::Unanswered => String::new(),
            Failed::Lost(url) => {
                return Failure::new(format!(
                    "lost the connection to {url} before the response: the request may have been executed"
                ));
            }
            Failed::Login(url, status) => {
                return Failure { exit_code: EXIT_BAD_CONNECTION, ..failure(&url, &status) };
            }
            Failed::Refused(url, status) => return failure(&url, &status),
        };
        let message = format!("context deadline exceeded{problem}");
        // The original logs in while it connects.
        match self.endpoints.current().remote.awaits_login() {
            true => Failure::with_code(message, EXIT_BAD_CONNECTION),
            false => Failure::new(message),
        }
    }
}

/// A request without a timeout prints its first problem.
pub(super) fn tell_waiting(cause: &str) {
    let _ = writeln!(io::stderr(), "{cause}; waiting for a server");
}
