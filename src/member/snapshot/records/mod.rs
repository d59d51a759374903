//! The record format of the checkpoint store: writing and reading checkpoints.
//!
//! | table  | key                                  | value                                    |
//! |--------|--------------------------------------|------------------------------------------|
//! | Head   | `head`                               | `kvorumpb.CheckpointHead`                |
//! | Mvcc   | main, 8 bytes; sub, 8 bytes          | 1 byte (1 for a tombstone), `KeyValue`   |
//! | Lease  | id, 8 bytes                          | `leasepb.Lease`                          |
//! | Member | id, 8 bytes                          | `kvorumpb.MemberRecord`                  |
//! | Auth, User, Role | as in etcd's buckets       | as in etcd's buckets                     |
//!
//! Numbers are big-endian, so records are in revision order.

mod load;

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, panic, thread};

use bytes::{Buf as _, Bytes};
use prost::Message;

use super::pins::{Pin, Pins};
use super::state_lock::StateLock;
use crate::invariant::invariant;
use crate::log::Identity;
use crate::mvcc::{
    Record, Restore, Revision, RevisionWalk, key_of, read_records_with, record_bytes,
};
use crate::os::time_slice::TimeSlice;
use crate::pb::kvorumpb::{CheckpointHead, MemberRecord};
use crate::pb::leasepb::Lease;
use crate::state::{AuthRow, AuthStore, AuthTable, Delta, Restored};
use crate::storage::{
    Batch, Order, Pace, SledStorage, Storage, StorageError, Table, Tables, VersionValue,
    counted_bytes,
};
use crate::values::{Kv, Place, RUN_BYTES, ReadError, block, bytes_in_run};

/// Maximum keys or changes that [`Records`] looks up per hold of the state's lock.
const LOOKUPS_PER_STEP: usize = 256;
/// Maximum changes that [`kept_bytes`] adds up per hold of the state's lock.
const RECORDS_PER_STEP: usize = 4096;
/// A step ends after this many bytes of records, because references to them keep compacted data in
/// memory.
const STEP_BYTES: usize = 1 << 20;

/// A version that the checkpoint has, and that is still in memory.
#[derive(Debug)]
pub struct Written {
    /// The revision of the version.
    pub(crate) revision: Revision,
    /// The encoded version.
    pub(crate) kv: Bytes,
    /// Where it is on disk.
    pub(crate) place: Place,
}

/// The key of the one record in the table Head.
pub(crate) const HEAD: &[u8] = b"head";

/// Why a checkpoint could not be read back.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// The store failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A record does not match its table's format, although its checksum is correct.
    #[error("invalid record in the database's table {table:?}: {reason}")]
    Record {
        /// The table.
        table: Table,
        /// What is wrong with the record.
        reason: String,
    },
    /// A record has a field that this version would drop, after which the member could diverge.
    #[error(
        "the database's table {0:?} has a field that this version of kvorum does not know: start the \
         version that wrote it, or a newer one. To go back to this version, save a snapshot with the newer \
         one (`kvorum snapshot save`) and restore it with this one, for all members"
    )]
    Later(Table),
}

/// The key of an MVCC record.
pub(crate) fn key(revision: Revision) -> Bytes {
    let mut key = Vec::with_capacity(16);
    key.extend_from_slice(&revision.main.to_be_bytes());
    key.extend_from_slice(&revision.sub.to_be_bytes());
    Bytes::from(key)
}

/// The revision in the key of an MVCC record.
pub(crate) fn revision(key: &[u8]) -> Option<Revision> {
    let (main, sub) = key.split_at_checked(8)?;
    let main = i64::from_be_bytes(main.try_into().ok()?);
    let sub = i64::from_be_bytes(sub.try_into().ok()?);
    Some(Revision { main, sub })
}

/// The value of an MVCC record.
pub(crate) fn value(tombstone: bool, kv: Bytes) -> VersionValue {
    VersionValue::new(u8::from(tombstone), kv)
}

