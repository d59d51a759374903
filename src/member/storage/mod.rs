//! Checkpoint storage: keeps the state on disk, behind a small trait.
//!
//! A write is durable for clients as soon as it is in the log. The checkpoint saves a restart from
//! replaying the whole log: from time to time, the changes of the state are written here in batches
//! and synced. After that, the log can drop the entries that led to them.
//!
//! ```text
//! write(batch) write(batch) write(batch) sync()  write(batch) ── power failure
//! └──────── survive, each batch complete ─────┘  └ survives completely, or not at all
//! ```
//!
//! A record is a value, stored under a [`Table`] and a key. [`Storage`] has three implementations.
//! The same test suite checks that they behave the same:
//!
//! - [`SledStorage`] keeps records on disk, with sled 0.34.7.
//! - [`MemoryStorage`] keeps them in a map.
//! - `FaultyStorage` keeps them on a simulated disk for tests. On demand, it fails or loses unsynced
//!   data.
//!
//! Reads see all earlier writes, synced or not. There is only one writer. This module starts no
//! threads of its own, but sled does. All calls block.

pub(crate) mod failpoint;
#[cfg(test)]
mod faulty;
mod generations;
mod layout;
mod memory;
pub mod received_snapshot;
mod record;
mod record_file;
mod sled_storage;
pub mod snapshot_stream;
mod sync_count;
mod version_file;
mod version_value;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::invariant::Must as _;
use crate::values::{KvFile, Place, ReadError};

#[cfg(test)]
pub(crate) use faulty::FaultyDisk;
#[cfg(test)]
pub(crate) use faulty::{APPENDS_TO_LEFTOVERS, COUNTS_LEFTOVERS, FORGETS_READERS};
pub(crate) use generations::MemoryGenerations;
pub use generations::{DiskGenerations, Generations};
pub use layout::{Layout, SledLimit};
pub(crate) use layout::{Usage, counted_bytes};
pub use memory::MemoryStorage;
pub use sled_storage::SledStorage;
pub(crate) use sled_storage::salvage::Tables;
use version_file::VersionFile;
pub(crate) use version_file::salvage::Found;
pub use version_value::VersionValue;

/// Maximum number of changes that a batch should hold, if it need not be atomic. While sled applies a batch, the
/// checkpoints of all other servers in the process wait.
pub(crate) const BATCH_MAX_CHANGES: usize = 200;
/// Maximum size of keys and values that a batch should hold, in bytes.
pub(crate) const BATCH_MAX_BYTES: usize = 1 << 20;
/// Maximum length of a key in bytes.
pub(crate) const KEY_MAX_BYTES: usize = 4096;
/// The number of bytes before the `KeyValue` in a value of [`Table::Mvcc`].
const VERSION_FLAGS_BYTES: usize = 1;

/// The type of a record. The numbers are part of the disk format: never change or reuse one. (The
/// storage itself uses 0, 254 and 255.)
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Table {
    /// The position of the checkpoint: applied index and term, revisions, ConfState.
    Head = 1,
    /// Versions and tombstones by revision.
    Mvcc = 2,
    /// Leases by id.
    Lease = 3,
    /// Members by id.
    Member = 4,
    /// IDs of removed members, which must not be used again.
    RemovedMember = 5,
    /// Alarms by member and kind.
    Alarm = 6,
    /// Whether authentication is on, and its revision.
    Auth = 7,
    /// Users by name.
    User = 8,
    /// Roles by name.
    Role = 9,
}

impl Table {
    /// All tables.
    pub(crate) const ALL: [Table; 9] = {
        use Table::{Alarm, Auth, Head, Lease, Member, Mvcc, RemovedMember, Role, User};
        [Head, Mvcc, Lease, Member, RemovedMember, Alarm, Auth, User, Role]
    };

    /// The table with this number, if it exists.
    fn of_number(number: u8) -> Option<Table> {
        Table::ALL.into_iter().find(|table| *table as u8 == number)
    }
}

/// Changes that are made atomically. If a key is changed more than once, the last change wins.
///
/// The size of a batch is not limited. The caller checks [`Batch::is_full`] and then starts another
/// batch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Batch {
    changes: BTreeMap<(Table, Bytes), Option<Bytes>>,
    size_bytes: usize,
}

