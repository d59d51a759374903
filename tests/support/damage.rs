//! Damages valid data in random ways.
//!
//! * [`bytes`]: flipped bits, other numbers, and missing, repeated and swapped blocks.
//! * [`message`]: the same within a protobuf message, whose lengths remain correct. So the damage gets
//!   past the decoder, to the code that uses the values.

use prost::encoding::{decode_varint, encode_varint};

use super::Rng;

/// The longest block that is moved, in bytes.
const BLOCK_BYTES_MAX: usize = 1 << 10;
/// The longest run of one byte that is inserted, in bytes: enough for a parser without a limit of
/// its depth to exhaust the stack.
const RUN_BYTES_MAX: usize = 1 << 16;
/// Bytes that begin something nested in JSON, YAML and protobuf, and those at the limits.
const RUN_BYTES: &[u8] = b"[{(-\"& \n\x0b\x0a\0\x7f\x80\xff";
/// Numbers at which calculations fail.
const LIMITS: [u64; 14] = [
    0,
    1,
    2,
    0x7f,
    0xff,
    0xffff,
    1 << 31,
    u32::MAX as u64,
    1 << 32,
    i64::MAX as u64 / 2,
    i64::MAX as u64,
    1 << 63,
    u64::MAX - 1,
    u64::MAX,
];

/// Returns another number instead of `old`.
pub(crate) fn number(old: u64, rng: &mut Rng) -> u64 {
    match rng.below(6) {
        0 | 1 => rng.pick(&LIMITS),
        2 => old.wrapping_add(1),
        3 => old.wrapping_sub(1),
        4 => old ^ 1 << rng.below(64),
        _ => rng.next() >> rng.below(64),
    }
}

/// Damages data in one to three places.
pub(crate) fn bytes(data: &mut Vec<u8>, rng: &mut Rng) {
    for _ in 0..=rng.weighted(&[6, 2, 1]) {
        damage_once(data, rng);
    }
}

fn damage_once(data: &mut Vec<u8>, rng: &mut Rng) {
    let at = rng.below(data.len() + 1);
    let len = rng.below((data.len() - at).min(BLOCK_BYTES_MAX) + 1);
    match rng.weighted(&[6, 1, 2, 2, 2, 6, 1]) {
        0 => {
            if let Some(byte) = data.get_mut(at) {
                *byte ^= 1 << rng.below(8);
            }
        }
        1 => data.truncate(at),
        2 => drop(data.drain(at..at + len)),
        3 => {
            let (block, to) = (data[at..at + len].to_vec(), rng.below(data.len() + 1));
            data.splice(to..to, block);
        }
        4 => {
            let to = rng.below(data.len() + 1 - len);
            let (block, other) = (data[at..at + len].to_vec(), data[to..to + len].to_vec());
            data[at..at + len].copy_from_slice(&other);
            data[to..to + len].copy_from_slice(&block);
        }
        5 => {
            let width = rng.pick(&[1, 2, 4, 8]).min(data.len() - at);
            let mut old = [0; 8];
            old[..width].copy_from_slice(&data[at..at + width]);
            if rng.chance(50) {
                let new = number(u64::from_le_bytes(old), rng).to_le_bytes();
                data[at..at + width].copy_from_slice(&new[..width]);
            } else {
                old[..width].reverse();
                let new = number(u64::from_le_bytes(old), rng).to_be_bytes();
                data[at..at + width].copy_from_slice(&new[8 - width..]);
            }
        }
        _ => {
            let longest = if rng.chance(5) { RUN_BYTES_MAX } else { 64 };
            let run = vec![rng.pick(RUN_BYTES); rng.below(longest)];
            data.splice(at..at, run);
        }
    }
}

/// A field of a protobuf message.
#[derive(Clone)]
struct Field {
    number: u64,
    value: Value,
}

#[derive(Clone)]
enum Value {
    Varint(u64),
    Fixed64([u8; 8]),
    Fixed32([u8; 4]),
    Bytes(Vec<u8>),
}

/// Damages a field of a protobuf message, or of a message in it. Damages its bytes if it is none.
pub(crate) fn message(data: &mut Vec<u8>, rng: &mut Rng) {
    let Some(mut fields) = fields(data).filter(|fields| !fields.is_empty()) else {
        return bytes(data, rng);
    };
    let (at, other) = (rng.below(fields.len()), rng.below(fields.len()));
    match rng.weighted(&[1, 1, 1, 1, 12]) {
        0 => drop(fields.remove(at)),
        1 => fields.insert(other, fields[at].clone()),
        2 => fields.swap(at, other),
        3 => fields[at].number = 1 + rng.next() % 30,
        _ => match &mut fields[at].value {
            Value::Varint(old) => *old = number(*old, rng),
            Value::Fixed64(old) => *old = number(u64::from_le_bytes(*old), rng).to_le_bytes(),
            Value::Fixed32(old) => {
                let new = number(u32::from_le_bytes(*old).into(), rng) as u32;
                *old = new.to_le_bytes();
            }
            Value::Bytes(inner) if rng.chance(80) => message(inner, rng),
            Value::Bytes(inner) => bytes(inner, rng),
        },
    }
    data.clear();
    fields.iter().for_each(|field| field.encode(data));
}

impl Field {
    fn encode(&self, to: &mut Vec<u8>) {
        let (wire_type, content): (u64, &[u8]) = match &self.value {
            Value::Varint(_) => (0, &[]),
            Value::Fixed64(bytes) => (1, bytes),
            Value::Bytes(bytes) => (2, bytes),
            Value::Fixed32(bytes) => (5, bytes),
        };
        encode_varint(self.number << 3 | wire_type, to);
        match &self.value {
            Value::Varint(number) => encode_varint(*number, to),
            Value::Bytes(bytes) => encode_varint(bytes.len() as u64, to),
            _ => {}
        }
        to.extend_from_slice(content);
    }
}

/// Returns the fields of a message, or `None` if the data is none.
fn fields(mut data: &[u8]) -> Option<Vec<Field>> {
    let mut fields = Vec::new();
    while !data.is_empty() {
        let tag = decode_varint(&mut data).ok()?;
        let value = match tag & 7 {
            0 => Value::Varint(decode_varint(&mut data).ok()?),
            1 => Value::Fixed64(*data.split_off(..8)?.first_chunk()?),
            2 => {
                let len = usize::try_from(decode_varint(&mut data).ok()?).ok()?;
                Value::Bytes(data.split_off(..len)?.to_vec())
            }
            5 => Value::Fixed32(*data.split_off(..4)?.first_chunk()?),
            _ => return None,
        };
        fields.push(Field { number: tag >> 3, value });
    }
    Some(fields)
}
