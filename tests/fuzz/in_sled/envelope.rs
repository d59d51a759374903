//! Damages the envelope of a record, and corrects its checksums. (The formats are in
//! `src/member/storage/sled_storage/envelope.rs` and `src/member/storage/record.rs`.)

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _};
use kvorum_member::random::Rng;
use kvorum_member::storage::Table;
use prost::Message;
use test_support::damage;

pub(super) const MAGIC: [u8; 4] = [0xd7, b'k', b'v', 5];
/// The size of the parts before the key.
const FIXED_BYTES: usize = 32;
const CHECKSUM_BYTES: usize = 4;
/// The offset and the size of the lengths of key, summary and body.
const LENGTHS: [(usize, usize); 3] = [(24, 2), (26, 2), (28, 4)];
const PROGRESS_KEY: &[u8] = b"\0progress";
/// The first byte of the content of a record that is not in pieces.
const WHOLE: u8 = 0;

/// An intact envelope.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Envelope {
    id: u64,
    write: u64,
    pub(super) key: Vec<u8>,
    summary: Vec<u8>,
    /// The body without its checksum. `None` if the record was deleted.
    content: Option<Vec<u8>>,
}

/// What is done to an envelope.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Harm {
    Removed,
    Repeated,
    Id,
    Write,
    Key,
    Summary,
    Content,
    Deleted,
    Length,
    Bytes,
}

impl Harm {
    pub(super) const ALL: [Harm; 10] = {
        use Harm::{Bytes, Content, Deleted, Id, Key, Length, Removed, Repeated, Summary, Write};
        [Removed, Repeated, Id, Write, Key, Summary, Content, Deleted, Length, Bytes]
    };
}

/// The record that each batch stores about the state after it.
#[derive(Message)]
pub(super) struct Progress {
    #[prost(uint64, tag = "1")]
    writes: u64,
    #[prost(btree_map = "uint32, uint64", tag = "2")]
    pub(super) counts: BTreeMap<u32, u64>,
    /// The XOR of the checksums of the envelopes in each table.
    #[prost(btree_map = "uint32, fixed32", tag = "3")]
    checksums: BTreeMap<u32, u32>,
    #[prost(uint64, tag = "4")]
    pub(super) bytes: u64,
    #[prost(uint64, tag = "5")]
    pub(super) compressed_bytes: u64,
    #[prost(bytes = "vec", optional, tag = "6")]
    last_version: Option<Vec<u8>>,
    /// Two values that each begin with two numbers of 8 bytes.
    #[prost(bytes = "vec", repeated, tag = "7")]
    pub(super) version_file: Vec<Vec<u8>>,
}

impl Envelope {
    /// Decodes the envelope at the beginning of `bytes`, and returns it with its size.
    pub(super) fn decode(bytes: &[u8]) -> Option<(Envelope, usize)> {
        let mut rest = bytes.strip_prefix(&MAGIC)?.get(CHECKSUM_BYTES..)?;
        let (id, write) = (rest.try_get_u64_le().ok()?, rest.try_get_u64_le().ok()?);
        let [key_len, summary_len, body_len] = lengths(bytes)?;
        let (key, rest) = bytes[FIXED_BYTES..].split_at_checked(key_len)?;
        let (summary, rest) = rest.split_at_checked(summary_len)?;
        let content = rest.get(..body_len)?.get(CHECKSUM_BYTES..).map(<[u8]>::to_vec);
        let envelope = Envelope { id, write, key: key.into(), summary: summary.into(), content };
        Some((envelope, FIXED_BYTES + key_len + summary_len + body_len))
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let body =
            self.content.as_ref().map(|content| [&[0; CHECKSUM_BYTES], &content[..]].concat());
        let body = body.unwrap_or_default();
        let mut bytes = [MAGIC, [0; CHECKSUM_BYTES]].concat();
        bytes.put_u64_le(self.id);
        bytes.put_u64_le(self.write);
        bytes.put_u16_le(self.key.len() as u16);
        bytes.put_u16_le(self.summary.len() as u16);
        bytes.put_u32_le(body.len() as u32);
        let mut bytes = [&bytes[..], &self.key, &self.summary, &body].concat();
        correct(&mut bytes);
        bytes
    }

    pub(super) fn is_in(&self, table: Table) -> bool {
        self.key[0] == table as u8
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.content.is_none()
    }

    pub(super) fn is_progress(&self) -> bool {
        self.key == PROGRESS_KEY
    }

