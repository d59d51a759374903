//! The raft log: stores entries and hard states on disk before the server acknowledges them.
//!
//! The server syncs all acknowledged data here first. Everything else that it stores can be rebuilt
//! from the log. One thread owns a [`Log`]. It appends the output of raft any number of times, and
//! then calls [`sync`](LogStore::sync) once: one write and one `fdatasync` make all waiting records
//! durable.
//!
//! ```text
//! append(Ready 7) append(Ready 8) append(Ready 9)   sync()
//! ───────────────────────────────────────────────►  pwrite(7 8 9) fdatasync   all durable
//! ```
//!
//! The caller keeps the newest entries in memory. Startup checks all records without keeping their entries
//! ([`Log::open_unread`]), and then reads the entries that it needs, one [`Span`] at a time. A span locates a run of
//! consecutive entries of one term on disk. After startup, the log is read only for a member that catches up
//! ([`LogStore::read_from`]). The log's *start* is the index and term just before its first entry.
//!
//! # On the disk
//!
//! The log is a chain of segment files. Each continues the previous one, and their numbers have no
//! gaps:
//!
//! ```text
//! …0004-…3e81.segment           …0005-…5a12.segment           …0006-…71c0.segment
//! sealed                        sealed                        current        …03.spare
//! ┌──────┬────┬───┬──────┐      ┌──────┬───┬─────┬───┐        ┌──────┬───┬─┐ ┌──────────┐
//! │header│rec │rec│rec   │      │header│rec│rec  │rec│        │header│rec│0│ │old data  │
//! └──────┴────┴───┴──────┘      └──────┴───┴─────┴───┘        └──────┴───┴─┘ └──────────┘
//!                        └── previous_end ┘
//! ```
//!
//! All numbers are little-endian. The **header** page contains the complete state at the start of
//! the segment, so the segment does not depend on earlier ones. In particular, a vote is still
//! known after the segment in which it was recorded is deleted:
//!
//! ```text
//! byte 0       8        12   16          24         32        40    48            56
//!      KVORUMLG│version │0   │cluster_id │member_id │sequence │salt │previous_end │next_index
//!      64    72    80      88           96          104         112     4092   4096
//!      term  │vote │commit │start.index │start.term │file_bytes │0 …  0│crc32c│
//! ```
//!
//! A **record** is one append, usually one raft `Ready`. It is either complete or absent:
//!
//! ```text
//! byte 0            4              8        16              20            24
//!      magic│flags  │payload_bytes │synced  │payload crc32c │header crc32c │payload …
//!
//! payload, each part if flagged:  term vote commit │ start.index start.term │
//!                                 count first_index { term kind context_bytes data_bytes context data }…
//!                                 zeros up to a multiple of 8
//! ```
//!
//! - The header's checksum covers the segment's random `salt`, its sequence number and the record's
//!   own offset. It also covers the payload's checksum, and so the payload. Files are reused
//!   without being erased. The checksum keeps old records in them from being read.
//! - `synced`: everything before this offset was on disk before this record was written. This
//!   distinguishes a torn write, which is removed, from damage, which is an error. See
//!   `log/recover.rs` for the exact rule.
//! - The last record is followed by 24 zero bytes, unless the file ends before that. In a sealed
//!   segment, the zeros are preceded by a header without payload and with a flag that means: a next
//!   segment exists.
//! - If a record's first entry index is not greater than the log's last index, its entries replace
//!   the log from that index on. This happens when a new leader overwrites the tail of an old one.
//!   A record with a start removes all entries up to that start. A record with the reset flag
//!   empties the log first, because a snapshot was installed.
//! - A batch is never split. If it is larger than a segment, the segment's file grows.
//!
//! # Order of operations
//!
//! ```text
//! roll      (current is synced to its end) → header written to a spare → synced → renamed to
//!           its name → directory synced → current; the previous one flagged → synced
//! truncate  record with the new start written → synced → segments entirely before it renamed to
//!           .spare or removed → directory synced → may be overwritten
//! open      lock → read → torn tail removed, or end rewritten → all segments and the directory
//!           synced → returned
//! ```
//!
//! # Invariants
//!
//! 1. Every later `open` returns the data that a successful `sync` covered, or fails.
//! 2. The data that `open` returns is synced. It is a prefix of the appended records.
//! 3. After a failed write or sync of records, every later one returns the same error. The log never retries, because
//!    the kernel forgets which pages a failed sync did not write. Reads are still attempted.
//! 4. The newest segment contains the last hard state and start, even if other segments are lost.
//! 5. Only one process can have a directory open.
//!
//! The log assumes that the disk writes a sector of 512 bytes completely or not at all. Without
//! fsync ([`Options::fsync`]), the log survives a killed process, but not a power failure.
//!
//! # Limits
//!
//! The log does not interpret raft data: terms and kinds are only numbers. The only thing it knows about the checkpoint
//! is how far the log must reach ([`Options::reaches`]). It does not limit the amount of unsynced data;
//! [`AppendReceipt::waiting_bytes`] reports it.
//!
//! A damaged log cannot be repaired from a peer, because it holds this member's votes. A member stops after a failed
//! write or sync.

