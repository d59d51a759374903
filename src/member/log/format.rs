//! The format of a segment: its file name, its header page and its records.
//!
//! A *segment* is one file of the log, and its *salt* is a random number in its header. A *record* is one atomic change
//! of the log, and a *batch* has the records that are written together.
//!
//! This module converts between values and bytes, without I/O. The parent module shows the layout. This module also
//! decides which data is *valid*: a header page with the right checksum, and a record header with the right checksum
//! over the segment's salt, its sequence number and the record's own offset. So data from a previous use of the file,
//! from another file, or from another place in this file is never valid. A client cannot forge a record either, because
//! it does not know the salt.
//!
//! No input makes this module panic. The caller decides how to handle invalid data.

use bytes::{Buf, BufMut, Bytes};

use super::{Entry, HardState, Identity, LogError, LogId};
use crate::invariant::Must as _;

/// Format version, stored in every segment header.
pub(super) const FORMAT_VERSION: u32 = 1;
/// New segments consist of whole pages of this size.
pub(super) const PAGE_BYTES: u64 = 4096;
/// The header uses a whole page, so that no later write touches its sector again.
pub(super) const SEGMENT_HEADER_BYTES: u64 = PAGE_BYTES;
/// Size of a record header. The same number of zero bytes marks the end of the log.
pub(super) const RECORD_HEADER_BYTES: u64 = 24;
/// Record offsets are multiples of this number of bytes.
pub(super) const RECORD_ALIGN_BYTES: usize = 8;
/// Maximum size of a record's payload, far below the limit of a `u32`.
pub(super) const RECORD_BYTES_MAX: usize = 1 << 30;

const HEADER_PAGE: usize = SEGMENT_HEADER_BYTES as usize;
const RECORD_HEADER: usize = RECORD_HEADER_BYTES as usize;
const MAGIC: &[u8; 8] = b"KVORUMLG";
/// The upper 24 bits of a record's first word. The lower eight bits are its flags.
const RECORD_MAGIC: u32 = 0x4b56_7200;
const FLAGS: u32 = 0xff;
const HAS_HARD_STATE: u32 = 1;
const HAS_START: u32 = 2;
const RESETS: u32 = 4;
const HAS_ENTRIES: u32 = 8;
const CONTINUES: u32 = 16;
/// Term, kind, length of context, length of data.
const ENTRY_HEADER_BYTES: usize = 8 + 4 + 4 + 4;

/// Sequence numbers and spare numbers in file names are below this limit. Larger numbers cannot come
/// from this program, and the next number could overflow.
const NUMBER_MAX: u64 = 1 << 60;
/// The extension of a segment.
const EXTENSION: &str = "segment";
/// The extension of a segment in a data directory of format 1. Cleanup jobs delete such files.
const OLD_EXTENSION: &str = "log";

/// The file name of the segment with this sequence number, which is created when the next index is
/// `first_index`.
pub(super) fn segment_name(sequence: u64, first_index: u64) -> String {
    format!("{sequence:016x}-{first_index:016x}.{EXTENSION}")
}

/// The sequence number and the first index in the file name of a segment, with the current or the old
/// extension. `None` for other names.
pub(crate) fn segment_numbers(file_name: &str) -> Option<(u64, u64)> {
    // The pattern matches only a name with one of the two extensions.
    let (stem, EXTENSION | OLD_EXTENSION) = file_name.split_once('.')? else { return None };
    let (sequence, first_index) = stem.split_once('-')?;
    Some((file_number(sequence)?, hex(first_index)?))
}

/// Parses a sequence number or a spare number in a file name.
pub(super) fn file_number(text: &str) -> Option<u64> {
    hex(text).filter(|&number| number < NUMBER_MAX)
}

/// Parses exactly 16 hexadecimal digits.
fn hex(text: &str) -> Option<u64> {
    if text.len() != 16 {
        return None;
    }
    u64::from_str_radix(text, 16).ok()
}