    /// Returns the bytes that take its place.
    pub(super) fn damaged(&self, harm: Harm, rng: &mut Rng) -> Vec<u8> {
        let mut changed = self.clone();
        match harm {
            Harm::Removed => return Vec::new(),
            Harm::Repeated => return self.encode().repeat(2),
            Harm::Id => changed.id = damage::number(self.id, rng.next()),
            Harm::Write => changed.write = damage::number(self.write, rng.next()),
            Harm::Key => changed.damage_key(rng),
            Harm::Summary => damage::bytes(&mut changed.summary, rng.next()),
            Harm::Content => changed.damage_content(rng),
            Harm::Deleted => changed.content = None,
            Harm::Length | Harm::Bytes => {}
        }
        let mut bytes = changed.encode();
        match harm {
            Harm::Length => {
                let (at, size) = rng.pick(&LENGTHS);
                let new = damage::number((&bytes[at..]).get_uint_le(size), rng.next());
                bytes[at..at + size].copy_from_slice(&new.to_le_bytes()[..size]);
                correct(&mut bytes);
            }
            Harm::Bytes => {
                damage::bytes(&mut bytes, rng.next());
                correct(&mut bytes);
            }
            // Only a rescue of a damaged body reads the whole summary.
            Harm::Summary if rng.chance(70) => *bytes.last_mut().unwrap() ^= 1,
            _ => {}
        }
        bytes
    }

    fn damage_key(&mut self, rng: &mut Rng) {
        if !self.is_in(Table::Mvcc) || rng.chance(30) {
            return damage::bytes(&mut self.key, rng.next());
        }
        // The key of a version is its table, and the two numbers of its revision.
        let at = rng.pick(&[1, 9]);
        let new = damage::number((&self.key[at..]).get_u64(), rng.next());
        self.key[at..at + 8].copy_from_slice(&new.to_be_bytes());
    }

    fn damage_content(&mut self, rng: &mut Rng) {
        // The second byte of a version tells whether it is a tombstone.
        let message_at = if self.is_in(Table::Mvcc) { 2 } else { 1 };
        let content = self.content.get_or_insert_default();
        if content.first() != Some(&WHOLE) || rng.chance(15) {
            return damage::bytes(content, rng.next());
        }
        let mut message = content.split_off(message_at);
        damage::message(&mut message, rng.next());
        content.append(&mut message);
    }

    /// Returns this progress record as it would be if `new` had been written instead of `old`.
    pub(super) fn with_total_for(&self, old: &Envelope, new: &[u8]) -> Vec<u8> {
        let checksum = |bytes: &[u8]| bytes.get(MAGIC.len()..)?.try_get_u32_le().ok();
        let change = checksum(&old.encode()).unwrap() ^ checksum(new).unwrap_or(0);
        self.with_message(|progress: &mut Progress| {
            *progress.checksums.entry(old.key[0].into()).or_default() ^= change;
        })
    }

    /// Encodes it with a change of its value, which is a message.
    pub(super) fn with_message<M: Message + Default>(
        &self,
        change: impl FnOnce(&mut M),
    ) -> Vec<u8> {
        let mut message = M::decode(&self.content.as_ref().unwrap()[1..]).unwrap();
        change(&mut message);
        let content = [vec![WHOLE], message.encode_to_vec()].concat();
        Envelope { content: Some(content), ..self.clone() }.encode()
    }
}

fn lengths(envelope: &[u8]) -> Option<[usize; 3]> {
    let fixed = envelope.get(..FIXED_BYTES)?;
    Some(LENGTHS.map(|(at, size)| (&fixed[at..]).get_uint_le(size) as usize))
}

/// Corrects the checksums of the body and of the envelope, unless its lengths leave no place for them.
fn correct(envelope: &mut [u8]) {
    let Some([key_len, summary_len, body_len]) = lengths(envelope) else { return };
    let body_at = FIXED_BYTES + key_len + summary_len;
    let content_at = body_at + body_len.min(CHECKSUM_BYTES);
    if content_at > envelope.len() {
        return;
    }
    if body_len >= CHECKSUM_BYTES {
        let content = &envelope[content_at..envelope.len().min(body_at + body_len)];
        let key = &envelope[FIXED_BYTES..][..key_len];
        let checksum = crc32c::crc32c_append(crc32c::crc32c(key), content);
        envelope[body_at..content_at].copy_from_slice(&checksum.to_le_bytes());
    }
    let checked_at = MAGIC.len() + CHECKSUM_BYTES;
    let checksum = crc32c::crc32c(&envelope[checked_at..content_at]);
    envelope[MAGIC.len()..checked_at].copy_from_slice(&checksum.to_le_bytes());
}

/// Divides bytes into the envelopes in them, and the bytes between these.
pub(super) fn split(mut bytes: &[u8]) -> Vec<Vec<u8>> {
    let mut parts = Vec::new();
    while let Some(at) = bytes.windows(MAGIC.len()).position(|window| window == MAGIC) {
        let (envelope, size) = Envelope::decode(&bytes[at..]).unwrap();
        assert!(envelope.encode() == bytes[at..at + size], "the correction changes {envelope:?}");
        parts.extend([bytes[..at].to_vec(), bytes[at..at + size].to_vec()]);
        bytes = &bytes[at + size..];
    }
    parts.push(bytes.to_vec());
    parts
}