mod dir;
mod disk;
#[cfg(test)]
mod faulty;
mod format;
mod guard;
mod memory;
mod open_segments;
mod recover;
mod replay;
pub(crate) mod salvage;
mod spans;
mod spares;
#[cfg(test)]
mod tests;
mod with_faults;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::error::advice::{RESTORE, re_add};
pub use disk::Log;
#[cfg(test)]
pub(crate) use faulty::{Fault, FaultyLog};
pub(crate) use memory::{MemoryDisk, MemoryLog};
pub(crate) use open_segments::{OpenSegment, OpenSegments};
pub(crate) use spans::Span;
pub use with_faults::LogWithFaults;

/// Default for [`Options::segment_bytes`].
pub(crate) const SEGMENT_BYTES_DEFAULT: u64 = 64 << 20;

/// The start of the log in a new cluster. It is not an entry: it stands for the initial members,
/// which each of them knows from its configuration. A member that joins later starts with an empty
/// log at (0, 0). Its log does not have this start, so it receives a snapshot that contains the
/// members.
pub const BOOTSTRAP: LogId = LogId { index: 1, term: 1 };

/// The durable state of raft. All zero in a log that was never written to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HardState {
    /// The current term of this member.
    pub term: u64,
    /// The candidate that this member voted for in that term, or 0.
    pub vote: u64,
    /// The commit index known to this member.
    pub commit: u64,
}

impl HardState {
    /// The initial hard state of a log that starts at `start`.
    pub fn of_start(start: LogId) -> HardState {
        HardState { term: start.term, vote: 0, commit: start.index }
    }
}

/// The index and term that identify an entry. If it is the start of the log, the checkpoint contains everything up to
/// and including `index`. (0, 0) is before the first entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogId {
    /// Index of an entry.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
}

/// One entry of the raft log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// Position in the log. The first index is 1.
    pub index: u64,
    /// Term of the leader that proposed it.
    pub term: u64,
    /// raft's entry type, as a number.
    pub kind: u8,
    /// The proposed data.
    pub data: Bytes,
    /// Additional data of the proposal.
    pub context: Bytes,
}

/// The cluster and member that own the log. Set when the log is created, and never changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Identity {
    /// The cluster's id.
    pub cluster_id: u64,
    /// The member's id.
    pub member_id: u64,
}

/// How to open a [`Log`].
#[derive(Debug, Clone)]
pub struct Options {
    /// The log's directory. It is created with mode 0700 if it does not exist.
    pub dir: PathBuf,
    /// Size of a segment file in bytes, limited to between 8 KiB and 1 PiB, and rounded up to pages
    /// of 4096 bytes. On a small disk, segments are smaller. The value can change between starts.
    /// See `SEGMENT_BYTES_DEFAULT`.
    pub segment_bytes: u64,
    /// Whether to sync writes. Without syncs, a power failure loses acknowledged writes, and the
    /// log may fail to open.
    pub fsync: bool,
    /// The identity of a new log. An existing log keeps its own.
    pub identity: Identity,
    /// The log is known to have contained a synced entry with this index, because the checkpoint
    /// contains it. A log that ends earlier is damaged, even if it looks as if only the last write
    /// was torn. 0 if there never was such a checkpoint; `REACHES_UNKNOWN` if it cannot be read.
    pub reaches: u64,
}

/// Value of [`Options::reaches`] if the checkpoint cannot be read. Then a torn last write cannot be
/// distinguished from an acknowledged one that was damaged later, so damage is assumed.
pub(crate) const REACHES_UNKNOWN: u64 = u64::MAX;

/// The content of a log when it was opened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// The owner of the log. It may differ from the one that the caller expected.
    pub(crate) identity: Identity,
    /// The last hard state.
    pub hard_state: HardState,
    /// The log contains only entries after this log ID.
    pub start: LogId,
    /// The entries after `start` that are only on disk, without gaps.
    pub(crate) unread: Vec<Span>,
    /// The entries after `unread`, which are in memory, without gaps.
    pub entries: Vec<Entry>,
    /// A description of the torn write that was removed from the end. That write was in progress when the process or
    /// the machine stopped. The log has already written a warning about it.
    pub repaired: Option<String>,
}