/// The first page of a segment: the complete state when the segment was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub(super) identity: Identity,
    /// Position in the chain of segments. Never used twice in a directory.
    pub(super) sequence: u64,
    /// A random number. If a sequence number is used again after a backup was restored, records of
    /// the old segment are still invalid.
    pub(super) salt: u64,
    /// The offset at which the records of the previous segment end; 0 for the first segment of a
    /// log.
    pub(super) previous_end: u64,
    /// Index of the next entry to be appended.
    pub(super) next_index: u64,
    pub(super) hard_state: HardState,
    pub(super) start: LogId,
    /// Size of the file when the segment was created. The file can grow, but never shrinks. 0 in
    /// logs from before 0.1.0, which did not store it.
    pub(super) file_bytes: u64,
}

/// Why a page is not a segment header.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum BadHeader {
    NotASegment,
    Checksum,
    Version(u32),
}

impl SegmentHeader {
    /// Encodes the header page.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut page = Vec::with_capacity(HEADER_PAGE);
        page.extend_from_slice(MAGIC);
        page.put_u32_le(FORMAT_VERSION);
        page.put_u32_le(0);
        for word in [
            self.identity.cluster_id,
            self.identity.member_id,
            self.sequence,
            self.salt,
            self.previous_end,
            self.next_index,
            self.hard_state.term,
            self.hard_state.vote,
            self.hard_state.commit,
            self.start.index,
            self.start.term,
            self.file_bytes,
        ] {
            page.put_u64_le(word);
        }
        page.resize(HEADER_PAGE - 4, 0);
        let checksum = crc32c::crc32c(&page);
        page.put_u32_le(checksum);
        page
    }

    /// Decodes a header page. Bytes after the page are ignored.
    pub(super) fn decode(bytes: &[u8]) -> Result<SegmentHeader, BadHeader> {
        let Some(page) = bytes.first_chunk::<HEADER_PAGE>() else {
            return Err(BadHeader::NotASegment);
        };
        let Some((body, checksum)) = page.split_last_chunk::<4>() else {
            return Err(BadHeader::NotASegment);
        };
        if !body.starts_with(MAGIC) {
            return Err(BadHeader::NotASegment);
        }
        if crc32c::crc32c(body) != u32::from_le_bytes(*checksum) {
            return Err(BadHeader::Checksum);
        }
        let mut rest = body;
        rest.advance(MAGIC.len());
        let version = rest.get_u32_le();
        if version != FORMAT_VERSION {
            return Err(BadHeader::Version(version));
        }
        // Four unused bytes follow the version.
        rest.advance(4);
        let mut word = || rest.get_u64_le();
        Ok(SegmentHeader {
            identity: Identity { cluster_id: word(), member_id: word() },
            sequence: word(),
            salt: word(),
            previous_end: word(),
            next_index: word(),
            hard_state: HardState { term: word(), vote: word(), commit: word() },
            start: LogId { index: word(), term: word() },
            file_bytes: word(),
        })
    }
}

/// The position of a record. The record's checksum covers it.
#[derive(Debug, Clone, Copy)]
pub(super) struct RecordPosition {
    pub(super) salt: u64,
    pub(super) sequence: u64,
    pub(super) offset: u64,
}

/// The header of a record, after its checksum was verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordHeader {
    flags: u32,
    /// Size of the payload after the header, including padding.
    pub(super) payload_bytes: u32,
    /// Everything before this offset was on disk before this record was written.
    pub(super) synced: u64,
    payload_checksum: u32,
}

impl RecordHeader {
    /// Decodes the header at `position`; `None` if it is invalid.
    pub(super) fn decode(
        bytes: &[u8; RECORD_HEADER],
        position: RecordPosition,
    ) -> Option<RecordHeader> {
        let mut rest = bytes.as_slice();
        let word = rest.try_get_u32_le().ok()?;
        if word & !FLAGS != RECORD_MAGIC {
            return None;
        }
        let payload_bytes = rest.try_get_u32_le().ok()?;
        let synced = rest.try_get_u64_le().ok()?;
        let payload_checksum = rest.try_get_u32_le().ok()?;
        let checksum = rest.try_get_u32_le().ok()?;
        if checksum != header_checksum(bytes, position) {
            return None;
        }
        Some(RecordHeader { flags: word & FLAGS, payload_bytes, synced, payload_checksum })
    }

    /// Whether this header is the continuation marker, which says that a next segment exists.
    pub(super) fn continues(&self) -> bool {
        self.flags & CONTINUES != 0
    }

    /// Whether `payload` has the checksum stored in this header.
    pub(super) fn matches(&self, payload: &[u8]) -> bool {
        crc32c::crc32c(payload) == self.payload_checksum
    }

