use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::*;

/// A clock that shows the seconds in the first value.
pub(super) fn clock(secs: u64) -> (Arc<AtomicU64>, Clock) {
    let now = Arc::new(AtomicU64::new(secs));
    let read = Arc::clone(&now);
    (now, Box::new(move || Duration::from_secs(read.load(Ordering::Relaxed))))
}

/// `config` has the parser of Go's durations. These tests need only seconds.
pub(super) fn parse_seconds(text: &str) -> Result<Duration, String> {
    let secs = text.strip_suffix('s').and_then(|secs| secs.parse().ok());
    secs.map(Duration::from_secs).ok_or_else(|| "invalid".to_owned())
}

/// Replaces each byte of a token by its neighbour in the alphabet, and by the separator.
pub(super) fn tampered(token: &str) -> impl Iterator<Item = String> {
    let change = |at: usize, to: u8| {
        let mut bytes = token.as_bytes().to_vec();
        bytes[at] = if to == bytes[at] { b'A' } else { to };
        String::from_utf8(bytes).unwrap()
    };
    (0..token.len()).flat_map(move |at| [token.as_bytes()[at] ^ 1, b'.'].map(|to| change(at, to)))
}

/// Changes, removes and inserts bytes. Equal seeds make equal texts.
pub(super) fn mutated(text: &str, seed: u64) -> String {
    let mut numbers = crate::random::Rng::new(seed);
    let mut random = |bound: usize| numbers.below(bound);
    let mut chars: Vec<char> = text.chars().collect();
    for _ in 0..=random(4) {
        let at = random(chars.len());
        let new = ['.', '-', 'A', '0', '=', 'ä', '\0', '"', '{', '9'][random(10)];
        match random(4) {
            0 => chars.truncate(at),
            1 => chars.insert(at, new),
            2 if !chars.is_empty() => drop(chars.remove(at)),
            _ if !chars.is_empty() => chars[at] = new,
            _ => {}
        }
    }
    chars.into_iter().collect()
}

fn refused(option: &str) -> String {
    let loaded = Tokens::load(option, Duration::ZERO, parse_seconds);
    loaded.err().unwrap_or_else(|| panic!("{option} was accepted")).to_string()
}

#[test]
fn the_option_selects_the_kind_of_tokens() {
    let load = |option| Tokens::load(option, Duration::ZERO, parse_seconds).unwrap();
    assert!(matches!(load("simple"), Tokens::Simple(_)));
    assert!(matches!(load("simple, unknown = 1"), Tokens::Simple(_)));
    assert!(matches!(load(""), Tokens::None));
}

#[test]
fn a_wrong_option_is_named() {
    for (option, named) in [
        ("simpel", "the type is unknown; use simple or jwt"),
        ("simple,ttl", "option 1 is invalid; write name=value"),
        ("jwt,priv-key=a=b", "option 1 is invalid"),
        ("jwt,ttl=1s,ttl=1s", "ttl is given twice"),
        ("jwt", "sign-method is \"\"; use HS256"),
        (
            "jwt,sign-methd=EdDSA, ttl=1s",
            "Unknown options: sign-methd; the options are sign-method",
        ),
        ("jwt,sign-method=EdDSA,private-key=k", "Unknown options: private-key"),
        ("jwt,sign-method=none", "sign-method is \"none\""),
        ("jwt,sign-method=RS256,ttl=soon", "ttl is \"soon\""),
        ("jwt,sign-method=RS256,ttl=0s", "ttl is \"0s\""),
        ("jwt,sign-method=RS256", "a key is missing; add priv-key=FILE"),
        ("jwt,sign-method=HS256", "needs a secret in the file priv-key"),
        ("jwt,sign-method=HS256,priv-key=secret", "cannot read priv-key=(hidden): No such file"),
        ("jwt,sign-method=RS256,priv-key=/missing", "cannot read priv-key=/missing: No such file"),
    ] {
        let text = refused(option);
        assert!(text.starts_with("--auth-token: ") && text.contains(named), "{option}: {text}");
    }
}

#[test]
fn a_fingerprint_is_the_begin_of_the_digest() {
    // printf token | sha256sum
    assert_eq!(fingerprint("token"), "3c469e9d6c58");
}
