//! Builds a state from what is left of a checkpoint.
//!
//! The *head* is the checkpoint's record with its applied index, revision and compact revision. A compact revision of
//! -1 means that the store was never compacted. A *version* is one change of a key, stored under its revision (`main`)
//! and its position within that revision (`sub`). `tables` has the intact records that were found in sled. `Restore`
//! builds a key-value store from versions, and its constructor also serves to validate revisions.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;

use super::missing::Missing;
use super::replay::Candidate;
use super::{RescueError, temporary_directory};
use crate::mvcc::{Restore, Revision};
use crate::os::files;
use crate::pb::kvorumpb::{CheckpointHead, MemberRecord};
use crate::pb::leasepb::Lease;
use crate::pb::mvccpb::KeyValue;
use crate::snapshot::records;
use crate::state::{AuthRow, AuthStore, AuthTable, Restored, StateMachine};
use crate::storage::{DiskGenerations, Found, KEY_MAX_BYTES, StorageError, Table, Tables};

/// A checkpoint that may be damaged.
pub(super) struct Checkpoint {
    pub(super) dir: PathBuf,
    pub(super) tables: Tables,
}

/// The checkpoint directories of a member, including those that a repair has moved aside.
pub(super) fn all(member_dir: &Path) -> Vec<PathBuf> {
    let mut dirs = files::entries(member_dir).unwrap_or_default();
    dirs.retain(|dir| {
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        name.trim_start_matches("damaged-").starts_with("ckpt-") && dir.is_dir()
    });
    dirs
}

impl Checkpoint {
    /// Reads the checkpoint that `CURRENT` names, or else the one with the highest revision, then applied index.
    pub(super) fn find(member_dir: &Path) -> Result<Option<Checkpoint>, RescueError> {
        let dirs = match DiskGenerations::named(member_dir) {
            Some(current) => vec![current],
            None => all(member_dir),
        };
        let mut found = Vec::new();
        for dir in dirs {
            // If sled is needed to read the files, it opens a temporary copy, so that the original stays unchanged.
            let tables = Tables::read(&dir, temporary_directory()?.path())?;
            found.push(Checkpoint { dir, tables });
        }
        // `last_revision` reads all versions, which is not needed if there is no choice.
        if found.len() == 1 {
            return Ok(found.pop());
        }
        Ok(found.into_iter().max_by_key(|checkpoint| {
            let applied = checkpoint.head().map(|head| head.applied_index);
            (checkpoint.last_revision().unwrap_or_default(), applied)
        }))
    }

    /// The head, if it is readable and its revisions are valid.
    pub(super) fn head(&self) -> Option<CheckpointHead> {
        let head = self.decoded::<CheckpointHead>(Table::Head).next();
        head.filter(|head| Restore::new(head.revision, head.compact_revision).is_ok())
    }

    /// Whether the head is readable, and is the last one that was written.
    pub(super) fn has_latest_head(&self) -> bool {
        self.tables.is_latest && self.head().is_some()
    }

    fn decoded<M: Message + Default>(&self, table: Table) -> impl Iterator<Item = M> {
        records::decode_found(&self.tables, table)
    }

    /// The highest revision of the head and the intact versions.
    fn last_revision(&self) -> Result<i64, RescueError> {
        // An empty store has revision 1.
        let mut last = self.head().map_or(1, |head| head.revision);
        self.tables.versions(&self.dir, b"", &mut |found| {
            let revision = records::revision(&found.key).unwrap_or_default().main;
            // No store could be built with an invalid revision, so all other versions would be lost too.
            if revision > last && Restore::new(revision, -1).is_ok() {
                last = revision;
            }
        })?;
        Ok(last)
    }

    /// Builds a state with all intact versions, including those that are newer than `head`, for a checkpoint whose
    /// head is lost or stale. No log entry can be applied to that state, because its applied index is unknown.
    pub(super) fn load_all(
        &self,
        head: Option<CheckpointHead>,
        lost_value: &Bytes,
    ) -> Result<Candidate, RescueError> {
        let revision = self.last_revision()?;
        // Without a head, the compact revision is unknown, and a rewrite may have removed the versions before it. So
        // the state counts as compacted at its last revision.
        let lacks_history = head.is_none() && revision > 1;
        // If the last revision is newer than the head, a crash may have left only some of its changes.
        let may_be_partial = revision > head.as_ref().map_or(1, |head| head.revision);
        let compact_revision = if lacks_history { revision } else { -1 };
        let head = head.unwrap_or(CheckpointHead { compact_revision, ..CheckpointHead::default() });
        let mut candidate = self.load(CheckpointHead { revision, ..head }, lost_value)?;
        // The versions may be newer than the leases, users and roles that were found.
        candidate.record_stale_tables();
        let cause = "the database's position in the raft log is lost".to_owned();
        candidate.missing.push(Missing::Writes { revision, cause, changed: Default::default() });
        if may_be_partial {
            candidate.missing.push(Missing::Revisions { from: revision, to: revision });
        }
        if lacks_history {
            candidate.missing.push(Missing::History(revision));
        }
        Ok(candidate)
    }

