//! Names the cause of a slow call if that is the leader, and summarizes such calls in the log.
//!
//! Without a leader all calls are slow, and a warning for each would hide the lines that explain it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum_member::os::task;
use parking_lot::Mutex;
use tokio::runtime::Handle;

/// After a warning with a [`Cause`], further such calls are only counted for this time.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(10);

/// Why a call was slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    NoLeader,
    Election,
}

impl Cause {
    /// The cause for a call that began at `started`, if this member has been without a leader since then.
    pub(super) fn of(
        started: Instant,
        has_leader: bool,
        role_changed_at: Option<Instant>,
    ) -> Option<Cause> {
        if !has_leader {
            return Some(Cause::NoLeader);
        }
        if role_changed_at.is_some_and(|at| at > started) {
            return Some(Cause::Election);
        }
        None
    }

    pub(super) fn text(self) -> &'static str {
        match self {
            Cause::NoLeader => "this member has no leader",
            Cause::Election => "this member had no leader during the call",
        }
    }
}

/// The number of slow calls since the last warning; `None` if the next one gets a warning.
#[derive(Clone, Default)]
pub(super) struct Summary(Arc<Mutex<Option<u64>>>);

impl Summary {
    /// Whether a slow call with a [`Cause`] gets a warning of its own. If so, a task logs the number of the next ones.
    pub(super) fn should_warn(&self) -> bool {
        let mut omitted = self.0.lock();
        if let Some(omitted) = &mut *omitted {
            *omitted += 1;
            return false;
        }
        // A call can be dropped after its runtime has ended.
        if Handle::try_current().is_ok() {
            *omitted = Some(0);
            task::spawn(self.clone().log_later());
        }
        true
    }

    async fn log_later(self) {
        tokio::time::sleep(SUMMARY_INTERVAL).await;
        let omitted = self.0.lock().take().unwrap_or(0);
        if omitted > 0 {
            tracing::warn!(
                omitted,
                within = ?SUMMARY_INTERVAL,
                "more requests took too long because this member had no leader; check the \
                 network between the members, and that a majority of them runs"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_call_that_has_met_no_leader_has_a_cause() {
        let before = Instant::now();
        let [started, after] = [1, 2].map(|secs| before + Duration::from_secs(secs));
        assert_eq!(Cause::of(started, false, Some(before)), Some(Cause::NoLeader));
        assert_eq!(Cause::of(started, true, Some(after)), Some(Cause::Election));
        assert_eq!(Cause::of(started, true, Some(before)), None);
    }

    #[tokio::test(start_paused = true)]
    async fn one_call_of_each_interval_gets_a_warning() {
        let summary = Summary::default();
        for _ in 0..2 {
            assert_eq!(
                [summary.should_warn(), summary.should_warn(), summary.should_warn()],
                [true, false, false]
            );
            assert_eq!(*summary.0.lock(), Some(2));
            tokio::time::sleep(2 * SUMMARY_INTERVAL).await;
        }
    }
}