    /// Decodes the record from a payload that [`matches`](Self::matches). `None` means that the
    /// payload does not follow the format, although its checksum is right; the disk is then not the
    /// cause.
    pub(super) fn record(&self, mut payload: Bytes) -> Option<Record> {
        let mut record = Record { resets: self.flags & RESETS != 0, ..Record::default() };
        if self.flags & HAS_HARD_STATE != 0 {
            record.hard_state = Some(HardState {
                term: payload.try_get_u64_le().ok()?,
                vote: payload.try_get_u64_le().ok()?,
                commit: payload.try_get_u64_le().ok()?,
            });
        }
        if self.flags & HAS_START != 0 {
            record.start = Some(LogId {
                index: payload.try_get_u64_le().ok()?,
                term: payload.try_get_u64_le().ok()?,
            });
        }
        if self.flags & HAS_ENTRIES != 0 {
            let count = payload.try_get_u64_le().ok()?;
            let first = payload.try_get_u64_le().ok()?;
            for nth in 0..count {
                let term = payload.try_get_u64_le().ok()?;
                let kind = u8::try_from(payload.try_get_u32_le().ok()?).ok()?;
                let context_bytes = usize::try_from(payload.try_get_u32_le().ok()?).ok()?;
                let data_bytes = usize::try_from(payload.try_get_u32_le().ok()?).ok()?;
                if payload.len() < context_bytes {
                    return None;
                }
                let context = payload.split_to(context_bytes);
                if payload.len() < data_bytes {
                    return None;
                }
                let data = payload.split_to(data_bytes);
                let index = first.checked_add(nth)?;
                record.entries.push(Entry { index, term, kind, data, context });
            }
        }
        let is_only_padding_left = payload.len() < RECORD_ALIGN_BYTES;
        if is_only_padding_left { Some(record) } else { None }
    }
}

const HAS_HEADER: &str = "a record begins with its header";

/// Encodes the continuation marker: a record header without payload, followed by the zeros that mark the end. It is
/// written at `position`, after the last record of a segment, once the next segment is on disk.
pub(super) fn continuation(position: RecordPosition) -> [u8; 2 * RECORD_HEADER] {
    let mut bytes = [0; 2 * RECORD_HEADER];
    let header = bytes.first_chunk_mut::<RECORD_HEADER>().must(HAS_HEADER);
    let mut fields = header.as_mut_slice();
    // The fields are the flags, the payload size, `synced` and the checksum of the empty payload.
    fields.put_u32_le(RECORD_MAGIC | CONTINUES);
    fields.put_u32_le(0);
    fields.put_u64_le(position.offset);
    fields.put_u32_le(crc32c::crc32c(&[]));
    complete_header(header, position);
    bytes
}

/// Writes the checksum into an otherwise complete header.
fn complete_header(header: &mut [u8; RECORD_HEADER], position: RecordPosition) {
    let checksum = header_checksum(header, position);
    header[RECORD_HEADER - 4..].copy_from_slice(&checksum.to_le_bytes());
}

/// The checksum of the header's position and of the header without its last four bytes.
fn header_checksum(bytes: &[u8; RECORD_HEADER], position: RecordPosition) -> u32 {
    let mut checksum = crc32c::crc32c(&position.salt.to_le_bytes());
    checksum = crc32c::crc32c_append(checksum, &position.sequence.to_le_bytes());
    checksum = crc32c::crc32c_append(checksum, &position.offset.to_le_bytes());
    crc32c::crc32c_append(checksum, &bytes[..RECORD_HEADER - 4])
}

/// The decoded content of a record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) hard_state: Option<HardState>,
    /// The log now starts after this log ID.
    pub(super) start: Option<LogId>,
    /// A snapshot replaced the log: all earlier records are obsolete.
    pub(super) resets: bool,
    /// Consecutive entries. They replace existing entries from the first one's index on.
    pub(super) entries: Vec<Entry>,
}

/// Records that wait to be written. They are encoded, except for the parts that depend on their
/// position.
#[derive(Debug, Default)]
pub(super) struct Batch {
    bytes: Vec<u8>,
}

/// After a larger batch, the buffer shrinks to this size in bytes.
const BATCH_KEPT_BYTES: usize = 4 << 20;

