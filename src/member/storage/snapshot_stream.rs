//! The format of a snapshot that is sent to a member that is far behind: the whole state as a
//! stream of bytes.
//!
//! A snapshot contains the records of a checkpoint. Key versions are in order, and the head is the last record:
//!
//! ```text
//! "KVORUMIM" │ version u32 │ frame │ frame │ … │ last frame, with only the head
//!
//! frame:   payload_bytes u32 │ crc32c u32 │ payload
//! payload: { table u8 │ key_bytes u32 │ value_bytes u32 │ key │ value } …
//! ```
//!
//! Numbers are little-endian. The checksum of a frame continues that of the previous frame and
//! covers the frame's length. (The first one continues the checksum of the first twelve bytes.) So
//! the last checksum covers everything, and missing, duplicated or misplaced frames are detected
//! like damaged ones.
//!
//! Frame boundaries depend only on the records, not on when they were written: the same records in
//! the same order give the same bytes. So after an interrupted transfer, the snapshot can be
//! created again and sent from any byte on.
//!
//! The framing differs from that of the version file (`version_file`): a stream is always read from
//! its beginning, so one checksum can cover everything before it, and a record names its table.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Table;
use crate::invariant::Must as _;

const MAGIC: &[u8; 8] = b"KVORUMIM";
const VERSION: u32 = 1;
const PREFIX_BYTES: usize = 12;
const FRAME_HEADER_BYTES: usize = 8;
const RECORD_HEADER_BYTES: usize = 9;
/// A frame is closed once its payload has this many bytes. The last record may exceed the limit.
pub(crate) const FRAME_BYTES: usize = 256 << 10;
/// Maximum number of bytes that [`SnapshotWriter::take`] returns. Most frames fit, with their last record.
pub const CHUNK_BYTES: usize = FRAME_BYTES + FRAME_BYTES / 4;

/// Why the data is not a valid snapshot.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The data does not start like a snapshot.
    #[error(
        "the received data is not a kvorum snapshot: check that the member that sent it runs kvorum"
    )]
    Foreign,
    /// A newer version of kvorum created the snapshot.
    #[error(
        "the snapshot has format {found}, but this version supports only format {VERSION}: run the \
         same kvorum version on this member as on the others"
    )]
    NewerFormat {
        /// The format that was found.
        found: u32,
    },
    /// The data is not what was sent.
    #[error("the snapshot is damaged at byte {offset}: {what}. It must be sent again")]
    Damaged {
        /// The offset of the damaged frame.
        offset: u64,
        /// What is wrong there.
        what: &'static str,
    },
    /// An I/O error.
    #[error("cannot store the snapshot: {0}. Check the disk of --data-dir")]
    Io(String),
}

/// A record in a snapshot: its table, key and value.
pub(crate) type SnapshotRecord<'a> = (Table, &'a [u8], &'a [u8]);

/// Creates a snapshot from records. Holds only the bytes that were not taken yet.
#[derive(Debug)]
pub struct SnapshotWriter {
    /// Complete frames that can be taken.
    closed: VecDeque<Bytes>,
    closed_bytes: usize,
    /// The frame being filled, with space for its header.
    frame: Vec<u8>,
    crc: u32,
}

impl Default for SnapshotWriter {
    /// Creates a snapshot without records.
    fn default() -> SnapshotWriter {
        let mut prefix = MAGIC.to_vec();
        prefix.extend_from_slice(&VERSION.to_le_bytes());
        SnapshotWriter {
            crc: crc32c::crc32c(&prefix),
            closed_bytes: prefix.len(),
            closed: VecDeque::from([Bytes::from(prefix)]),
            frame: vec![0; FRAME_HEADER_BYTES],
        }
    }
}