impl Batch {
    /// Creates an empty batch.
    pub fn new() -> Batch {
        Batch::default()
    }

    /// Sets the value of a key.
    pub fn put(&mut self, table: Table, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.change(table, key.into(), Some(value.into()));
    }

    /// Removes a key. It need not exist.
    pub(crate) fn delete(&mut self, table: Table, key: impl Into<Bytes>) {
        self.change(table, key.into(), None);
    }

    /// Whether the caller should write this batch and start another: it has [`BATCH_MAX_CHANGES`]
    /// or [`BATCH_MAX_BYTES`].
    pub(crate) fn is_full(&self) -> bool {
        self.changes.len() >= BATCH_MAX_CHANGES || self.size_bytes >= BATCH_MAX_BYTES
    }

    fn change(&mut self, table: Table, key: Bytes, value: Option<Bytes>) {
        let value_bytes = value.as_ref().map_or(0, Bytes::len);
        let key_bytes = key.len();
        let replaced_bytes = match self.changes.entry((table, key)) {
            Entry::Vacant(entry) => {
                entry.insert(value);
                self.size_bytes += key_bytes;
                0
            }
            Entry::Occupied(mut entry) => entry.insert(value).map_or(0, |old| old.len()),
        };
        self.size_bytes = (self.size_bytes + value_bytes)
            .checked_sub(replaced_bytes)
            .must("a batch counts all its values");
    }

    /// Checks that no key is too long, and that no version changes.
    fn check(&self) -> Result<(), StorageError> {
        self.changes.keys().try_for_each(|(table, key)| match (*table, key.len()) {
            (Table::Mvcc, _) => Err(StorageError::VersionOrder),
            (table, len) if len > KEY_MAX_BYTES => Err(StorageError::KeyTooLong { table, len }),
            _ => Ok(()),
        })
    }
}

/// The records of [`Storage::append_versions_at`] in the order of their keys, which must follow `last`.
fn in_order(
    records: &mut dyn Iterator<Item = (Bytes, VersionValue)>,
    order: Order,
    mut last: Option<Bytes>,
) -> impl Iterator<Item = Result<(Bytes, VersionValue), StorageError>> {
    let mut run = Vec::new();
    if order == Order::Run {
        run.extend(&mut *records);
        run.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
    }
    let rest = (order == Order::Revisions).then_some(records).into_iter().flatten();
    run.into_iter().chain(rest).map(move |(key, value)| match last.replace(key.clone()) {
        Some(last) if key <= last => Err(StorageError::VersionOrder),
        _ => Ok((key, value)),
    })
}

/// Receives the records of a scan. `Break` ends the scan.
pub(crate) type Visit<'a> = dyn FnMut(&[u8], Bytes) -> ControlFlow<()> + 'a;

/// Receives the records of [`Storage::scan_versions`]: the key, the value, and the place of its
/// `KeyValue` if that is in a file. With a place, the `KeyValue` may lack the field `value`, and may be a
/// slice of a larger buffer. `Break` ends the scan.
pub(crate) type VisitVersion<'a> = dyn FnMut(&[u8], Bytes, Option<Place>) -> ControlFlow<()> + 'a;
/// Receives the place of each `KeyValue` that [`Storage::append_versions_at`] writes.
pub(crate) type Placed<'a> = dyn FnMut(Place) + 'a;

/// The order of the records that [`Storage::append_versions_at`] gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// That of their keys, which are revisions.
    Revisions,
    /// Any order, which the version file keeps. The records are one run: see [`crate::values::RUN_BYTES`].
    Run,
}

/// How much an append may delay the raft log, whose syncs wait for those of other files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Pace {
    /// It syncs very small parts, and so takes longer.
    Gentle,
    /// It syncs small parts.
    #[default]
    Usual,
    /// It runs as fast as it can, and needs a few more MiB of memory. For times in which no client writes.
    Full,
}

/// Stores records. See the module documentation.
///
/// After a failed write or sync, the state of the written data is unknown and every further call
/// may fail. Drop the storage and open it again, or give up.
pub trait Storage: Send {
    /// Applies all changes of a batch, or none. They are visible at once. They are durable after
    /// the next [`Storage::sync`], or earlier.
    ///
    /// # Errors
    /// `KeyTooLong`, or `VersionOrder` for a change of [`Table::Mvcc`], before anything is changed; otherwise an
    /// I/O error or damage.
    fn write(&mut self, batch: Batch) -> Result<(), StorageError>;

