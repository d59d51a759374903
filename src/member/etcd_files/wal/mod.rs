//! Reads etcd's write-ahead log: its member and cluster, and the entries missing in the database.
//!
//! ```text
//! <sequence>-<index>.wal     frame: length u64; its top byte is 0x80 | padding, or 0
//! ┌─────┬──────┬───────┬───      record: type, crc, data (walpb.Record), and padding to 8 bytes
//! │ crc │ meta │ entry │ …     types: 1 metadata, 2 entry, 3 state, 4 crc, 5 snapshot
//! └─────┴──────┴───────┴───   zeros up to the preallocated size
//! ```
//!
//! Checksums are CRC-32C, and each continues the one before. A file begins with a record that has
//! the last checksum of the previous file. The files are read in order. Only entries that change
//! data and are not yet in the database are kept ([`Wal::unapplied`]): etcd commits its database
//! every 100 ms, so after a kill the database lacks the last entries.
//!
//! The newest file may end with an incomplete record, which etcd has not acknowledged. An
//! incomplete record anywhere else is damage.

mod entry;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io::{self, BufReader, Read as _};
use std::path::{Path, PathBuf};

use prost::Message as _;

pub(crate) use self::entry::Change;
use self::entry::{RaftEntry, change, founder};
use crate::pb::kvorumpb::MemberRecord;

/// The extension of the log files.
const SUFFIX: &str = ".wal";
/// etcd preallocates this size for a log file. A smaller file was truncated.
const SET_ASIDE_BYTES: u64 = 64_000_000;
/// Size limit of a record, in bytes. etcd writes no record larger than a request.
const RECORD_BYTES_MAX: u64 = 1 << 30;
/// Size limit of the entries missing in the database, in bytes. A log with more is refused.
const UNAPPLIED_BYTES_MAX: usize = 1 << 30;
/// A disk writes a sector of this size completely or not at all.
const SECTOR_BYTES: usize = 512;

const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const STATE: i64 = 3;
const CRC: i64 = 4;
const SNAPSHOT: i64 = 5;

/// The contents of etcd's log.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Wal {
    /// The ID of the member.
    pub(crate) member_id: u64,
    /// The ID of its cluster.
    pub(crate) cluster_id: u64,
    /// The highest term of the member.
    pub(crate) term: u64,
    /// The index of the last entry or snapshot.
    pub(crate) last_index: u64,
    /// The last commit index in the log.
    pub(crate) commit: u64,
    /// The index of the newest valid snapshot. A database with a lower applied index is older than
    /// the log, which may lack the entries in between.
    pub(crate) snapshot_index: u64,
    /// The entries that change data and are missing in the database, in order. Entries that add the
    /// founders are left out.
    pub unapplied: Vec<Unapplied>,
    /// The initial members, if the log still has their entries. The entry at index 1 adds the first
    /// member, and so on.
    pub founders: Vec<MemberRecord>,
    /// The log holds no other entries. So no client has written, and the logs of the other members
    /// are the same.
    pub(crate) has_only_founders: bool,
}

/// An entry that changes data.
#[derive(Debug, Clone, PartialEq)]
pub struct Unapplied {
    /// Its index.
    pub(crate) index: u64,
    /// Its term.
    pub(crate) term: u64,
    /// The change.
    pub(crate) change: Change,
}

/// Why a log cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// A file or directory cannot be read.
    #[error("cannot read {}: {error}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The directory has no log files.
    #[error("etcd's write-ahead log is missing: {} has no *{SUFFIX}; correct --wal-dir", .0.display())]
    Missing(PathBuf),
    /// A file in the middle of the log is missing.
    #[error("etcd's write-ahead log is incomplete: the file before {} is missing; restore it from \
             a backup", .0.display())]
    Gap(PathBuf),
    /// The entries missing in the database are too large for memory.
    #[error(
        "etcd's write-ahead log {} has more than {} MiB of entries that are missing in its \
         database: start etcd once and stop it with SIGTERM", path.display(), UNAPPLIED_BYTES_MAX >> 20
    )]
    TooMuch {
        /// The file.
        path: PathBuf,
    },
    /// A file is damaged.
    #[error(
        "etcd's write-ahead log {} is damaged at byte {offset}: {problem}. Restore etcd's data \
         from a backup, or restore a snapshot", path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The position in the file.
        offset: u64,
        /// The problem at this position.
        problem: &'static str,
    },
}

