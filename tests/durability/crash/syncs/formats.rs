//! Decodes as much of the writes to the raft log and to sled as the rules need. The tests require that each rule
//! has been applied, so they fail if a format changes and this module no longer recognizes it.

use bytes::Buf as _;

use super::disk::File;
use super::journal::{Kind, Operation};

pub(super) const SEGMENT: &str = "*.segment";
/// sled's file. The marker `snap/db` has the same name.
const SLED_FILES: [&str; 2] = ["*/ckpt-*/db", "*/healing/db"];

/// See `src/member/log/mod.rs` for these.
const RECORD_MAGIC: u32 = 0x4b56_7200;
const FLAGS: u32 = 0xff;
const HAS_HARD_STATE: u32 = 1;
const HAS_START: u32 = 2;
const CONTINUES: u32 = 16;
const CHECKSUM_BYTES: usize = 4;
const HARD_STATE_BYTES: usize = 24;

/// After its checksum, the first message of a batch of sled has this kind and length.
const BATCH_MANIFEST: [u8; 2] = [3, 8];
/// The key of a checkpoint's head, with its table.
pub(super) const HEAD_KEY: &[u8] = b"\x01head";
/// After its checksum, the value begins with the mark of a whole record and the tag of `applied_index`.
const HEAD_START: [u8; 2] = [0, 8];
/// More than the size of any head in these tests.
const HEAD_BYTES_MAX: usize = 1024;

/// A record of the raft log.
#[derive(Debug)]
pub(super) struct Record {
    flags: u32,
    /// The record says that its segment is synced up to this offset.
    pub(super) claims_synced: u64,
    /// The record drops the entries up to this index.
    pub(super) truncates_to: Option<u64>,
}

/// The records in a write to a segment, without the mark that says that the next segment exists.
pub(super) fn records(write: &Operation) -> Vec<Record> {
    if !write.is(Kind::Write, SEGMENT) {
        return Vec::new();
    }
    let mut rest = write.bytes.as_slice();
    let all = std::iter::from_fn(|| take_record(&mut rest));
    all.filter(|record| record.flags != CONTINUES).collect()
}

fn take_record(bytes: &mut &[u8]) -> Option<Record> {
    let word = bytes.try_get_u32_le().ok()?;
    if word & !FLAGS != RECORD_MAGIC {
        return None;
    }
    let payload_bytes = bytes.try_get_u32_le().ok()? as usize;
    let claims_synced = bytes.try_get_u64_le().ok()?;
    let payload = bytes.get(2 * CHECKSUM_BYTES..)?;
    // The journal has only the beginning of a long write.
    *bytes = payload.get(payload_bytes..).unwrap_or_default();
    let mut truncates_to = None;
    if word & HAS_START != 0 {
        let offset = if word & HAS_HARD_STATE != 0 { HARD_STATE_BYTES } else { 0 };
        truncates_to = Some(payload.get(offset..)?.try_get_u64_le().ok()?);
    }
    Some(Record { flags: word & FLAGS, claims_synced, truncates_to })
}

/// Whether a write to a segment has only empty records, which attest that the previous write was synced.
pub(super) fn is_attestation(write: &Operation) -> bool {
    let records = records(write);
    !records.is_empty() && records.iter().all(|record| record.flags == 0)
}

pub(super) fn is_write_to_sled(operation: &Operation) -> bool {
    SLED_FILES.iter().any(|pattern| operation.is(Kind::Write, pattern))
}

/// If a write begins a batch of sled, returns the position of the batch's end. Positions are offsets in the file,
/// because no test writes so much that sled reuses a segment.
pub(super) fn batch_end(write: &Operation) -> Option<u64> {
    if !write.bytes.get(CHECKSUM_BYTES..)?.starts_with(&BATCH_MANIFEST) || !is_write_to_sled(write)
    {
        return None;
    }
    // sled writes this message alone, and the position is its content.
    write.bytes.last_chunk().copied().map(u64::from_le_bytes)
}

/// The end of the last batch in sled's file.
pub(super) fn last_batch_end(file: &File) -> Option<u64> {
    file.writes.iter().rev().find_map(batch_end)
}

/// The highest applied index of the checkpoint heads in a write to sled's file.
///
/// A head is recognized by its checksum, because it does not always follow its key: after ten changes of a page, sled
/// writes the whole page, with all keys before all values.
pub(super) fn applied_index(write: &Operation) -> Option<u64> {
    let key_at = write.bytes.windows(HEAD_KEY.len()).position(|window| window == HEAD_KEY)?;
    (key_at..write.bytes.len()).filter_map(|at| index_of_head(&write.bytes[at..])).max()
}

/// The applied index of the head with which `bytes` begin, if they do.
fn index_of_head(bytes: &[u8]) -> Option<u64> {
    let (checksum, value) = bytes.split_first_chunk::<CHECKSUM_BYTES>()?;
    let mut index = value.strip_prefix(&HEAD_START)?;
    // The checksum covers the key and the value, whose length is not known here.
    let mut computed = crc32c::crc32c(HEAD_KEY);
    for byte in value.iter().take(HEAD_BYTES_MAX) {
        computed = crc32c::crc32c_append(computed, &[*byte]);
        if computed == u32::from_le_bytes(*checksum) {
            return prost::encoding::decode_varint(&mut index).ok();
        }
    }
    None
}

/// The name of the checkpoint in the file `CURRENT`.
pub(super) fn checkpoint_name(current: &File) -> &str {
    let text = str::from_utf8(&current.writes.last().unwrap().bytes).unwrap();
    text.lines().next().unwrap()
}