    /// Where its versions are, and how much they count.
    fn usage(&self) -> Usage {
        Usage::default()
    }

    /// Makes further versions go to the version file.
    fn overflow(&mut self) {}

    /// Appends records to [`Table::Mvcc`], which never change. Their keys must be in order and
    /// greater than all existing ones. The iterator may be slow. They may become visible only with the next
    /// batch. They survive a crash only together with that batch.
    ///
    /// # Errors
    /// An I/O error; `VersionOrder` if the keys are not in order.
    fn append_versions(
        &mut self,
        records: &mut dyn Iterator<Item = (Bytes, VersionValue)>,
    ) -> Result<(), StorageError> {
        self.append_versions_at(records, Order::Revisions, &mut drop)
    }

    /// Like [`Storage::append_versions`]. Calls `placed` for each record, in key order, if the storage
    /// keeps versions in a file.
    ///
    /// # Errors
    /// As for [`Storage::append_versions`].
    fn append_versions_at(
        &mut self,
        records: &mut dyn Iterator<Item = (Bytes, VersionValue)>,
        order: Order,
        placed: &mut Placed<'_>,
    ) -> Result<(), StorageError>;

    /// Like [`Storage::append_versions`] with all records of `file`, for a storage without versions. It
    /// shares the file instead of copying it. Returns `false` if that is not possible.
    ///
    /// # Errors
    /// An I/O error.
    fn link_versions(&mut self, _file: &VersionFile) -> Result<bool, StorageError> {
        Ok(false)
    }

    /// Sets the pace of the following appends.
    fn set_pace(&mut self, _pace: Pace) {}

    /// Visits all records of [`Table::Mvcc`] in key order.
    ///
    /// # Errors
    /// As for [`Storage::scan`].
    fn scan_versions(&self, visit: &mut VisitVersion<'_>) -> Result<(), StorageError> {
        self.scan(Table::Mvcc, b"", b"", &mut |key, value| visit(key, value, None))
    }

    /// The file from which the values of versions are read, if there is one. Also after a failure.
    fn kv_file(&self) -> Option<Arc<KvFile>> {
        None
    }

    /// Continues to use the [`Storage::kv_file`] that this checkpoint had before it was opened again.
    /// All places in a file must share one: it counts the readers, and collects their errors.
    fn keep_kv_file(&mut self, _earlier: Option<Arc<KvFile>>) {}

    /// The last key in [`Table::Mvcc`].
    fn last_version(&self) -> Option<Bytes>;

    /// Makes all earlier writes durable, so that they survive a power failure.
    ///
    /// # Errors
    /// An I/O error. Never retry: the disk may have dropped the data that it could not write, and
    /// would then report success.
    fn sync(&mut self) -> Result<(), StorageError>;

    /// Returns the value of a key.
    ///
    /// # Errors
    /// `Damaged` if the stored value is not what was written.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// Visits the records of a table with `from <= key < to`, in key order. An empty `to` means the
    /// end of the table.
    ///
    /// # Errors
    /// `Damaged` if a record is not what was written, or if a complete scan of the whole table
    /// finds a different number of records than were written.
    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError>;

    /// After a failure: whether all synced data is certainly still there, so that the storage can
    /// be dropped, opened again and used. Otherwise the kernel may have lost pages that it still
    /// shows as intact, and only a new copy can be trusted.
    fn may_be_reopened(&mut self) -> bool;

    /// About the disk space that its versions take, or would take, in the version file, in bytes.
    fn size_compressed(&self) -> Result<u64, StorageError>;

    /// The size that the checkpoint would have without compression, the index and sled's copies of versions. It can be
    /// compared with the size of the records, and with the quota.
    fn size_uncompressed(&self) -> Result<u64, StorageError> {
        self.size_compressed()
    }

    /// Whether the checkpoint takes writes. If not, the start has found that it would lose them, or a
    /// call has failed.
    fn is_usable(&self) -> bool {
        true
    }

