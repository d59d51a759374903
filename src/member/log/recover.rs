//! Reads a log at startup: finds the segments that belong to it and the end of the last one, and
//! distinguishes an incomplete write from damage.
//!
//! A *segment* is one file of the log, and all but the last are *sealed*. A *record* is one atomic change of the log,
//! and can have many entries. A *span* locates consecutive entries of one term in a segment.
//!
//! # Torn write or damage
//!
//! Records are written in batches, with one write and one sync each, and the disk may persist the
//! sectors of a batch in any order. So an invalid record alone does not prove damage, even if a
//! valid record follows: both may belong to one batch that was in progress. The field `synced` in
//! each record's header decides. It says: *when this record was written, everything before this
//! offset was on disk*. Let X be the first offset of the last segment at which no valid record
//! starts:
//!
//! - If any valid record header after X has `synced > X`, the record at X was on disk and was
//!   acknowledged. This is **damage**: the log returns an error with the file and X.
//! - Otherwise, if there is any data of this segment at or after X, the last batch was torn.
//!   Everything from X to the end of the file is **removed**: it is overwritten with zeros and
//!   synced, so that no record of the torn batch can ever continue a later one.
//! - Otherwise, the log **ends** at X.
//!
//! In all other segments, the header of the next segment contains the offset at which the records
//! end. It was written after they were synced, so an invalid record before that offset is always
//! damage. The exception is an empty last record, which is not synced and has no data (see below).
//!
//! The caller may know from a checkpoint how far the log once reached
//! ([`Options::reaches`](super::Options::reaches)). If the log ends before that, it is damaged,
//! even if the last write looks torn. A write that looks torn also counts as damage if the
//! checkpoint cannot be read ([`REACHES_UNKNOWN`]): then only the log itself can show whether its
//! last batch was acknowledged, and the disk has just lost data.
//!
//! The header of the last segment contains the size of its file at creation. If the file is
//! shorter, another program truncated it, and it is unknown how much of the log is lost:
//! **damage**. A crash cannot cause this, because the file has its full size on disk before it
//! becomes a segment.
//!
//! `synced` is valid even if only the header of a record is valid, and not its payload. The rule
//! cannot detect damage in the very last batch, after which nothing was written: it looks like a
//! torn write, and is removed and reported. To avoid this, an empty record, whose `synced` covers
//! all others, is written when there are no other writes for a moment ([`LogStore::attest`]), and
//! at the end of an orderly shutdown ([`LogStore::close`]).
//!
//! # Which segments belong to the log
//!
//! The segments with consecutive sequence numbers up to the highest one. The last of them must not
//! end with the marker for a next segment. Old segments are removed in no particular order, so a
//! crash can leave any of them behind. Segments before a gap are not needed; if they are, the
//! replay detects missing entries and returns an error.
//!
//! [`LogStore::attest`]: super::LogStore::attest
//! [`LogStore::close`]: super::LogStore::close

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::dir::Directory;
use super::format::{
    BadHeader, FORMAT_VERSION, RECORD_ALIGN_BYTES, RECORD_HEADER_BYTES, RecordHeader,
    RecordPosition, SEGMENT_HEADER_BYTES, SegmentHeader,
};
use super::replay::Bounds;
use super::spans::{Span, Spans};
use super::{Entry, LogError, REACHES_UNKNOWN};

const RECORD_HEADER: usize = RECORD_HEADER_BYTES as usize;
/// Segments are read in chunks of this size, unless a record is larger.
const READ_BYTES: usize = 1 << 20;
/// The search for records skips blocks of zeros of this size.
const SCAN_BLOCK_BYTES: usize = 4096;

/// The content of a log. There are no segments if it is new.
pub(super) struct FoundLog {
    pub(super) bounds: Bounds,
    pub(super) spans: Vec<Span>,
    /// Oldest first. The log continues in the last one.
    pub(super) segments: Vec<FoundSegment>,
    /// A description of the data removed from the last segment.
    pub(super) repaired: Option<String>,
}

