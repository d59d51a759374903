//! Writes the state machine to checkpoints, and restores it from one.
//!
//! The state machine records its changes in [`Dirty`]. [`StateMachine::take_delta`] takes them as a
//! consistent delta up to one index.
//!
//! A *record* is one stored version of a key. The *head* holds the applied index and the small parts of the state, such
//! as alarms and the cluster version. A delta always has the whole head and all members.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::StateMachine;
use super::leases::attach_lease;
use super::versions::Versions;
use crate::lease::Lessor;
use crate::log::LogId;
use crate::mvcc::{JUMP_REVISION_MAX, KeyRange, RangeEnd, Revision, Store};
use crate::pb::etcdserverpb::AlarmType;
use crate::pb::kvorumpb::{CheckpointHead, MemberRecord};
use crate::pb::leasepb;
use crate::state::auth::{AuthStore, AuthTable};
use crate::state::members::Members;
use crate::state::rolling::RollingHash;

/// The changes since the last delta, for the checkpoint.
#[derive(Debug, Default)]
pub struct Dirty {
    /// New records: revision, tombstone flag, and the stored bytes.
    pub records: Vec<(Revision, bool, Bytes)>,
    /// Total size of `records` in bytes.
    pub(crate) records_bytes: usize,
    /// The number of records that compaction removed.
    pub(crate) removed: usize,
    /// Changed leases: the new content, or `None` if revoked.
    pub(crate) leases: BTreeMap<i64, Option<leasepb::Lease>>,
    /// Changed authentication rows: the new content, or `None` if removed.
    pub(crate) auth: BTreeMap<(AuthTable, Bytes), Option<Bytes>>,
    /// Whether the checkpoint head, the members or `auth` changed, or a lease was granted or revoked.
    pub(crate) rest: bool,
}

impl Dirty {
    /// Whether nothing changed.
    pub(crate) fn is_empty(&self) -> bool {
        self.has_at_most_remaining_ttls() && self.leases.is_empty()
    }

    /// Whether nothing changed but the remaining TTLs of leases.
    pub(crate) fn has_at_most_remaining_ttls(&self) -> bool {
        self.records.is_empty() && self.removed == 0 && !self.rest
    }
}

/// A delta: the changes since the last checkpoint up to one index, and the small parts of the
/// state, which are always written whole.
#[derive(Debug)]
pub struct Delta {
    /// The applied index and the small parts of the state.
    pub(crate) head: CheckpointHead,
    /// All members.
    pub(crate) members: Vec<MemberRecord>,
    /// The changes since the previous delta.
    pub dirty: Dirty,
}

/// The contents of a checkpoint, as read from disk.
pub struct Restored {
    /// The checkpoint head.
    pub(crate) head: CheckpointHead,
    /// All members.
    pub(crate) members: Vec<MemberRecord>,
    /// All leases.
    pub(crate) leases: Vec<leasepb::Lease>,
    /// Users, roles and permissions.
    pub(crate) auth: AuthStore,
    /// The keys and their history.
    pub(crate) store: Store,
}

impl StateMachine {
    /// Restores the state from a checkpoint.
    pub fn restore(restored: Restored) -> StateMachine {
        let Restored { head, members, leases, auth, mut store } = restored;
        head.jumps.into_iter().for_each(|jump| store.add_jump(jump));
        let mut lessor = Lessor::restore(leases);
        // A stored lease does not list its keys, so attach them from the store.
        let everything = KeyRange { start: Bytes::new(), end: RangeEnd::Open };
        store.scan(&everything, store.revision(), usize::MAX, usize::MAX, &mut |key, version| {
            if version.lease != 0 {
                attach_lease(&mut lessor, key, version.lease);
            }
        });
        StateMachine {
            store,
            lessor,
            members: Members::restore(head.cluster_id, members, head.removed_members),
            member_id: head.member_id,
            versions: Versions {
                cluster: head.cluster_version,
                downgrade_target: head.downgrade_target,
                set_at: head.versions_set_at,
            },
            alarms: head.alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm)).collect(),
            auth,
            restored_revision: head.restored_revision,
            bumped_revision: head.bumped_revision.min(JUMP_REVISION_MAX),
            applied: LogId { index: head.applied_index, term: head.applied_term },
            rolling: RollingHash(head.rolling_hash),
            dirty: Dirty::default(),
            is_changing: false,
        }
    }

    /// The changes since the last delta.
    pub(crate) fn dirty(&self) -> &Dirty {
        &self.dirty
    }

    /// Returns the delta since the last call and resets it.
    pub fn take_delta(&mut self) -> Delta {
        let dirty = std::mem::take(&mut self.dirty);
        Delta { head: self.head(), members: self.members.records(), dirty }
    }

    /// Returns everything except the keys and their history, as a delta against an empty checkpoint: the head, and all
    /// members, leases and authentication rows. A reader of the whole state, such as a snapshot, combines it with the
    /// key versions, which it reads in steps. The changes that wait for the next checkpoint are unaffected.
    pub fn delta_without_key_versions(&self) -> Delta {
        // In a delta, `Some` stores an item and `None` deletes it.
        let leases = self.lessor.iter().map(|lease| (lease.id(), Some(lease.to_record())));
        let auth = self.auth.rows().into_iter().map(|row| ((row.table, row.key), Some(row.value)));
        let (leases, auth) = (leases.collect(), auth.collect());
        // `rest` marks the head and the members as changed.
        let dirty = Dirty { leases, auth, rest: true, ..Dirty::default() };
        Delta { head: self.head(), members: self.members.records(), dirty }
    }

    /// The checkpoint head: the applied index and the small parts of the state.
    pub fn head(&self) -> CheckpointHead {
        // This unwinds if a violated invariant has left the state half-changed, so that it is never stored.
        self.abandon_if_interrupted();
        CheckpointHead {
            applied_index: self.applied.index,
            applied_term: self.applied.term,
            revision: self.store.revision(),
            compact_revision: self.store.compact_revision(),
            cluster_id: self.members.cluster_id(),
            member_id: self.member_id,
            cluster_version: self.versions.cluster.clone(),
            // The type `None` selects all alarms.
            alarms: self.alarms(AlarmType::None),
            removed_members: self.members.removed(),
            // This flag marks a checkpoint that came from another member.
            installed: false,
            rolling_hash: self.rolling.0,
            token_key: self.auth.token_key().clone(),
            downgrade_target: self.versions.downgrade_target.clone(),
            versions_set_at: self.versions.set_at,
            jumps: self.store.jumps().to_vec(),
            restored_revision: self.restored_revision,
            bumped_revision: self.bumped_revision,
        }
    }
}