    /// The directory, if the values of some versions may be damaged although [`Storage::scan_versions`]
    /// succeeds. If no other member has them (`is_only_copy`), all are checked.
    fn suspect(&self, _is_only_copy: bool) -> Option<&Path> {
        None
    }

    /// Whether the checkpoint should be rewritten, because it has an earlier format or no index.
    fn is_outdated(&self) -> bool {
        false
    }

    /// Checks some of the versions that the start did not read. Returns whether more are left.
    ///
    /// # Errors
    /// They are damaged, or another reader has found damage. Each is reported once.
    fn verify_some(&mut self) -> Result<bool, ReadError> {
        Ok(false)
    }
}

impl StorageError {
    /// Adds the directory and the failed operation to an error of the operating system.
    pub(crate) fn io(dir: &Path, action: &'static str, source: io::Error) -> StorageError {
        StorageError::Io { dir: dir.to_owned(), action, source }
    }

    /// Whether the data on disk is not what was written, or incomplete. A restart would find the
    /// same error.
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            StorageError::Damaged { .. }
                | StorageError::CurrentDamaged { .. }
                | StorageError::Foreign { .. }
        )
    }

    /// Whether the disk is full. The operation may succeed once there is free space.
    pub fn is_full(&self) -> bool {
        let StorageError::Io { source, .. } = self else { return false };
        matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }
}

/// Why the checkpoint could not be opened, read or written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// Another server has the checkpoint open, in this process or another.
    #[error(
        "database {} is in use by another server: stop that server, or give this member its own \
         --data-dir", .dir.display()
    )]
    Locked {
        /// The checkpoint's directory.
        dir: PathBuf,
    },
    /// The data is not what was written.
    #[error(
        "database {} is damaged ({detail}): do not delete it, and check the disk", .dir.display()
    )]
    Damaged {
        /// The checkpoint's directory.
        dir: PathBuf,
        /// The damaged part, and what is wrong with it.
        detail: String,
    },
    /// The file that names the current checkpoint is not what was written.
    #[error(
        "database {} is damaged (its file CURRENT does not name a database): do not delete it, \
         and check the disk", .dir.display()
    )]
    CurrentDamaged {
        /// The directory that contains the file.
        dir: PathBuf,
    },
    /// The directory contains something else.
    #[error(
        "{} is not a kvorum database ({detail}): choose another --data-dir",
        .dir.display()
    )]
    Foreign {
        /// The directory.
        dir: PathBuf,
        /// What was found.
        detail: String,
    },
    /// A newer version of kvorum wrote it.
    #[error(
        "{} has format {found}, but this version of kvorum supports only formats up to {known}: \
         start the version that wrote it, or a newer one. To go back to this version, save a \
         snapshot with the newer one (`kvorum snapshot save`) and restore it with this one into a \
         new --data-dir (`kvorum snapshot restore`), for all members", .dir.display()
    )]
    NewerFormat {
        /// The checkpoint's directory, or the file with the format of the whole data directory.
        dir: PathBuf,
        /// The format that was found.
        found: u32,
        /// The newest format that this version supports.
        known: u32,
    },
    /// An I/O error.
    #[error(
        "database {}: cannot {action}: {source}. Free or repair the disk, then start the \
         member again. The log still holds the changes missing in the database", .dir.display()
    )]
    Io {
        /// The checkpoint's directory.
        dir: PathBuf,
        /// The failed operation, starting with a verb.
        action: &'static str,
        /// The error from the operating system.
        source: io::Error,
    },
    /// An earlier call failed, so the storage cannot be used any more.
    #[error("database {}: not available after an earlier error; fix its cause, and restart the server", .dir.display())]
    Failed {
        /// The checkpoint's directory.
        dir: PathBuf,
    },
    /// A version that a new checkpoint needs cannot be read from the current one.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A version was changed, or not added in the order of revisions.
    #[error("key revisions in the database must be added in order, and cannot be changed")]
    VersionOrder,
    /// A key is longer than `KEY_MAX_BYTES`.
    #[error("a key in table {table:?} has {len} bytes; the maximum is {KEY_MAX_BYTES}")]
    KeyTooLong {
        /// The key's table.
        table: Table,
        /// The key's length.
        len: usize,
    },
}

#[cfg(test)]
mod tests;
