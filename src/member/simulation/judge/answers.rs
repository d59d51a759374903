//! Checks the answers to clients' operations: what a member acknowledges must be in the log, and a
//! linearizable read must not miss what was acknowledged before it began.

use bytes::Bytes;

use super::super::Failure;
use super::{Judge, violation};
use crate::pb::kvorumpb::member_change::Change;
use crate::state::{Outcome, Response};

/// The kind of an operation.
#[derive(Debug, Clone)]
pub(in crate::simulation) enum Asked {
    Write,
    Read { key: Bytes, linearizable: bool },
    Grant { id: i64, ttl: i64 },
    KeepAlive { id: i64, ttl: i64 },
    Change(Change),
    Untagged,
}

/// An operation in progress.
#[derive(Debug, Clone)]
pub(in crate::simulation) struct Op {
    pub(in crate::simulation) tag: u64,
    pub(in crate::simulation) asked: Asked,
    pub(in crate::simulation) began_us: u64,
    /// All entries up to this index were acknowledged to a client before the operation began.
    pub(in crate::simulation) after: u64,
    /// The member that handles it, and that member's run.
    pub(in crate::simulation) at: (usize, u64),
    /// Set if all voters already knew that this member was removed: the number of crashes so far.
    /// After another crash a voter may have forgotten the removal for a while.
    pub(in crate::simulation) unheard: Option<u64>,
}

/// The result of an operation.
#[derive(Debug)]
pub(in crate::simulation) enum Ended {
    Outcome(Outcome),
    Read {
        applied: u64,
        revision: i64,
        value: Option<Bytes>,
    },
    /// Whether the lease exists.
    KeptAlive(bool),
    /// The result is unknown.
    GaveUp,
    /// The operation was certainly not carried out.
    Failed,
}

impl Ended {
    /// Whether the member needs the cluster to know this result.
    fn is_of_the_cluster(&self, op: &Op) -> bool {
        match self {
            Ended::Outcome(outcome) => outcome.is_ok(),
            Ended::Read { .. } => matches!(op.asked, Asked::Read { linearizable: true, .. }),
            // A leader needs a recent confirmation, not a current one. The rules for leases check
            // whether that is enough.
            Ended::KeptAlive(_) | Ended::GaveUp | Ended::Failed => false,
        }
    }
}

impl Judge {
    /// Checks the result of an operation.
    pub(in crate::simulation) fn ended(
        &mut self,
        op: &Op,
        ended: Ended,
        now_us: u64,
        crashes: u64,
    ) -> Result<(), Failure> {
        if op.unheard == Some(crashes) {
            self.counts.unheard += 1;
            if ended.is_of_the_cluster(op) {
                return violation(format!(
                    "a member that all voters knew to be removed answered {:?} with {ended:?}",
                    op.asked
                ));
            }
        }
        match ended {
            Ended::GaveUp => self.note(1),
            Ended::Failed => {
                self.note(2);
                if !matches!(op.asked, Asked::Write | Asked::Grant { .. }) {
                    return Ok(());
                }
                if let Some((index, _)) = self.applied.get(&op.tag) {
                    return violation(format!(
                        "operation {} was answered as not carried out, but is at index {index}",
                        op.tag
                    ));
                }
                self.refuted.insert(op.tag);
            }
            Ended::KeptAlive(lives) => {
                self.note(3);
                let Asked::KeepAlive { id, ttl } = op.asked else { return Ok(()) };
                if lives {
                    self.counts.keepalives += 1;
                    return self.lease_lives(op, id, ttl, now_us);
                }
                // No lease ID is granted twice.
                let granted = self.applied.get(&id.unsigned_abs()).map(|(index, _)| *index);
                if self.model.lessor().exists(id) && granted.is_some_and(|at| at <= op.after) {
                    return violation(format!("client was told that existing lease {id} is gone"));
                }
            }
            Ended::Outcome(outcome) => {
                self.note(4);
                match &op.asked {
                    Asked::Untagged => {}
                    Asked::Change(change) => self.changed(op, change, outcome)?,
                    _ => self.written(op, outcome, now_us)?,
                }
            }
            Ended::Read { applied, revision, value } => {
                self.note(5 ^ applied);
                self.read(op, applied, revision, value)?;
            }
        }
        Ok(())
    }

    /// Checks that a successful membership change was made after it was requested.
    fn changed(&mut self, op: &Op, change: &Change, outcome: Outcome) -> Result<(), Failure> {
        let Ok(Response::Members(members)) = outcome else { return Ok(()) };
        let Some(index) = self.roll.made_at(op.after, change, &members) else {
            return violation(format!("{change:x?} was answered with wrong members {members:x?}"));
        };
        self.counts.changed += 1;
        self.acknowledged = self.acknowledged.max(index);
        Ok(())
    }

    fn written(&mut self, op: &Op, outcome: Outcome, now_us: u64) -> Result<(), Failure> {
        let Some((index, due)) = self.applied.get(&op.tag) else {
            return violation(format!("operation {} was acknowledged but not applied", op.tag));
        };
        let index = *index;
        if *due != outcome {
            return violation(format!(
                "operation {} was answered with {outcome:?}, expected {due:?}",
                op.tag
            ));
        }
        if index <= op.after {
            return violation(format!(
                "operation {} is at index {index}, but index {} was acknowledged before it began",
                op.tag, op.after
            ));
        }
        self.counts.writes += 1;
        self.acknowledged = self.acknowledged.max(index);
        if let (Asked::Grant { id, ttl }, Ok(Response::LeaseGrant(_))) = (&op.asked, &outcome) {
            return self.lease_lives(op, *id, *ttl, now_us);
        }
        Ok(())
    }

    fn read(
        &mut self,
        op: &Op,
        applied: u64,
        revision: i64,
        value: Option<Bytes>,
    ) -> Result<(), Failure> {
        let Asked::Read { key, linearizable } = &op.asked else { return Ok(()) };
        if *linearizable && applied < op.after {
            return violation(format!(
                "a linearizable read used index {applied}, but index {} was acknowledged before",
                op.after
            ));
        }
        let due = self.value_at(key, revision);
        if due != value.as_ref() {
            return violation(format!(
                "a read of {key:?} at revision {revision} returned {value:?}, expected {due:?}"
            ));
        }
        let position = applied.checked_sub(self.base + 1).map(|position| position as usize);
        if let Some(right) = position.and_then(|position| self.revisions.get(position))
            && *right != revision
        {
            return violation(format!(
                "a read at index {applied} has revision {revision}, expected {right}"
            ));
        }
        if *linearizable {
            self.counts.reads += 1;
            self.acknowledged = self.acknowledged.max(applied);
        }
        Ok(())
    }

    fn value_at(&self, key: &Bytes, revision: i64) -> Option<&Bytes> {
        let versions = self.history.get(key)?;
        let end = versions.partition_point(|(at, _)| *at <= revision);
        versions.get(end.checked_sub(1)?)?.1.as_ref()
    }

    /// Records that a client was told that a lease exists for `ttl` seconds after its request.
    fn lease_lives(&mut self, op: &Op, id: i64, ttl: i64, now_us: u64) -> Result<(), Failure> {
        let until_us = op.began_us + ttl.unsigned_abs() * 1_000_000;
        let view = self.leases.entry(id).or_default();
        view.until_us = view.until_us.max(until_us);
        match view.expired_us {
            Some(expired_us) if expired_us < until_us => violation(format!(
                "lease {id} was revoked at {expired_us} µs, but its client was told at {now_us} µs \
                 that it exists until {until_us} µs"
            )),
            _ => Ok(()),
        }
    }
}
