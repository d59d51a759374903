//! Checks the rules that must always hold.
//!
//! The judge sees every entry that a member considers committed. The first member to commit an
//! index determines the entry, and all others must have the same one. The judge applies each entry
//! once and in order to its own state machine. That determines the correct state of every member,
//! and every correct answer, read and event. The cluster's members are recorded in [`super::roll`].
//!
//! **A removed member** gets no more messages once the leader knows of the removal, and it may
//! never learn the reason. A leader that has not applied the removal yet still accepts its
//! requests. That is correct, because the remaining members commit the results. So its answers are
//! judged like all others: a write must be in the others' log, and a read must not miss a write.
//! There is one stricter rule: if all voters have applied the removal before a request starts, and
//! no crash sets one of them back, the removed member must not answer the request at all
//! ([`Op::unheard`]).

mod answers;
mod counts;
mod watches;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message as _;

pub(super) use self::answers::{Asked, Ended, Op};
pub(super) use self::counts::Counts;
pub(super) use self::watches::Cursor;
use super::Failure;
use super::roll::{Changes, Roll};
use crate::log::{Entry, LogId};
use crate::pb::etcdserverpb::{RequestOp, request_op};
use crate::pb::kvorumpb::{Command, command::Request};
use crate::pb::mvccpb::KeyValue;
use crate::raft::{self, Configuration, Role};
use crate::random::Rng;
use crate::state::{Effects, LeaseChange, Outcome, StateMachine};

/// States are compared at indexes that are multiples of this, and after every start.
const COMPARED_EVERY: u64 = 16;

/// One change of a key, as every watcher must see it.
#[derive(Debug, Clone, PartialEq)]
struct Seen {
    revision: i64,
    key: Bytes,
    /// `None`: the key was deleted.
    value: Option<Bytes>,
}

/// What clients know about a lease.
#[derive(Debug, Default, Clone, Copy)]
struct LeaseView {
    /// The lease must exist at least until then, in microseconds of the world's time.
    until_us: u64,
    /// When the lease was revoked because it expired.
    expired_us: Option<u64>,
}

/// See the module documentation.
pub(super) struct Judge {
    base: u64,
    entries: Vec<Entry>,
    model: StateMachine,
    hashes: BTreeMap<u64, u32>,
    /// The revision after each entry.
    revisions: Vec<i64>,
    changes: Vec<Seen>,
    history: BTreeMap<Bytes, Vec<(i64, Option<Bytes>)>>,
    /// The result and index of each tagged operation.
    applied: BTreeMap<u64, (u64, Outcome)>,
    /// Operations that were answered as not carried out.
    refuted: BTreeSet<u64>,
    /// The leader of each term.
    pub(super) leaders: BTreeMap<u64, u64>,
    leases: BTreeMap<i64, LeaseView>,
    pub(super) roll: Roll,
    /// The highest index that a client knows to be applied.
    pub(super) acknowledged: u64,
    pub(super) trace: u64,
    /// Counts the checks, to be sure that they happened. The roll counts the membership changes.
    counts: Counts,
    first: Box<dyn Fn() -> StateMachine>,
}

fn violation<T>(what: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::Violation(what.into()))
}

impl Judge {
    /// `first` creates the first state of a new cluster.
    pub(super) fn new(first: Box<dyn Fn() -> StateMachine>) -> Judge {
        let model = first();
        Judge {
            base: model.applied().index,
            roll: Roll::new(model.applied().index, model.members()),
            entries: Vec::new(),
            model,
            hashes: BTreeMap::new(),
            revisions: Vec::new(),
            changes: Vec::new(),
            history: BTreeMap::new(),
            applied: BTreeMap::new(),
            refuted: BTreeSet::new(),
            leaders: BTreeMap::new(),
            leases: BTreeMap::new(),
            acknowledged: 0,
            trace: 0,
            counts: Counts::default(),
            first,
        }
    }

    /// Adds a number to the hash of all events.
    pub(super) fn note(&mut self, number: u64) {
        self.trace = Rng::new(self.trace.rotate_left(5) ^ number).next();
    }

    /// Counts quick turns of the raft thread, and entries that quick turns have applied.
    pub(super) fn count_quick(&mut self, turns: u64, entries: u64) {
        self.counts.quick_turns += turns;
        self.counts.quick_entries += entries;
    }

    pub(super) fn last_index(&self) -> u64 {
        self.base + self.entries.len() as u64
    }

