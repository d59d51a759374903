//! Reads the fields of an encoded `mvccpb.KeyValue` without its value.
//!
//! A start and a restore check each record. `KeyValue::decode` would copy the key and the value, or count references
//! to them, which takes longer than the rest of that check.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// The fields of a `KeyValue`, except for `value`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Fields<'a> {
    pub(super) key: &'a [u8],
    pub(super) create_revision: i64,
    pub(super) mod_revision: i64,
    pub(super) version: i64,
    pub(super) lease: i64,
}

impl<'a> Fields<'a> {
    /// Accepts exactly what `KeyValue::decode` accepts.
    pub(super) fn decode(mut rest: &'a [u8]) -> Option<Fields<'a>> {
        let mut fields = Fields::default();
        while !rest.is_empty() {
            let (number, kind) = decode_key(&mut rest).ok()?;
            match number {
                1 => fields.key = bytes(kind, &mut rest)?,
                2 => fields.create_revision = integer(kind, &mut rest)?,
                3 => fields.mod_revision = integer(kind, &mut rest)?,
                4 => fields.version = integer(kind, &mut rest)?,
                5 => _ = bytes(kind, &mut rest)?,
                6 => fields.lease = integer(kind, &mut rest)?,
                _ => skip_field(kind, number, &mut rest, DecodeContext::default()).ok()?,
            }
        }
        Some(fields)
    }
}

fn integer(kind: WireType, rest: &mut &[u8]) -> Option<i64> {
    if kind != WireType::Varint {
        return None;
    }
    decode_varint(rest).ok().map(u64::cast_signed)
}

fn bytes<'a>(kind: WireType, rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    if kind != WireType::LengthDelimited {
        return None;
    }
    let len = prost::decode_length_delimiter(&mut *rest).ok()?;
    rest.split_off(..len)
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::pb::mvccpb::KeyValue;
    use crate::random::Rng;

    #[test]
    fn damaged_records_are_decoded_as_by_prost() {
        let (mut random, mut valid) = (Rng::new(1), 0);
        for _ in 0..20_000 {
            let kv = KeyValue {
                key: random.noise(3).into(),
                create_revision: random.between(0, 300),
                mod_revision: random.between(0, 300),
                version: random.between(0, 2),
                value: random.noise(4).into(),
                lease: random.between(-1, 1),
            };
            // Of two fields with one number, the last counts.
            let mut encoded = kv.encode_to_vec().repeat(1 + random.below(2));
            for _ in 0..random.below(3) {
                let at = random.below(encoded.len());
                encoded[at] ^= 1 << random.below(8);
            }
            encoded.truncate(encoded.len() - usize::from(random.one_in(10)));
            let expected = KeyValue::decode(&encoded[..]).ok();
            let expected = expected.as_ref().map(|kv| Fields {
                key: &kv.key,
                create_revision: kv.create_revision,
                mod_revision: kv.mod_revision,
                version: kv.version,
                lease: kv.lease,
            });
            assert_eq!(Fields::decode(&encoded), expected, "{encoded:?}");
            valid += usize::from(expected.is_some());
        }
        assert!((5_000..15_000).contains(&valid), "{valid} were valid");
    }
}