/// The checkpoint table for this kind of auth row.
pub(crate) fn auth_table(of: AuthTable) -> Table {
    match of {
        AuthTable::Auth => Table::Auth,
        AuthTable::User => Table::User,
        AuthTable::Role => Table::Role,
    }
}

/// Writes a delta and makes it durable. Returns the versions that can be read from disk from now on.
/// Repeating it after a failure is safe. Versions removed by
/// compaction stay until the checkpoint is rewritten, and each start compacts them again.
///
/// Records up to `held`, the revision of the checkpoint's head, are skipped: the checkpoint already
/// has those that are needed. A rewritten checkpoint is ahead of the delta's first records and
/// lacks those that compaction removed in the meantime. Writing them again would be wrong: a crash
/// between such a version and its tombstone would bring a deleted key back.
///
/// One batch, whatever its size, commits the versions together with the leases and the head. Otherwise the log could be
/// replayed on a state whose leases are already gone, and their keys would remain.
///
/// # Errors
/// The store fails. The checkpoint is then either the old one or the new one.
pub fn write(
    storage: &mut dyn Storage,
    delta: &Delta,
    held: i64,
) -> Result<Vec<Written>, StorageError> {
    #[cfg(test)]
    if HEAD_APART.get() {
        let mut batch = Batch::new();
        batch.put(Table::Head, HEAD, delta.head.encode_to_vec());
        storage.write(batch)?;
    }
    // A failed attempt may have written its data nevertheless.
    let last_version = storage.last_version().and_then(|key| revision(&key));
    let new = || new_records(delta, held).filter(|(revision, ..)| Some(*revision) > last_version);
    let mut records =
        new().map(|(revision, tombstone, kv)| (key(*revision), value(*tombstone, kv.clone())));
    let (mut unplaced, mut written) = (new(), Vec::new());
    storage.append_versions_at(&mut records, Order::Revisions, &mut |place| {
        if let Some((revision, false, kv)) = unplaced.next() {
            written.push(Written { revision: *revision, kv: kv.clone(), place });
        }
    })?;
    write_rest(storage, delta, false)?;
    Ok(written)
}

/// The records of a delta that a checkpoint with revision `held` lacks.
fn new_records(delta: &Delta, held: i64) -> impl Iterator<Item = &Record> {
    delta.dirty.records.iter().filter(move |(revision, ..)| revision.main > held)
}

/// Size of the records that [`write()`] adds to a checkpoint with revision `held`.
pub(crate) fn new_bytes(delta: &Delta, held: i64) -> u64 {
    new_records(delta, held).map(|(.., kv)| record_bytes(kv.len())).sum()
}

/// Like [`new_bytes`], but compressed as in the version file. Takes as long as writing them.
pub(crate) fn new_stored_bytes(delta: &Delta, held: i64) -> u64 {
    let records = new_records(delta, held);
    block::stored_bytes(
        records.map(|(revision, tombstone, kv)| (revision.record_key(*tombstone), &kv[..])),
    )
}

/// Like [`new_bytes`], but as a `SledLimit` counts them.
pub(crate) fn new_counted_bytes(delta: &Delta, held: i64) -> u64 {
    counted_bytes(new_records(delta, held).count() as u64, new_bytes(delta, held))
}

/// Approximate size of the records in a rewritten checkpoint, without those that compaction has yet
/// to remove. The result is not exact: the state changes during the count, and tombstones due for
/// removal count as kept. So does everything not examined within `steps_max` steps of
/// `RECORDS_PER_STEP` changes each.
pub(crate) fn kept_bytes(state: &StateLock, steps_max: usize) -> u64 {
    let (mut kept_bytes, mut next) =
        (state.blocking_read().store().size_bytes(), Revision::default());
    let mut slice = TimeSlice::begin();
    for _ in 0..steps_max {
        slice.yield_if_over();
        let (bytes, after) = state.blocking_read().store().replaced_bytes(next, RECORDS_PER_STEP);
        if after == next {
            break;
        }
        (kept_bytes, next) = (kept_bytes.saturating_sub(bytes), after);
    }
    kept_bytes
}