impl Recovered {
    /// The last entry, or the start if there is none.
    pub(crate) fn last(&self) -> LogId {
        let read = self.entries.last().map(|entry| LogId { index: entry.index, term: entry.term });
        read.or(self.unread.last().map(|span| span.last)).unwrap_or(self.start)
    }

    /// Index of the last entry, or of the start if there is none.
    pub(crate) fn last_index(&self) -> u64 {
        self.last().index
    }

    /// The term of the entry or the start at `index`, if the log has it.
    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        if index == self.start.index {
            return Some(self.start.term);
        }
        term_at(&self.unread, &self.entries, index)
    }

    /// Whether the log contains anything except the start of a new cluster.
    pub(crate) fn was_written_to(&self) -> bool {
        !self.is_empty_at(LogId::default()) && !self.is_empty_at(BOOTSTRAP)
    }

    /// Whether the log begins at `start`, and has neither an entry nor a vote.
    pub(crate) fn is_empty_at(&self, start: LogId) -> bool {
        self.start == start && self.hard_state == HardState::of_start(start) && self.last() == start
    }
}

/// The term of the entry at `index`, if it is in `unread` or in `entries`.
pub(crate) fn term_at(unread: &[Span], entries: &[Entry], index: u64) -> Option<u64> {
    let span = unread.iter().find(|span| (span.first_index..=span.last.index).contains(&index));
    if let Some(span) = span {
        return Some(span.last.term);
    }
    entries.iter().find(|entry| entry.index == index).map(|entry| entry.term)
}

/// Reads the tail of the log into memory. Takes spans from the end of `unread` as long as `wanted` accepts them, and
/// prepends their entries to `entries`.
pub(crate) fn read_tail(
    log: &dyn LogStore,
    unread: &mut Vec<Span>,
    entries: &mut Vec<Entry>,
    mut wanted: impl FnMut(&Span) -> bool,
) -> Result<(), LogError> {
    let count = unread.iter().rev().take_while(|span| wanted(span)).count();
    let mut read = Vec::new();
    for span in unread.drain(unread.len() - count..) {
        read.extend(log.read(&span)?);
    }
    read.append(entries);
    *entries = read;
    Ok(())
}

/// The state of the log after an [`append`](LogStore::append).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AppendReceipt {
    /// Index of the log's last entry including this append, or of its start if it has none.
    pub(crate) last_index: u64,
    /// Size of all data that waits for the next [`sync`](LogStore::sync), in bytes.
    pub(crate) waiting_bytes: u64,
}

/// The result of a [`sync`](LogStore::sync). All zero if nothing was waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SyncStats {
    /// Number of bytes written.
    pub(crate) bytes: u64,
    /// Duration of the write, including the creation of a new segment if necessary.
    pub(crate) write_duration: Duration,
    /// Duration of the fsync.
    pub(crate) fsync_duration: Duration,
}

/// A raft log, on disk or simulated.
///
/// After the disk has failed a write or sync, every method that writes returns that error. Reads are still attempted. A
/// failed read or a [`LogError::Misuse`] does not affect later calls.
pub trait LogStore: Send {
    /// Adds `entries` and `hard_state` (`None`: unchanged) as one record, in memory.
    ///
    /// The entries must be consecutive, start after the log's start, and leave no gap. They replace
    /// existing entries from the first one's index on. Nothing is durable until
    /// [`sync`](Self::sync) returns. A record survives completely or not at all.
    fn append(
        &mut self,
        entries: &[Entry],
        hard_state: Option<HardState>,
    ) -> Result<AppendReceipt, LogError>;

    /// Makes all appended records durable with one write and one sync. Blocks.
    fn sync(&mut self) -> Result<SyncStats, LogError>;

    /// Whether a [`sync`](Self::sync) only copies bytes to memory, and never waits.
    fn is_quick(&self) -> bool {
        false
    }

    /// Removes everything up to and including `to`, which must be an index in the log. Does nothing if it was already
    /// removed. Otherwise, the removal and all earlier appends are durable on return. Blocks.
    fn truncate_prefix(&mut self, to: LogId) -> Result<(), LogError>;

    /// Replaces the whole log with a snapshot that ends at `start`. The log is then empty and
    /// continues after `start`. Durable on return. Blocks.
    fn install(&mut self, start: LogId, hard_state: HardState) -> Result<(), LogError>;

