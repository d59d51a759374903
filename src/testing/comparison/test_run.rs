//! One run of a test, and the request that its fault has affected.

use std::collections::BTreeSet;
use std::time::Duration;

use super::calls::Call;
use super::crash::crashes;
use super::facts::Facts;
use super::output::Output;
use crate::model::Symptom;
use crate::trace::{Exception, Raised};

/// A shorter delay is within the usual variation of the length of a run.
const DELAY_MIN: Duration = Duration::from_millis(500);

/// A run that has ended.
#[derive(Default)]
pub(crate) struct TestRun {
    /// `None` if it hangs.
    pub(crate) code: Option<u8>,
    pub(crate) output: Output,
    /// Whether a test framework has told how it ended, and with which exception.
    pub(crate) has_framework: bool,
    pub(crate) exception: Option<Exception>,
    /// The output of a check that has failed.
    pub(crate) failed_check: Option<String>,
    pub(crate) length: Duration,
    /// In the order in which they were sent.
    pub(crate) calls: Vec<Call>,
    /// Whether calls may be missing.
    pub(crate) is_too_long: bool,
    /// The keys without leases after a success, if the cluster may read them.
    pub(crate) data: Option<Facts>,
    /// All that it has put without a lease, and with one.
    pub(crate) written: Facts,
    pub(crate) leased: Facts,
    /// The keys without leases that it has deleted one by one.
    pub(crate) deleted: Facts,
    /// When a lease with keys first expired after the fault.
    pub(crate) expiry: Option<Duration>,
    /// The first user whose connection was refused.
    pub(crate) refused_user: Option<u32>,
    /// What the rules for any program have found.
    pub(crate) client_bugs: Vec<ClientBug>,
}

/// A misuse of a watch, a lease, a lock, a token or a retry.
pub(crate) struct ClientBug {
    pub(crate) symptom: Symptom,
    pub(crate) key: String,
    pub(crate) text: String,
}

/// Where a fault has affected a run.
#[derive(Clone, Copy)]
pub(crate) struct FaultSite<'a> {
    pub(crate) call: &'a Call,
    /// The calls that began later, or were in progress.
    pub(crate) later: &'a [Call],
}

impl FaultSite<'_> {
    /// For how long the request and its failed retries have delayed the test, unless that is negligible.
    pub(crate) fn delay(self) -> Option<Duration> {
        let retries = self.later.iter().filter(|one| one.is_like(self.call));
        let last_failure = retries.take_while(|retry| retry.error.is_some()).last();
        let delay = last_failure.unwrap_or(self.call).ended.saturating_sub(self.call.sent);
        if delay >= DELAY_MIN { Some(delay) } else { None }
    }
}

impl TestRun {
    pub(crate) fn has_succeeded(&self) -> bool {
        self.code == Some(0)
    }

    /// A test framework's output is not the answer of the test.
    pub(crate) fn answer(&self) -> BTreeSet<String> {
        if self.has_framework { BTreeSet::new() } else { self.output.answer() }
    }

    /// The text of its exception, if that is of this kind.
    pub(crate) fn raised(&self, kind: Raised) -> Option<&str> {
        self.exception.as_ref().filter(|it| it.raised == kind).map(|it| &*it.text)
    }

    pub(crate) fn has_crashed(&self) -> bool {
        self.raised(Raised::Crash).is_some() || !crashes(self.code, self.output.text()).is_empty()
    }

    /// The number of calls whose client has not waited for their response.
    pub(crate) fn given_up(&self) -> usize {
        self.calls.iter().filter(|call| call.has_given_up()).count()
    }
}