/// Like [`write()`], but into an empty checkpoint that is not in use yet, so the data can be split
/// into batches of limited size.
///
/// # Errors
/// The store fails.
pub fn fill(storage: &mut dyn Storage, delta: &Delta) -> Result<(), StorageError> {
    fill_with(storage, delta, &mut delta.dirty.records.iter().cloned())
}

/// Like [`fill`], but takes the records from `records` instead of the delta.
///
/// # Errors
/// The store fails.
pub(crate) fn fill_with(
    storage: &mut dyn Storage,
    delta: &Delta,
    records: &mut dyn Iterator<Item = Record>,
) -> Result<(), StorageError> {
    append(storage, records)?;
    write_rest(storage, delta, true)
}

/// Adds records to a checkpoint that is not in use yet. [`fill`] completes it.
///
/// # Errors
/// The store fails.
pub(crate) fn append(
    storage: &mut dyn Storage,
    records: &mut dyn Iterator<Item = Record>,
) -> Result<(), StorageError> {
    let mut records =
        records.map(|(revision, tombstone, kv)| (key(revision), value(tombstone, kv)));
    storage.append_versions(&mut records)
}

#[cfg(test)]
thread_local! {
    /// A deliberate bug for the simulator to find: the applied index is written separately from the
    /// data it refers to.
    pub(crate) static HEAD_APART: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Writes everything except the key versions, and syncs.
fn write_rest(storage: &mut dyn Storage, delta: &Delta, is_new: bool) -> Result<(), StorageError> {
    let mut batch = Batch::new();
    for (id, lease) in &delta.dirty.leases {
        let id = Bytes::copy_from_slice(&id.to_be_bytes());
        match lease {
            Some(lease) => batch.put(Table::Lease, id, lease.encode_to_vec()),
            None => batch.delete(Table::Lease, id),
        }
        if is_new && batch.is_full() {
            storage.write(std::mem::take(&mut batch))?;
        }
    }
    for ((table, key), value) in &delta.dirty.auth {
        match value {
            Some(value) => batch.put(auth_table(*table), key.clone(), value.clone()),
            None => batch.delete(auth_table(*table), key.clone()),
        }
        if is_new && batch.is_full() {
            storage.write(std::mem::take(&mut batch))?;
        }
    }
    for member in &delta.members {
        let id = Bytes::copy_from_slice(&member.id.to_be_bytes());
        batch.put(Table::Member, id, member.encode_to_vec());
    }
    // Most of them are deleted already. There are few, and this also covers deltas that were never
    // written.
    for id in &delta.head.removed_members {
        batch.delete(Table::Member, Bytes::copy_from_slice(&id.to_be_bytes()));
    }
    batch.put(Table::Head, HEAD, delta.head.encode_to_vec());
    storage.write(batch)?;
    storage.sync()
}

/// The whole state for a new checkpoint: a delta without records, and the records.
///
/// Changes since the last delta are included here and in the next delta again; [`write()`] skips
/// them then.
pub(crate) fn snapshot(state: &Arc<StateLock>, pins: &Arc<Pins>) -> (Delta, Records) {
    let held = state.blocking_read();
    let walk = held.store().walk();
    let pin = pins.pin(walk.floor());
    (
        held.delta_without_key_versions(),
        Records {
            state: Arc::clone(state),
            walk,
            pin,
            read: VecDeque::new(),
            slice: TimeSlice::begin(),
            yields: false,
            error: None,
        },
    )
}

/// Writes the whole state of a member that does not run to an empty checkpoint. `installed` is the flag of the head
/// from which the state was read.
///
/// # Errors
/// The store fails, or a version cannot be read.
pub(crate) fn fill_sorted(
    storage: &mut dyn Storage,
    state: &Arc<StateLock>,
    installed: bool,
) -> Result<(), StorageError> {
    let (mut rest, mut records) = snapshot(state, &Arc::default());
    rest.head.installed = installed;
    storage.set_pace(Pace::Full);
    while records.append_run(storage, RUN_BYTES, &mut |_, _| {})? {}
    append(storage, &mut records)?;
    storage.set_pace(Pace::Usual);
    records.error.take().map_or(Ok(()), Err)?;
    fill(storage, &rest)
}

/// The records of a state as of one revision, in revision order. They are read in steps. The state
/// may change between steps, but it must not be replaced. Check `error` at the end.
pub(crate) struct Records {
    state: Arc<StateLock>,
    walk: RevisionWalk,
    pin: Pin,
    /// Records that were read, in order.
    read: VecDeque<Record>,
    slice: TimeSlice,
    /// Whether the reader lets other threads run: see [`TimeSlice`].
    pub(crate) yields: bool,
    /// A record could not be read, so the records are not complete.
    pub(crate) error: Option<ReadError>,
}

impl Records {
    /// The records that a compaction to this revision removes are left out.
    pub(crate) fn compact_revision(&self) -> i64 {
        self.walk.floor()
    }

    /// How long the reader has let other threads run.
    pub(crate) fn yielded(&self) -> Duration {
        self.slice.yielded()
    }

    /// Adds the next records before the compact revision to a checkpoint that is not in use yet, as one run
    /// in the order of the users' keys. `bytes_max` is at most [`RUN_BYTES`].
    /// Calls `each` with the length of each `KeyValue`, and [`Records::yielded`]. Returns whether more such
    /// records are left.
    ///
    /// # Errors
    /// The store fails.
    pub(crate) fn append_run(
        &mut self,
        storage: &mut dyn Storage,
        bytes_max: usize,
        each: &mut dyn FnMut(usize, Duration),
    ) -> Result<bool, StorageError> {
        let (mut run, mut bytes, mut has_more) = (BTreeMap::new(), 0, false);
        while let Some((revision, tombstone, kv)) = self.next() {
            bytes += bytes_in_run(kv.len());
            let is_old = revision.main < self.compact_revision();
            if !is_old || bytes > bytes_max && !run.is_empty() {
                self.read.push_front((revision, tombstone, kv));
                has_more = is_old;
                break;
            }
            run.insert((kv.slice_ref(key_of(&kv)), revision), (tombstone, kv));
        }
        let this = RefCell::new(self);
        let mut run = run.into_iter().map(|((_, revision), (tombstone, kv))| {
            this.borrow_mut().yield_if_due();
            each(kv.len(), this.borrow().yielded());
            (key(revision), value(tombstone, kv))
        });
        storage
            .append_versions_at(&mut run, Order::Run, &mut |_| this.borrow_mut().yield_if_due())?;
        Ok(has_more)
    }

    fn yield_if_due(&mut self) {
        if self.yields {
            self.slice.yield_if_over();
        }
    }

    /// Continues with the records up to the current state, and returns the rest of that state.
    pub(crate) fn catch_up(&mut self) -> Delta {
        let state = self.state.blocking_read();
        self.walk.extend(state.store());
        state.delta_without_key_versions()
    }
}

impl Iterator for Records {
    type Item = Record;

    fn next(&mut self) -> Option<Record> {
        while self.error.is_none() {
            self.yield_if_due();
            if let Some(record) = self.read.pop_front() {
                return Some(record);
            }
            match read_records_with(self.walk.take_some(), &mut || self.yield_if_due()) {
                Ok(records) => self.read.extend(records),
                Err(error) => self.error = Some(error),
            }
            if !self.read.is_empty() {
                continue;
            }
            if self.walk.is_done() {
                break;
            }
            let state = self.state.blocking_read();
            invariant!(
                !self.pin.is_lost(),
                "the state is not replaced while a checkpoint reads it"
            );
            self.walk.step(state.store(), LOOKUPS_PER_STEP, STEP_BYTES);
        }
        None
    }
}

/// Whether a checkpoint was completed at least once: its head is written last.
///
/// # Errors
/// The store fails, or its head was lost.
pub(crate) fn has_head(storage: &dyn Storage) -> Result<bool, StorageError> {
    let mut is_there = false;
    storage.scan(Table::Head, b"", b"", &mut |key, _| {
        is_there |= key == HEAD;
        ControlFlow::Continue(())
    })?;
    Ok(is_there)
}

/// Reads the state from the checkpoint. Damage in the values of compacted versions is no error.
///
/// # Errors
/// The store fails, or does not hold a valid checkpoint.
pub fn recover(storage: &dyn Storage) -> Result<Restored, RecoverError> {
    recover_with(storage, |restore, is_only_copy| {
        load::alone(storage, restore).map(|()| storage.suspect(is_only_copy))
    })
}

/// Like [`recover`], with more threads.
pub(crate) fn recover_in_parallel(
    storage: &(dyn Storage + Sync),
) -> Result<Restored, RecoverError> {
    recover_with(storage, |restore, is_only_copy| {
        thread::scope(|scope| {
            let suspect = move || storage.suspect(is_only_copy);
            let builder = thread::Builder::new().name("kvorum-check".to_owned());
            let checker = builder.spawn_scoped(scope, suspect);
            load::in_parallel(storage, restore)?;
            let Ok(checker) = checker else { return Ok(suspect()) };
            Ok(checker.join().unwrap_or_else(|cause| panic::resume_unwind(cause)))
        })
    })
}

/// `add_versions` gets the argument of [`Storage::suspect`], and returns its result.
fn recover_with<'a>(
    storage: &dyn Storage,
    add_versions: impl FnOnce(&mut Restore, bool) -> Result<Option<&'a Path>, RecoverError>,
) -> Result<Restored, RecoverError> {
    let head = storage.get(Table::Head, HEAD)?.ok_or_else(|| RecoverError::Record {
        table: Table::Head,
        reason: "the table is empty".to_owned(),
    })?;
    let head: CheckpointHead = decode(Table::Head, head)?;
    let mut store = Restore::new(head.revision, head.compact_revision).map_err(load::invalid)?;
    let members: Vec<MemberRecord> = decode_all(storage, Table::Member)?;
    let is_only_copy = members.iter().filter(|member| !member.is_learner).count() <= 1;
    let suspect = add_versions(&mut store, is_only_copy)?;
    let store = store.finish();
    if let Some(dir) = suspect {
        load::read_needed(&store).map_err(|error| StorageError::Damaged {
            dir: dir.to_owned(),
            detail: error.detail().to_owned(),
        })?;
    }
    let leases: Vec<Lease> = decode_all(storage, Table::Lease)?;
    let mut auth = Vec::new();
    for table in [AuthTable::Auth, AuthTable::User, AuthTable::Role] {
        for_each(storage, auth_table(table), |key, value| {
            auth.push(AuthRow { table, key: Bytes::copy_from_slice(key), value });
            Ok(())
        })?;
    }
    let auth = AuthStore::from_rows(&auth, head.token_key.clone())
        .map_err(|reason| RecoverError::Record { table: Table::Auth, reason })?;
    Ok(Restored { head, members, leases, auth, store })
}

