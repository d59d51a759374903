//! Reads and checks sled's file without sled. Changes nothing.
//!
//! sled takes damage for the incomplete write of a crash, and overwrites all later data with zeros when it opens
//! the file. So [`check`] comes first. It knows this much of the format of sled 0.34.7:
//!
//! ```text
//! segment   checksum u32 | its position in the log i64 | the position that was written before it i64 | messages
//! message   checksum u32 | kind u8 | length | number of the segment | page | content
//! ```
//!
//! Checksums are inverted CRC-32. The positions of a segment are stored XOR `i64::MAX`.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use bytes::Buf as _;
use flate2::Crc;
use rustix::io::Errno;
use sled::{MAX_MSG_HEADER_LEN, SEG_HEADER_LEN};

use crate::os::files;
use crate::storage::record::CHECKSUM_BYTES;

/// sled writes its file in segments of this size, in bytes. The largest page that stays in the file
/// is a quarter of it; see `PIECE_BYTES`. It cannot be changed for an existing checkpoint.
pub(super) const SEGMENT_BYTES: usize = 4 << 20;
/// A disk loses its data in sectors of this size.
const SECTOR_BYTES: usize = 4096;
/// The kind of the message that fills the end of a segment.
const KIND_CAP: u8 = 2;

/// Passes the offset and the bytes of each segment of the checkpoint in `dir` to `visit`. A sector that cannot be
/// read has zeros.
pub(super) fn for_each(dir: &Path, visit: &mut dyn FnMut(u64, &[u8])) -> io::Result<()> {
    let Some(file) = files::if_there(File::open(dir.join("db")))? else { return Ok(()) };
    let (len, mut segment) = (file.metadata()?.len(), vec![0; SEGMENT_BYTES]);
    for offset in (0..len).step_by(SEGMENT_BYTES) {
        segment.truncate((len - offset).min(SEGMENT_BYTES as u64) as usize);
        if !read(&file, &mut segment, offset)? {
            for (at, sector) in
                (offset..).step_by(SECTOR_BYTES).zip(segment.chunks_mut(SECTOR_BYTES))
            {
                if !read(&file, sector, at)? {
                    sector.fill(0);
                }
            }
        }
        visit(offset, &segment);
    }
    Ok(())
}

/// Returns `false` for a bad sector.
fn read(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<bool> {
    match file.read_exact_at(bytes, offset) {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => Ok(false),
        read => read.map(|()| true),
    }
}

/// Checks sled's log up to the byte at `synced`, and as far as sled itself has noted it as written. Returns what is
/// wrong. An intact disk fails this check too if a crash has interrupted the overwriting of an unused segment.
pub(super) fn check(dir: &Path, synced: i64) -> io::Result<Option<String>> {
    let (mut segments, mut without_header) = (Vec::new(), None);
    for_each(dir, &mut |offset, bytes| match Segment::read(offset, bytes) {
        Some(segment) => segments.push(segment),
        None if is_unused(bytes) => {}
        None => without_header = Some(offset),
    })?;
    // It is -1 in the first segment.
    let named = segments.iter().map(|segment| segment.written_before).fold(-1, i64::max);
    let written = named.max(synced);
    let is_cut =
        |segment: &&Segment| segment.intact_bytes < SEGMENT_BYTES && segment.end() <= written;
    let cut =
        segments.iter().find(is_cut).map(|segment| segment.offset + segment.intact_bytes as u64);
    if let Some(offset) = without_header.or(cut) {
        return Ok(Some(format!("the database file `db` is invalid at byte {offset}")));
    }
    let has_end = segments.iter().any(|segment| segment.end() > written);
    // sled begins its recovery at the position that the last header names. If that segment is lost, sled finds no data
    // at all.
    let has_start = named < 0 || segments.iter().any(|segment| segment.contains(named));
    if has_end && has_start {
        return Ok(None);
    }
    Ok(Some("the database file `db` is missing or incomplete".to_owned()))
}

fn is_unused(segment: &[u8]) -> bool {
    segment.chunks(SECTOR_BYTES).all(|sector| [0; SECTOR_BYTES].starts_with(sector))
}

/// A segment with an intact header.
pub(super) struct Segment {
    offset: u64,
    position: i64,
    pub(super) written_before: i64,
    /// The size of its header and of the intact messages that follow that.
    intact_bytes: usize,
}

impl Segment {
    pub(super) fn read(offset: u64, bytes: &[u8]) -> Option<Segment> {
        let (header, mut messages) = bytes.split_at_checked(SEG_HEADER_LEN)?;
        let (written, mut fields) = header.split_first_chunk()?;
        if checksum([fields, &[]]) != u32::from_le_bytes(*written) {
            return None;
        }
        let mut position = || Some(fields.try_get_i64_le().ok()? ^ i64::MAX);
        let (position, written_before) = (position()?, position()?);
        let mut intact_bytes = SEG_HEADER_LEN;
        while let Some((kind, rest)) = message(messages, position as u64 / SEGMENT_BYTES as u64) {
            (intact_bytes, messages) = (bytes.len() - rest.len(), rest);
            if kind == KIND_CAP || intact_bytes + MAX_MSG_HEADER_LEN >= SEGMENT_BYTES {
                intact_bytes = SEGMENT_BYTES;
                break;
            }
        }
        Some(Segment { offset, position, written_before, intact_bytes })
    }

    fn contains(&self, position: i64) -> bool {
        (self.position..self.end()).contains(&position)
    }

    /// The position in the log after its intact bytes.
    pub(super) fn end(&self) -> i64 {
        self.position.saturating_add(self.intact_bytes as i64)
    }
}

/// If `bytes` begin with an intact message of this segment, returns its kind and the bytes after it.
fn message(bytes: &[u8], segment_number: u64) -> Option<(u8, &[u8])> {
    let mut rest = bytes;
    let (written, kind) = (rest.try_get_u32_le().ok()?, rest.try_get_u8().ok()?);
    let (len, of_segment, _page) = (number(&mut rest)?, number(&mut rest)?, number(&mut rest)?);
    let header = bytes.get(CHECKSUM_BYTES..bytes.len() - rest.len())?;
    let (content, rest) = rest.split_at_checked(len.try_into().ok()?)?;
    (of_segment == segment_number && checksum([content, header]) == written).then_some((kind, rest))
}

/// Reads a number in sled's encoding, whose first byte says how many follow.
fn number(bytes: &mut &[u8]) -> Option<u64> {
    let first = u64::from(bytes.try_get_u8().ok()?);
    Some(match first {
        0..=240 => first,
        241..=248 => 240 + 256 * (first - 241) + u64::from(bytes.try_get_u8().ok()?),
        249 => 2288 + u64::from(bytes.try_get_u16().ok()?),
        _ => bytes.try_get_uint_le(first as usize - 247).ok()?,
    })
}

fn checksum(parts: [&[u8]; 2]) -> u32 {
    let mut checksum = Crc::new();
    parts.into_iter().for_each(|part| checksum.update(part));
    !checksum.sum()
}
