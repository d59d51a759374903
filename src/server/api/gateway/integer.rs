//! Integers in JSON strings, for example `"12"`, `"1e1"` and `"1.0"`.
//!
//! In the JSON format of protocol buffers, 64-bit numbers are strings. Go's library accepts every
//! JSON number with an integer value in such a string. prost-reflect uses Rust's number format
//! instead: it refuses `"1e1"` but accepts `"+1"` and `"01"`. This module therefore converts the
//! numbers to plain digits before prost-reflect reads them.

use std::borrow::Cow;

use prost_reflect::{Kind, MessageDescriptor};
use serde_json::Value;

/// Number of digits of the largest 64-bit integer.
const DIGITS_MAX: usize = 20;

/// Whether fields of this kind are integers.
pub(super) fn is_integer(kind: &Kind) -> bool {
    matches!(
        kind,
        Kind::Int32
            | Kind::Int64
            | Kind::Uint32
            | Kind::Uint64
            | Kind::Sint32
            | Kind::Sint64
            | Kind::Fixed32
            | Kind::Fixed64
            | Kind::Sfixed32
            | Kind::Sfixed64
    )
}

/// Converts a JSON number to plain digits. Returns `None` if `text` is not a JSON number or not an
/// integer.
pub(super) fn digits(text: &str) -> Option<Cow<'_, str>> {
    let (sign, rest) = text.strip_prefix('-').map_or(("", text), |rest| ("-", rest));
    let (mantissa, exponent) = match rest.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, exponent_of(exponent)?),
        None => (rest, 0),
    };
    let (whole, fraction) = match mantissa.split_once('.') {
        Some((_, "")) => return None,
        Some(parts) => parts,
        None => (mantissa, ""),
    };
    let is_number = |digits: &str| digits.bytes().all(|byte| byte.is_ascii_digit());
    let leads_with_zero = whole.len() > 1 && whole.starts_with('0');
    if whole.is_empty() || leads_with_zero || !is_number(whole) || !is_number(fraction) {
        return None;
    }
    if whole.len() == rest.len() {
        return Some(Cow::Borrowed(text));
    }
    let (whole, fraction) = (whole.trim_start_matches('0'), fraction.trim_end_matches('0'));
    if whole.is_empty() && fraction.is_empty() {
        return Some(Cow::Owned("0".to_owned()));
    }
    let digits = match usize::try_from(exponent) {
        Ok(shift) => {
            let zeros = shift.checked_sub(fraction.len())?;
            if whole.len().saturating_add(shift) > DIGITS_MAX {
                return None;
            }
            format!("{whole}{fraction}{}", "0".repeat(zeros))
        }
        Err(_) => {
            let cut = usize::try_from(exponent.unsigned_abs()).ok()?;
            let (kept, gone) = whole.split_at_checked(whole.len().checked_sub(cut)?)?;
            if !fraction.is_empty() || gone.bytes().any(|byte| byte != b'0') {
                return None;
            }
            kept.to_owned()
        }
    };
    Some(Cow::Owned(format!("{sign}{digits}")))
}

fn exponent_of(text: &str) -> Option<i32> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    if is_number { text.parse().ok() } else { None }
}

/// Converts all integers in strings of `json` to plain digits. Invalid numbers are not changed.
pub(super) fn write_digits(message: &MessageDescriptor, json: &mut Value) {
    let Value::Object(fields) = json else { return };
    for (name, value) in fields {
        let field =
            message.get_field_by_json_name(name).or_else(|| message.get_field_by_name(name));
        let Some(kind) = field.filter(|field| !field.is_map()).map(|field| field.kind()) else {
            continue;
        };
        let values = match value {
            Value::Array(values) => values.as_mut_slice(),
            value => std::slice::from_mut(value),
        };
        for value in values {
            if let Kind::Message(message) = &kind {
                write_digits(message, value);
            } else if is_integer(&kind)
                && let Value::String(text) = value
                && let Some(Cow::Owned(digits)) = digits(text)
            {
                *text = digits;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_in_quotes_are_those_of_json() {
        // Values that etcd's gateway accepts.
        for (text, expected) in [
            ("0", "0"),
            ("-1", "-1"),
            ("9223372036854775807", "9223372036854775807"),
            ("1e1", "10"),
            ("1E0", "1"),
            ("1.0", "1"),
            ("10e-1", "1"),
            ("0.1e1", "1"),
            ("-12.50e+2", "-1250"),
            ("0.0", "0"),
            ("0e-5", "0"),
        ] {
            assert_eq!(digits(text).as_deref(), Some(expected), "{text}");
        }
        for text in [
            "",
            "-",
            "+1",
            "01",
            " 1",
            "1 ",
            "0x1",
            "1_0",
            "1.5",
            "1e-1",
            "1.",
            ".1",
            "1e",
            "1e+",
            "1e1.0",
            "1e99",
            "1e99999999999",
            "1.25e1",
            "many",
            "--1",
        ] {
            assert_eq!(digits(text), None, "{text}");
        }
    }
}
