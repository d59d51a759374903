//! The parts of HPACK (RFC 7541) that are needed to find a field in an HTTP/2 header block.
//!
//! [`integer`] and [`string`] read a value from the start of their input and advance it. Strings
//! stay encoded; [`huffman`] decodes them. This module does not keep a table of fields.

use bytes::Buf as _;

/// Reads an integer whose first `bits` bits are in the first byte (section 5.1). Returns `None` if
/// it is incomplete or larger than 2 MiB, which no valid length or index is.
pub(super) fn integer(fields: &mut &[u8], bits: u32) -> Option<usize> {
    let most = (1_usize << bits) - 1;
    let mut value = usize::from(*fields.first()?) & most;
    fields.advance(1);
    if value < most {
        return Some(value);
    }
    for shift in [0, 7, 14] {
        let byte = usize::from(*fields.first()?);
        fields.advance(1);
        value += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

/// Reads a string without decoding it. Also returns whether it is in Huffman code (section 5.2).
pub(super) fn string<'a>(fields: &mut &'a [u8]) -> Option<(&'a [u8], bool)> {
    let coded = fields.first()? & 0x80 != 0;
    let length = integer(fields, 7)?;
    let (text, rest) = fields.split_at_checked(length)?;
    *fields = rest;
    Some((text, coded))
}

/// The Huffman code (appendix B). The entry at index n has the bytes whose codes have n bits, in
/// the order of their codes. The first code of each length follows from the shorter codes.
const CODES: [&[u8]; 31] = [
    b"",
    b"",
    b"",
    b"",
    b"",
    b"012aceiost",
    b" %-./3456789=A_bdfghlmnpru",
    b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    b"&*,;XZ",
    b"",
    b"!\"()?",
    b"'+|",
    b"#>",
    b"\x00$@[]~",
    b"^}",
    b"<`{",
    b"",
    b"",
    b"",
    b"\\\xc3\xd0",
    b"\x80\x82\x83\xa2\xb8\xc2\xe0\xe2",
    b"\x99\xa1\xa7\xac\xb0\xb1\xb3\xd1\xd8\xd9\xe3\xe5\xe6",
    b"\x81\x84\x85\x86\x88\x92\x9a\x9c\xa0\xa3\xa4\xa9\xaa\xad\xb2\xb5\xb9\xba\xbb\xbd\xbe\xc4\xc6\xe4\
      \xe8\xe9",
    b"\x01\x87\x89\x8a\x8b\x8c\x8d\x8f\x93\x95\x96\x97\x98\x9b\x9d\x9e\xa5\xa6\xa8\xae\xaf\xb4\xb6\xb7\
      \xbc\xbf\xc5\xe7\xef",
    b"\x09\x8e\x90\x91\x94\x9f\xab\xce\xd7\xe1\xec\xed",
    b"\xc7\xcf\xea\xeb",
    b"\xc0\xc1\xc8\xc9\xca\xcd\xd2\xd5\xda\xdb\xee\xf0\xf2\xf3\xff",
    b"\xcb\xcc\xd3\xd4\xd6\xdd\xde\xdf\xf1\xf4\xf5\xf6\xf7\xf8\xfa\xfb\xfc\xfd\xfe",
    b"\x02\x03\x04\x05\x06\x07\x08\x0b\x0c\x0e\x0f\x10\x11\x12\x13\x14\x15\x17\x18\x19\x1a\x1b\x1c\x1d\
      \x1e\x1f\x7f\xdc\xf9",
    b"",
    b"\x0a\x0d\x16",
];

/// Decodes a string in Huffman code. Returns `None` if the code is invalid.
pub(super) fn huffman(coded: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(coded.len() * 2);
    // The bits of the current code, their number, and the first code of this length.
    let (mut code, mut length, mut first) = (0_usize, 0_usize, 0_usize);
    for bit in coded.iter().flat_map(|byte| (0..8).rev().map(move |at| byte >> at & 1)) {
        first = (first + CODES.get(length)?.len()) << 1;
        (code, length) = (code << 1 | usize::from(bit), length + 1);
        if let Some(&byte) = code.checked_sub(first).and_then(|at| CODES.get(length)?.get(at)) {
            text.push(byte);
            (code, length, first) = (0, 0, 0);
        }
    }
    // The last byte is padded with ones.
    (length < 8 && code == (1 << length) - 1).then_some(text)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Encodes a string in Huffman code, with its length.
    pub(in crate::transport) fn coded(text: &[u8]) -> Vec<u8> {
        let mut bits = Vec::new();
        for byte in text {
            let (mut first, mut length) = (0, 0);
            let code = loop {
                if let Some(at) = CODES[length].iter().position(|other| other == byte) {
                    break first + at;
                }
                first = (first + CODES[length].len()) << 1;
                length += 1;
            };
            bits.extend((0..length).rev().map(|at| (code >> at & 1) as u8));
        }
        bits.resize(bits.len().next_multiple_of(8), 1);
        let bytes = bits.chunks(8).map(|bits| bits.iter().fold(0, |byte, bit| byte << 1 | bit));
        let bytes: Vec<u8> = bytes.collect();
        [&length_of(&bytes, 0x80)[..], &bytes].concat()
    }

    /// Encodes a string without Huffman code, with its length.
    pub(in crate::transport) fn plain(text: &[u8]) -> Vec<u8> {
        [&length_of(text, 0)[..], text].concat()
    }

    fn length_of(text: &[u8], flag: u8) -> Vec<u8> {
        match text.len().checked_sub(0x7f) {
            None => vec![flag | text.len() as u8],
            Some(more) if more < 0x80 => vec![flag | 0x7f, more as u8],
            Some(more) => vec![flag | 0x7f, more as u8 | 0x80, (more >> 7) as u8],
        }
    }

    #[test]
    fn the_code_is_the_rfcs() {
        // Appendix C.4.1.
        let text = [0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff];
        assert_eq!(huffman(&text).unwrap(), b"www.example.com");
        assert_eq!(coded(b"www.example.com")[1..], text);
        // The longest codes, from the table in appendix B: 10, 13 and 22, of 30 bits each.
        let longest = [0xff, 0xff, 0xff, 0xf3, 0xff, 0xff, 0xff, 0xdf, 0xff, 0xff, 0xff, 0xbf];
        assert_eq!(huffman(&longest).unwrap(), [10, 13, 22]);
        let all: Vec<u8> = (0..=255).collect();
        let (text, is_coded) = string(&mut &coded(&all)[..]).map(|(t, c)| (t.to_vec(), c)).unwrap();
        assert!(is_coded);
        assert_eq!(huffman(&text).unwrap(), all);
        assert_eq!(huffman(&[0xff, 0xff]), None, "too much that fills");
        assert_eq!(huffman(&[0xff; 4]), None, "the code of the end");
        assert_eq!(huffman(&[0x00]), None, "filled with zeros");
    }

    #[test]
    fn integers_are_the_rfcs() {
        // Appendix C.1.
        for (bytes, bits, value) in
            [(&[0x0a][..], 5, 10), (&[0x1f, 0x9a, 0x0a], 5, 1337), (&[0x2a], 8, 42)]
        {
            let mut rest = bytes;
            assert_eq!(integer(&mut rest, bits), Some(value));
            assert!(rest.is_empty());
        }
        assert_eq!(integer(&mut &[0x1f, 0x9a][..], 5), None, "cut off");
        assert_eq!(integer(&mut &[0x1f, 0xff, 0xff, 0xff, 0x7f][..], 5), None, "too large");
    }
}
