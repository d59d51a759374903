//! Checks parts of JSON that the parser does not check in unknown fields.

use tonic::Status;

/// Limit of nested objects and arrays, as in Go's `encoding/json`.
/// A deeper body gets status 400.
const DEPTH_MAX: usize = 10_000;

/// Checks that `json` is UTF-8, is not nested deeper than [`DEPTH_MAX`] and has no unpaired
/// surrogates. The parser checks the syntax.
pub(super) fn check(json: &[u8]) -> Result<(), Status> {
    let syntax =
        |problem: &str| Status::invalid_argument(format!("proto: syntax error: {problem}"));
    let text = std::str::from_utf8(json).map_err(|_| syntax("invalid UTF-8 in string"))?;
    let (mut depth, mut in_string) = (0_usize, false);
    // The last character was the first half of a surrogate pair, so the second half must follow.
    let mut open = false;
    let mut bytes = text.bytes().enumerate();
    while let Some((position, byte)) = bytes.next() {
        let unit = match byte {
            b'\\' if in_string => match bytes.next() {
                Some((_, b'u')) => code_unit(text, position + 2),
                _ => None,
            },
            b'"' => {
                in_string = !in_string;
                None
            }
            b'{' | b'[' if !in_string => {
                depth += 1;
                if depth > DEPTH_MAX {
                    let message =
                        format!("invalid character '{}' exceeded max depth", char::from(byte));
                    return Err(Status::invalid_argument(message));
                }
                None
            }
            b'}' | b']' if !in_string => {
                depth = depth.saturating_sub(1);
                None
            }
            _ => None,
        };
        let is_second = matches!(unit, Some(0xDC00..=0xDFFF));
        if open != is_second {
            return Err(syntax("invalid escape code in string"));
        }
        open = matches!(unit, Some(0xD800..=0xDBFF));
        if unit.is_some() {
            // Skip the four digits.
            bytes.nth(3);
        }
    }
    Ok(())
}

/// Parses four hexadecimal digits. Returns `None` if they are invalid; the parser then reports the
/// error.
fn code_unit(text: &str, at: usize) -> Option<u32> {
    let digits = text.get(at..at + 4)?;
    digits.bytes().all(|byte| byte.is_ascii_hexdigit()).then_some(())?;
    u32::from_str_radix(digits, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_skipped_has_to_be_json_too() {
        let nested = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        for good in [
            r#"{"x":"\ud83d\ude00 \u00e9 \\ud800 \" [","y":[{}]}"#,
            r#"{"x":"\uzzzz"}"#,
            r#"{"x":"\"#,
            "{}",
            "",
            nested(DEPTH_MAX).as_str(),
        ] {
            assert!(check(good.as_bytes()).is_ok(), "{good}");
        }
        for bad in [
            br#"{"x":"\ud800"}"#.as_slice(),
            br#"{"x":"\ude00"}"#,
            br#"{"x":"\ud800\ud800"}"#,
            br#"{"x":"\ud83d \ude00"}"#,
            b"{\"x\":\"\xff\"}",
            nested(DEPTH_MAX + 1).as_bytes(),
        ] {
            assert!(check(bad).is_err(), "{}", String::from_utf8_lossy(bad));
        }
    }
}
