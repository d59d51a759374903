//! A run with a fault beside the clean runs, and the questions that several rules ask about it.

use super::symptom::TestSymptom;
use crate::comparison::baseline::Baseline;
use crate::comparison::calls::Call;
use crate::comparison::fault::PlannedFault;
use crate::comparison::test_run::{FaultSite, TestRun};
use crate::rules::kind::Kind;
use crate::trace::seen::overlap;

/// The most later calls that are compared with each call of a clean run.
const COMPARED_CALLS_MAX: usize = 1000;

#[derive(Clone, Copy)]
pub(crate) struct Case<'a> {
    pub(crate) clean: &'a Baseline,
    pub(crate) fault: PlannedFault,
    pub(crate) run: &'a TestRun,
    pub(crate) site: FaultSite<'a>,
}

impl<'a> Case<'a> {
    /// A symptom whose subject is what the fault has affected, without what varies.
    pub(super) fn symptom(self, kind: Kind, text: String) -> TestSymptom {
        let call = self.site.call;
        let (name, key) = match &call.watched {
            Some(key) if self.fault.is_of_watch() => ("watch", &key[..]),
            _ if self.fault == PlannedFault::ExpireLease => ("lease", &[][..]),
            _ => (call.name(), &call.key[..]),
        };
        let subject = format!("{name} {}", self.clean.mask.family(key));
        TestSymptom::new(kind, subject.trim_end().to_owned(), text)
    }

    /// The later calls of the client whose request the fault has affected.
    pub(super) fn later_calls(self) -> impl Iterator<Item = &'a Call> {
        self.site.later.iter().filter(move |one| one.client == self.site.call.client)
    }

    pub(super) fn is_same_family(self, key: &[u8], other: &[u8]) -> bool {
        self.clean.mask.family(key) == self.clean.mask.family(other)
    }

    /// Whether the client has repeated the request or the watch with success.
    pub(super) fn is_repeated(self) -> bool {
        let FaultSite { call, later } = self.site;
        let successes = self.count_successes(&self.run.calls);
        let in_clean_runs = self.clean.runs.iter().map(|run| self.count_successes(&run.calls));
        let usual = in_clean_runs.max().unwrap_or_default();
        if self.fault == PlannedFault::CancelWatch {
            return successes > usual;
        }
        // A program that fails often removes its keys once more, in its clean-up. Only the very next call is a retry.
        if call.is_removal() && !later.first().is_some_and(|next| next.is_like(call)) {
            return false;
        }
        // The next test of a suite can send the same request, so it must have succeeded as often as in the clean runs.
        self.count_successes(later) > 0 && successes >= usual
    }

    /// How many of these calls are the affected request or watch, and have succeeded.
    fn count_successes(self, calls: &[Call]) -> usize {
        let affected = self.site.call;
        let successes = calls.iter().filter(|one| one.error.is_none());
        if self.fault == PlannedFault::CancelWatch {
            let watches = successes.filter(|one| one.is_watch());
            return watches.filter(|watch| affected.watched.as_ref() == Some(&watch.key)).count();
        }
        successes.filter(|one| one.is_like(affected)).count()
    }

    /// Whether the run has taken its usual time, although the fault has delayed a request. Such a test works until a
    /// timer ends it, so it has done less.
    pub(super) fn is_ended_by_timer(self) -> bool {
        let Some(delay) = self.site.delay() else { return false };
        let Some(clean) = self.clean.runs.first() else { return false };
        clean.length.abs_diff(self.run.length) < delay / 2
    }

    /// Whether the program has ignored the error of a write. Either it has succeeded, or it has gone on with its usual
    /// writes, and has failed only when it read the key.
    pub(super) fn has_gone_on(self) -> bool {
        if self.run.has_succeeded() {
            return true;
        }
        let FaultSite { call, later } = self.site;
        let mut has_written = false;
        for (position, one) in later.iter().enumerate() {
            if overlap(&one.ranges, &call.ranges) {
                return has_written && !one.is_write;
            }
            if !has_written && position < COMPARED_CALLS_MAX {
                has_written = self.is_usual_put(one);
            }
        }
        false
    }

    fn is_usual_put(self, call: &Call) -> bool {
        call.value.is_some()
            && call.error.is_none()
            && self.clean.usual_calls().iter().any(|usual| usual.is_like(call))
    }
}
