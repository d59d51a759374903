//! The first fatal error of this member.
//!
//! After a failed fsync, a log that cannot be written or an inconsistent state, the member must not
//! acknowledge anything. The thread that finds such an error reports it here. The server then
//! answers all waiting requests and stops. The process keeps running, because kvorum may be
//! embedded in another program. A violated invariant stops the member in the same way ([`FatalCell::guard`]).

use std::sync::{Arc, OnceLock};

use futures_util::FutureExt as _;
use tokio::sync::watch;

use crate::error::Error;
use crate::error::advice::JOIN_AGAIN;
use crate::invariant::{self, Violation};

/// Why the member cannot continue. The text names what failed and where.
#[derive(Clone, thiserror::Error)]
#[error("{text}")]
pub struct Fatal {
    text: Arc<str>,
    is_removal: bool,
}

/// Prints only the text, because a `main` that returns an error prints its `Debug` form.
impl std::fmt::Debug for Fatal {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.text)
    }
}

impl Fatal {
    /// A fatal error with this text.
    pub fn new(text: impl Into<String>) -> Fatal {
        Fatal { text: Arc::from(text.into()), is_removal: false }
    }

    /// Whether the member stops because it was removed from its cluster, not because of an error.
    pub fn is_removal(&self) -> bool {
        self.is_removal
    }
}

impl From<Violation> for Fatal {
    fn from(violation: Violation) -> Fatal {
        Fatal::new(violation.to_string())
    }
}

/// Holds the first fatal error. Clones share it.
#[derive(Debug, Clone)]
pub struct FatalCell {
    first: Arc<OnceLock<Fatal>>,
    /// The root cause, which is reported instead of `first`: see [`FatalCell::raise_cause`].
    cause: Arc<OnceLock<Fatal>>,
    raised: watch::Sender<bool>,
}

impl Default for FatalCell {
    fn default() -> FatalCell {
        FatalCell {
            first: Arc::default(),
            cause: Arc::default(),
            raised: watch::Sender::new(false),
        }
    }
}

impl FatalCell {
    /// Reports that the part `who` cannot continue. Only the first report counts.
    pub fn raise(&self, who: &str, error: impl std::fmt::Display) {
        let fatal = Fatal::new(format!("{who}: {error}"));
        if self.first.set(fatal).is_ok() {
            tracing::error!(
                error = %error,
                "{who} failed, stopping this member. If the error does not say what to do, restart \
                 this member"
            );
            self.raised.send_replace(true);
        }
    }

    /// Like [`FatalCell::raise`], but `get` returns this error even if another one was reported earlier. This is for a
    /// root cause that is found after its effects, such as the loss of the data directory.
    pub fn raise_cause(&self, who: &str, error: impl std::fmt::Display) {
        self.cause.get_or_init(|| Fatal::new(format!("{who}: {error}")));
        self.raise(who, error);
    }

    /// Runs `work` of the part `who`. If it violates an invariant, the member stops, and
    /// the result is [`Error::Stopped`].
    pub fn guard<T>(&self, who: &str, work: impl FnOnce() -> T) -> Result<T, Error> {
        invariant::catch(work).map_err(|violation| self.raise_violation(who, violation))
    }

    /// Like [`FatalCell::guard`], for a future.
    pub fn guard_future<F: Future>(
        &self,
        who: &str,
        work: F,
    ) -> impl Future<Output = Result<F::Output, Error>> {
        invariant::catch_future(work)
            .map(move |ended| ended.map_err(|violation| self.raise_violation(who, violation)))
    }

    /// Stops the member after a violation in the part `who`. Returns the error for its caller.
    pub(super) fn raise_violation(&self, who: &str, violation: Violation) -> Error {
        // With the other variant, `Elsewhere`, another thread has failed and reports the cause itself.
        if let Violation::Here(message) = violation {
            self.raise(who, message);
        }
        Error::Stopped
    }

    /// Reports that this member was removed from its cluster, which is not an error.
    pub fn raise_removal(&self) {
        self.raise_removal_as(&format!(
            "the member has been permanently removed from the cluster, and its data directory can no longer be \
             used. To add a new member in its place, move the directory away. {JOIN_AGAIN}"
        ));
    }

    /// Like [`FatalCell::raise_removal`], after `--force-new-cluster` on another member.
    pub fn raise_removal_by_force(&self) {
        self.raise_removal_as(&format!(
            "the member has been permanently removed from the cluster, because another member was started with \
             --force-new-cluster. If the flag was a mistake, stop the forced member, move its data directory away \
             so that it cannot remove this one again, and start this one. \
             Keep this data directory: it can have writes that the forced member lacks. To join that member, move \
             the directory aside. {JOIN_AGAIN}"
        ));
    }

    /// Stops the member with `text` as the notice of its removal, unless a reason to stop was already reported.
    fn raise_removal_as(&self, text: &str) {
        let fatal = Fatal { text: Arc::from(text), is_removal: true };
        if self.first.set(fatal).is_ok() {
            tracing::warn!("{text}");
            self.raised.send_replace(true);
        }
    }

    /// The reported error, if there is one.
    pub fn get(&self) -> Option<Fatal> {
        self.cause.get().or(self.first.get()).cloned()
    }

    /// Waits for the first report. Dropping the future has no effect.
    pub async fn wait(&self) -> Fatal {
        let mut raised = self.raised.subscribe();
        loop {
            if let Some(fatal) = self.get() {
                return fatal;
            }
            // The sender lives as long as `self`, so this error cannot happen.
            if raised.changed().await.is_err() {
                return Fatal::new("stopped");
            }
        }
    }
}