/// A segment of the log.
pub(super) struct FoundSegment {
    pub(super) path: PathBuf,
    pub(super) header: SegmentHeader,
    pub(super) file: File,
    pub(super) file_bytes: u64,
    /// The offset at which its records end.
    pub(super) end: u64,
    /// Highest index of an entry in the segment; 0 if it has no entry that is still valid.
    pub(super) last_index: u64,
}

/// Checks and replays all records of `segments`, and returns the log's state and the locations of its entries.
/// `segments` has the sequence number, first index and path of each file, oldest first and without gaps. The log once
/// contained a synced entry with index `reaches`.
///
/// Changes nothing on disk except a torn tail. On return, all data read is synced. The caller must
/// sync the directory.
pub(super) fn read(
    dir: &Directory,
    segments: Vec<(u64, u64, PathBuf)>,
    reaches: u64,
) -> Result<FoundLog, LogError> {
    let mut readers = Vec::new();
    for (sequence, first_index, path) in segments {
        readers.push(Reader::open(path, sequence, first_index)?);
    }
    let first = readers.first().map(|reader| reader.header);
    let mut bounds = first.as_ref().map_or(Bounds::EMPTY, Bounds::of_header);
    let mut spans = Spans::default();
    // The end offset of each sealed segment is in the header of the next one. The last segment has none.
    let ends: Vec<u64> = readers.iter().skip(1).map(|r| r.header.previous_end).collect();
    let mut ends = ends.into_iter();
    let mut found: Vec<FoundSegment> = Vec::new();
    let mut repaired = None;
    for mut reader in readers {
        let is_same_log = first.is_some_and(|first| first.identity == reader.header.identity);
        // The header must have the hard state, start and next index (the bounds) that the earlier records lead to.
        if !is_same_log || Bounds::of_header(&reader.header) != bounds {
            return Err(reader.damaged(0, "the segment does not continue the previous one"));
        }
        let mut last_index = 0;
        // The last valid record proves that the data before this offset was synced.
        let mut known_synced = SEGMENT_HEADER_BYTES;
        let mut offset = SEGMENT_HEADER_BYTES;
        let sealed_end = ends.next();
        // The loop replays the segment's records. Afterwards, `offset` is the end of the valid ones.
        loop {
            if sealed_end.is_some_and(|end| offset >= end) {
                break;
            }
            let Some((header, payload)) = reader.record(offset)? else { break };
            if header.continues() {
                if sealed_end.is_some() {
                    break;
                }
                // The last segment says that it has a successor, so the end of the log is lost.
                let sequence = reader.header.sequence.saturating_add(1);
                return Err(LogError::Missing { dir: dir.path().to_owned(), sequence });
            }
            let Some(record) = header.record(payload) else {
                return Err(reader.damaged(offset, "valid checksum, but invalid record content"));
            };
            // A snapshot has replaced all earlier entries, so they no longer keep their segments in use.
            if record.resets {
                last_index = 0;
                found.iter_mut().for_each(|segment| segment.last_index = 0);
            }
            last_index = last_index.max(record.entries.last().map_or(0, |entry| entry.index));
            if let Err(error) = bounds.check_and_advance(&record) {
                return Err(reader.damaged(offset, &format!("record out of order: {error}")));
            }
            spans.add(&record, reader.header.sequence, offset, &bounds);
            known_synced = header.synced;
            offset += RECORD_HEADER_BYTES + u64::from(header.payload_bytes);
        }
        match sealed_end {
            // A sealed segment may lack only the empty record of `attest`, which is not synced.
            Some(end) if offset == end || offset + RECORD_HEADER_BYTES == end => {}
            Some(_) => return Err(reader.damaged(offset, "invalid record")),
            // The last segment has no recorded end, so it is checked for a lost end and for a torn write.
            None => {
                reader.check_not_truncated(offset, bounds.last_index(), reaches)?;
                let may_repair = reaches != REACHES_UNKNOWN;
                repaired = reader.check_tail(dir, offset, may_repair)?;
            }
        }
        // The sync of the last batch may have failed in the earlier process, and left its pages marked as clean.
        // Writing them again makes the sync below cover them.
        if sealed_end.is_none() && dir.fsync() {
            reader.rewrite(known_synced, offset)?;
        }
        // This sync is for the writes of an earlier process, which was killed before they reached
        // the disk, or ran without fsync.
        dir.sync_file(&reader.file, &reader.path)?;
        found.push(FoundSegment {
            path: reader.path,
            header: reader.header,
            file: reader.file,
            file_bytes: reader.file_bytes,
            end: offset,
            last_index,
        });
    }
    // If the first entries after the log's start were not found, they were in an older segment that is lost.
    let Some(spans) = spans.complete(&bounds) else {
        return Err(LogError::Missing {
            dir: dir.path().to_owned(),
            sequence: found.first().map_or(0, |s| s.header.sequence.saturating_sub(1)),
        });
    };
    Ok(FoundLog { bounds, spans, segments: found, repaired })
}