impl SnapshotWriter {
    /// Adds a record. Its value is given in two parts; the first may be empty.
    pub fn put(&mut self, table: Table, key: &[u8], value: [&[u8]; 2]) {
        let [first, second] = value;
        let len = |bytes: usize| u32::try_from(bytes).must("a record is below 4 GiB").to_le_bytes();
        if table == Table::Mvcc && self.frame.len() == FRAME_HEADER_BYTES {
            // A frame that grows would copy its records again.
            self.frame.reserve(CHUNK_BYTES);
        }
        self.frame.push(table as u8);
        self.frame.extend_from_slice(&len(key.len()));
        self.frame.extend_from_slice(&len(first.len() + second.len()));
        for part in [key, first, second] {
            self.frame.extend_from_slice(part);
        }
        if self.frame.len() >= FRAME_HEADER_BYTES + FRAME_BYTES {
            self.close_frame();
        }
    }

    /// Adds the head, which ends the snapshot.
    pub fn end(&mut self, key: &[u8], head: &[u8]) {
        self.close_frame();
        self.put(Table::Head, key, [&[], head]);
        self.close_frame();
    }

    /// The number of bytes that can be taken now.
    #[cfg(test)]
    pub(crate) fn ready_bytes(&self) -> usize {
        self.closed_bytes
    }

    /// Takes the next bytes of the snapshot, at most [`CHUNK_BYTES`]. Returns `None` if more
    /// records must be added first.
    pub fn take(&mut self) -> Option<Bytes> {
        let first = self.closed.front_mut()?;
        let taken = first.split_to(first.len().min(CHUNK_BYTES));
        if first.is_empty() {
            self.closed.pop_front();
        }
        self.closed_bytes -= taken.len();
        Some(taken)
    }

    fn close_frame(&mut self) {
        let mut frame = std::mem::replace(&mut self.frame, vec![0; FRAME_HEADER_BYTES]);
        let (header, payload) =
            frame.split_first_chunk_mut::<FRAME_HEADER_BYTES>().must("a frame has a header");
        if payload.is_empty() {
            return;
        }
        let len = u32::try_from(payload.len()).must("a frame is below 4 GiB").to_le_bytes();
        self.crc = frame_crc(self.crc, len, payload);
        let [a, b, c, d] = len;
        let [e, f, g, h] = self.crc.to_le_bytes();
        *header = [a, b, c, d, e, f, g, h];
        self.closed_bytes += frame.len();
        self.closed.push_back(Bytes::from(frame));
    }
}

fn frame_crc(before: u32, len: [u8; 4], payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(before, &len), payload)
}

/// Verifies a snapshot and splits it into records while it arrives. Holds one incomplete frame.
#[derive(Debug, Default)]
pub(crate) struct SnapshotReader {
    /// The bytes that are not verified yet.
    pending: Vec<u8>,
    /// The offset of their first one.
    offset: u64,
    crc: u32,
    /// The key of the last key version.
    last_version: Vec<u8>,
    /// Whether the head was read.
    ended: bool,
}