/// Decodes an MVCC record.
pub(crate) fn version(key: &[u8], mut value: Bytes) -> Result<Record, &'static str> {
    let revision = revision(key).ok_or("the key is not a revision")?;
    let tombstone = value.try_get_u8().map_err(|_| "the value is empty")? == 1;
    Ok((revision, tombstone, value))
}

/// Receives the key and revision of a version, and its place or its bytes. `Break` ends the scan.
pub(crate) type VisitPlace<'a> = dyn FnMut(&[u8], Revision, Kv) -> ControlFlow<()> + 'a;

/// Passes each version that is no tombstone to `visit`: with its place if it is in the version file, and else with its
/// bytes.
///
/// # Errors
/// The store fails, or has an invalid record.
pub(crate) fn places(
    storage: &dyn Storage,
    visit: &mut VisitPlace<'_>,
) -> Result<(), RecoverError> {
    let mut found = Ok(());
    storage.scan_versions(&mut |key, value, place| match version(key, value)
        .map(|record| (record, place))
    {
        Ok(((revision, false, kv), place)) => {
            visit(key_of(&kv), revision, place.map_or_else(|| Kv::Memory(kv.clone()), Kv::Disk))
        }
        Ok(_) => ControlFlow::Continue(()),
        Err(reason) => {
            found = Err(RecoverError::Record { table: Table::Mvcc, reason: reason.to_owned() });
            ControlFlow::Break(())
        }
    })?;
    found
}

