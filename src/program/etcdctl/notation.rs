//! Go's notation of texts and numbers, in which etcdctl reads and writes them.

use std::num::IntErrorKind;

/// Parses a signed number, without prefixes such as `0x`. The error is that of Go.
pub(super) fn int(text: &str, radix: u32) -> Result<i64, String> {
    i64::from_str_radix(text, radix).map_err(|error| {
        format!("strconv.ParseInt: parsing {}: {}", quote(text.as_bytes()), why(error.kind()))
    })
}

/// Parses a number without a sign. The error is that of Go.
pub(super) fn uint(text: &str, radix: u32) -> Result<u64, String> {
    let number = match text.starts_with('+') {
        true => u64::from_str_radix("", radix),
        false => u64::from_str_radix(text, radix),
    };
    number.map_err(|error| {
        format!("strconv.ParseUint: parsing {}: {}", quote(text.as_bytes()), why(error.kind()))
    })
}

fn why(kind: &IntErrorKind) -> &'static str {
    match kind {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "value out of range",
        _ => "invalid syntax",
    }
}

/// Writes a text in double quotes, like `%q` in Go.
pub(super) fn quote(bytes: &[u8]) -> String {
    let mut quoted = "\"".to_owned();
    for chunk in bytes.utf8_chunks() {
        for symbol in chunk.valid().chars() {
            match symbol {
                '"' => quoted.push_str("\\\""),
                '\\' => quoted.push_str("\\\\"),
                '\u{7}' => quoted.push_str("\\a"),
                '\u{8}' => quoted.push_str("\\b"),
                '\u{b}' => quoted.push_str("\\v"),
                '\u{c}' => quoted.push_str("\\f"),
                '\n' => quoted.push_str("\\n"),
                '\r' => quoted.push_str("\\r"),
                '\t' => quoted.push_str("\\t"),
                ' '..='~' => quoted.push(symbol),
                '\0'..='\u{7f}' => quoted.extend(escaped(symbol as u8).map(char::from)),
                _ if is_printable(symbol) => quoted.push(symbol),
                '\u{80}'..='\u{ffff}' => {
                    quoted.push_str(&format!("\\u{:04x}", u32::from(symbol)));
                }
                _ => quoted.push_str(&format!("\\U{:08x}", u32::from(symbol))),
            }
        }
        quoted.extend(chunk.invalid().iter().flat_map(|byte| escaped(*byte).map(char::from)));
    }
    quoted.push('"');
    quoted
}

/// Writes a byte as `\x61`. `format!` would take most of the time of a large output.
pub(super) fn escaped(byte: u8) -> [u8; 4] {
    let digit = |value: u8| if value < 10 { b'0' + value } else { b'a' + value - 10 };
    [b'\\', b'x', digit(byte >> 4), digit(byte & 15)]
}

/// Rust escapes the same symbols as Go, and combining ones only at the start of a text.
fn is_printable(symbol: char) -> bool {
    !format!("a{symbol}").escape_debug().any(|symbol| symbol == '\\')
}

/// Reads a text in double quotes or backquotes at the start of `text`. Returns it and the rest, or
/// `None` if there is none.
pub(super) fn unquote(text: &str) -> Option<(Vec<u8>, &str)> {
    if let Some(rest) = text.strip_prefix('`') {
        let (raw, rest) = rest.split_once('`')?;
        return Some((raw.as_bytes().to_vec(), rest));
    }
    let mut rest = text.strip_prefix('"')?.chars();
    let mut bytes = Vec::new();
    loop {
        let symbol = match rest.next()? {
            '"' => return Some((bytes, rest.as_str())),
            '\n' => return None,
            '\\' => match rest.next()? {
                'a' => '\u{7}',
                'b' => '\u{8}',
                'v' => '\u{b}',
                'f' => '\u{c}',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                '\\' => '\\',
                '"' => '"',
                'x' => {
                    bytes.push(u8::try_from(digits(&mut rest, 2, 16)?).ok()?);
                    continue;
                }
                'u' => char::from_u32(digits(&mut rest, 4, 16)?)?,
                'U' => char::from_u32(digits(&mut rest, 8, 16)?)?,
                first @ '0'..='7' => {
                    let first = first.to_digit(8)? * 64;
                    bytes.push(u8::try_from(first + digits(&mut rest, 2, 8)?).ok()?);
                    continue;
                }
                _ => return None,
            },
            symbol => symbol,
        };
        bytes.extend_from_slice(symbol.encode_utf8(&mut [0; 4]).as_bytes());
    }
}

