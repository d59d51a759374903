//! The format of gRPC's header `grpc-timeout`: a number and a unit, for example `300m` for 300
//! milliseconds.

use std::time::Duration;

/// The largest number that gRPC allows: eight digits.
#[cfg(feature = "gateway")]
const NUMBER_MAX: u128 = 99_999_999;

/// The units and their nanoseconds, the smallest first.
const UNITS: [(char, u64); 6] = [
    ('n', 1),
    ('u', 1_000),
    ('m', 1_000_000),
    ('S', 1_000_000_000),
    ('M', 60_000_000_000),
    ('H', 3_600_000_000_000),
];

/// Accepts any number of digits, as grpc-gateway does. The longest time limit is 584 years.
pub(in crate::api) fn parse(text: &str) -> Option<Duration> {
    let (unit, nanos) = UNITS.into_iter().find(|(unit, _)| text.ends_with(*unit))?;
    // Go parses a signed number.
    let number = text.strip_suffix(unit)?.parse::<i64>().ok()?;
    Some(Duration::from_nanos(u64::try_from(number).ok()?.saturating_mul(nanos)))
}

/// Rounds up to a number that gRPC allows, as grpc-go does.
#[cfg(feature = "gateway")]
pub(in crate::api) fn format(limit: Duration) -> String {
    let numbers = UNITS.map(|(unit, nanos)| (limit.as_nanos().div_ceil(nanos.into()), unit));
    let fits = numbers.into_iter().find(|(number, _)| *number <= NUMBER_MAX);
    let (number, unit) = fits.unwrap_or((NUMBER_MAX, 'H'));
    format!("{number}{unit}")
}
