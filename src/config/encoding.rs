//! Decodes the bytes of a configuration file, in the encoding that an editor has used.
//!
//! Supports UTF-8 and UTF-16, with or without a byte-order mark. Without one, a zero byte next to
//! the first character means UTF-16, because that character is ASCII in every YAML file. Other
//! encodings cannot be detected and are refused.

/// Returns the text. The error has the reason and, if known, the line.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [first, 0, ..] if *first > 0 => utf16(bytes, u16::from_le_bytes),
        [0, second, ..] if *second > 0 => utf16(bytes, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] => utf8(rest),
        _ => utf8(bytes),
    }
}

fn utf8(bytes: &[u8]) -> Result<String, String> {
    std::str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
        let before = bytes.iter().take(error.valid_up_to());
        let line = 1 + before.filter(|byte| **byte == b'\n').count();
        format!("line {line}: the file is neither UTF-8 nor UTF-16")
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units: Vec<u16> = pairs.iter().map(|pair| unit(*pair)).collect();
    match String::from_utf16(&units) {
        Ok(text) if rest.is_empty() => Ok(text),
        _ => Err("the file starts as UTF-16 but is not valid UTF-16".to_owned()),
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
            utf16(u16::to_le_bytes, ""),
            utf16(u16::to_be_bytes, ""),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:x?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
        assert_eq!(
            decode(b"name: n1\n# f\xfcr\n").unwrap_err(),
            "line 2: the file is neither UTF-8 nor UTF-16"
        );
        assert!(decode(b"\xff\xfen\0a").unwrap_err().contains("is not valid UTF-16"));
        assert!(decode(b"\xff\xfe\x00\xd8n\0").is_err(), "half a character");
    }
}
