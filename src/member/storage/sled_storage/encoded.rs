//! Encodes a record as the values that sled stores for it.

use super::envelope::{Envelope, Stamp};
use crate::storage::record::{Head, PIECE_BYTES, encode_head, piece_key, pieces_of, seal};

/// What sled stores for one record.
pub(super) struct Encoded {
    /// The value for the record's own key.
    pub(super) head: Vec<u8>,
    /// The checksum of the envelope in `head`, or 0 without one.
    pub(super) checksum: u32,
    /// The keys and values of the pieces of a long record.
    pub(super) pieces: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Encoded {
    /// Encodes a record with this stored key. With a `stamp`, the head and each piece get an envelope.
    pub(super) fn record(
        stamp: Option<Stamp>,
        key: &[u8],
        summary: &[u8],
        value: &[u8],
    ) -> Encoded {
        let mut pieces = Vec::new();
        let head = match pieces_of(value) {
            None => Head::Whole(value),
            Some(description) => {
                for (number, piece) in (0..).zip(value.chunks(PIECE_BYTES)) {
                    let key = piece_key(key, number);
                    let (stored, _) = wrap(stamp, &key, &[], seal(&key, &[piece]));
                    pieces.push((key, stored));
                }
                Head::InPieces(description)
            }
        };
        let (head, checksum) = wrap(stamp, key, summary, encode_head(key, &head));
        Encoded { head, checksum, pieces }
    }
}

/// Returns the body in its envelope, and the checksum of that. Without a stamp, returns the body and 0.
pub(super) fn wrap(
    stamp: Option<Stamp>,
    key: &[u8],
    summary: &[u8],
    body: Vec<u8>,
) -> (Vec<u8>, u32) {
    match stamp {
        Some(stamp) => Envelope::encode(stamp, key, summary, &body),
        None => (body, 0),
    }
}