/// The readable parts of a damaged checkpoint. Each part in here is intact.
#[derive(Debug, Default)]
pub struct Legible {
    /// The head, with the checkpoint's index and revision.
    pub(crate) head: Option<CheckpointHead>,
    /// All members; empty if one of the records is unreadable.
    pub(crate) members: Vec<MemberRecord>,
}

/// The cluster and member that the checkpoint belongs to.
pub(crate) fn identity(head: &CheckpointHead) -> Identity {
    Identity { cluster_id: head.cluster_id, member_id: head.member_id }
}

/// Reads the intact parts of a damaged checkpoint.
pub fn legible(dir: &Path) -> Legible {
    // Opening an empty directory would create a checkpoint there.
    if !fs::read_dir(dir).is_ok_and(|mut names| names.next().is_some()) {
        return Legible::default();
    }
    if let Ok(Some(tables)) = Tables::search(dir) {
        let members =
            decode_found(&tables, Table::Member).filter(|_| tables.is_complete(Table::Member));
        // An earlier head would not say how far the log must reach.
        let head = decode_found(&tables, Table::Head).next().filter(|_| tables.is_latest);
        return Legible { head, members: members.collect() };
    }
    let Ok(storage) = SledStorage::open(dir) else { return Legible::default() };
    let head = storage.get(Table::Head, HEAD).ok().flatten();
    Legible {
        head: head.and_then(|head| decode(Table::Head, head).ok()),
        members: decode_all(&storage, Table::Member).unwrap_or_default(),
    }
}

