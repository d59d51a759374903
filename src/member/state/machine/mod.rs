//! The state machine: the whole state of a member, and the only way to change it.
//!
//! [`StateMachine::apply`] takes a committed command and returns its result. The result depends
//! only on the state and the entry. So all members that applied the same log are equal, and
//! applying an entry again after a crash leads to the same state. An entry makes either all of its
//! changes or none: everything that can fail is checked before the first change.
//!
//! The state machine also records its changes for the next checkpoint. The apply thread takes them
//! with [`StateMachine::take_delta`].
//!
//! A violated invariant can interrupt a change. From then on, work that asks for the keys, the leases or the
//! checkpoint head is [abandoned](abandon), so that the half-changed state is neither served nor stored.
//!
//! A change is noted in up to three places. `dirty` collects it for the checkpoint, where `dirty.rest` marks a change
//! that is no version and no remaining TTL. `rolling` is the hash that members compare to detect divergence.
//! `effects` tells the apply thread what to do afterwards, such as notifying watchers.

mod checkpoint;
mod hash;
mod jump;
mod leases;
mod versions;

use std::collections::BTreeSet;

use bytes::Bytes;

pub(crate) use self::checkpoint::{Delta, Dirty, Restored};
use self::leases::attach_lease;
use self::versions::Versions;
use super::auth::{Access, AuthStore, AuthTable, access};
use super::check::LEASE_COST_BYTES;
use super::members::Members;
use super::response::{Effects, Outcome, Response};
use super::rolling::RollingHash;
use super::{header, reconfig, txn};
use crate::error::Error;
use crate::invariant::{Must as _, abandon};
use crate::lease::Lessor;
use crate::log::{BOOTSTRAP, LogId};
use crate::mvcc::{Change, Revision, Store};
use crate::pb::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, CompactionRequest, CompactionResponse,
    LeaseRevokeResponse, alarm_request::AlarmAction,
};
use crate::pb::kvorumpb::{AuthChange, Command, Identity, MemberRecord, command::Request};
use crate::values::{Kv, Place};

