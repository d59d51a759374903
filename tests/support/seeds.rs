//! The seeds of random tests. `KVORUM_SEEDS=7` repeats a run, and `KVORUM_SEEDS=0..200` runs many. The filter of
//! `cargo test` chooses the test.

use std::ops::Range;

/// The seeds that the user has asked for.
pub fn chosen() -> Option<Range<u64>> {
    Some(parse(&std::env::var_os("KVORUM_SEEDS")?.to_string_lossy()))
}

/// The seed of a test that has only one run: the first chosen one, or else a new one. It is printed.
pub fn single() -> u64 {
    let seed = chosen().map_or_else(|| getrandom::u32().unwrap().into(), |seeds| seeds.start);
    println!("KVORUM_SEEDS={seed}");
    seed
}

/// Panics on an invalid or empty range, because a test would otherwise pass without the seeds that were asked for.
pub fn parse(text: &str) -> Range<u64> {
    let number = |digits: &str| digits.trim().parse::<u64>().ok();
    let seeds = match text.split_once("..") {
        Some((start, end)) => number(start).zip(number(end)),
        None => number(text).map(|seed| (seed, seed.saturating_add(1))),
    };
    match seeds {
        Some((start, end)) if start < end => start..end,
        _ => panic!("KVORUM_SEEDS is {text:?}, not a seed or a range like 0..200"),
    }
}
