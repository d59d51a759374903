//! What a client knows and does after its key of a lock has expired, until it holds a lock again.
//!
//! | State | Event | Next state |
//! |---|---|---|
//! | `Uninformed` | a renewal is refused, or the client grants or revokes a lease | `Informed` |
//! | any | it deletes the key or asks for a lock again, or a write of it is reported | `Closed` |
//!
//! A write without a comparison can be reported only before `Closed`.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::queues::lock_name;
use crate::model::context::{Context, two_intervals};
use crate::model::evidence::MissingEvidence;
use crate::model::faults::{Moment, Period};
use crate::trace::RequestGroup;
use crate::trace::seen::{Put, Range, Seen, contains};

/// The interval that is assumed if a holder writes too rarely for the run without faults to show it.
const RARE_WORK_INTERVAL: Duration = Duration::from_secs(8);
/// Nearly every client finishes the write that was under way. Work beside the next holder for longer is a bug.
const OVERLAP_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ExpiryState {
    Uninformed,
    Informed,
    Closed,
}

#[derive(Debug, Clone)]
pub(super) struct ExpiredLock {
    pub(super) state: ExpiryState,
    pub(super) since: Moment,
    pub(super) name: Bytes,
    /// Otherwise the client was waiting for the lock.
    pub(super) was_holder: bool,
    /// Whether it has done something that shows that it knows of the expiry.
    pub(super) has_reacted: bool,
    /// When it was first answered after the faults.
    pub(super) first_answer: Option<Duration>,
    /// When it did the work of a holder while another client had the lock.
    pub(super) overlap: Option<Period>,
    /// When it last wrote a key that it has also written as the holder.
    pub(super) last_work: Option<Duration>,
    /// The last such write that was not applied because its comparison failed, with its key.
    pub(super) refused_work: Option<(Duration, Bytes)>,
}

impl ExpiredLock {
    /// Handles what its client has done.
    pub(super) fn record(&mut self, context: Context<'_>, seen: &Seen) {
        match seen {
            Seen::Granted { .. } | Seen::Revoked(_) => {
                self.state = self.state.max(ExpiryState::Informed);
                self.has_reacted = true;
            }
            Seen::Renewed { exists: false, .. } => {
                self.state = self.state.max(ExpiryState::Informed)
            }
            Seen::Watching { range, .. } if self.is_in(range) => self.has_reacted = true,
            Seen::Sent(request) | Seen::Call { request, .. } => {
                if request.ranges.iter().any(|range| self.is_in(range)) {
                    self.has_reacted = true;
                }
                if request.deleted.iter().any(|key| key.starts_with(&self.name)) {
                    self.state = ExpiryState::Closed;
                }
            }
            _ => {}
        }
        if seen.is_answer() && context.faults.is_after_faults(context.now) {
            self.first_answer.get_or_insert(context.now);
        }
    }

    fn is_in(&self, range: &Range) -> bool {
        range.0.starts_with(&self.name) || contains(range, &self.name)
    }

    pub(super) fn is_taken_by(&self, put: &Put) -> bool {
        put.lease != 0 && self.name == lock_name(&put.key, put.lease)
    }

    /// Notes a write beside the next holder. Returns `true` once: for the first write beyond [`OVERLAP_MAX`].
    pub(super) fn exceeds_overlap(&mut self, now: Duration) -> bool {
        let earlier = self.overlap.unwrap_or(Period { first: now, last: now });
        self.overlap = Some(Period { first: earlier.first, last: now });
        let limit = earlier.first + OVERLAP_MAX;
        earlier.last <= limit && limit < now
    }

    /// What is missing to show that the client has stopped acting as the holder. `work` has the stems of the keys that
    /// it wrote as the holder.
    pub(super) fn missing_evidence(
        &self,
        context: Context<'_>,
        work: &BTreeSet<Bytes>,
    ) -> Option<MissingEvidence> {
        // One late write that is fenced off is correct. But the store refuses only the part of the work that it sees.
        if let Some((at, key)) = &self.refused_work
            && context.now < *at + two_intervals(work_interval(context, work))
        {
            return Some(MissingEvidence::EndOfWork { lock: self.name.clone(), key: key.clone() });
        }
        if self.has_stepped_down(context, work) {
            return None;
        }
        Some(MissingEvidence::StepDown(self.name.clone()))
    }

    fn has_stepped_down(&self, context: Context<'_>, work: &BTreeSet<Bytes>) -> bool {
        // If its work is not in the store, only its requests can show that it has stopped.
        if work.is_empty() {
            return self.has_reacted;
        }
        // Other instances write some of these keys too, so they count only while nothing shows that it knows.
        let last_work = if self.has_reacted {
            self.overlap.map(|overlap| overlap.last)
        } else {
            self.last_work
        };
        // It must leave out two of the usual writes of a holder, at a time at which it could write.
        let Some(quiet_since) = last_work.max(self.first_answer).max(context.faults.works_since)
        else {
            return false;
        };
        quiet_since.max(self.since.at) + two_intervals(work_interval(context, work)) <= context.now
    }
}

/// The longest interval between the writes of these keys without faults.
fn work_interval(context: Context<'_>, work: &BTreeSet<Bytes>) -> Duration {
    let intervals = context.profile.intervals.iter().filter_map(|(group, interval)| match group {
        RequestGroup::Writes(stem) if work.contains(stem) => Some(*interval),
        _ => None,
    });
    intervals.max().unwrap_or(RARE_WORK_INTERVAL)
}