    /// The checks so far, by kind.
    pub(super) fn checked(&self) -> Counts {
        let Changes { added, promoted, removed } = self.roll.changes;
        Counts { added, promoted, removed, ..self.counts }
    }

    pub(super) fn revision(&self) -> i64 {
        self.model.store().revision()
    }

    pub(super) fn compact_revision(&self) -> i64 {
        self.model.store().compact_revision()
    }

    /// Checks that there is only one leader per term.
    pub(super) fn leads(&mut self, member: u64, role: Role) -> Result<(), Failure> {
        if !role.is_leader {
            return Ok(());
        }
        match *self.leaders.entry(role.term).or_insert(member) {
            leader if leader == member => Ok(()),
            leader => {
                violation(format!("{leader:x} and {member:x} both lead in term {}", role.term))
            }
        }
    }

    /// Checks that raft's configuration matches the members as of the same entry.
    pub(super) fn configured(
        &self,
        member: u64,
        index: u64,
        found: &Configuration,
    ) -> Result<(), Failure> {
        // A joining member that has not received the state yet has an empty configuration.
        let is_due = if index < self.base {
            *found == Configuration::default()
        } else {
            self.roll.is_configuration(index, found)
        };
        if is_due {
            return Ok(());
        }
        violation(format!("raft's configuration of {member:x} at {index} is {found:x?}"))
    }

    /// Checks entries that a member considers committed. `holders` returns the members that have an
    /// entry on their disks.
    pub(super) fn committed(
        &mut self,
        member: u64,
        entries: &[Entry],
        now_us: u64,
        holders: &dyn Fn(LogId) -> Vec<u64>,
    ) -> Result<(), Failure> {
        for entry in entries {
            let position = usize::try_from(entry.index - self.base - 1).unwrap_or(usize::MAX);
            match self.entries.get(position) {
                Some(known) if known == entry => {}
                Some(known) => {
                    return violation(format!(
                        "entry {} has term {} on other members and term {} on {member:x}, or its \
                         content differs",
                        entry.index, known.term, entry.term
                    ));
                }
                None if position == self.entries.len() => {
                    let holders = holders(LogId { index: entry.index, term: entry.term });
                    if !self.roll.decide(&holders) {
                        return violation(format!(
                            "{member:x} considers entry {} committed; only {holders:x?} have it",
                            entry.index
                        ));
                    }
                    self.apply(entry, now_us)?;
                    self.roll.committed_by(member);
                }
                None => {
                    return violation(format!(
                        "{member:x} applies entry {} before the preceding entries",
                        entry.index
                    ));
                }
            }
        }
        Ok(())
    }

    fn apply(&mut self, entry: &Entry, now_us: u64) -> Result<(), Failure> {
        self.note(entry.index ^ entry.term << 32);
        self.entries.push(entry.clone());
        let mark = LogId { index: entry.index, term: entry.term };
        let Some(command) = raft::command(entry) else {
            self.model.apply_empty(mark);
            return self.applied_entry(entry.index);
        };
        let command = Command::decode(command.clone())
            .map_err(|error| Failure::Violation(error.to_string()))?;
        let tag = command.request.as_ref().and_then(tag_of);
        let expire = match &command.request {
            Some(Request::LeaseExpire(expire)) => Some(expire.term),
            _ => None,
        };
        let mut effects = Effects::default();
        let outcome = self.model.apply(mark, command, &mut effects);
        let roll = self.roll.applied(entry.index, raft::is_change(entry), self.model.members());
        roll.map_err(Failure::Violation)?;
        for change in &effects.changes {
            let kv = change.kv.read().map_err(|error| Failure::Violation(error.to_string()))?;
            let record =
                KeyValue::decode(kv).map_err(|error| Failure::Violation(error.to_string()))?;
            let value = (!change.deleted).then_some(record.value);
            let revision = change.revision.main;
            self.history.entry(change.key.clone()).or_default().push((revision, value.clone()));
            self.changes.push(Seen { revision, key: change.key.clone(), value });
        }
        if let Some(term) = expire {
            for change in &effects.leases {
                if let LeaseChange::Revoked(id) = *change {
                    self.lease_expired(id, term, entry, now_us)?;
                }
            }
        }
        if let Some(tag) = tag {
            if self.refuted.contains(&tag) {
                return violation(format!(
                    "operation {tag} was answered as not carried out, but is at index {}",
                    entry.index
                ));
            }
            if let Some((index, _)) = self.applied.insert(tag, (entry.index, outcome)) {
                return violation(format!(
                    "operation {tag} was carried out twice, at index {index} and {}",
                    entry.index
                ));
            }
        }
        self.applied_entry(entry.index)
    }