fn digits(text: &mut std::str::Chars<'_>, count: usize, radix: u32) -> Option<u32> {
    (0..count).try_fold(0_u32, |number, _| {
        let digit = text.next()?.to_digit(radix)?;
        number.checked_mul(radix)?.checked_add(digit)
    })
}

/// Splits a line into arguments, as `txn` and `watch -i` read them. `"…"` has Go's escapes, `'…'`
/// has none. Returns `None` if an escape is invalid, or if a quote is not closed at the end of an argument.
/// etcdctl then uses a part of the text.
pub(super) fn split(line: &str) -> Option<Vec<Vec<u8>>> {
    let mut arguments = Vec::new();
    let mut rest = line.trim_start();
    while let Some(first) = rest.chars().next() {
        let (argument, after) = match first {
            '\'' => rest.get(1..)?.split_once('\'').map(|(raw, after)| (raw.into(), after))?,
            '"' => unquote(rest)?,
            _ => {
                let (word, after) =
                    rest.split_at(rest.find(char::is_whitespace).unwrap_or(rest.len()));
                (word.into(), after)
            }
        };
        if after.starts_with(|symbol: char| !symbol.is_whitespace()) {
            return None;
        }
        arguments.push(argument);
        rest = after.trim_start();
    }
    Some(arguments)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What Go prints for these with `%q`.
    #[test]
    fn texts_are_quoted_as_in_go() {
        for (text, quoted) in [
            (&b"plain"[..], r#""plain""#),
            (b"a\"b\\c", r#""a\"b\\c""#),
            (b"\n\t\r\x00\x07\x7f", r#""\n\t\r\x00\a\x7f""#),
            (b"\xff\xfe", r#""\xff\xfe""#),
            ("é\u{301}…\u{a0}\u{200b}".as_bytes(), "\"é\u{301}…\\u00a0\\u200b\""),
        ] {
            assert_eq!(quote(text), quoted);
            assert_eq!(unquote(quoted), Some((text.to_vec(), "")));
        }
        assert_eq!(unquote(r#""\101" x"#), Some((b"A".to_vec(), " x")));
        assert_eq!(unquote("`a\\n` x"), Some((b"a\\n".to_vec(), " x")));
        for invalid in ["", "a", "\"a", r#""\q""#, r#""\xf""#, r#""\777""#] {
            assert_eq!(unquote(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn lines_are_split_as_by_etcdctl() {
        let words = |line: &str| -> Vec<String> {
            let words = split(line).expect("the line is valid").into_iter();
            words.map(|word| String::from_utf8_lossy(&word).into_owned()).collect()
        };
        assert_eq!(words(r#"put "a b" 'c "d"'"#), ["put", "a b", r#"c "d""#]);
        assert_eq!(words(r#"  put a\tb "x\ty"  "#), ["put", r"a\tb", "x\ty"]);
        assert_eq!(words(r#"--key="a b""#), [r#"--key="a"#, r#"b""#]);
        assert_eq!(words(r#"put "" ''"#), ["put", "", ""]);
        for line in [r#"put "\q""#, "put \"open", "put 'open", "put \"a\"b"] {
            assert_eq!(split(line), None, "{line}");
        }
    }

    #[test]
    fn numbers_have_gos_errors() {
        assert_eq!(int("4d2", 16), Ok(1234));
        assert_eq!(int("-1", 10), Ok(-1));
        let error = |text, why| Err(format!("strconv.ParseInt: parsing \"{text}\": {why}"));
        assert_eq!(int("nothex", 16), error("nothex", "invalid syntax"));
        assert_eq!(int("", 16), error("", "invalid syntax"));
        assert_eq!(int("ffffffffffffffff", 16), error("ffffffffffffffff", "value out of range"));
        assert_eq!(uint("ffffffffffffffff", 16), Ok(u64::MAX));
        assert!(uint("+1", 16).is_err() && uint("-1", 16).is_err());
    }
}