/// The valid records of a table of a damaged checkpoint.
pub(crate) fn decode_found<M: Message + Default>(
    tables: &Tables,
    table: Table,
) -> impl Iterator<Item = M> {
    tables.rows(table).filter_map(move |(_, value)| decode(table, value.clone()).ok())
}

/// Calls `visit` for all records of a table, until it fails.
fn for_each(
    storage: &dyn Storage,
    table: Table,
    mut visit: impl FnMut(&[u8], Bytes) -> Result<(), RecoverError>,
) -> Result<(), RecoverError> {
    let mut visited = Ok(());
    storage.scan(table, b"", b"", &mut |key, value| {
        visited = visit(key, value);
        if visited.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    visited
}

fn decode_all<M: Message + Default>(
    storage: &dyn Storage,
    table: Table,
) -> Result<Vec<M>, RecoverError> {
    let mut found = Vec::new();
    for_each(storage, table, |_, value| {
        found.push(decode(table, value)?);
        Ok(())
    })?;
    Ok(found)
}

/// Decodes a record, and refuses one with an unknown field.
pub(super) fn decode<M: Message + Default>(table: Table, value: Bytes) -> Result<M, RecoverError> {
    let stored_bytes = value.len();
    let record = M::decode(value)
        .map_err(|error| RecoverError::Record { table, reason: error.to_string() })?;
    // prost skips unknown fields, as `state::protocol::decode` explains.
    if record.encoded_len() < stored_bytes { Err(RecoverError::Later(table)) } else { Ok(record) }
}

#[cfg(test)]
mod tests;
