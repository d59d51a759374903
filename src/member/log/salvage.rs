//! Reads the intact entries of a log that may be damaged. Changes nothing.
//!
//! Each record has its own checksums, so the records after a damaged one can be found. Unlike
//! [`super::recover`], this module also reports a last write that may only be torn.
//!
//! A *record* is one atomic change of the log. `lacks_end` says that records after the last intact entry may be lost.
//! Damage sets it, and the next intact entry or snapshot clears it, because the loss is then no longer at the end.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Bytes;

use super::dir::Listing;
use super::format::{
    BadHeader, FORMAT_VERSION, RECORD_ALIGN_BYTES, RECORD_HEADER_BYTES, Record, RecordHeader,
    RecordPosition, SEGMENT_HEADER_BYTES, SegmentHeader,
};
use super::{Entry, Identity, LogError};

/// The offset of the salt in a segment's header.
const SALT_OFFSET: usize = 40;
/// A file that cannot be read at once is read in pieces of this size, in bytes.
const SECTOR_BYTES: usize = 4096;

/// The intact part of a log.
#[derive(Debug, Default)]
pub(crate) struct Salvaged {
    /// The owner of the log, if any segment header is intact.
    pub(crate) identity: Option<Identity>,
    /// The intact entries by index. There may be gaps.
    pub(crate) entries: BTreeMap<u64, Entry>,
    /// The index of the first intact entry, even if it is not in `entries`.
    pub(crate) first_index: Option<u64>,
    /// The log once reached at least this index.
    pub(crate) last_index: u64,
    /// Whether synced records after the last intact entry are lost.
    pub(crate) lacks_end: bool,
    /// The commit index of the last intact hard state.
    commit: u64,
}

/// Collects the intact entries from index `from` on, out of all segments. `None` if the directory has no log.
///
/// # Errors
/// A file cannot be opened, or has a later format.
pub(crate) fn read(dir: &Path, from: u64) -> Result<Option<Salvaged>, LogError> {
    let segments = Listing::of(dir)?.segments;
    let Some(mut expected_sequence) = segments.first().map(|(sequence, ..)| *sequence) else {
        return Ok(None);
    };
    let mut log = Salvaged::default();
    // Whether the segment that was read last ends with a continuation marker.
    let mut is_continued = true;
    for (sequence, first_index, path) in segments {
        // A gap in the sequence numbers means that a segment is lost.
        log.lacks_end |= sequence != expected_sequence;
        // The file name has the log's next index at the segment's creation, even if the file's content is lost.
        log.last_index = first_index.saturating_sub(1);
        expected_sequence = sequence + 1;
        let bytes = read_lossy(&path).map_err(|error| LogError::io("read", &path, error))?;
        match SegmentHeader::decode(&bytes) {
            Ok(header) => {
                log.identity = Some(header.identity);
                log.commit = header.hard_state.commit;
                is_continued = log.add_segment(&bytes, sequence, from);
                // A file that is shorter than at its creation was truncated.
                log.lacks_end |= !is_continued && (bytes.len() as u64) < header.file_bytes;
            }
            Err(BadHeader::Version(version)) => {
                return Err(LogError::Format { file: path, version, known: FORMAT_VERSION });
            }
            // The segment's records can still be read if the salt in its header is intact.
            Err(BadHeader::NotASegment | BadHeader::Checksum) => {
                log.lacks_end = true;
                is_continued = log.add_segment(&bytes, sequence, from);
            }
        }
    }
    // A continuation marker in the last segment means that its successor is lost.
    log.lacks_end |= is_continued;
    // The log once reached its commit index, even if those entries are lost.
    log.last_index = log.last_index.max(log.commit);
    Ok(Some(log))
}

