//! Parses numbers and booleans as etcd does in a configuration file.
//!
//! etcd reads YAML 1.1, with the rules of Go's yaml.v2:
//!
//! ```text
//! yes On n off               booleans
//! 8.589934592e+09 5. 1_000   integers, as written by Helm and by users
//! 0100 0o100 0x40 0b1000000  64
//! 1:30                       a text: base 60 numbers are not supported
//! ```
//!
//! Only flags for numbers and booleans are parsed this way. For a text flag, `010` and `on` keep
//! their text. etcd refuses them there unless they are quoted.

use super::go_number;

/// etcd accepts integers with an exponent only below this limit.
const FLOAT_MAX: f64 = 1e21;

/// Returns whether the value is a YAML null.
pub(super) fn is_null(text: &str) -> bool {
    matches!(text, "" | "~" | "null" | "Null" | "NULL")
}

/// Parses a boolean.
pub(super) fn truth(text: &str) -> Option<bool> {
    match text {
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "true" | "True" | "TRUE" => {
            Some(true)
        }
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" | "false" | "False" | "FALSE" => {
            Some(false)
        }
        _ => None,
    }
}

/// Parses an integer. The result type has room for all of `i64` and `u64`.
pub(super) fn whole(text: &str) -> Option<i128> {
    let digits = text.replace('_', "");
    if text.starts_with('_') {
        return None;
    }
    if let Ok(number) = go_number::signed(&digits) {
        return Some(number.into());
    }
    if let Ok(number) = go_number::unsigned(&digits, u64::MAX) {
        return Some(number.into());
    }
    // Rust also parses "inf" and "nan" as numbers.
    let is_decimal = digits.bytes().all(|byte| b"0123456789.eE+-".contains(&byte));
    let number: f64 = digits.parse().ok().filter(|_| is_decimal)?;
    #[expect(clippy::cast_possible_truncation, reason = "it is whole, and in the range")]
    (number.fract() == 0.0 && number.abs() < FLOAT_MAX).then_some(number as i128)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Results of etcd 3.7.1.
    #[test]
    fn numbers_and_truth_values_are_etcds() {
        for (written, number) in [
            ("8.589934592e+09", Some(8_589_934_592)),
            ("1e3", Some(1000)),
            ("5.", Some(5)),
            ("1_000", Some(1000)),
            ("0100", Some(64)),
            ("0o100", Some(64)),
            ("0x40", Some(64)),
            ("0b1000000", Some(64)),
            ("08", Some(8)),
            ("-1", Some(-1)),
            ("+5", Some(5)),
            ("18446744073709551615", Some(i128::from(u64::MAX))),
            ("1e21", None),
            ("1e999", None),
            ("1.5", None),
            (".5", None),
            ("1:30", None),
            ("_5", None),
            ("8G", None),
            ("inf", None),
            ("yes", None),
            ("", None),
        ] {
            assert_eq!(whole(written), number, "{written}");
        }
        assert_eq!(
            (truth("off"), truth("Yes"), truth("n")),
            (Some(false), Some(true), Some(false))
        );
        assert_eq!((truth("1"), truth("yEs")), (None, None));
        assert!(is_null("~") && is_null("") && !is_null("nil"));
    }
}
