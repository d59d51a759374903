//! Accepts gRPC requests with an invalid `:authority`.
//!
//! etcd ignores the `:authority` of a gRPC call, and clients send different values: etcd's client
//! 3.5.0 sends `#initially=[127.0.0.1:2379]`, others a URL or the path of a socket. The HTTP/2
//! library refuses such requests. This module therefore checks each header block before the library
//! reads it, and overwrites an authority that the library would refuse.
//!
//! ```text
//! literal, :authority, 21 bytes, "http://127.0.0.1:2379"   received
//! literal, :authority, 21 bytes, "xxxxxxxxxxxxxxxxxxxxx"   passed to the library
//! ```
//!
//! Clients can refer to fields of earlier blocks by their index in HPACK's dynamic table. Both ends
//! keep this table and evict its oldest fields when the total size reaches a limit. The new value
//! has the same encoded length and is not longer when decoded. The library's table therefore has
//! the same fields at the same indexes as the client's table, and this module needs no copy of it.
//! It only stores which fields in the table are authorities, because later fields can refer to
//! their names.
//!
//! Two rare kinds of requests are still refused: an empty authority that is followed by other
//! pseudo-headers, and an authority in Huffman code that is mostly not ASCII, because its code is
//! longer than the text.

use std::ops::Range;

use http::uri::Authority;

use super::hpack::{huffman, integer, string};

/// Longer values are not checked, in bytes. No host name or file path is longer.
const VALUE_BYTES_MAX: usize = 8 << 10;
/// The index of `:authority` in HPACK's static table.
const AUTHORITY_INDEX: usize = 1;
/// The first index of the dynamic table. The static table has 61 fields.
const DYNAMIC_INDEX: usize = 62;
const NAME: &[u8] = b":authority";
/// [`NAME`] in Huffman code.
const CODED_NAME: &[u8] = &[0xb8, 0x3b, 0x53, 0x39, 0xec, 0x32, 0x7d, 0x7f];

/// Finds and overwrites the authorities of a connection.
#[derive(Default)]
pub(super) struct Authorities {
    /// Bit n is set if field n of the dynamic table is an `:authority`. Field 0 is the newest. 128
    /// bits are enough, because the table has 4096 bytes and a field needs at least 32.
    in_table: u128,
}

/// The position of an authority that the library would refuse: the start of its field, and its
/// value.
struct Refused {
    field_at: usize,
    value: Range<usize>,
    coded: bool,
}

impl Authorities {
    /// Overwrites the authority in a complete header block if the library would refuse it.
    pub(super) fn rewrite(&mut self, block: &mut [u8]) {
        if self.look(block).is_none() {
            self.forget();
        }
    }

    /// Resets the state after an incomplete or invalid block, because the number of fields that it
    /// added to the table is unknown.
    pub(super) fn forget(&mut self) {
        self.in_table = 0;
    }

    fn look(&mut self, block: &mut [u8]) -> Option<()> {
        let mut refused = None;
        let looked = self.find(block, &mut refused);
        if let Some(Refused { field_at, value, coded }) = refused {
            if value.is_empty() {
                without_name(block.get_mut(field_at..value.end)?);
            } else if coded {
                fill_coded(block.get_mut(value)?);
            } else {
                block.get_mut(value)?.fill(b'x');
            }
        }
        looked
    }