    fn applied_entry(&mut self, index: u64) -> Result<(), Failure> {
        self.revisions.push(self.model.store().revision());
        if index.is_multiple_of(COMPARED_EVERY) {
            self.hashes.insert(index, hash_of(&self.model)?);
        }
        Ok(())
    }

    fn lease_expired(
        &mut self,
        id: i64,
        term: u64,
        entry: &Entry,
        now_us: u64,
    ) -> Result<(), Failure> {
        let view = self.leases.entry(id).or_default();
        view.expired_us = Some(now_us);
        self.counts.expired += 1;
        if now_us < view.until_us {
            return violation(format!(
                "lease {id} expired {} µs too early for its client",
                view.until_us - now_us
            ));
        }
        if term != entry.term {
            return violation(format!(
                "lease {id} was revoked in term {} by the leader of term {term}",
                entry.term
            ));
        }
        Ok(())
    }

    /// Compares a member's state with the judge's state at the same index.
    pub(super) fn compare(&mut self, member: u64, state: &StateMachine) -> Result<(), Failure> {
        let applied = state.applied().index;
        let Some(hash) = self.hashes.get(&applied) else { return Ok(()) };
        self.counts.compared += 1;
        if *hash != hash_of(state)? {
            return violation(format!(
                "the state of {member:x} at index {applied} differs from the other members'"
            ));
        }
        Ok(())
    }

    /// Checks the state with which a member has started.
    pub(super) fn recovered(&self, member: u64, state: &StateMachine) -> Result<(), Failure> {
        let applied = state.applied().index;
        if applied == 0 {
            // It is joining and has not received the state yet.
            return Ok(());
        }
        if applied > self.last_index() {
            return violation(format!("{member:x} applied uncommitted entry {applied}"));
        }
        if applied == self.last_index() {
            return compare_states(member, state, &self.model);
        }
        let mut model = (self.first)();
        for entry in self.entries.iter().take_while(|entry| entry.index <= applied) {
            let mark = LogId { index: entry.index, term: entry.term };
            match raft::command(entry).map(|command| Command::decode(command.clone())) {
                Some(Ok(command)) => drop(model.apply(mark, command, &mut Effects::default())),
                _ => model.apply_empty(mark),
            }
        }
        compare_states(member, state, &model)
    }

    /// Checks that a member has reached the judge's final state.
    pub(super) fn is_at_end(&self, member: u64, state: &StateMachine) -> Result<(), Failure> {
        if state.applied() != self.model.applied() {
            return violation(format!("{member:x} did not catch up: {:?}", state.applied()));
        }
        compare_states(member, state, &self.model)
    }

    /// Whether there are leases that have not expired yet.
    pub(super) fn has_leases(&self) -> bool {
        self.model.lessor().iter().next().is_some()
    }
}

fn compare_states(member: u64, state: &StateMachine, model: &StateMachine) -> Result<(), Failure> {
    let revisions =
        |state: &StateMachine| (state.store().revision(), state.store().compact_revision());
    if revisions(state) != revisions(model) || state.hash() != model.hash() {
        return violation(format!(
            "the state of {member:x} matches no index: it reports {:?}, revision and compact \
             revision {:?}, expected {:?}",
            state.applied(),
            revisions(state),
            revisions(model)
        ));
    }
    Ok(())
}

/// The tag in the data that an operation writes.
fn tag_of(request: &Request) -> Option<u64> {
    let of_value = |value: &[u8]| {
        let tag = value.get(..8)?;
        tag.try_into().ok().map(u64::from_be_bytes)
    };
    let of_op = |op: &RequestOp| match &op.request {
        Some(request_op::Request::RequestPut(put)) => of_value(&put.value),
        _ => None,
    };
    match request {
        Request::Put(put) => of_value(&put.value),
        Request::Txn(txn) => txn.success.iter().find_map(of_op),
        Request::LeaseGrant(grant) => Some(grant.id.unsigned_abs()),
        _ => None,
    }
}

fn hash_of(state: &StateMachine) -> Result<u32, Failure> {
    state.hash().map_err(|error| Failure::Violation(error.to_string()))
}