/// Reads the entries of a span from its segment, which is at `path` and open as `file`.
pub(super) fn read_span(path: &Path, file: &File, span: &Span) -> Result<Vec<Entry>, LogError> {
    let file = file.try_clone().map_err(|e| LogError::io("read", path, e))?;
    let mut reader = Reader::of(path.to_owned(), file)?;
    let mut offset = span.offset;
    let mut next_index = span.first_index;
    let mut entries = Vec::new();
    while next_index <= span.last.index {
        let read = reader.record(offset)?;
        let read = read.and_then(|(header, payload)| Some((header, header.record(payload)?)));
        let Some((header, record)) = read else {
            return Err(reader.damaged(offset, "the record has changed since the log was opened"));
        };
        // The first and the last record can also have entries outside the span.
        let wanted = next_index..=span.last.index;
        entries.extend(record.entries.into_iter().filter(|entry| wanted.contains(&entry.index)));
        next_index = span.first_index + entries.len() as u64;
        offset += RECORD_HEADER_BYTES + u64::from(header.payload_bytes);
    }
    Ok(entries)
}

/// Reads a segment through a sliding window.
struct Reader {
    path: PathBuf,
    header: SegmentHeader,
    file: File,
    file_bytes: u64,
    window: Vec<u8>,
    window_offset: u64,
}

impl Reader {
    /// Opens a segment, and checks its header against the numbers in its file name.
    fn open(path: PathBuf, sequence: u64, first_index: u64) -> Result<Reader, LogError> {
        let failed = |e| LogError::io("read", &path, e);
        let file = OpenOptions::new().read(true).write(true).open(&path).map_err(failed)?;
        let reader = Reader::of(path, file)?;
        if reader.header.sequence != sequence || reader.header.next_index != first_index {
            return Err(reader.damaged(0, "the header belongs to another segment"));
        }
        Ok(reader)
    }

    /// Reads and validates the header of an open segment.
    fn of(path: PathBuf, file: File) -> Result<Reader, LogError> {
        let failed = |e| LogError::io("read", &path, e);
        let file_bytes = file.metadata().map_err(failed)?.len();
        let mut page = vec![0; SEGMENT_HEADER_BYTES.min(file_bytes) as usize];
        file.read_exact_at(&mut page, 0).map_err(failed)?;
        let header = match SegmentHeader::decode(&page) {
            Ok(header) => header,
            Err(BadHeader::Version(version)) => {
                return Err(LogError::Format { file: path, version, known: FORMAT_VERSION });
            }
            Err(BadHeader::NotASegment) => {
                return Err(damaged(&path, 0, "not a log segment"));
            }
            Err(BadHeader::Checksum) => {
                return Err(damaged(&path, 0, "wrong header checksum"));
            }
        };
        Ok(Reader { path, header, file, file_bytes, window: Vec::new(), window_offset: 0 })
    }

    fn damaged(&self, offset: u64, what: &str) -> LogError {
        damaged(&self.path, offset, what)
    }

    fn position(&self, offset: u64) -> RecordPosition {
        RecordPosition { salt: self.header.salt, sequence: self.header.sequence, offset }
    }

