//! The layout of records in sled, which maps byte keys to byte values.
//!
//! ```text
//! key                                 value
//! table | key                         checksum | 0 | value
//! table | key                         checksum | 1 | length u64 | checksum of the value
//! 255 | table | key | number u32      checksum | a piece of the value
//! ```
//!
//! In a checkpoint of [`Layout::Sled`](super::Layout), these values are inside envelopes.
//!
//! A value longer than [`PIECE_BYTES`] is stored in pieces. sled writes a page larger than a
//! quarter of its segment to a separate file, and never syncs that file. A page has about 20
//! entries, which determines the size of a piece.
//!
//! Checksums are CRC32C over the key, then the data after the checksum. So a value under the wrong
//! key is detected like a flipped bit. Numbers are little-endian, except the number of a piece,
//! which is big-endian so that pieces are sorted.

/// Maximum length of a value, or piece of a value, that is stored in sled.
pub(super) const PIECE_BYTES: usize = 32 << 10;
/// Limit for a stored count of records or bytes. No checkpoint reaches it, and sums of such numbers do not overflow.
pub(super) const STORED_COUNT_MAX: u64 = 1 << 48;
/// The table of the storage's own records.
pub(super) const OWN_TABLE: u8 = 0;
/// The table of keys without a meaning, which keep pieces and other records in different pages.
pub(super) const FENCE_TABLE: u8 = 254;
const PIECES_TABLE: u8 = 255;

/// The size of a checksum.
pub(super) const CHECKSUM_BYTES: usize = 4;
const WHOLE: u8 = 0;
const IN_PIECES: u8 = 1;

/// The data stored under a record's own key.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Head<'a> {
    /// The value itself.
    Whole(&'a [u8]),
    /// The length and checksum of a value stored in pieces.
    InPieces(Pieces),
}

/// A value that is stored in pieces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Pieces {
    pub(super) len: u64,
    pub(super) checksum: u32,
}

impl Pieces {
    /// The number of pieces.
    pub(super) fn count(self) -> u64 {
        self.len.div_ceil(PIECE_BYTES as u64)
    }

    /// Whether this is the value.
    pub(super) fn describes(self, value: &[u8]) -> bool {
        pieces_of(value) == Some(self)
    }
}

/// The key of a record in sled.
pub(super) fn stored_key(table: u8, key: &[u8]) -> Vec<u8> {
    let mut stored = Vec::with_capacity(1 + key.len());
    stored.push(table);
    stored.extend_from_slice(key);
    stored
}

/// The key of a piece in sled. Two values never share one: the number has a fixed length, so equal
/// keys belong to the same record and the same number.
pub(super) fn piece_key(stored_key: &[u8], number: u64) -> Vec<u8> {
    // A value of 2^32 pieces would be 128 TiB.
    let number = u32::try_from(number).unwrap_or(u32::MAX);
    let mut key = Vec::with_capacity(1 + stored_key.len() + 4);
    key.push(PIECES_TABLE);
    key.extend_from_slice(stored_key);
    key.extend_from_slice(&number.to_be_bytes());
    key
}

/// How the keys of the pieces begin, for all records whose stored keys begin with these bytes.
pub(super) fn pieces_prefix(stored_key_prefix: &[u8]) -> Vec<u8> {
    stored_key(PIECES_TABLE, stored_key_prefix)
}

/// Describes the pieces if the value is too long to be stored whole.
pub(super) fn pieces_of(value: &[u8]) -> Option<Pieces> {
    (value.len() > PIECE_BYTES)
        .then(|| Pieces { len: value.len() as u64, checksum: crc32c::crc32c(value) })
}

/// Encodes the data to store under `key` for a value.
pub(super) fn encode_head(key: &[u8], head: &Head<'_>) -> Vec<u8> {
    match head {
        Head::Whole(value) => seal(key, &[&[WHOLE], value]),
        Head::InPieces(pieces) => {
            seal(key, &[&[IN_PIECES], &pieces.len.to_le_bytes(), &pieces.checksum.to_le_bytes()])
        }
    }
}

/// Decodes the data stored under `key`; `None` if it is damaged.
pub(super) fn decode_head<'a>(key: &[u8], stored: &'a [u8]) -> Option<Head<'a>> {
    match unseal(key, stored)?.split_first()? {
        (&WHOLE, value) => Some(Head::Whole(value)),
        (&IN_PIECES, rest) => {
            let (len, checksum) = rest.split_first_chunk::<8>()?;
            let len = u64::from_le_bytes(*len);
            let checksum = u32::from_le_bytes(checksum.try_into().ok()?);
            Some(Head::InPieces(Pieces { len, checksum }))
        }
        _ => None,
    }
}

/// Encodes `parts` with their checksum, to be stored under `key`.
pub(super) fn seal(key: &[u8], parts: &[&[u8]]) -> Vec<u8> {
    let mut checksum = crc32c::crc32c(key);
    let mut len = CHECKSUM_BYTES;
    for part in parts {
        checksum = crc32c::crc32c_append(checksum, part);
        len += part.len();
    }
    let mut sealed = Vec::with_capacity(len);
    sealed.extend_from_slice(&checksum.to_le_bytes());
    for part in parts {
        sealed.extend_from_slice(part);
    }
    sealed
}

/// Decodes what [`seal`] encoded for `key`; `None` if it is damaged.
pub(super) fn unseal<'a>(key: &[u8], sealed: &'a [u8]) -> Option<&'a [u8]> {
    let (checksum, rest) = sealed.split_first_chunk::<CHECKSUM_BYTES>()?;
    let found = crc32c::crc32c_append(crc32c::crc32c(key), rest);
    (found == u32::from_le_bytes(*checksum)).then_some(rest)
}
