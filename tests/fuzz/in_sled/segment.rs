//! Damages a segment of sled's file, and corrects sled's checksums. (The format is in
//! `src/member/storage/sled_storage/segments.rs`.)

use bytes::{Buf as _, BufMut as _};
use flate2::Crc;
use kvorum_member::random::Rng;
use test_support::damage;

pub(super) const SEGMENT_BYTES: usize = 4 << 20;
/// Positions are stored XOR this number.
const POSITION_MASK: u64 = i64::MAX as u64;
/// sled's messages have the kinds below this number.
const KINDS: usize = 12;
/// The kind of a message that readers skip.
const KIND_CANCELLED: u8 = 1;
/// The kind of the message that fills the end of a segment.
const KIND_CAP: u8 = 2;

/// A file of one segment.
#[derive(Clone)]
pub(super) struct Segment {
    /// Its position in the log, and the position that was written before it, as they are stored.
    positions: [u64; 2],
    messages: Vec<Message>,
}

/// What a check of a damaged segment must find.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Expected {
    Passes,
    Fails,
    Either,
}

#[derive(Clone)]
struct Message {
    kind: u8,
    len: u64,
    segment: u64,
    page: u64,
    content: Vec<u8>,
}

impl Segment {
    /// Decodes an intact file.
    pub(super) fn decode(file: &[u8]) -> Segment {
        let mut rest = file;
        let _checksum = rest.get_u32_le();
        let positions = [rest.get_u64_le(), rest.get_u64_le()];
        let mut messages = Vec::new();
        while !rest.is_empty() {
            let (_checksum, kind) = (rest.get_u32_le(), rest.get_u8());
            let [len, segment, page] = [(); 3].map(|()| get_number(&mut rest));
            let content = rest.split_off(..len as usize).unwrap().to_vec();
            messages.push(Message { kind, len, segment, page, content });
        }
        let segment = Segment { positions, messages };
        assert!(segment.encode() == file, "the correction changes an intact file");
        segment
    }

    /// Removes the message that the closing of a checkpoint adds after its last sync.
    pub(super) fn without_unsynced(mut self) -> Segment {
        assert_eq!(self.messages.pop().unwrap().kind, KIND_CANCELLED);
        self
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let positions = self.positions.map(u64::to_le_bytes).concat();
        let mut file = [&checksum(&[&positions])[..], &positions].concat();
        for Message { kind, len, segment, page, content } in &self.messages {
            let mut header = vec![*kind];
            for number in [len, segment, page] {
                put_number(&mut header, *number);
            }
            // A shorter length still has a correct checksum.
            let counted = content.get(..*len as usize).unwrap_or(content);
            file.put_slice(&checksum(&[counted, &header]));
            file.put_slice(&header);
            file.put_slice(content);
        }
        file
    }

    /// Damages a segment that was synced completely.
    pub(super) fn damage(&mut self, rng: &mut Rng) -> Expected {
        let synced_bytes = self.encode().len();
        let (at, other) = (rng.below(self.messages.len()), rng.below(self.messages.len()));
        let message = &mut self.messages[at];
        match rng.weighted(&[4, 2, 2, 2, 1, 2, 1, 1, 1]) {
            0 => {
                let stored = &mut self.positions[rng.below(2)];
                *stored = damage::number(*stored ^ POSITION_MASK, rng.next()) ^ POSITION_MASK;
                return Expected::Either;
            }
            1 => {
                message.len = damage::number(message.len, rng.next());
                return Expected::Either;
            }
            2 => {
                message.segment = damage::number(message.segment, rng.next()).max(1);
                return Expected::Fails;
            }
            3 => message.kind = rng.below(KINDS + 1) as u8,
            4 => message.page = damage::number(message.page, rng.next()),
            5 => {
                damage::bytes(&mut message.content, rng.next());
                message.len = message.content.len() as u64;
            }
            6 => drop(self.messages.remove(at)),
            7 => self.messages.insert(other, self.messages[at].clone()),
            _ => self.messages.swap(at, other),
        }
        // All messages are well-formed, so only their end matters.
        let is_full = self.messages.iter().any(|message| message.kind == KIND_CAP);
        if is_full || self.encode().len() >= synced_bytes {
            Expected::Passes
        } else {
            Expected::Fails
        }
    }
}

fn checksum(parts: &[&[u8]]) -> [u8; 4] {
    let mut checksum = Crc::new();
    parts.iter().for_each(|part| checksum.update(part));
    (!checksum.sum()).to_le_bytes()
}

fn get_number(bytes: &mut &[u8]) -> u64 {
    match u64::from(bytes.get_u8()) {
        first @ 0..=240 => first,
        first @ 241..=248 => 240 + 256 * (first - 241) + u64::from(bytes.get_u8()),
        249 => 2288 + u64::from(bytes.get_u16()),
        first => bytes.get_uint_le(first as usize - 247),
    }
}

fn put_number(bytes: &mut Vec<u8>, number: u64) {
    match number {
        0..=240 => bytes.put_u8(number as u8),
        241..=2287 => bytes.put_u16((241 << 8) + (number - 240) as u16),
        2288..=67823 => {
            bytes.put_u8(249);
            bytes.put_u16((number - 2288) as u16);
        }
        _ => {
            let size = number.ilog2() as usize / 8 + 1;
            bytes.put_u8(247 + size as u8);
            bytes.put_uint_le(number, size);
        }
    }
}