    /// At least `wanted` bytes from `offset`, or fewer at the end of the file. They come from `window`, a buffer with
    /// the file's content from `window_offset` on, which is refilled if it lacks some of them.
    fn bytes(&mut self, offset: u64, wanted: usize) -> Result<&[u8], LogError> {
        let left = usize::try_from(self.file_bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
        let wanted = wanted.min(left);
        // The number of bytes from `offset` on that the window already has; 0 if `offset` is outside it.
        let buffered = offset
            .checked_sub(self.window_offset)
            .and_then(|skip| self.window.len().checked_sub(usize::try_from(skip).ok()?))
            .unwrap_or(0);
        if buffered < wanted {
            let len = wanted.max(READ_BYTES).min(left);
            if len > self.window.len() {
                // A new vector is used because `resize` writes one byte at a time in a build without optimization.
                self.window = vec![0; len];
            }
            self.window.truncate(len);
            self.file
                .read_exact_at(&mut self.window, offset)
                .map_err(|e| LogError::io("read", &self.path, e))?;
            self.window_offset = offset;
        }
        let skip = usize::try_from(offset.saturating_sub(self.window_offset)).unwrap_or(usize::MAX);
        Ok(self.window.get(skip..).unwrap_or_default())
    }

    /// The record at `offset`, if it is valid.
    fn record(&mut self, offset: u64) -> Result<Option<(RecordHeader, Bytes)>, LogError> {
        let position = self.position(offset);
        let Some(header) = self
            .bytes(offset, RECORD_HEADER)?
            .first_chunk()
            .and_then(|bytes| RecordHeader::decode(bytes, position))
        else {
            return Ok(None);
        };
        let length = header.payload_bytes as usize;
        let at = offset + RECORD_HEADER_BYTES;
        if length > READ_BYTES && at + length as u64 <= self.file_bytes {
            // A large payload is read directly. Copied out of the window, it would be in memory twice.
            let mut payload = vec![0; length];
            let read = self.file.read_exact_at(&mut payload, at);
            read.map_err(|e| LogError::io("read", &self.path, e))?;
            if !header.matches(&payload) {
                return Ok(None);
            }
            return Ok(Some((header, payload.into())));
        }
        let bytes = self.bytes(offset, RECORD_HEADER + length)?;
        let Some(payload) = bytes.get(RECORD_HEADER..RECORD_HEADER + length) else {
            return Ok(None);
        };
        if !header.matches(payload) {
            return Ok(None);
        }
        // A copy, so that an entry that stays in memory keeps only its own record alive.
        Ok(Some((header, Bytes::copy_from_slice(payload))))
    }

    /// Checks that the last segment has not lost its end. Its records end at the offset `end`, with the index `last`.
    /// A sealed segment needs no such check, because the next segment's header says where its records end.
    /// `reaches` is an index that the log once had, according to the checkpoint.
    fn check_not_truncated(&self, end: u64, last: u64, reaches: u64) -> Result<(), LogError> {
        if self.file_bytes < self.header.file_bytes {
            let was = self.header.file_bytes;
            let what = format!("the file ends there, but had {was} bytes when it was created");
            return Err(self.damaged(self.file_bytes, &what));
        }
        if reaches != REACHES_UNKNOWN && last < reaches {
            let what = format!(
                "the log ends there, at index {last}, but the database holds entries up \
                 to index {reaches}, which the log once had"
            );
            return Err(self.damaged(end, &what));
        }
        Ok(())
    }

    /// Scans the file from `end`, where the valid records end, for the remains of a torn write: bytes other than
    /// the end marker of zeros at `end`, or a valid record header anywhere later. Fails if such a header proves that
    /// the data at `end` was synced, and is therefore damaged.
    fn has_torn_write(&mut self, end: u64) -> Result<bool, LogError> {
        let ends_with_zeros =
            self.bytes(end, RECORD_HEADER)?.iter().take(RECORD_HEADER).all(|&byte| byte == 0);
        let mut has_torn_data = !ends_with_zeros;
        let mut offset = end;
        // The record boundaries after `end` are unknown, so each aligned offset is tried, one read window per pass.
        while offset + RECORD_HEADER_BYTES <= self.file_bytes {
            // Only the salt and the sequence number matter here. Each candidate header below gets its own offset.
            let position = self.position(0);
            let window = self.bytes(offset, RECORD_HEADER)?;
            // The number of offsets in the window at which a whole header fits.
            let starts = (window.len() + 1).saturating_sub(RECORD_HEADER);
            let mut max_synced = 0;
            for block in (0..starts).step_by(SCAN_BLOCK_BYTES) {
                let stop = block + SCAN_BLOCK_BYTES;
                // No header starts in a block of zeros, because a header begins with the record's magic number.
                if window.get(block..stop) == Some(&[0; SCAN_BLOCK_BYTES]) {
                    continue;
                }
                for at in (block..stop.min(starts)).step_by(RECORD_ALIGN_BYTES) {
                    let position = RecordPosition { offset: offset + at as u64, ..position };
                    let bytes = window.get(at..).and_then(|rest| rest.first_chunk());
                    if let Some(header) = bytes.and_then(|b| RecordHeader::decode(b, position)) {
                        has_torn_data = true;
                        max_synced = max_synced.max(header.synced);
                    }
                }
            }
            if max_synced > end {
                return Err(
                    self.damaged(end, "invalid record, but later ones prove that it was synced")
                );
            }
            // The next window begins at the first aligned offset that was not tried.
            offset += starts.next_multiple_of(RECORD_ALIGN_BYTES) as u64;
        }
        Ok(has_torn_data)
    }

    /// Checks the data after the last valid record, which ends at `end`. Removes a torn write and returns its
    /// description. Damage is an error, and so is a torn write unless `may_repair` is true.
    fn check_tail(
        &mut self,
        dir: &Directory,
        end: u64,
        may_repair: bool,
    ) -> Result<Option<String>, LogError> {
        if !self.has_torn_write(end)? {
            return Ok(None);
        }
        if !may_repair {
            let what = "the last write is incomplete or damaged; the database, which could tell \
                        which, is damaged too";
            return Err(self.damaged(end, what));
        }
        self.zero_from(end)?;
        dir.sync_file(&self.file, &self.path)?;
        Ok(Some(format!(
            "removed an incomplete write at byte {end} of the raft log {}; no acknowledged write \
             is lost, unless the disk is damaged",
            self.path.display()
        )))
    }

    /// Writes the bytes between the offsets again. If a sync failed in an earlier process, the
    /// kernel may treat pages as clean that never reached the disk. Writing them again makes them
    /// dirty, so that the next sync writes them.
    fn rewrite(&mut self, from: u64, to: u64) -> Result<(), LogError> {
        let mut offset = from;
        while offset < to {
            let piece = (to - offset).min(READ_BYTES as u64) as usize;
            let bytes = self.bytes(offset, piece)?;
            let bytes = bytes.get(..piece).unwrap_or(bytes).to_vec();
            if bytes.is_empty() {
                break;
            }
            self.write(&bytes, offset)?;
            offset += bytes.len() as u64;
        }
        Ok(())
    }

    /// Overwrites everything from `offset` on with zeros.
    fn zero_from(&mut self, mut offset: u64) -> Result<(), LogError> {
        // The read buffer would still have the old bytes.
        self.window.clear();
        let zeros = vec![0; READ_BYTES];
        while offset < self.file_bytes {
            let piece = (self.file_bytes - offset).min(READ_BYTES as u64) as usize;
            self.write(zeros.get(..piece).unwrap_or(&zeros), offset)?;
            offset += piece as u64;
        }
        Ok(())
    }

    fn write(&self, bytes: &[u8], offset: u64) -> Result<(), LogError> {
        self.file.write_all_at(bytes, offset).map_err(|e| LogError::io("write", &self.path, e))
    }
}

fn damaged(path: &Path, offset: u64, what: &str) -> LogError {
    LogError::Damaged { file: path.to_owned(), offset, what: what.to_owned() }
}
