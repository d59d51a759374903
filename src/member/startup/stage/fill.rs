//! Fills the staging directory: copies etcd's database to a checkpoint, and creates the raft log.
//!
//! The staging directory becomes the directory `member` once it is complete. A checkpoint's *head* is the record with
//! its applied index, revisions and IDs. The *rolling hash* is a chained hash of all changes, which members compare to
//! detect divergence.

use std::path::Path;

use super::source::Source;
use super::{StageError, StagingDirectory, copy, entry_names};
use crate::etcd_files::marker;
use crate::log::{
    BOOTSTRAP, Entry, HardState, Identity, Log, LogId, LogStore as _, Options,
    SEGMENT_BYTES_DEFAULT,
};
use crate::pb::kvorumpb::{CheckpointHead, MemberRecord};
use crate::snapshot::records;
use crate::state::{AuthRow, Delta, Dirty};
use crate::storage::{DiskGenerations, Generations as _, SledLimit, Storage};
use crate::version::ETCD_STORAGE_VERSION;

/// Where the raft logs of restored members begin.
pub const RESTORED: LogId = LogId { index: BOOTSTRAP.index + 1, term: BOOTSTRAP.term };

/// The log is synced after this many bytes of entries.
const BATCH_BYTES_MAX: usize = 8 << 20;

/// What becomes of the revision at the first start of a restored member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Revisions {
    /// It stays that of the snapshot, as in etcd.
    Continue,
    /// It jumps above all revisions that clients can have seen.
    Jump,
    /// It jumps, and the earlier history is discarded.
    JumpAndCompact {
        /// The lowest revision to jump to.
        at_least: i64,
    },
}

/// The properties of a new member that the database does not have, or that differ from it.
pub(crate) struct NewMember {
    /// The ids of the cluster and the member.
    pub(crate) identity: Identity,
    /// The cluster's members.
    pub(crate) members: Vec<MemberRecord>,
    /// The ids of removed members.
    pub(crate) removed_members: Vec<u64>,
    /// The index and term at which the member's log begins.
    pub(crate) log_start: LogId,
    /// Raft's initial hard state.
    pub(crate) hard_state: HardState,
    /// What becomes of the revision.
    pub(crate) revisions: Revisions,
    /// The log entries after `log_start`. The first start applies those that are committed.
    pub(crate) entries: Vec<Entry>,
}

impl NewMember {
    /// A member of a new cluster, whose log has no entries.
    pub(crate) fn restored(identity: Identity, members: Vec<MemberRecord>) -> NewMember {
        NewMember {
            identity,
            members,
            removed_members: Vec::new(),
            log_start: RESTORED,
            hard_state: HardState::of_start(RESTORED),
            revisions: Revisions::Continue,
            entries: Vec::new(),
        }
    }