    /// Searches a block for an authority to overwrite. Returns `None` if the block is incomplete;
    /// `refused` is still valid then.
    fn find(&mut self, block: &[u8], refused: &mut Option<Refused>) -> Option<()> {
        let length = block.len();
        let mut rest = block;
        while let Some(&first) = rest.first() {
            let field_at = length - rest.len();
            let (name_bits, is_kept) = match first {
                // An indexed field, or an update of the table size.
                0x80.. => {
                    integer(&mut rest, 7)?;
                    continue;
                }
                0x20..0x40 => {
                    integer(&mut rest, 5)?;
                    continue;
                }
                0x40..0x80 => (6, true),
                0x00..0x20 => (4, false),
            };
            let is_authority = match integer(&mut rest, name_bits)? {
                0 => {
                    let (name, coded) = string(&mut rest)?;
                    name == if coded { CODED_NAME } else { NAME }
                }
                AUTHORITY_INDEX => true,
                index => index.checked_sub(DYNAMIC_INDEX).is_some_and(|age| {
                    u32::try_from(age)
                        .ok()
                        .and_then(|age| self.in_table.checked_shr(age))
                        .unwrap_or(0)
                        & 1
                        == 1
                }),
            };
            let (value, coded) = string(&mut rest)?;
            if is_kept {
                self.in_table = self.in_table << 1 | u128::from(is_authority);
            }
            // A second authority is an error, whatever its value is.
            if is_authority && refused.is_none() && is_refused(value, coded) {
                let value_at = length - rest.len() - value.len();
                let value = value_at..value_at + value.len();
                *refused = Some(Refused { field_at, value, coded });
            }
        }
        Some(())
    }
}

/// Whether the library refuses an authority that can be overwritten.
fn is_refused(value: &[u8], coded: bool) -> bool {
    if value.len() > VALUE_BYTES_MAX {
        return false;
    }
    if !coded {
        return Authority::try_from(value).is_err();
    }
    huffman(value).is_some_and(|text| {
        filling(value.len()).0 <= text.len() && Authority::try_from(&text[..]).is_err()
    })
}

/// Returns the smallest number of characters whose Huffman code fills this number of bytes, and
/// whether the last one is an `X`. `~` has 13 bits, and `X`, which can be the last character, has
/// 8.
fn filling(bytes: usize) -> (usize, bool) {
    let (long, rest) = (bytes * 8 / 13, bytes * 8 % 13);
    (long + usize::from(rest >= 8), rest >= 8)
}

/// Writes these characters. Their codes contain only one or two zeros, and the padding of the last
/// byte is all ones.
fn fill_coded(value: &mut [u8]) {
    let (characters, has_short) = filling(value.len());
    value.fill(0xff);
    for character in 0..characters {
        let zeros: &[usize] =
            if has_short && character + 1 == characters { &[6, 7] } else { &[11] };
        for zero in zeros {
            let bit = character * 13 + zero;
            if let Some(byte) = value.get_mut(bit / 8) {
                *byte &= !(0x80 >> (bit % 8));
            }
        }
    }
}

