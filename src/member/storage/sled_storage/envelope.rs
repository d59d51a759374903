//! The envelope of a record in a checkpoint of [`Layout::Sled`](crate::storage::Layout).
//!
//! sled often cannot open a damaged file. With an envelope, a record is found without sled ([`super::search`]).
//!
//! ```text
//! magic | checksum u32 | ID u64 | write u64 | lengths u16, u16, u32 | key | summary | body
//! ```
//!
//! - The ID is random for each checkpoint. So a value that contains an envelope is not taken for a record.
//! - `write` is the number of the batch. It orders the copies of a key, which stay in sled's file for some time.
//! - The body is the value of [`crate::storage::record`], which begins with its own checksum. It is empty if the
//!   record was deleted.
//! - The checksum covers the rest of the envelope, and the checksum of the body. So the key and the summary can be
//!   trusted if only the body is damaged.
//!
//! Numbers are little-endian. One value in sled can have the envelopes of several versions.

use bytes::{Buf as _, BufMut as _};

use crate::invariant::Must as _;
use crate::storage::Table;
use crate::storage::record::CHECKSUM_BYTES;
use crate::storage::version_file::around_value;

/// The last byte is the checkpoint's format, so that no version searches a format that it does not know.
pub(super) const MAGIC: [u8; 4] = [0xd7, b'k', b'v', super::FORMAT_SLED as u8];
/// The size of the parts before the key.
const FIXED_BYTES: usize = 32;
/// The summary of a version describes it only up to this size, which keeps sled's pages small.
const DESCRIBED_BYTES_MAX: usize = 4096;

/// The checkpoint and the batch of a record.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stamp {
    pub(super) id: u64,
    pub(super) write: u64,
}

/// An envelope whose checksum is right. Its body is not checked yet.
pub(super) struct Envelope<'a> {
    pub(super) checksum: u32,
    pub(super) stamp: Stamp,
    pub(super) key: &'a [u8],
    pub(super) summary: &'a [u8],
    pub(super) body: &'a [u8],
}

impl<'a> Envelope<'a> {
    /// Returns the encoded envelope, and its checksum.
    pub(super) fn encode(stamp: Stamp, key: &[u8], summary: &[u8], body: &[u8]) -> (Vec<u8>, u32) {
        let mut encoded = Vec::with_capacity(FIXED_BYTES + key.len() + summary.len() + body.len());
        encoded.put_slice(&MAGIC);
        encoded.put_u32_le(0);
        let checked_from = encoded.len();
        encoded.put_u64_le(stamp.id);
        encoded.put_u64_le(stamp.write);
        encoded.put_u16_le(key.len().try_into().must("a key has a limit"));
        encoded.put_u16_le(summary.len().try_into().must("a summary has a limit"));
        encoded.put_u32_le(body.len().try_into().must("a long value is stored in pieces"));
        encoded.put_slice(key);
        encoded.put_slice(summary);
        let checked = checked_from..encoded.len() + body.len().min(CHECKSUM_BYTES);
        encoded.put_slice(body);
        let checksum = crc32c::crc32c(encoded.get(checked).must("these bytes were written"));
        let mut place = encoded.get_mut(MAGIC.len()..).must("the checksum follows the magic");
        place.put_u32_le(checksum);
        (encoded, checksum)
    }

    /// Decodes the envelope at the beginning of `bytes`. If they end early, so does its body.
    pub(super) fn decode(bytes: &'a [u8]) -> Option<Envelope<'a>> {
        let (checksum, checked) = bytes.strip_prefix(&MAGIC)?.split_first_chunk()?;
        let mut rest = checked;
        let stamp = Stamp { id: rest.try_get_u64_le().ok()?, write: rest.try_get_u64_le().ok()? };
        let (key_len, summary_len) = (rest.try_get_u16_le().ok()?, rest.try_get_u16_le().ok()?);
        let body_len = rest.try_get_u32_le().ok()? as usize;
        let (key, rest) = rest.split_at_checked(key_len.into())?;
        let (summary, rest) = rest.split_at_checked(summary_len.into())?;
        let checked = checked.get(..checked.len() - rest.len() + body_len.min(CHECKSUM_BYTES))?;
        let (checksum, body) =
            (u32::from_le_bytes(*checksum), rest.get(..body_len).unwrap_or(rest));
        (crc32c::crc32c(checked) == checksum).then_some(Envelope {
            checksum,
            stamp,
            key,
            summary,
            body,
        })
    }

    /// Like [`Envelope::decode`], for an envelope with this ID. The ID is compared first, because a client's value
    /// can look like a long envelope every few bytes, and each checksum takes time.
    pub(super) fn decode_with_id(bytes: &'a [u8], id: u64) -> Option<Envelope<'a>> {
        if !bytes.get(MAGIC.len() + CHECKSUM_BYTES..)?.starts_with(&id.to_le_bytes()) {
            return None;
        }
        Envelope::decode(bytes)
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.body.is_empty()
    }
}

/// Divides what sled has stored under a key into the stored key and the bytes of each record. Only versions share
/// a value. Bytes that are no envelope count as one record.
pub(super) fn split<'a>(
    key: &'a [u8],
    stored: &'a [u8],
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    let is_group = key.first() == Some(&(Table::Mvcc as u8));
    let mut left = Some(stored);
    std::iter::from_fn(move || {
        let stored = left.take()?;
        let Some(Envelope { key, summary, body, .. }) =
            is_group.then(|| Envelope::decode(stored)).flatten()
        else {
            return Some((key, stored));
        };
        let (first, rest) = stored.split_at(FIXED_BYTES + key.len() + summary.len() + body.len());
        left = Some(rest).filter(|rest| !rest.is_empty());
        Some((key, first))
    })
}

/// The summary of a version. Other records have none.
///
/// ```text
/// number u64 | 1 if it lacks the value, else 0 | the record without the field `value`, unless that is too long
/// ```
pub(super) struct Summary<'a> {
    /// How many versions are before it. A rescue sees from this where some are lost.
    pub(super) number: u64,
    pub(super) lacks_value: bool,
    /// It lets a rescue name the key whose value is damaged. Can be empty.
    pub(super) record: &'a [u8],
}

impl<'a> Summary<'a> {
    pub(super) fn encode(number: u64, record: &[u8]) -> Vec<u8> {
        let parts = around_value(record);
        let (before, after) = parts.unwrap_or((record, &[]));
        let number = &number.to_le_bytes()[..];
        let lacks_value = &[u8::from(parts.is_some())][..];
        if before.len() + after.len() > DESCRIBED_BYTES_MAX {
            return [number, lacks_value].concat();
        }
        [number, lacks_value, before, after].concat()
    }

    pub(super) fn decode(mut encoded: &'a [u8]) -> Option<Summary<'a>> {
        let (number, flag) = (encoded.try_get_u64_le().ok()?, encoded.try_get_u8().ok()?);
        Some(Summary { number, lacks_value: flag == 1, record: encoded })
    }
}