impl Batch {
    /// Number of bytes that the batch will use in a segment.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether the batch has no records.
    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Encodes one record at the end of the batch. A `start` removes the log's entries up to it, and `resets` removes
    /// all of them, for a snapshot. On an error, the batch is unchanged.
    pub(super) fn push(
        &mut self,
        hard_state: Option<HardState>,
        start: Option<LogId>,
        resets: bool,
        entries: &[Entry],
    ) -> Result<(), LogError> {
        let data_bytes: usize =
            entries.iter().map(|e| ENTRY_HEADER_BYTES + e.context.len() + e.data.len()).sum();
        // An upper bound: the hard state, the start, the count and first index, and the entries.
        let body_bytes = 24 + 16 + 16 + data_bytes;
        if body_bytes > RECORD_BYTES_MAX {
            return Err(LogError::Misuse(format!(
                "an append of {body_bytes} bytes exceeds the maximum of {RECORD_BYTES_MAX}"
            )));
        }
        self.bytes.reserve(RECORD_HEADER + body_bytes + RECORD_ALIGN_BYTES);
        let begin = self.bytes.len();
        // Leave space for the header, which needs the payload's size and checksum.
        self.bytes.put_bytes(0, RECORD_HEADER);
        let mut flags = if resets { RESETS } else { 0 };
        if let Some(hard_state) = hard_state {
            flags |= HAS_HARD_STATE;
            self.bytes.put_u64_le(hard_state.term);
            self.bytes.put_u64_le(hard_state.vote);
            self.bytes.put_u64_le(hard_state.commit);
        }
        if let Some(start) = start {
            flags |= HAS_START;
            self.bytes.put_u64_le(start.index);
            self.bytes.put_u64_le(start.term);
        }
        if let Some(first) = entries.first() {
            flags |= HAS_ENTRIES;
            self.bytes.put_u64_le(entries.len() as u64);
            self.bytes.put_u64_le(first.index);
        }
        for entry in entries {
            self.bytes.put_u64_le(entry.term);
            self.bytes.put_u32_le(u32::from(entry.kind));
            // Both fit: RECORD_BYTES_MAX is below 2^32.
            self.bytes.put_u32_le(entry.context.len() as u32);
            self.bytes.put_u32_le(entry.data.len() as u32);
            self.bytes.extend_from_slice(&entry.context);
            self.bytes.extend_from_slice(&entry.data);
        }
        self.bytes.resize(self.bytes.len().next_multiple_of(RECORD_ALIGN_BYTES), 0);
        // Fill in the header. `seal` adds `synced` and the header's checksum once the position is known.
        let record = self.bytes.get_mut(begin..);
        let (header, payload) =
            record.and_then(<[u8]>::split_first_chunk_mut::<RECORD_HEADER>).must(HAS_HEADER);
        let mut fields = header.as_mut_slice();
        fields.put_u32_le(RECORD_MAGIC | flags);
        fields.put_u32_le(payload.len() as u32);
        fields.put_u64_le(0);
        fields.put_u32_le(crc32c::crc32c(payload));
        Ok(())
    }

    /// Completes the headers and returns the bytes to write at `position`, followed by `zeros` zero bytes, which mark
    /// the end of the log. Each header gets its checksum and `synced`, the offset up to which the segment is already on
    /// disk. The batch must be cleared before it is used again.
    pub(super) fn seal(&mut self, position: RecordPosition, synced: u64, zeros: usize) -> &[u8] {
        let mut offset = position.offset;
        let mut rest = self.bytes.as_mut_slice();
        while let Some((header, tail)) = rest.split_first_chunk_mut::<RECORD_HEADER>() {
            // Bytes 4..8 of a header are `payload_bytes`, and bytes 8..16 are `synced`.
            header[8..16].copy_from_slice(&synced.to_le_bytes());
            complete_header(header, RecordPosition { offset, ..position });
            let length = (&header[4..8]).get_u32_le() as usize;
            offset += (RECORD_HEADER + length) as u64;
            rest = tail.get_mut(length..).must("a batch has the payload of each record");
        }
        self.bytes.resize(self.bytes.len() + zeros, 0);
        &self.bytes
    }

    /// Empties the batch after it was written.
    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(BATCH_KEPT_BYTES);
    }
}