/// The content of a file, with zeros for the sectors that cannot be read.
fn read_lossy(path: &Path) -> std::io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let mut bytes = vec![0; file.metadata()?.len() as usize];
    if file.read_exact_at(&mut bytes, 0).is_err() {
        for (offset, sector) in (0..).step_by(SECTOR_BYTES).zip(bytes.chunks_mut(SECTOR_BYTES)) {
            // The record checksums detect the sectors that stay zero.
            let _ = file.read_exact_at(sector, offset);
        }
    }
    Ok(bytes)
}

impl Salvaged {
    /// Adds the intact records of a segment, with their entries from index `from` on. Returns whether the segment ends
    /// with a continuation marker, which says that a next segment was created.
    fn add_segment(&mut self, bytes: &[u8], sequence: u64, from: u64) -> bool {
        // The record checksums cover the segment's random salt. It is read directly, because the header may be damaged.
        let salt = bytes.get(SALT_OFFSET..).and_then(<[u8]>::first_chunk);
        let salt = salt.map_or(0, |salt| u64::from_le_bytes(*salt));
        let mut at = SEGMENT_HEADER_BYTES as usize;
        // The first offset at which no valid record starts, unless that damage is already recorded in `lacks_end`.
        let mut invalid_at: Option<u64> = None;
        while let Some((header, rest)) = bytes.get(at..).and_then(<[u8]>::split_first_chunk) {
            let offset = at as u64;
            let Some(header) =
                RecordHeader::decode(header, RecordPosition { salt, sequence, offset })
            else {
                invalid_at.get_or_insert(offset);
                // Search for the next valid header, and skip zeros a sector at a time.
                let is_zeroed = rest.starts_with(&[0; SECTOR_BYTES]) && *header == [0; 24];
                at += if is_zeroed { SECTOR_BYTES } else { RECORD_ALIGN_BYTES };
                continue;
            };
            // If this header proves that the invalid data was synced, a record is lost.
            if invalid_at.is_some_and(|invalid_at| header.synced > invalid_at) {
                self.lacks_end = true;
                invalid_at = None;
            }
            if header.continues() {
                return true;
            }
            let payload =
                rest.get(..header.payload_bytes as usize).filter(|payload| header.matches(payload));
            match payload.and_then(|payload| header.record(Bytes::copy_from_slice(payload))) {
                Some(record) => self.add(record, from),
                None => drop(invalid_at.get_or_insert(offset)),
            }
            at += RECORD_HEADER_BYTES as usize + header.payload_bytes as usize;
        }
        // Zeros follow the last record. Anything else may have been acknowledged before it was damaged.
        let end = invalid_at.and_then(|at| bytes.get(at as usize..)).unwrap_or_default();
        self.lacks_end |= end.iter().take(RECORD_HEADER_BYTES as usize).any(|byte| *byte != 0);
        false
    }

    /// Replays one intact record. Keeps only its entries from index `from` on.
    fn add(&mut self, record: Record, from: u64) {
        // The record of an installed snapshot makes all earlier entries obsolete, including the lost ones.
        if record.resets
            && let Some(start) = record.start
        {
            self.entries.clear();
            self.first_index = None;
            self.last_index = start.index;
            self.lacks_end = false;
        }
        if let Some((first, last)) = record.entries.first().zip(record.entries.last()) {
            let is_other_term =
                self.entries.values().next_back().is_some_and(|old| old.term != first.term);
            // If the term has changed across a lost record, that record may have overwritten the uncommitted entries
            // collected so far, so they are discarded. `u64::MAX` discards none of them.
            let discard_from = if self.lacks_end && is_other_term {
                self.commit.saturating_add(1)
            } else {
                u64::MAX
            };
            // The entries that this record overwrites are discarded in any case.
            self.entries.split_off(&first.index.min(discard_from));
            self.first_index.get_or_insert(first.index);
            self.last_index = last.index;
            self.lacks_end = false;
        }
        self.commit = record.hard_state.map_or(self.commit, |state| state.commit);
        let wanted = record.entries.into_iter().filter(|entry| entry.index >= from);
        self.entries.extend(wanted.map(|entry| (entry.index, entry)));
    }
}
