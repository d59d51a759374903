//! Reads a range of seeds, such as `0..200`, from an environment variable. The test programs include this file too.

use std::ops::Range;

/// The seeds in `variable`, or `None` if it is not set.
pub fn from_env(variable: &str) -> Option<Range<u64>> {
    let text = std::env::var_os(variable)?;
    Some(parse(variable, &text.to_string_lossy()))
}

/// Panics on an invalid or empty range, because a test would otherwise pass without the seeds that were asked for.
pub fn parse(variable: &str, text: &str) -> Range<u64> {
    let bounds =
        text.split_once("..").map(|(start, end)| (start.trim().parse(), end.trim().parse()));
    match bounds {
        Some((Ok(start), Ok(end))) if start < end => start..end,
        _ => panic!("{variable} is {text:?}, not a range like 0..200"),
    }
}
