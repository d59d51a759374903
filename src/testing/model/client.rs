//! One client: whether working members answer it, and the state machines of what it holds.
//!
//! | State | Event | Next state |
//! |---|---|---|
//! | `Unanswered` | a working member answers it | `Answered` |
//! | `Answered` | its first answer after the faults comes much later than usual | `ReturnedLate` |

use std::time::Duration;

use super::context::{Assessment, Context, Effects, two_intervals};
use super::evidence::MissingEvidence;
use super::faults::Faults;
use super::leases::Leases;
use super::locks::Locks;
use super::requests::Requests;
use super::watches::Watches;
use super::writes::Writes;
use crate::trace::seen::{Library, Seen};

#[derive(Debug, Clone, Default)]
pub(crate) struct ClientModel {
    pub(crate) library: Library,
    /// When it last sent something, or was connected.
    pub(crate) last_active: Duration,
    contact: Contact,
    pub(crate) requests: Requests,
    pub(crate) watches: Watches,
    pub(crate) leases: Leases,
    writes: Writes,
}

/// `last` is the time of the last answer of a member that is not lost.
#[derive(Debug, Clone, Copy, Default)]
enum Contact {
    #[default]
    Unanswered,
    Answered {
        last: Duration,
    },
    ReturnedLate {
        at: Duration,
        last: Duration,
    },
}

impl ClientModel {
    /// Handles what this client has done at a member.
    pub(super) fn record(
        &mut self,
        context: Context<'_>,
        member: usize,
        seen: &Seen,
        locks: &Locks,
        effects: &mut Effects<'_>,
    ) {
        // These two also happen after the client has exited.
        if !matches!(seen, Seen::WatchEnded { .. } | Seen::Disconnected) {
            self.last_active = context.now;
        }
        if seen.is_answer() && !context.faults.is_lost(member) {
            self.note_answer(context);
        }
        self.requests.record(context, member, seen);
        self.watches.record(context, member, seen, locks, effects);
        self.leases.record(context, member, seen, locks, effects);
        self.writes.record(context, seen, effects);
    }

    fn note_answer(&mut self, context: Context<'_>) {
        let last = context.now;
        self.contact = match self.contact {
            _ if self.returns_late(context) => Contact::ReturnedLate { at: last, last },
            Contact::ReturnedLate { at, .. } => Contact::ReturnedLate { at, last },
            Contact::Unanswered | Contact::Answered { .. } => Contact::Answered { last },
        };
    }

    /// Whether an answer now is this client's first one after the faults, and is over two request intervals late.
    /// This is checked for each client, because other instances can hide a silent one.
    fn returns_late(&self, context: Context<'_>) -> bool {
        // An instance that waits on a watch or a lease is idle by design.
        if context.profile.watches > 0 || context.profile.keys > 0 {
            return false;
        }
        let Some(recovery_start) = context.faults.recovery_start else { return false };
        let Some(interval) = context.profile.request_interval() else { return false };
        let Some(last_answer) = self.last_answer() else { return false };
        last_answer < recovery_start && recovery_start + two_intervals(interval) < context.now
    }

    /// When a member that is not lost last answered it.
    pub(crate) fn last_answer(&self) -> Option<Duration> {
        match self.contact {
            Contact::Unanswered => None,
            Contact::Answered { last } | Contact::ReturnedLate { last, .. } => Some(last),
        }
    }

    /// Whether a working member has answered it after the faults.
    pub(crate) fn is_answered(&self, faults: &Faults) -> bool {
        self.last_answer().is_some_and(|at| faults.is_after_faults(at))
    }

    pub(super) fn assess(&self, context: Context<'_>, locks: &Locks, assessment: &mut Assessment) {
        // A client that only watches gets no answers while nothing changes.
        if !self.is_answered(context.faults) && !self.watches.has_working(context.faults) {
            assessment.lacks(context, MissingEvidence::Answer);
        }
        if let Contact::ReturnedLate { at, .. } = self.contact {
            assessment.note_repair(at);
        }
        self.watches.assess(context, locks, assessment);
        self.leases.assess(context, locks, assessment);
        locks.assess(context, assessment);
        self.requests.assess(context, assessment);
    }
}