/// An empty authority has no value to overwrite. Its field is replaced by another empty field of
/// the same length, which is ignored.
fn without_name(field: &mut [u8]) {
    match field {
        // A field that is added to the table: replace the name by `user-agent`.
        [first @ 0x41, _] => *first = 0x7a,
        // A field that is not added to the table: replace it by two empty `accept-language` fields
        // from the static table.
        [0x01 | 0x11, _] => field.fill(0x91),
        // A field with a literal name: change the name.
        [0x00 | 0x10 | 0x40, 0x0a, name, ..] => *name = b'x',
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::super::hpack::tests::{coded, plain};
    use super::*;

    /// Authorities that etcd accepts and the library refuses.
    const REFUSED: [&str; 8] = [
        "#initially=[127.0.0.1:2379]",
        "#initially=[http://127.0.0.1:2379;http://127.0.0.1:22379]",
        "http://127.0.0.1:2379",
        "unix:///run/etcd.sock",
        "/run/my data/etcd.sock",
        "run%2Fetcd.sock",
        "a:b:c",
        "/home/dönér/Etcd.sock",
    ];

    /// Returns a header block like that of a gRPC client: two fields of the static table, a path,
    /// the authority and another field.
    fn block(name: &[u8], authority: &[u8]) -> Vec<u8> {
        let before = &[0x83, 0x86, 0x44, 0x02, b'/', b'x'];
        [before, name, authority, &[0x40, 0x01, b'a', 0x81, 0x1f]].concat()
    }

    /// Returns the authority in a block that was created by [`block`].
    fn authority_in(block: &[u8], name: &[u8]) -> Vec<u8> {
        let (value, coded) = string(&mut &block[6 + name.len()..]).unwrap();
        if coded { huffman(value).unwrap() } else { value.to_vec() }
    }

    #[test]
    fn what_the_library_refuses_is_overwritten() {
        let named = |name: Vec<u8>| [&[0x40], &name[..]].concat();
        assert_eq!(coded(NAME)[1..], *CODED_NAME);
        let names = [vec![0x41], vec![0x01], vec![0x11], named(plain(NAME)), named(coded(NAME))];
        for text in REFUSED {
            assert!(Authority::try_from(text).is_err(), "{text}");
            for (name, value) in names
                .iter()
                .flat_map(|name| [(name, plain(text.as_bytes())), (name, coded(text.as_bytes()))])
            {
                let before = block(name, &value);
                let mut after = before.clone();
                Authorities::default().rewrite(&mut after);
                let authority = authority_in(&after, name);
                assert!(Authority::try_from(&authority[..]).is_ok(), "{text}: {authority:?}");
                assert!(authority.len() <= text.len());
                assert_eq!(after, block(name, &after[6 + name.len()..after.len() - 5]));
                assert_eq!(after.len(), before.len());
            }
        }
    }

    #[test]
    fn everything_else_stays_as_it_is() {
        let long = vec![b'/'; VALUE_BYTES_MAX + 1];
        let blocks = [
            block(&[0x41], &plain(b"127.0.0.1:2379")),
            block(&[0x41], &coded(b"127.0.0.1:2379")),
            block(&[0x41], &plain(&long)),
            block(&[0x41], &coded(&[1; 5])),
            // Another field with such a value, with an indexed and with a literal name.
            block(&[0x7a], &plain(b"http://127.0.0.1")),
            block(&[0x40, 0x01, b'b'], &plain(b"http://127.0.0.1")),
            // Incomplete blocks.
            vec![0x41, 0x7f, 0xff, 0xff, 0xff],
            vec![0x41, 0x85],
            vec![0x41, 0x05, b'/'],
        ];
        for before in blocks {
            let mut after = before.clone();
            Authorities::default().rewrite(&mut after);
            assert_eq!(after, before);
        }
    }

    #[test]
    fn the_name_may_be_that_of_a_field_in_the_table() {
        let mut authorities = Authorities::default();
        // The authority is added to the table, and then `a`. The authority is now at index 63.
        authorities.rewrite(&mut block(&[0x41], &plain(b"localhost")));
        let mut later = [&[0x40 | 63, 0x00][..], &plain(b"http://a")].concat();
        authorities.rewrite(&mut later);
        assert!(later.ends_with(b"xxxxxxxx"));
        // The new authority is now at index 62, and `a` at 63.
        let mut other = [&[0x40 | 63, 0x00][..], &plain(b"http://a")].concat();
        authorities.rewrite(&mut other);
        assert!(other.ends_with(b"http://a"));
    }

    #[test]
    fn an_empty_authority_becomes_another_field() {
        for (before, after) in [
            (&[0x83, 0x41, 0x00][..], &[0x83, 0x7a, 0x00][..]),
            (&[0x83, 0x41, 0x80], &[0x83, 0x7a, 0x80]),
            (&[0x83, 0x01, 0x00], &[0x83, 0x91, 0x91]),
            // The name refers to a field in the table.
            (b"\x83\x41\x01a\x7f\x00\x00", b"\x83\x41\x01a\x7f\x00\x00"),
            (b"\x83\x40\x0a:authority\x00", b"\x83\x40\x0axauthority\x00"),
        ] {
            let mut block = before.to_vec();
            Authorities::default().rewrite(&mut block);
            assert_eq!(block, after);
        }
    }
}
