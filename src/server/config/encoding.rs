//! Decodes the bytes of a configuration file, in the encoding that an editor has used.
//!
//! As in etcd, a file is UTF-8 unless it begins with the byte-order mark of UTF-16.

/// Returns the text. The error has the line and the reason.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let (text, _, is_invalid) = encoding_rs::UTF_8.decode(bytes);
    // UTF-16 without a byte-order mark is often valid UTF-8, with a zero beside each character.
    match text.split_once(|char| char == '\0' || is_invalid && char == char::REPLACEMENT_CHARACTER)
    {
        None => Ok(text.into_owned()),
        Some((before, _)) => {
            let line = 1 + before.matches('\n').count();
            Err(format!("line {line}: the file is neither UTF-8 nor UTF-16 with a byte-order mark"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_in_the_encoding_it_was_saved_in() {
        let text = "name: n1\r\n# für\r\n";
        let utf16 = |unit: fn(u16) -> [u8; 2], mark: &str| -> Vec<u8> {
            mark.chars().chain(text.chars()).flat_map(|c| unit(c as u16)).collect()
        };
        for bytes in [
            text.as_bytes().to_vec(),
            ["\u{feff}", text].concat().into_bytes(),
            utf16(u16::to_le_bytes, "\u{feff}"),
            utf16(u16::to_be_bytes, "\u{feff}"),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:x?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
        assert_eq!(
            decode(b"name: n1\n# f\xfcr\n").unwrap_err(),
            "line 2: the file is neither UTF-8 nor UTF-16 with a byte-order mark"
        );
        assert!(decode(&utf16(u16::to_le_bytes, "")).unwrap_err().starts_with("line 1: "));
        assert!(decode(b"\xff\xfen\0a").is_err(), "half a unit");
        assert!(decode(b"\xff\xfe\x00\xd8n\0").is_err(), "half a character");
    }
}