    /// Builds the state as of `head` from the intact records, and records which data may be lost. A version whose
    /// value is lost gets the placeholder `lost_value`.
    pub(super) fn load(
        &self,
        head: CheckpointHead,
        lost_value: &Bytes,
    ) -> Result<Candidate, StorageError> {
        let mut candidate = Candidate::empty(lost_value);
        // After damage, the records may be older than the last sync. An installed checkpoint, such as a snapshot from
        // the leader, may include entries that the log never had.
        candidate.is_stale = !self.tables.is_latest;
        candidate.may_be_ahead = head.installed && self.tables.is_latest;
        let Ok(mut store) = Restore::new(head.revision, head.compact_revision) else {
            return Ok(candidate);
        };
        // `last` is the last version that was added to `store`, and `lost` has the revision ranges that may lack some.
        let mut last = Revision::default();
        // Whether versions may be lost between `last` and the next version that is added.
        let mut has_gap = false;
        let mut added = 0;
        let mut lost = Vec::new();
        // Only versions before the compact revision can be stored out of revision order, in sorted runs. An empty
        // `runs_end` says that there are no runs. The closure gets the versions in revision order.
        let compacted = Revision { main: head.compact_revision, sub: 0 };
        let runs_end = if compacted.main > 0 { records::key(compacted) } else { Bytes::new() };
        self.tables.versions(&self.dir, &runs_end, &mut |found| {
            let Found { key, value, place, lacks_value, follows_gap } = found;
            has_gap |= follows_gap;
            let Ok((revision, tombstone, mut kv)) = records::version(&key, value) else { return };
            // Versions are written before the head that counts them, so newer ones are not part of this state.
            if revision.main > head.revision {
                return;
            }
            if lacks_value {
                let value = lost_value.clone();
                kv = KeyValue { value, ..KeyValue::decode(kv).unwrap_or_default() }
                    .encode_to_vec()
                    .into();
                candidate.has_lost_values = true;
            } else if place.is_none() {
                // Without a place on disk to read it from, the store keeps `kv`. A slice would keep its whole block in
                // memory.
                kv = Bytes::copy_from_slice(&kv);
            }
            if store.add((revision, tombstone, kv), place).is_err() {
                has_gap = true;
                return;
            }
            if has_gap {
                // The gap includes this revision, unless this version is its first change.
                let gap_end = if revision.sub == 0 { revision.main - 1 } else { revision.main };
                record_lost_revisions(&mut lost, last, gap_end);
                has_gap = false;
            }
            last = revision;
            added += 1;
        })?;
        // The checkpoint has recorded its last version, and the number of versions up to that one.
        let expected = records::revision(&self.tables.last_version).unwrap_or_default();
        // Gaps only show where versions may be lost. The version count shows whether any is.
        let expected_count = if last == expected { self.tables.version_count } else { None };
        match expected_count {
            Some(written) if added == written => lost.clear(),
            // The count differs without a visible gap, so any revision may be affected.
            Some(_) if lost.is_empty() => {
                record_lost_revisions(&mut lost, Revision::default(), last.main)
            }
            // The newest versions are lost.
            _ if last < expected => record_lost_revisions(&mut lost, last, expected.main),
            _ => {}
        }
        candidate.missing.append(&mut lost);
        let auth = self.load_auth(head.token_key.clone(), &mut candidate.missing);
        let leases = self.load_leases(&mut candidate.missing);
        // A snapshot file with the ID 0 cannot be restored.
        let members = self.decoded::<MemberRecord>(Table::Member).filter(|member| member.id != 0);
        candidate.state = StateMachine::restore(Restored {
            head,
            members: members.collect(),
            leases,
            auth,
            store: store.finish(),
        });
        Ok(candidate)
    }

    /// Loads the users and roles, and notes in `missing` if some may be lost. If the rows are invalid, the result is
    /// empty. `token_key` is the key that signs simple tokens.
    fn load_auth(&self, token_key: Bytes, missing: &mut Vec<Missing>) -> AuthStore {
        let mut rows = Vec::new();
        let mut is_complete = true;
        for table in [AuthTable::Auth, AuthTable::User, AuthTable::Role] {
            for (key, value) in self.tables.rows(records::auth_table(table)) {
                rows.push(AuthRow { table, key: key.clone(), value: value.clone() });
            }
            is_complete &= self.tables.is_complete(records::auth_table(table));
        }
        // The names become keys in the snapshot file, so they must not be empty or too long.
        let is_valid = |row: &AuthRow| (1..=KEY_MAX_BYTES).contains(&row.key.len());
        let auth = AuthStore::from_rows(&rows, token_key).ok();
        let auth = auth.filter(|auth| auth.rows().iter().all(is_valid));
        if auth.is_none() || !is_complete {
            missing.push(Missing::Auth);
        }
        auth.unwrap_or_default()
    }

    /// The valid leases. Notes in `missing` if some may be lost.
    fn load_leases(&self, missing: &mut Vec<Missing>) -> Vec<Lease> {
        let leases = self.decoded::<Lease>(Table::Lease).filter(|lease| lease.id != 0);
        let leases: Vec<Lease> = leases.collect();
        let has_invalid = leases.len() < self.tables.rows(Table::Lease).count();
        if has_invalid || !self.tables.is_complete(Table::Lease) {
            missing.push(Missing::Leases);
        }
        leases
    }
}

/// Records that changes may be lost from the version `last` up to the revision `to`, and merges adjacent ranges. The
/// range includes the revision of `last`, which may have had more changes.
fn record_lost_revisions(missing: &mut Vec<Missing>, last: Revision, to: i64) {
    // The first write of a store has revision 2.
    let from = last.main.max(2);
    let to = to.max(from);
    match missing.last_mut() {
        Some(Missing::Revisions { to: end, .. }) if from <= *end + 1 => *end = to.max(*end),
        _ => missing.push(Missing::Revisions { from, to }),
    }
}
