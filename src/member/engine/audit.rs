//! The audit log: who changed users, roles or members, and which requests of clients and peers were
//! denied.
//!
//! These log events have the target `kvorum::audit`. They never contain passwords, tokens or values.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Engine;
use crate::auth::tokens::fingerprint;
use crate::error::Error;
use crate::os::task;
use crate::pb::kvorumpb::Identity;
use crate::peer::PeerCall;

/// Denied requests that are logged per [`INTERVAL`]. Further ones are only counted, so that a client
/// without permission cannot fill the disk with log messages.
const DENIED_MAX: u32 = 100;
const INTERVAL: Duration = Duration::from_secs(1);

/// Limits the messages about denied requests.
#[derive(Default)]
#[expect(missing_debug_implementations, reason = "users do not see it")]
pub struct Audit(Mutex<DenialWindow>);

/// The number of denied requests in the current [`INTERVAL`].
#[derive(Default)]
struct DenialWindow {
    since: Option<Instant>,
    count: u32,
    /// Denials of earlier intervals that were not logged, and that no message has reported yet.
    omitted: u32,
}

impl DenialWindow {
    /// Counts a denied request, and returns whether to log it.
    fn admit(&mut self, now: Instant) -> bool {
        if self.since.is_none_or(|since| now.duration_since(since) >= INTERVAL) {
            let omitted = self.omitted.saturating_add(self.count.saturating_sub(DENIED_MAX));
            *self = DenialWindow { since: Some(now), count: 0, omitted };
        }
        self.count += 1;
        self.count <= DENIED_MAX
    }
}

impl Audit {
    /// Counts a denied request. Returns whether to log it, and the number of omitted denials that its message must
    /// report.
    fn count(&self) -> (bool, u32) {
        let mut denied = self.0.lock();
        if !denied.admit(Instant::now()) {
            return (false, 0);
        }
        (true, std::mem::take(&mut denied.omitted))
    }

    /// Counts a rejected call for which the caller writes its own log message. Returns whether the rate limit
    /// allows that message.
    pub fn may_log_denial(&self) -> bool {
        self.0.lock().admit(Instant::now())
    }

    /// Logs a call to the peer port that was denied. `call` is `None` if it names no member. The message is
    /// rate-limited, and its field `omitted` counts the denials that earlier intervals did not log.
    pub fn log_denied_peer(
        &self,
        method: &str,
        remote: Option<SocketAddr>,
        call: Option<&PeerCall>,
        error: &str,
    ) {
        let (is_logged, omitted) = self.count();
        if !is_logged {
            return;
        }
        tracing::warn!(
            target: "kvorum::audit",
            method,
            member = call.map(|call| format!("{:x}", call.claims.from)),
            user = user(call.and_then(|call| call.client.as_ref())),
            certificate = call.and_then(|call| call.certificate.as_deref()),
            remote = remote.map(tracing::field::display),
            omitted = (omitted > 0).then_some(omitted),
            error,
            "denied request"
        );
    }

    /// Whether the error means that a client may not do what it asked for.
    ///
    /// A JWT that is outdated by a change of users or roles is no denial, because its client only logs
    /// in again.
    pub fn is_denial(error: &Error) -> bool {
        matches!(
            error,
            Error::PermissionDenied
                | Error::UserEmpty
                | Error::UserNotFound
                | Error::InvalidAuthToken
                | Error::AuthFailed
                | Error::NoPasswordUser
        )
    }
}

impl Engine {
    /// Logs a request that was denied to the client authenticated as `identity`. Ignores errors that are not
    /// denials.
    pub(super) fn log_denied(&self, error: &Error, identity: Option<&Identity>) {
        self.log_if_denial(error, identity, None);
    }

    /// Like [`Engine::log_denied`], for a failed attempt to log in as the user `login`.
    pub(super) fn log_denied_login(&self, error: &Error, login: Option<&str>) {
        self.log_if_denial(error, None, login);
    }

    /// Logs `error`, within the rate limit, if it is a denial and this engine acts for a client.
    fn log_if_denial(&self, error: &Error, identity: Option<&Identity>, login: Option<&str>) {
        let Some(client) = &self.client else { return };
        if !Audit::is_denial(error) {
            return;
        }
        let (is_logged, omitted) = self.parts.audit.count();
        if !is_logged {
            return;
        }
        tracing::warn!(
            target: "kvorum::audit",
            method = client.method.as_ref().map_or("", |method| method.as_str()),
            login = login.map(without_password),
            user = user(identity),
            token = client.token.as_deref().map(fingerprint),
            certificate = client.common_name,
            remote = client.remote.map(tracing::field::display),
            omitted = (omitted > 0).then_some(omitted),
            %error,
            "denied request"
        );
    }

    /// Makes a change of users, roles or members on behalf of `identity`, and logs it. `change` names
    /// the kind, and `subject` what is changed.
    ///
    /// `work` runs in a task of its own: if the client cancels the call, the change still happens, and
    /// must be in the log.
    pub(super) async fn audited<T, W>(
        &self,
        change: &'static str,
        subject: String,
        identity: Option<Identity>,
        work: impl FnOnce(Engine, Option<Identity>) -> W,
    ) -> Result<T, Error>
    where
        T: Send + 'static,
        W: Future<Output = Result<T, Error>> + Send + 'static,
    {
        Error::check_runtime()?;
        let engine = self.clone();
        let work = work(self.clone(), identity.clone());
        let task = task::spawn(async move {
            let changed = work.await;
            engine.log_change(change, &subject, identity.as_ref(), changed.as_ref().err());
            changed
        });
        // This fails only if the runtime shuts down.
        task.await.unwrap_or(Err(Error::Stopped))
    }

    /// Logs a change that succeeded, or whose result is unknown. A change that certainly failed is not logged here.
    fn log_change(
        &self,
        change: &str,
        subject: &str,
        identity: Option<&Identity>,
        error: Option<&Error>,
    ) {
        let client = self.client.as_deref();
        let user = user(identity);
        let certificate = client.and_then(|client| client.common_name.as_deref());
        let remote = client.and_then(|client| client.remote).map(tracing::field::display);
        match error {
            None => tracing::info!(
                target: "kvorum::audit",
                change,
                subject,
                user,
                certificate,
                remote,
                "changed users, roles or members"
            ),
            Some(error) if error.is_ambiguous() => tracing::warn!(
                target: "kvorum::audit",
                change,
                subject,
                user,
                certificate,
                remote,
                %error,
                "users, roles or members may have changed, because the result of a request is \
                 unknown; list them to see"
            ),
            Some(_) => {}
        }
    }
}

/// Strips a password from a login name: etcdctl sends `name:password` as the name if it also has `--password`.
fn without_password(login: &str) -> &str {
    login.split_once(':').map_or(login, |(name, _)| name)
}

fn user(identity: Option<&Identity>) -> Option<&str> {
    identity.map(|identity| identity.user.as_str()).filter(|user| !user.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_denials_are_reported_once_also_if_another_message_begins_the_interval() {
        let since = Instant::now().checked_sub(INTERVAL);
        let window = DenialWindow { since, count: DENIED_MAX + 7, ..DenialWindow::default() };
        let audit = Audit(Mutex::new(window));
        assert!(audit.may_log_denial());
        assert_eq!([audit.count(), audit.count()], [(true, 7), (true, 0)]);
    }
}
