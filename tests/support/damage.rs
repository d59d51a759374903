//! Damages valid data in random ways.
//!
//! * [`bytes`]: flipped bits, other numbers, and missing, repeated and swapped blocks.
//! * [`message`]: the same within a protobuf message, whose lengths remain correct. So the damage gets
//!   past the decoder, to the code that uses the values.

use fastrand::Rng;
use prost::encoding::{decode_varint, encode_varint};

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
pub fn number(old: u64, seed: u64) -> u64 {
    let mut rng = Rng::with_seed(seed);
    match rng.usize(..6) {
        0 | 1 => rng.choice(LIMITS).unwrap(),
        2 => old.wrapping_add(1),
        3 => old.wrapping_sub(1),
        4 => old ^ 1 << rng.usize(..64),
        _ => rng.u64(..) >> rng.usize(..64),
    }
}

/// Damages data in one to three places.
pub fn bytes(data: &mut Vec<u8>, seed: u64) {
    let mut rng = Rng::with_seed(seed);
    for _ in 0..rng.choice([1, 1, 1, 1, 1, 1, 2, 2, 3]).unwrap() {
        damage_once(data, &mut rng);
    }
}

fn damage_once(data: &mut Vec<u8>, rng: &mut Rng) {
    let at = rng.usize(..data.len() + 1);
    let len = rng.usize(..(data.len() - at).min(BLOCK_BYTES_MAX) + 1);
    match rng.u8(..20) {
        0..6 => {
            if let Some(byte) = data.get_mut(at) {
                *byte ^= 1 << rng.usize(..8);
            }
        }
        6 => data.truncate(at),
        7..9 => drop(data.drain(at..at + len)),
        9..11 => {
            let (block, to) = (data[at..at + len].to_vec(), rng.usize(..data.len() + 1));
            data.splice(to..to, block);
        }
        11..13 => {
            let to = rng.usize(..data.len() + 1 - len);
            let (block, other) = (data[at..at + len].to_vec(), data[to..to + len].to_vec());
            data[at..at + len].copy_from_slice(&other);
            data[to..to + len].copy_from_slice(&block);
        }
        13..19 => {
            let width = rng.choice([1, 2, 4, 8]).unwrap().min(data.len() - at);
            let mut old = [0; 8];
            old[..width].copy_from_slice(&data[at..at + width]);
            if rng.bool() {
                let new = number(u64::from_le_bytes(old), rng.u64(..)).to_le_bytes();
                data[at..at + width].copy_from_slice(&new[..width]);
            } else {
                old[..width].reverse();
                let new = number(u64::from_le_bytes(old), rng.u64(..)).to_be_bytes();
                data[at..at + width].copy_from_slice(&new[8 - width..]);
            }
        }
        _ => {
            let longest = if rng.u8(..100) < 5 { RUN_BYTES_MAX } else { 64 };
            let run = vec![*rng.choice(RUN_BYTES).unwrap(); rng.usize(..longest)];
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
pub fn message(data: &mut Vec<u8>, seed: u64) {
    let Some(mut fields) = fields(data).filter(|fields| !fields.is_empty()) else {
        return bytes(data, seed);
    };
    let mut rng = Rng::with_seed(seed);
    let (at, other) = (rng.usize(..fields.len()), rng.usize(..fields.len()));
    match rng.u8(..16) {
        0 => drop(fields.remove(at)),
        1 => fields.insert(other, fields[at].clone()),
        2 => fields.swap(at, other),
        3 => fields[at].number = rng.u64(1..=30),
        _ => match &mut fields[at].value {
            Value::Varint(old) => *old = number(*old, rng.u64(..)),
            Value::Fixed64(old) => {
                *old = number(u64::from_le_bytes(*old), rng.u64(..)).to_le_bytes()
            }
            Value::Fixed32(old) => {
                let new = number(u32::from_le_bytes(*old).into(), rng.u64(..)) as u32;
                *old = new.to_le_bytes();
            }
            Value::Bytes(inner) if rng.u8(..100) < 80 => message(inner, rng.u64(..)),
            Value::Bytes(inner) => bytes(inner, rng.u64(..)),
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