    /// Reads the entries of a span of [`Recovered::unread`], which must still be in the log. Blocks.
    fn read(&self, span: &Span) -> Result<Vec<Entry>, LogError> {
        Err(LogError::absent(span.first_index))
    }

    /// Reads the synced entry at `index`, and the following entries that need no further read. Blocks.
    fn read_from(&self, index: u64) -> Result<Vec<Entry>, LogError> {
        Err(LogError::absent(index))
    }

    /// The list of the log's files, which the log keeps up to date. Empty if it is not on disk.
    fn open_segments(&self) -> OpenSegments {
        OpenSegments::default()
    }

    /// Writes proof that the last sync succeeded, if there is none yet. The proof distinguishes
    /// damage to the last write from a torn write. Call this when no writes are expected for a
    /// while. The proof itself is not synced: it survives the end of the process at once, and a
    /// power failure soon after. Optional.
    fn attest(&mut self) -> Result<(), LogError> {
        Ok(())
    }

    /// Ends an orderly shutdown: syncs, and writes proof that everything was synced. The proof
    /// distinguishes damage to the last write from a torn write. Optional.
    fn close(&mut self) -> Result<(), LogError> {
        self.sync().map(drop)
    }
}

/// Why a log cannot be opened, or not written to any more.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// Another process has the directory open.
    #[error(
        "raft log {}: another process has it open; stop that process, or give this member its own \
         --data-dir (or --wal-dir)", dir.display()
    )]
    Locked {
        /// The log's directory.
        dir: PathBuf,
    },
    /// Data on disk is not what was written.
    #[error(
        "raft log {} is damaged at byte {offset}: {what}. Starting would silently lose \
         acknowledged writes. Restore an intact copy of the file. If there is none, {}; or, if it is the \
         only member, {RESTORE}", file.display(), re_add(0)
    )]
    Damaged {
        /// The segment file.
        file: PathBuf,
        /// Offset of the first wrong byte, or of the record that contains it.
        offset: u64,
        /// A description of the damage.
        what: String,
    },
    /// A segment is missing whose entries are not in the other segments.
    #[error(
        "raft log {}: segment {sequence:016x}-* or an earlier one is missing. Restore it. If it \
         is lost, {}; or, if it is the only member, {RESTORE}", dir.display(), re_add(0)
    )]
    Missing {
        /// The log's directory.
        dir: PathBuf,
        /// Sequence number of the last segment that is missing.
        sequence: u64,
    },
    /// Two segments have the same sequence number.
    #[error(
        "raft log: {} and {} have the same number, so files of different times or members were copied \
         into one directory. Keep only the files of one copy of the data directory",
        files[0].display(), files[1].display()
    )]
    Duplicate {
        /// The two files.
        files: [PathBuf; 2],
    },
    /// A version with another format wrote the segment.
    #[error(
        "raft log {} has format {version}, but this version of kvorum supports only format \
         {known}: start the version that wrote it. To go back to this version, save a snapshot \
         with the other one (`kvorum snapshot save`) and restore it with this one into a new \
         --data-dir (`kvorum snapshot restore`), for all members", file.display()
    )]
    Format {
        /// The segment file.
        file: PathBuf,
        /// The format version of the file.
        version: u32,
        /// The format that this version reads and writes.
        known: u32,
    },
    /// The file system is full, or a quota is exceeded.
    #[error(
        "raft log {}: no space left on the disk. Free space on its file system, or move the log to \
         a larger one (--wal-dir), and start the member again. No acknowledged write is lost",
        file.display()
    )]
    NoSpace {
        /// The file being written.
        file: PathBuf,
    },
    /// An I/O error.
    #[error(
        "raft log: cannot {action} {}: {source}. Check the disk, and the owner and mode of the \
         directory, then start the member again", path.display()
    )]
    Io {
        /// The failed operation, starting with a verb.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error from the operating system.
        source: Arc<io::Error>,
    },
    /// The caller used the log incorrectly. Nothing was changed, and the log can still be used.
    #[error("raft log: {0}")]
    Misuse(String),
}

impl LogError {
    fn absent(index: u64) -> LogError {
        LogError::Misuse(format!("entry {index} is not on disk"))
    }

    fn io(action: &'static str, path: &Path, error: io::Error) -> LogError {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                LogError::NoSpace { file: path.to_owned() }
            }
            _ => LogError::Io { action, path: path.to_owned(), source: Arc::new(error) },
        }
    }
}