#[derive(Clone, PartialEq, prost::Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "vec", optional, tag = "3")]
    data: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Metadata {
    #[prost(uint64, tag = "1")]
    node_id: u64,
    #[prost(uint64, tag = "2")]
    cluster_id: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RaftState {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "3")]
    commit: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RaftSnapshot {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

/// Returns the log files with their sequence numbers, in order.
///
/// # Errors
/// [`WalError::Io`].
pub(crate) fn files(dir: &Path) -> Result<Vec<(u64, PathBuf)>, WalError> {
    let failed = |error| WalError::Io { path: dir.to_owned(), error };
    let mut found = Vec::new();
    for path in crate::os::files::entries(dir).map_err(failed)? {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let sequence = name.strip_suffix(SUFFIX).and_then(|name| name.split_once('-'));
        let number = sequence.and_then(|(number, _)| u64::from_str_radix(number, 16).ok());
        if let Some(number) = number {
            found.push((number, path));
        }
    }
    found.sort_unstable();
    Ok(found)
}

/// Reads a log. `applied` is the last index that the database has applied.
///
/// # Errors
/// [`WalError`].
pub fn read(dir: &Path, applied: u64) -> Result<Wal, WalError> {
    let files = files(dir)?;
    let mut reading = Reading { applied, ..Reading::default() };
    let mut before: Option<u64> = None;
    let newest = files.last().map(|(sequence, _)| *sequence);
    for (sequence, path) in files {
        if before.is_some_and(|before| before + 1 != sequence) {
            return Err(WalError::Gap(path));
        }
        before = Some(sequence);
        reading.file(&path, newest == Some(sequence))?;
    }
    if !reading.has_metadata {
        return Err(WalError::Missing(dir.to_owned()));
    }
    let Reading { mut wal, has_others, snapshots, .. } = reading;
    // As in etcd: a snapshot after the commit index is incomplete.
    wal.snapshot_index =
        snapshots.into_iter().filter(|index| *index <= wal.commit).max().unwrap_or(0);
    let founders = wal.founders.len() as u64;
    wal.has_only_founders = !has_others && founders > 0 && founders == wal.last_index;
    Ok(wal)
}

#[derive(Default)]
struct Reading {
    applied: u64,
    wal: Wal,
    crc: u32,
    has_metadata: bool,
    unapplied_bytes: usize,
    /// There are entries other than those that add the initial members.
    has_others: bool,
    snapshots: Vec<u64>,
}

impl Reading {
    fn file(&mut self, path: &Path, is_newest: bool) -> Result<(), WalError> {
        let failed = |error| WalError::Io { path: path.to_owned(), error };
        let file = File::open(path).map_err(failed)?;
        let len = file.metadata().map_err(failed)?.len();
        let mut file = BufReader::with_capacity(1 << 20, file);
        let mut offset = 0;
        while len - offset >= 8 {
            let damaged = |problem| WalError::Damaged { path: path.to_owned(), offset, problem };
            let mut field = [0; 8];
            file.read_exact(&mut field).map_err(failed)?;
            let field = i64::from_le_bytes(field);
            if field == 0 {
                // The rest of the file is preallocated and not written yet.
                return Ok(());
            }
            // The lower 56 bits are the length. The lower three bits of the top byte are the
            // padding.
            let record_bytes = field.cast_unsigned() & ((1 << 56) - 1);
            let padding_bytes = if field < 0 { field.cast_unsigned() >> 56 & 7 } else { 0 };
            let frame_bytes = record_bytes + padding_bytes;
            if record_bytes > RECORD_BYTES_MAX || frame_bytes > len - offset - 8 {
                // The end of a truncated file. In a file of the full preallocated size, not even an
                // interrupted write can cause this.
                if is_newest && len < SET_ASIDE_BYTES {
                    return Ok(());
                }
                return Err(damaged("a record is longer than the file"));
            }
            // The checks above limit this to the size of the file.
            let mut frame = vec![0; usize::try_from(frame_bytes).unwrap_or_default()];
            file.read_exact(&mut frame).map_err(failed)?;
            let record = frame.get(..usize::try_from(record_bytes).unwrap_or_default());
            let record = Record::decode(record.unwrap_or_default()).ok();
            if let Err(problem) = record.ok_or("invalid record").and_then(|it| self.record(&it)) {
                if is_newest && is_torn(offset + 8, &frame) {
                    return Ok(());
                }
                return Err(damaged(problem));
            }
            if self.unapplied_bytes > UNAPPLIED_BYTES_MAX {
                return Err(WalError::TooMuch { path: path.to_owned() });
            }
            offset += 8 + frame_bytes;
        }
        Ok(())
    }

    fn record(&mut self, record: &Record) -> Result<(), &'static str> {
        let data = record.data.as_deref().unwrap_or_default();
        if record.kind == CRC {
            if self.crc != 0 && self.crc != record.crc {
                return Err("its checksum does not continue that of the previous file");
            }
            self.crc = record.crc;
            return Ok(());
        }
        let crc = crc32c::crc32c_append(self.crc, data);
        if crc != record.crc {
            return Err("checksum mismatch");
        }
        self.crc = crc;
        match record.kind {
            METADATA => {
                let metadata = Metadata::decode(data).map_err(|_| "invalid metadata")?;
                let (member, cluster) = (metadata.node_id, metadata.cluster_id);
                if self.has_metadata
                    && (member, cluster) != (self.wal.member_id, self.wal.cluster_id)
                {
                    return Err("it belongs to a different member than the previous file");
                }
                (self.wal.member_id, self.wal.cluster_id) = (member, cluster);
                self.has_metadata = true;
            }
            ENTRY => {
                let entry = RaftEntry::decode(data).map_err(|_| "invalid entry")?;
                self.entry(&entry);
            }
            STATE => {
                let state = RaftState::decode(data).map_err(|_| "invalid raft state")?;
                self.wal.term = self.wal.term.max(state.term);
                self.wal.commit = self.wal.commit.max(state.commit);
            }
            SNAPSHOT => {
                let snapshot = RaftSnapshot::decode(data).map_err(|_| "invalid snapshot record")?;
                self.snapshots.push(snapshot.index);
                self.wal.last_index = self.wal.last_index.max(snapshot.index);
                self.wal.term = self.wal.term.max(snapshot.term);
            }
            _ => return Err("unknown record type"),
        }
        Ok(())
    }

    /// Adds an entry. It replaces the entries at its index and later.
    fn entry(&mut self, entry: &RaftEntry) {
        let unapplied = &mut self.wal.unapplied;
        while unapplied.pop_if(|before| before.index >= entry.index).is_some() {}
        self.wal.last_index = entry.index;
        self.wal.term = self.wal.term.max(entry.term);
        let is_next = !self.has_others && entry.index == self.wal.founders.len() as u64 + 1;
        if let Some(member) = founder(entry).filter(|_| is_next) {
            return self.wal.founders.push(member);
        }
        self.has_others = true;
        if entry.index > self.applied
            && let Some(change) = change(entry)
        {
            let RaftEntry { index, term, ref data, .. } = *entry;
            self.unapplied_bytes += data.len();
            self.wal.unapplied.push(Unapplied { index, term, change });
        }
    }
}

/// Returns whether a frame, which starts at `at` in its file, was not written completely. Then at
/// least one of its sectors is still all zeros.
fn is_torn(at: u64, frame: &[u8]) -> bool {
    let in_sector = usize::try_from(at % SECTOR_BYTES as u64).unwrap_or_default();
    let (first, rest) = frame.split_at(frame.len().min(SECTOR_BYTES - in_sector));
    std::iter::once(first)
        .chain(rest.chunks(SECTOR_BYTES))
        .any(|sector| sector.iter().all(|byte| *byte == 0))
}