impl SnapshotReader {
    /// Takes the next bytes, and passes the records of each complete and undamaged frame to `visit`.
    ///
    /// # Errors
    /// The data is not a snapshot, or `visit` has failed. The reader must not be used then.
    pub(crate) fn push(
        &mut self,
        bytes: &[u8],
        visit: &mut dyn FnMut(SnapshotRecord<'_>) -> Result<(), SnapshotError>,
    ) -> Result<(), SnapshotError> {
        let mut pending = std::mem::take(&mut self.pending);
        let is_continued = !pending.is_empty();
        if is_continued {
            pending.extend_from_slice(bytes);
        }
        let mut rest = if is_continued { &pending } else { bytes };
        if self.offset == 0
            && let Some((prefix, after)) = rest.split_first_chunk::<PREFIX_BYTES>()
        {
            check_prefix(prefix)?;
            (self.crc, self.offset, rest) = (crc32c::crc32c(prefix), PREFIX_BYTES as u64, after);
        }
        while self.offset > 0
            && let Some((len, after)) = rest.split_first_chunk()
            && let Some((crc, after)) = after.split_first_chunk()
            && let Some((payload, after)) =
                after.split_at_checked(u32::from_le_bytes(*len) as usize)
        {
            self.crc = frame_crc(self.crc, *len, payload);
            if payload.is_empty() || self.crc != u32::from_le_bytes(*crc) {
                return Err(self.damaged("wrong frame checksum"));
            }
            self.read_frame(payload, visit)?;
            self.offset += (FRAME_HEADER_BYTES + payload.len()) as u64;
            rest = after;
        }
        if self.offset > 0 && has_wrong_length(rest) == Some(true) {
            return Err(self.damaged("wrong frame length"));
        }
        self.pending =
            if is_continued && rest.len() == pending.len() { pending } else { rest.to_vec() };
        Ok(())
    }

    /// Checks that the bytes so far are a whole snapshot.
    ///
    /// # Errors
    /// They are not.
    pub(crate) fn end(&self) -> Result<(), SnapshotError> {
        match self.ended {
            _ if self.offset == 0 => Err(SnapshotError::Foreign),
            false => Err(self.damaged("unexpected end")),
            true if self.pending.is_empty() => Ok(()),
            true => Err(self.damaged("there is data after its end")),
        }
    }

    fn read_frame(
        &mut self,
        payload: &[u8],
        visit: &mut dyn FnMut(SnapshotRecord<'_>) -> Result<(), SnapshotError>,
    ) -> Result<(), SnapshotError> {
        let mut rest = payload;
        while !rest.is_empty() {
            let is_first = rest.len() == payload.len();
            let record @ (table, key, _) =
                parse(&mut rest).ok_or_else(|| self.damaged("invalid record"))?;
            if self.ended || table == Table::Head && !is_first {
                return Err(self.damaged("the head is not the last record"));
            }
            self.ended = table == Table::Head;
            if table == Table::Mvcc {
                if key <= self.last_version.as_slice() {
                    return Err(self.damaged("a key version does not follow the previous one"));
                }
                key.clone_into(&mut self.last_version);
            }
            visit(record)?;
        }
        Ok(())
    }

    fn damaged(&self, what: &'static str) -> SnapshotError {
        SnapshotError::Damaged { offset: self.offset, what }
    }
}

/// Whether the length of an incomplete frame differs from that of its records; `None` if that is not known
/// yet. All records begin within [`FRAME_BYTES`], so a reader holds no more than that for a damaged length.
fn has_wrong_length(frame: &[u8]) -> Option<bool> {
    let number = |at: usize| Some(u32::from_le_bytes(*frame.get(at..)?.first_chunk()?) as usize);
    let (len, mut end) = (number(0)?, 0);
    while end < len.min(FRAME_BYTES) {
        let at = FRAME_HEADER_BYTES + end;
        end = (end + RECORD_HEADER_BYTES)
            .saturating_add(number(at + 1)?)
            .saturating_add(number(at + 5)?);
    }
    Some(end != len)
}

fn check_prefix(prefix: &[u8; PREFIX_BYTES]) -> Result<(), SnapshotError> {
    let version = prefix.strip_prefix(MAGIC).and_then(|version| version.try_into().ok());
    match version.map(u32::from_le_bytes) {
        Some(VERSION) => Ok(()),
        Some(found) => Err(SnapshotError::NewerFormat { found }),
        None => Err(SnapshotError::Foreign),
    }
}

/// Takes the first record from a payload.
fn parse<'a>(payload: &mut &'a [u8]) -> Option<SnapshotRecord<'a>> {
    let (header, rest) = payload.split_first_chunk::<RECORD_HEADER_BYTES>()?;
    let [table, a, b, c, d, e, f, g, h] = *header;
    let (key, rest) = rest.split_at_checked(u32::from_le_bytes([a, b, c, d]) as usize)?;
    let (value, rest) = rest.split_at_checked(u32::from_le_bytes([e, f, g, h]) as usize)?;
    *payload = rest;
    Some((Table::of_number(table)?, key, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    type ReadBack = Vec<(Table, Vec<u8>, Vec<u8>)>;

    fn snapshot(records: &[(&[u8], Vec<u8>)]) -> Vec<u8> {
        let mut writer = SnapshotWriter::default();
        let mut bytes = Vec::new();
        for (key, value) in records {
            writer.put(Table::Mvcc, key, [b"v", value]);
            while let Some(chunk) = writer.take() {
                assert!(chunk.len() <= CHUNK_BYTES);
                bytes.extend_from_slice(&chunk);
            }
        }
        writer.end(b"head", b"the head");
        while let Some(chunk) = writer.take() {
            bytes.extend_from_slice(&chunk);
        }
        assert_eq!(writer.ready_bytes(), 0);
        bytes
    }

    fn read(bytes: &[u8]) -> Result<ReadBack, SnapshotError> {
        let (mut reader, mut records) = (SnapshotReader::default(), Vec::new());
        for piece in bytes.chunks(7) {
            reader.push(piece, &mut |(table, key, value)| {
                records.push((table, key.to_vec(), value.to_vec()));
                Ok(())
            })?;
        }
        reader.end().map(|()| records)
    }

    #[test]
    fn records_large_and_small_are_read_back() {
        let records: [(&[u8], Vec<u8>); 4] = [
            (b"a", vec![1; 10]),
            (b"b", vec![2; 3 * FRAME_BYTES]),
            (b"c", vec![]),
            (b"d", vec![4; FRAME_BYTES]),
        ];
        let found = read(&snapshot(&records)).expect("a snapshot");
        assert_eq!(found.len(), 5);
        for (found, (key, value)) in found.iter().zip(&records) {
            assert_eq!((found.0, found.1.as_slice()), (Table::Mvcc, *key));
            assert_eq!(found.2, [b"v".as_slice(), value].concat());
        }
        assert_eq!(found[4], (Table::Head, b"head".to_vec(), b"the head".to_vec()));
        assert_eq!(read(&snapshot(&[])).expect("a snapshot").len(), 1);
    }

    #[test]
    fn a_damaged_frame_length_is_refused_without_waiting_for_that_many_bytes() {
        let mut bytes = snapshot(&[(b"a", vec![1; FRAME_BYTES / 2]), (b"b", vec![2; CHUNK_BYTES])]);
        bytes[PREFIX_BYTES + 3] = 0xff;
        let pushed = SnapshotReader::default().push(&bytes[..CHUNK_BYTES], &mut |_| Ok(()));
        assert!(pushed.expect_err("refused").to_string().contains("wrong frame length"));
    }

    #[test]
    fn versions_out_of_order_are_refused() {
        for second in [b"a", b"b"] {
            let error = read(&snapshot(&[(b"b", vec![]), (second, vec![])])).expect_err("refused");
            assert!(error.to_string().contains("follow the previous one"), "{error}");
        }
    }

    /// A wrong, missing or additional byte anywhere is an error.
    #[test]
    fn what_is_not_as_it_was_made_is_refused() {
        let intact = snapshot(&[(b"a", vec![1; 10]), (b"b", vec![2; 20])]);
        for at in 0..intact.len() {
            for bit in 0..8 {
                let mut flipped = intact.clone();
                flipped[at] ^= 1 << bit;
                assert!(read(&flipped).is_err(), "bit {bit} of byte {at}");
            }
            assert!(read(&intact[..at]).is_err(), "cut at {at}");
        }
        let error = read(&[intact.clone(), vec![0]].concat()).expect_err("it goes on");
        assert!(error.to_string().contains("after its end"), "{error}");
        assert!(matches!(read(b"{\"json\": \"of another program\"}"), Err(SnapshotError::Foreign)));
        let mut newer = intact;
        newer[8] = 2;
        assert!(matches!(read(&newer), Err(SnapshotError::NewerFormat { found: 2 })));
    }
}