#[cfg(test)]
thread_local! {
    /// Injects a bug for the simulator to find: decisions of leaders of earlier terms are applied.
    pub(crate) static TRUSTS_STALE_LEADERS: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// See the module documentation.
pub struct StateMachine {
    store: Store,
    lessor: Lessor,
    members: Members,
    member_id: u64,
    versions: Versions,
    alarms: BTreeSet<(u64, i32)>,
    auth: AuthStore,
    /// See [`StateMachine::pending_jump`]. 0 if no jump was to follow a restore.
    restored_revision: i64,
    /// Unless this is 0, the next jump goes at least to this revision, and compacts the history.
    bumped_revision: i64,
    applied: LogId,
    rolling: RollingHash,
    dirty: Dirty,
    /// Set during a change. Stays set if the change was interrupted.
    is_changing: bool,
}

impl StateMachine {
    /// Creates the state of a new cluster with these members, at the start of its log. `member_id`
    /// is the member that has this state.
    pub fn bootstrap(member_id: u64, members: Members, cluster_version: String) -> StateMachine {
        StateMachine {
            store: Store::new(),
            lessor: Lessor::default(),
            members,
            member_id,
            versions: Versions { cluster: cluster_version, ..Versions::default() },
            alarms: BTreeSet::new(),
            auth: AuthStore::default(),
            restored_revision: 0,
            bumped_revision: 0,
            applied: BOOTSTRAP,
            rolling: RollingHash::default(),
            dirty: Dirty { rest: true, ..Dirty::default() },
            is_changing: false,
        }
    }

    /// Creates the state of a new single-member cluster.
    #[cfg(test)]
    pub(crate) fn of_new_member() -> StateMachine {
        let urls = vec!["http://localhost:2380".to_owned()];
        let members = Members::bootstrap(&[("default".to_owned(), urls)], "etcd-cluster");
        StateMachine::bootstrap(members.list()[0].id, members, "3.7.0".to_owned())
    }

    /// Creates the state of a member that joins a cluster and has none of the cluster's log yet. A
    /// snapshot from the leader will replace it. The member needs the member list to reach the
    /// others and to know the cluster id, but no member counts as voter or learner yet
    /// ([`StateMachine::configuration_members`]).
    pub(crate) fn joining(
        member_id: u64,
        cluster_id: u64,
        members: Vec<MemberRecord>,
        cluster_version: String,
    ) -> StateMachine {
        let members = Members::restore(cluster_id, members, Vec::new());
        let bootstrapped = StateMachine::bootstrap(member_id, members, cluster_version);
        // The applied index 0 marks the state as waiting for its first snapshot.
        StateMachine { applied: LogId::default(), ..bootstrapped }
    }

    /// Runs `change`. If a violated invariant interrupts it, `is_changing` stays set and poisons the state.
    fn change<T>(&mut self, change: impl FnOnce(&mut StateMachine) -> T) -> T {
        self.abandon_if_interrupted();
        self.is_changing = true;
        let result = change(self);
        self.is_changing = false;
        result
    }

    /// Whether the last change ran to completion.
    pub(crate) fn is_whole(&self) -> bool {
        !self.is_changing
    }

    fn abandon_if_interrupted(&self) {
        if self.is_changing {
            abandon();
        }
    }

    /// The keys.
    pub fn store(&self) -> &Store {
        self.abandon_if_interrupted();
        &self.store
    }

    /// The keys, for tests that modify them directly.
    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// The leases.
    pub fn lessor(&self) -> &Lessor {
        self.abandon_if_interrupted();
        &self.lessor
    }

    /// The size of the keys and leases, which the quota limits, in bytes.
    pub(crate) fn size_in_use_bytes(&self) -> u64 {
        self.store().size_in_use_bytes() + self.lessor.iter().len() as u64 * LEASE_COST_BYTES
    }

    /// The members.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// The voters and learners at the applied index: raft's configuration. Empty until an entry or
    /// snapshot has been applied, because the membership may have changed since the joining member
    /// got its member list.
    pub(crate) fn configuration_members(&self) -> (Vec<u64>, Vec<u64>) {
        if self.applied.index == 0 {
            return (Vec::new(), Vec::new());
        }
        self.members.voters_and_learners()
    }

    /// The id of the member that has this state.
    pub fn member_id(&self) -> u64 {
        self.member_id
    }

    /// Whether this member is a learner.
    pub(crate) fn is_learner(&self) -> bool {
        self.members.get(self.member_id).is_some_and(|member| member.is_learner)
    }

    /// The last applied entry.
    pub fn applied(&self) -> LogId {
        self.applied
    }

    /// The rolling hash up to the last applied entry. Compare it with that of other members at the
    /// same index.
    pub fn rolling_hash(&self) -> u64 {
        self.rolling.0
    }

    /// Users, roles and permissions.
    pub fn auth(&self) -> &AuthStore {
        &self.auth
    }

    /// Checks that a client may do something: see [`access::authorize`].
    ///
    /// # Errors
    /// The errors of [`access::authorize`].
    pub(crate) fn authorize(
        &self,
        identity: Option<&Identity>,
        access: Access<'_>,
    ) -> Result<(), Error> {
        access::authorize(&self.auth, &self.lessor, identity, access)
    }

    /// Checks that a client has the permission that a command needs.
    ///
    /// # Errors
    /// The errors of [`access::authorize`].
    pub(crate) fn authorize_command(
        &self,
        identity: Option<&Identity>,
        request: &Request,
    ) -> Result<(), Error> {
        self.authorize(identity, access::required(request))
    }

    /// The lease that a client revokes with this command, if [`StateMachine::apply`] will accept it. The apply thread
    /// asks this beforehand, so that renewals of the lease stop before the revocation is applied.
    pub(crate) fn will_revoke(&self, command: &Command) -> Option<i64> {
        let Some(request @ Request::LeaseRevoke(revoke)) = &command.request else { return None };
        self.admit(command.identity.as_ref(), request).is_ok().then_some(revoke.id)
    }

    /// Rejects a command that an active alarm forbids, or that the client has no permission for.
    fn admit(&self, identity: Option<&Identity>, request: &Request) -> Result<(), Error> {
        if self.has_alarm(AlarmType::Corrupt) && is_refused_when_corrupt(request) {
            return Err(Error::Corrupt);
        }
        if self.has_alarm(AlarmType::Nospace) && takes_space(request) {
            return Err(Error::NoSpace);
        }
        self.authorize_command(identity, request)
    }

    /// Active alarms of the given type, or all alarms for `NONE`, by member.
    pub(crate) fn alarms(&self, of: AlarmType) -> Vec<AlarmMember> {
        self.alarms
            .iter()
            .filter(|(_, alarm)| of == AlarmType::None || *alarm == of as i32)
            .map(|&(member_id, alarm)| AlarmMember { member_id, alarm })
            .collect()
    }

    /// Whether an alarm of this type is active on any member.
    pub(crate) fn has_alarm(&self, of: AlarmType) -> bool {
        self.alarms.iter().any(|(_, alarm)| *alarm == of as i32)
    }

    /// Applies an entry without a command: the first entry of a leader's term.
    pub(crate) fn apply_empty(&mut self, entry: LogId) {
        self.applied = entry;
        self.rolling.entry(entry);
    }

    /// Applies a committed command. If it returns an error, nothing was changed. All members get
    /// the same result, except [`Error::Unreadable`]: then the entry does not count as applied, so that
    /// no checkpoint or snapshot claims to have it.
    pub fn apply(&mut self, entry: LogId, command: Command, effects: &mut Effects) -> Outcome {
        let applied_before = self.applied;
        let rolling_before = self.rolling;
        let protocol_before = self.protocol();
        // The entry advances the applied index and the rolling hash even if its command is rejected.
        self.apply_empty(entry);
        let outcome = self.change(|state| state.execute(entry, command, effects));
        if matches!(outcome, Err(Error::Unreadable(_))) {
            self.applied = applied_before;
            self.rolling = rolling_before;
        }
        // A change of the protocol version that members must support is reported like a membership change.
        effects.members_changed |= self.protocol() != protocol_before;
        outcome
    }

    /// Checks a command against the alarms and the client's permissions, and then makes its changes.
    fn execute(&mut self, entry: LogId, command: Command, effects: &mut Effects) -> Outcome {
        if let Some(jump) = command.header.and_then(|header| header.gap) {
            self.jump_at_next_write(jump);
        }
        let Some(request) = command.request else { return Ok(Response::Done) };
        self.admit(command.identity.as_ref(), &request)?;
        match request {
            Request::Put(request) => {
                let mut write = self.store.write();
                let lease_exists = |id| self.lessor.exists(id);
                let response = txn::apply_put(&mut write, &request, &lease_exists)?;
                let (_, changes) = write.commit();
                self.record_changes(changes, effects);
                Ok(Response::Put(response))
            }
            Request::DeleteRange(request) => {
                let mut write = self.store.write();
                let response = txn::apply_delete_range(&mut write, &request);
                let (_, changes) = write.commit();
                self.record_changes(changes, effects);
                Ok(Response::DeleteRange(response))
            }
            Request::Txn(request) => {
                let mut write = self.store.write();
                let lease_exists = |id| self.lessor.exists(id);
                let response = txn::apply_txn(&mut write, &request, &lease_exists)?;
                let (_, changes) = write.commit();
                self.record_changes(changes, effects);
                Ok(Response::Txn(response))
            }
            Request::Compaction(CompactionRequest { revision, .. }) => {
                self.compact(revision, effects)
            }
            // A command that a leader decided takes effect only if its entry has that leader's term.
            Request::AutoCompact(request) if request.term == entry.term => {
                self.compact(request.revision, effects)
            }
            Request::Jump(request) => self.jump(request, effects),
            Request::LeaseGrant(request) => self.grant(request, effects),
            Request::LeaseRevoke(request) => {
                self.revoke(request.id, effects)?;
                let response = LeaseRevokeResponse { header: header(self.store.revision()) };
                Ok(Response::LeaseRevoke(response))
            }
            // `is_decided_in` is the same comparison of terms. It is a function only so that the simulator can disable
            // it for this command, and check that it detects the resulting bug.
            Request::LeaseExpire(request) if is_decided_in(request.term, entry) => {
                for id in request.ids {
                    // A client may have revoked the lease in the meantime. That is not an error.
                    let _ = self.revoke(id, effects);
                }
                Ok(Response::Done)
            }
            Request::LeaseCheckpoint(request) => {
                self.set_remaining(request.checkpoints);
                Ok(Response::Done)
            }
            // This is a lease checkpoint (the remaining TTLs) that is valid only in the term of the leader that
            // measured it, because a later leader may have renewed the leases.
            Request::LeaseRemainders(request) if request.term == entry.term => {
                self.set_remaining(request.checkpoints);
                Ok(Response::Done)
            }
            // These commands are stale: the leader of an earlier term decided them.
            Request::AutoCompact(_) | Request::LeaseExpire(_) | Request::LeaseRemainders(_) => {
                Ok(Response::Done)
            }
            Request::Alarm(request) => Ok(Response::Alarm(self.alarm(request))),
            Request::MemberChange(request) => {
                let Some(change) = request.change else { return Ok(Response::Done) };
                if let Some(max_learners) = request.max_learners {
                    // An invalid change reports its own error before that of the learner limit.
                    self.members.check(&change)?;
                    reconfig::check_learner_limit(&self.members, max_learners)?;
                }
                let id = super::members::changed(&change);
                self.members.change(change)?;
                self.record_member(id, effects);
                Ok(Response::Members(self.members.list()))
            }
            Request::Auth(AuthChange { change }) => {
                let changed = match change {
                    Some(change) => self.auth.apply(change)?,
                    None => Vec::new(),
                };
                // Each changed row goes into the rolling hash and the next checkpoint.
                for ((table, key), value) in changed {
                    self.rolling.auth_row(table as u64, &key, value.as_deref());
                    self.dirty.auth.insert((table, key), value);
                }
                // The token key is not a row. It is hashed under the empty key, which no row has.
                self.rolling.auth_row(AuthTable::Auth as u64, b"", Some(self.auth.token_key()));
                self.dirty.rest = true;
                Ok(Response::Auth(header(self.store.revision())))
            }
            Request::MemberPublish(request) => {
                self.members.publish(request.id, request.name, request.client_urls);
                self.record_member(request.id, effects);
                Ok(Response::Done)
            }
            Request::ClusterVersionSet(request) | Request::DowngradeInfoSet(request) => {
                Ok(self.set_versions(entry.index, request))
            }
        }
    }

    /// Removes compacted data. It processes at most `budget` changes and keeps everything that a
    /// reader at `floor` or later needs. Returns whether all is done.
    ///
    /// Clients cannot see when this happens.
    pub fn compact_step(&mut self, floor: i64, budget: usize) -> bool {
        let step = self.change(|state| state.store.compact_step(floor, budget));
        self.dirty.removed += step.removed;
        step.done
    }

    /// Evicts versions from memory: replaces their bytes with their locations in the version file. Clients cannot
    /// see when this happens.
    pub(crate) fn move_to<'a>(
        &mut self,
        versions: impl Iterator<Item = (&'a [u8], Revision, Place)>,
    ) {
        self.change(|state| {
            versions.for_each(|(key, revision, place)| state.store.move_to(key, revision, place));
        });
    }

    /// Replaces the location of an on-disk version with `to` after a rewrite of the checkpoint: a new location, or
    /// the bytes themselves. A version in memory stays unchanged, and its bytes are returned.
    pub(crate) fn relocate(&mut self, key: &[u8], revision: Revision, to: &Kv) -> Option<Bytes> {
        self.change(|state| state.store.relocate(key, revision, to))
    }

    /// Advances the compact revision. [`StateMachine::compact_step`] removes the compacted versions later.
    fn compact(&mut self, revision: i64, effects: &mut Effects) -> Outcome {
        // Members compare a hash of the history that each compaction covers. The hash must be set up before the compact
        // revision changes, and is computed later.
        let hash = self.store.compaction_hash_begin(revision);
        self.store.compact(revision)?;
        effects.compactions.push(hash);
        self.rolling.compaction(revision);
        self.dirty.rest = true;
        let response = CompactionResponse { header: header(self.store.revision()) };
        Ok(Response::Compact(response))
    }

    /// Records a changed or removed member in the rolling hash, for the checkpoint and for the apply thread.
    fn record_member(&mut self, id: u64, effects: &mut Effects) {
        self.rolling.member(id, self.members.get(id));
        self.dirty.rest = true;
        effects.members_changed = true;
    }

    /// Lists, raises or disarms alarms. The response has the alarms that were listed or affected.
    fn alarm(&mut self, request: AlarmRequest) -> AlarmResponse {
        let member = AlarmMember { member_id: request.member_id, alarm: request.alarm };
        let record = (member.member_id, member.alarm);
        let alarms = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => match AlarmType::try_from(request.alarm) {
                Ok(of) => self.alarms(of),
                Err(_) => Vec::new(),
            },
            Ok(AlarmAction::Activate) if request.alarm != AlarmType::None as i32 => {
                self.alarms.insert(record);
                // The last argument says whether the alarm is now active.
                self.rolling.alarm(record.0, record.1, true);
                vec![member]
            }
            Ok(AlarmAction::Deactivate) if self.alarms.remove(&record) => {
                self.rolling.alarm(record.0, record.1, false);
                vec![member]
            }
            _ => Vec::new(),
        };
        self.dirty.rest = true;
        AlarmResponse { header: header(self.store.revision()), alarms }
    }

    /// Records changed keys in their leases, in the rolling hash, for the checkpoint and for watchers.
    fn record_changes(&mut self, changes: Vec<Change>, effects: &mut Effects) {
        for change in &changes {
            if change.deleted {
                self.lessor.detach(&change.key);
            } else {
                attach_lease(&mut self.lessor, &change.key, change.lease);
            }
            // The record is the stored form of the new version or tombstone: an encoded `KeyValue`.
            let record = change.record();
            let record = record.in_memory().must("a new record is in memory").clone();
            self.record_version(change.revision, change.deleted, record);
        }
        effects.changes.extend(changes);
    }

    /// Records a new version in the rolling hash and for the checkpoint.
    fn record_version(&mut self, revision: Revision, is_tombstone: bool, record: Bytes) {
        self.rolling.record(revision, is_tombstone, &record);
        self.dirty.records_bytes += record.len();
        self.dirty.records.push((revision, is_tombstone, record));
    }
}

