//! What the state machines get with each event, and where they put their results.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::evidence::MissingEvidence;
use super::faults::{Faults, Moment};
use super::symptom::{Problem, Symptom};
use crate::trace::Profile;

/// The most watches, leases or keys that a state machine follows.
pub(super) const FOLLOWED_MAX: usize = 100_000;
/// The most problems that are kept although nothing can repair them.
const IRREPARABLE_MAX: usize = 1000;
/// A periodic request may be this much later than its interval explains.
const INTERVAL_TOLERANCE: Duration = Duration::from_secs(2);

/// The time after which a periodic request with this interval has been left out twice.
pub(super) fn two_intervals(interval: Duration) -> Duration {
    2 * interval + INTERVAL_TOLERANCE
}

/// One client at one time.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub(super) client: &'a Arc<str>,
    pub(super) now: Duration,
    pub(super) faults: &'a Faults,
    pub(super) profile: &'a Profile,
}

impl Context<'_> {
    pub(super) fn moment(&self) -> Moment {
        self.faults.moment(self.now)
    }

    /// A problem of this client that is [certain](Problem::is_certain).
    pub(super) fn problem(&self, since: &Moment, key: &[u8], symptom: Symptom) -> Problem {
        Problem {
            client: Arc::clone(self.client),
            symptom,
            key: Bytes::copy_from_slice(key),
            since: since.clone(),
            is_certain: true,
        }
    }
}

/// Something that a client holds.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Holding {
    Lease(i64),
    Lock(Bytes),
    /// With its number and its first key.
    Watcher(u64, Bytes),
}

#[derive(Debug, Clone)]
pub(crate) enum Change {
    Began(Holding),
    /// The key of a lock is the first of its queue. This can be told more than once.
    Acquired(Holding),
    /// With the reason, unless the client has ended it.
    Ended(Holding, Option<String>),
    /// A watcher can no longer get events, or can get them again.
    Reachability(Holding),
}

/// Collects what one event has caused.
pub(super) struct Effects<'a> {
    pub(super) changes: &'a mut Vec<(Arc<str>, Change)>,
    pub(super) irreparable: &'a mut Vec<Problem>,
}

impl Effects<'_> {
    pub(super) fn change(&mut self, client: &Arc<str>, change: Change) {
        self.changes.push((Arc::clone(client), change));
    }

    pub(super) fn report(&mut self, problem: Problem) {
        if self.irreparable.len() < IRREPARABLE_MAX {
            self.irreparable.push(problem);
        }
    }
}

/// For what a client needs a member, the least important first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Use {
    Reads,
    Writes,
    Lease,
    /// The lease of a client that holds a lock.
    Lock,
    /// With the stem of its key.
    Watch(Bytes),
}

/// The state of some clients at one time.
#[derive(Default)]
pub(crate) struct Assessment {
    pub(crate) problems: Vec<Problem>,
    /// Each entry has its client.
    pub(crate) missing_evidence: Vec<(Arc<str>, MissingEvidence)>,
    /// When something last began to work again.
    pub(crate) last_repair: Duration,
}

impl Assessment {
    pub(super) fn lacks(&mut self, context: Context<'_>, evidence: MissingEvidence) {
        self.missing_evidence.push((Arc::clone(context.client), evidence));
    }

    pub(super) fn note_repair(&mut self, at: Duration) {
        self.last_repair = self.last_repair.max(at);
    }
}
