//! Lets tokens expire, and lets a member forget them. The layer replaces such a token by an invalid one, so that
//! the member refuses it in its own way.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};

use http::{HeaderMap, HeaderValue};

/// The most tokens that are remembered. An older one counts as new when it is used again.
const TOKENS_MAX: usize = 200_000;

/// The headers in which etcd looks for a token.
const HEADERS: [&str; 2] = ["token", "authorization"];

/// It has the form of etcd's simple tokens.
const INVALID: &str = "expired.0";

/// See the module documentation.
#[derive(Default)]
pub(crate) struct Tokens {
    /// By the hashes of the tokens. Later tokens have higher numbers.
    numbers: HashMap<u64, u64>,
    hashes: RandomState,
    /// The number of the last token.
    pub(crate) last: u64,
    /// The tokens up to this number have expired.
    pub(crate) expired: u64,
}

impl Tokens {
    pub(crate) fn has_valid(&self) -> bool {
        self.last > self.expired
    }

    /// Notes the result of a login. Returns its number.
    pub(super) fn add(&mut self, token: &[u8]) -> u64 {
        if self.numbers.len() >= TOKENS_MAX {
            self.numbers.retain(|_, number| *number + TOKENS_MAX as u64 / 2 > self.last);
        }
        self.last += 1;
        self.numbers.insert(self.hashes.hash_one(token), self.last);
        self.last
    }

    /// Replaces the token of a request if it has expired, or if its number is at most `forgotten`. Returns whether
    /// it has expired; `None` if there is no token.
    pub(super) fn check(&mut self, headers: &mut HeaderMap, forgotten: u64) -> Option<bool> {
        let name =
            HEADERS.into_iter().find(|name| headers.get(*name).is_some_and(|it| !it.is_empty()))?;
        let value = headers.get_mut(name)?;
        let token = value.as_bytes().strip_prefix(b"Bearer ").unwrap_or(value.as_bytes());
        let known = self.numbers.get(&self.hashes.hash_one(token)).copied();
        let number = known.unwrap_or_else(|| self.add(token));
        if number <= self.expired.max(forgotten) {
            *value = HeaderValue::from_static(INVALID);
        }
        Some(number <= self.expired)
    }
}