    /// Writes the member's first checkpoint. `progress` receives the number of key versions that were written.
    pub(crate) fn write_checkpoint(
        &self,
        source: &Source,
        storage: &mut dyn Storage,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(), StageError> {
        let contents = &source.contents;
        copy::versions(source, storage, progress)?;
        // Everything but the key versions is written as one set of changes, in which `None` would be a deletion.
        let leases = contents.leases.iter().map(|lease| (lease.id, Some(*lease)));
        let auth = contents.auth.iter().cloned();
        let auth = auth.map(|row| ((row.table, row.key), Some(row.value)));
        let rest = Delta {
            head: self.head(source),
            members: self.members.clone(),
            dirty: Dirty { leases: leases.collect(), auth: auth.collect(), ..Dirty::default() },
        };
        records::fill(storage, &rest)?;
        progress(contents.records);
        Ok(())
    }

    /// The head of the checkpoint. Its rolling hash covers everything that all members restored
    /// from one file have in common. Members that begin with different hashes refuse each other.
    fn head(&self, source: &Source) -> CheckpointHead {
        let contents = &source.contents;
        let (revision, compact_revision) = (contents.revision(), contents.compact_revision);
        let (restored_revision, bumped_revision) = match self.revisions {
            Revisions::Continue => (0, 0),
            Revisions::Jump => (revision, 0),
            Revisions::JumpAndCompact { at_least } => (revision, at_least),
        };
        let mut rolling = contents.rolling;
        rolling.compaction(compact_revision);
        if bumped_revision > 0 {
            // The jump depends on this number, so all members need the same one.
            rolling.compaction(bumped_revision);
        }
        for lease in &contents.leases {
            rolling.lease(lease.id, Some(lease));
        }
        for alarm in &contents.alarms {
            rolling.alarm(alarm.member_id, alarm.alarm, true);
        }
        for AuthRow { table, key, value } in &contents.auth {
            rolling.auth_row(*table as u64, key, Some(value));
        }
        for member in &self.members {
            rolling.member(member.id, Some(member));
        }
        rolling.entry(self.log_start);
        CheckpointHead {
            applied_index: self.log_start.index,
            applied_term: self.log_start.term,
            revision,
            compact_revision,
            cluster_id: self.identity.cluster_id,
            member_id: self.identity.member_id,
            cluster_version: ETCD_STORAGE_VERSION.to_owned(),
            alarms: contents.alarms.clone(),
            removed_members: self.removed_members.clone(),
            installed: false,
            rolling_hash: rolling.0,
            token_key: bytes::Bytes::new(),
            downgrade_target: String::new(),
            versions_set_at: 0,
            jumps: Vec::new(),
            restored_revision,
            bumped_revision,
        }
    }
}

impl StagingDirectory {
    /// Writes the checkpoint, the log, and finally `CURRENT`, which marks the staging directory as complete.
    /// `progress` receives the number of key versions that were written.
    ///
    /// # Errors
    /// [`StageError`].
    pub(crate) fn fill(
        &mut self,
        source: &Source,
        member: &NewMember,
        wal_dir: Option<&Path>,
        fsync: bool,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(), StageError> {
        // The size of the data decides whether the checkpoint keeps key versions in sled or in a separate file.
        let layout =
            SledLimit::default().on_disk(Some(&self.dir)).layout_for(source.counted_bytes());
        let (mut generations, mut storage) = DiskGenerations::begin_first(&self.dir, layout)?;
        member.write_checkpoint(source, &mut storage, progress)?;
        self.create_log(member, wal_dir, fsync)?;
        drop(storage);
        generations.switch()?;
        Ok(())
    }

    /// Creates the raft log with the member's entries, and the files that make etcd refuse the directory.
    fn create_log(
        &mut self,
        member: &NewMember,
        wal_dir: Option<&Path>,
        fsync: bool,
    ) -> Result<(), StageError> {
        let dir = self.log_dir(wal_dir);
        // Remember what `drop` must remove if this attempt fails.
        if !dir.exists() {
            self.created_dirs.push(dir.clone());
        } else if !Log::exists(&dir)? {
            let failed = |error| StageError::Directory { action: "list", path: dir.clone(), error };
            self.existing_log_dir = Some((dir.clone(), entry_names(&dir).map_err(failed)?));
        }
        let options = Options {
            dir: dir.clone(),
            segment_bytes: SEGMENT_BYTES_DEFAULT,
            fsync,
            identity: member.identity,
            reaches: 0,
        };
        let (mut log, recovered) = Log::open(options)?;
        // An earlier attempt may have created the log, and written some of these entries. Other entries or IDs mean
        // that the log is in use by a member, and must not be overwritten.
        if !member.entries.starts_with(&recovered.entries) || recovered.identity != member.identity
        {
            return Err(StageError::LogInUse(dir));
        }
        let HardState { term, vote, commit } = member.hard_state;
        // The commit index must not exceed the last entry, so its final value is written after the entries.
        log.install(member.log_start, HardState { term, vote, commit: member.log_start.index })?;
        for entry in &member.entries {
            let appended = log.append(std::slice::from_ref(entry), None)?;
            // A sync after each batch limits the amount of data that waits to be written.
            if appended.waiting_bytes >= BATCH_BYTES_MAX as u64 {
                log.sync()?;
            }
        }
        if commit > member.log_start.index {
            log.append(&[], Some(member.hard_state))?;
        }
        log.close()?;
        // etcd fails on the guard file in its default log directory, and on the marker file in place of its database.
        // `true` syncs the marker.
        if wal_dir.is_some() {
            Log::guard(&self.dir.join("wal"));
        }
        marker::put(&self.dir, true);
        Ok(())
    }
}
