use std::sync::atomic::Ordering;

use super::super::tests::{clock, mutated, tampered};
use super::*;

const NOW: u64 = 1_800_000_000;
const TTL: Duration = Duration::from_secs(300);

fn secret(_: &str) -> Option<Vec<u8>> {
    Some(b"secret".to_vec())
}

#[test]
fn a_token_has_its_user_and_index() {
    let tokens = SimpleTokens::new(TTL, clock(NOW).1, clock(0).1);
    for (user, index) in [("root", 0), ("jörg.x", 17), ("", u64::MAX)] {
        let token = tokens.issue(user, index, b"secret").unwrap();
        assert_eq!(SimpleTokens::index_of(&token), Some(index));
        let asked = |name: &str| secret(name).filter(|_| name == user);
        assert_eq!(tokens.verify(&token, asked).as_deref(), Some(user));
        assert_eq!(tokens.verify(&token, |_| Some(b"Secret".to_vec())), None);
        assert_eq!(tokens.verify(&token, |_| None), None);
    }
}

#[test]
fn an_empty_secret_verifies_nothing() {
    let tokens = SimpleTokens::new(TTL, clock(NOW).1, clock(0).1);
    let token = tokens.issue("root", 1, b"").unwrap();
    assert_eq!(tokens.verify(&token, |_| Some(Vec::new())), None);
}

#[test]
fn a_changed_token_is_refused() {
    let tokens = SimpleTokens::new(TTL, clock(NOW).1, clock(0).1);
    let token = tokens.issue("alice", 1234, b"secret").unwrap();
    for changed in tampered(&token) {
        assert_eq!(tokens.verify(&changed, secret), None, "{changed}");
    }
    for changed in [format!("{token}0"), format!("{token}.1"), token.replace('.', ".0")] {
        assert_eq!(tokens.verify(&changed, secret), None, "{changed}");
    }
}

#[test]
fn no_text_causes_a_panic() {
    let tokens = SimpleTokens::new(TTL, clock(NOW).1, clock(0).1);
    let token = tokens.issue("alice", 1234, b"secret").unwrap();
    for seed in 0..20_000 {
        let changed = mutated(&token, seed);
        let user = tokens.verify(&changed, secret);
        assert_eq!(user.is_some(), changed == token, "seed {seed}: {changed}");
    }
}

#[test]
fn the_ttl_begins_again_with_each_use() {
    let (now, monotonic) = clock(0);
    let tokens = SimpleTokens::new(TTL, clock(NOW).1, monotonic);
    let token = tokens.issue("alice", 1, b"secret").unwrap();
    let unused = tokens.issue("bob", 1, b"secret").unwrap();
    for _ in 0..3 {
        now.fetch_add(300, Ordering::Relaxed);
        assert!(tokens.verify(&token, secret).is_some());
    }
    assert_eq!(tokens.verify(&unused, secret), None);
    now.fetch_add(301, Ordering::Relaxed);
    assert_eq!(tokens.verify(&token, secret), None);
    assert_eq!(tokens.verify(&token, secret), None, "a refused use is none");
}

#[test]
fn a_clock_that_is_set_ends_no_token() {
    let (time, clock_of_day) = clock(NOW);
    let tokens = SimpleTokens::new(TTL, clock_of_day, clock(0).1);
    let token = tokens.issue("alice", 1, b"secret").unwrap();
    time.fetch_add(1_000_000, Ordering::Relaxed);
    assert!(tokens.verify(&token, secret).is_some());
}

/// Whether a member accepts a token that another one issued at `issued`, by clocks that both show.
fn is_accepted_elsewhere(ttl: Duration, issued: u64, now: u64) -> bool {
    let issuer = SimpleTokens::new(ttl, clock(issued).1, clock(0).1);
    let token = issuer.issue("alice", 1, b"secret").unwrap();
    SimpleTokens::new(ttl, clock(now).1, clock(0).1).verify(&token, secret).is_some()
}

#[test]
fn the_clocks_of_members_may_differ() {
    for (ttl_secs, later, accepted) in [
        (300, 600, true),
        (300, 601, false),
        // A short TTL remains short, and a long one is not doubled.
        (10, 20, true),
        (10, 21, false),
        (3600, 3900, true),
        (3600, 3901, false),
    ] {
        let ttl = Duration::from_secs(ttl_secs);
        assert_eq!(is_accepted_elsewhere(ttl, NOW, NOW + later), accepted, "{ttl_secs} {later}");
    }
    assert!(is_accepted_elsewhere(TTL, NOW + 1000, NOW));
}

#[test]
fn a_token_from_the_future_ends_when_it_is_not_used() {
    let ahead = SimpleTokens::new(TTL, clock(NOW + 1000).1, clock(0).1);
    let token = ahead.issue("alice", 1, b"secret").unwrap();
    let (now, monotonic) = clock(0);
    let tokens = SimpleTokens::new(TTL, clock(NOW).1, monotonic);
    assert!(tokens.verify(&token, secret).is_some());
    now.fetch_add(301, Ordering::Relaxed);
    assert_eq!(tokens.verify(&token, secret), None);
}

#[test]
fn the_oldest_uses_are_forgotten_first() {
    let (now, monotonic) = clock(0);
    let tokens = SimpleTokens::new(TTL, clock(NOW).1, monotonic);
    let tag = |number: usize| {
        let mut tag = Tag::default();
        tag[..8].copy_from_slice(&number.to_be_bytes());
        tag
    };
    let issued = Duration::from_secs(NOW);
    for number in 0..=LAST_USES_MAX {
        now.store(number as u64 / 1000, Ordering::Relaxed);
        assert!(tokens.used(tag(number), issued));
    }
    let last_uses = tokens.last_uses.lock();
    assert!(last_uses.len() <= LAST_USES_MAX);
    assert!(!last_uses.contains_key(&tag(0)) && last_uses.contains_key(&tag(LAST_USES_MAX - 1)));
}

#[test]
fn a_token_that_would_not_be_read_is_not_issued() {
    let tokens = SimpleTokens::new(TTL, clock(NOW).1, clock(0).1);
    let user = "u".repeat(TOKEN_BYTES_MAX);
    assert_eq!(tokens.issue(&user, 1, b"secret"), Err(Error::RequestTooLarge));
}