/// Whether `term`, in which a leader made the decision, is the term of the entry. Otherwise the decision to expire
/// leases is stale, because a later leader may have renewed them. The simulator can disable this check to show that it
/// finds the resulting bug.
fn is_decided_in(term: u64, entry: LogId) -> bool {
    #[cfg(test)]
    if TRUSTS_STALE_LEADERS.get() {
        return true;
    }
    term == entry.term
}

/// Whether a request is refused while the NOSPACE alarm is active, as in etcd's capped applier.
fn takes_space(request: &Request) -> bool {
    match request {
        Request::Put(_) | Request::LeaseGrant(_) => true,
        Request::Txn(request) => super::check::txn_has_put(request),
        _ => false,
    }
}

/// Whether a request is refused while the CORRUPT alarm is active, as in etcd's corrupt applier. The requests listed
/// here stay allowed. They change no keys, and include those that replace a member and disarm the alarm.
fn is_refused_when_corrupt(request: &Request) -> bool {
    !matches!(
        request,
        Request::LeaseCheckpoint(_)
            | Request::LeaseRemainders(_)
            | Request::Alarm(_)
            | Request::Auth(_)
            | Request::Jump(_)
            | Request::MemberPublish(_)
            | Request::MemberChange(_)
            | Request::ClusterVersionSet(_)
            | Request::DowngradeInfoSet(_)
    )
}

#[cfg(test)]
mod tests;
