//! The registered keys that have ended with their leases, until somebody writes them again.
//!
//! | State | Event | Next state |
//! |---|---|---|
//! | `Lost` | the client grants another lease, or is already blamed for using the dead one | `ProbablyLost` |
//! | any | the client or another instance writes the key | it is no longer missing |

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::lease::LeasedKey;
use crate::model::context::{Assessment, Context};
use crate::model::evidence::MissingEvidence;
use crate::model::faults::Moment;
use crate::model::locks::{Locks, lock_name};
use crate::model::symptom::{Problem, Symptom};
use crate::trace::seen::stem;

/// The most ended leases whose keys are followed.
const LEASES_MAX: usize = 1000;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Absence {
    /// The client has ended the lease itself. It may do that all the time, for example with one lease for each job.
    Intended,
    /// A service must write the keys again, but a test need not.
    ProbablyLost,
    /// Any program must write them again.
    Lost,
}

/// The missing keys of one lease. There is at least one.
#[derive(Debug, Clone)]
pub(super) struct KeysOfLease {
    pub(super) id: i64,
    pub(super) ttl: Duration,
    pub(super) keys: Vec<LeasedKey>,
    pub(super) since: Moment,
    pub(super) absence: Absence,
}

#[derive(Debug, Clone, Default)]
pub(super) struct MissingKeys {
    leases: Vec<KeysOfLease>,
    /// The stems of these keys and of their locks, so that other puts need no search.
    stems: BTreeSet<Bytes>,
    last_repair: Duration,
}

impl MissingKeys {
    pub(super) fn add(&mut self, lease: KeysOfLease) {
        if self.leases.len() < LEASES_MAX {
            self.stems.extend(lease.stems());
            self.leases.push(lease);
        }
    }

    /// Turns each `Lost` into `ProbablyLost`.
    pub(super) fn doubt(&mut self) {
        for lease in &mut self.leases {
            if lease.absence == Absence::Lost {
                lease.absence = Absence::ProbablyLost;
            }
        }
    }

    /// Removes the first key for which `matches` is true, which also gets the ID of its lease. Such a key must have the
    /// stem of `similar`. Returns the time from which its replacement counts as created.
    pub(super) fn take(
        &mut self,
        now: Duration,
        similar: &[u8],
        matches: impl Fn(&[u8], i64) -> bool,
    ) -> Option<Duration> {
        if !self.stems.contains(stem(similar)) {
            return None;
        }
        let (key, absence) = self.leases.iter_mut().find_map(|lease| {
            let position = lease.keys.iter().position(|key| matches(&key.name, lease.id))?;
            Some((lease.keys.remove(position), lease.absence))
        })?;
        self.retain(|lease| !lease.keys.is_empty());
        if absence == Absence::Intended {
            return Some(now);
        }
        self.last_repair = now;
        Some(key.created)
    }

    pub(super) fn forget_faults(&mut self) {
        self.retain(|lease| lease.absence == Absence::Lost);
    }

    fn retain(&mut self, keeps: impl Fn(&KeysOfLease) -> bool) {
        let before = self.leases.len();
        self.leases.retain(keeps);
        if self.leases.len() < before {
            self.stems = self.leases.iter().flat_map(KeysOfLease::stems).collect();
        }
    }

    pub(super) fn assess(&self, context: Context<'_>, locks: &Locks, assessment: &mut Assessment) {
        assessment.note_repair(self.last_repair);
        for lease in &self.leases {
            // The key of a lock is not missing if the lock has a holder. A waiter gets it without another write.
            let is_missing =
                |key: &&LeasedKey| locks.holder(lock_name(&key.name, lease.id)).is_none();
            let Some(key) = lease.keys.iter().rfind(is_missing) else { continue };
            if lease.absence == Absence::Intended {
                assessment.lacks(context, MissingEvidence::Key(key.name.clone()));
                continue;
            }
            let problem =
                context.problem(&lease.since, &key.name, Symptom::KeyMissing { ttl: lease.ttl });
            assessment
                .problems
                .push(Problem { is_certain: lease.absence == Absence::Lost, ..problem });
        }
    }
}

impl KeysOfLease {
    fn stems(&self) -> Vec<Bytes> {
        let mut stems = Vec::new();
        for LeasedKey { name, .. } in &self.keys {
            stems.push(name.slice_ref(stem(name)));
            stems.push(name.slice_ref(stem(lock_name(name, self.id))));
        }
        stems
    }
}
