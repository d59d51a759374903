//! Simple tokens: `<payload>.<index>`, as etcd's look.
//!
//! etcd's are random names of an entry in each member's memory: every login is a write, and a restart
//! ends all sessions. These carry their user and a signature. Every member that has the user's secret
//! can verify them, so a login writes nothing, and a restart is not noticed.
//!
//! The payload is, in base64url: a version (1 byte), the time of issue in milliseconds (8 bytes), the
//! user, and an HMAC-SHA-256 over all of it and the index (32 bytes).
//!
//! The TTL is measured with the monotonic clock, as in etcd. Only a member that does not know a token yet
//! looks at the time of issue, which another clock may have shown.

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::time::Duration;

use base64::Engine as _;
use parking_lot::Mutex;

use super::{BASE64, Clock, TOKEN_BYTES_MAX, checked_length};
use crate::auth::sha256::{HASH_BYTES as TAG_BYTES, Hash as Tag, Key};
use crate::error::Error;

const VERSION: u8 = 1;
/// How much longer than the TTL an unknown token is valid after its issue, because the clocks of members
/// differ. At most the TTL is added, so that a short one remains short.
const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_secs(300);
/// How many tokens' last uses are remembered. A forgotten token counts as unknown.
const LAST_USES_MAX: usize = 50_000;

/// Issues and verifies simple tokens.
pub struct SimpleTokens {
    ttl: Duration,
    /// The time since 1970.
    clock: Clock,
    /// The time since any moment. It never jumps.
    monotonic: Clock,
    /// When each token was last used or issued, by the monotonic clock.
    last_uses: Mutex<HashMap<Tag, Duration>>,
}

impl SimpleTokens {
    pub(super) fn new(ttl: Duration, clock: Clock, monotonic: Clock) -> SimpleTokens {
        SimpleTokens { ttl, clock, monotonic, last_uses: Mutex::default() }
    }

    /// Issues a token that is valid on members that have applied `index`. The secret must not be
    /// empty: [`SimpleTokens::verify`] refuses an empty one.
    pub(crate) fn issue(&self, user: &str, index: u64, secret: &[u8]) -> Result<String, Error> {
        let issued_ms = (self.clock)().as_millis() as u64;
        let mut payload = vec![VERSION];
        payload.extend(issued_ms.to_be_bytes());
        payload.extend(user.as_bytes());
        let tag = Key::new(secret).sign(&[&signed(&payload, index)]);
        payload.extend(tag);
        let token = checked_length(format!("{}.{index}", BASE64.encode(&payload)))?;
        if let Some(tag) = payload.last_chunk::<TAG_BYTES>() {
            remember(&mut self.last_uses.lock(), *tag, (self.monotonic)());
        }
        Ok(token)
    }

    /// The index that a member must have applied before it can verify the token. It is not yet
    /// authentic: limit the time to wait for it.
    pub(crate) fn index_of(token: &str) -> Option<u64> {
        split(token).map(|(_, index)| index)
    }

    /// Returns the user if the token is valid. This counts as a use, from which the TTL begins again.
    pub(crate) fn verify(
        &self,
        token: &str,
        secret_of: impl FnOnce(&str) -> Option<Vec<u8>>,
    ) -> Option<String> {
        let (payload, index) = split(token)?;
        let payload = BASE64.decode(payload).ok()?;
        let (content, tag) = payload.split_last_chunk::<TAG_BYTES>()?;
        let ([version, issued_ms @ ..], user) = content.split_first_chunk::<9>()?;
        if *version != VERSION {
            return None;
        }
        let user = std::str::from_utf8(user).ok()?;
        let secret = secret_of(user).filter(|secret| !secret.is_empty())?;
        // Compares in constant time.
        if !Key::new(&secret).verify(&signed(content, index), tag) {
            return None;
        }
        let issued = Duration::from_millis(u64::from_be_bytes(*issued_ms));
        self.used(*tag, issued).then(|| user.to_owned())
    }

    /// Remembers that a token is used now, unless it has expired. One that was issued in the future,
    /// because the clocks of members differ, counts as new.
    fn used(&self, tag: Tag, issued: Duration) -> bool {
        let now = (self.monotonic)();
        let mut last_uses = self.last_uses.lock();
        let is_valid = match last_uses.get(&tag) {
            Some(last_use) => now.saturating_sub(*last_use) <= self.ttl,
            None => {
                let longest = self.ttl.saturating_add(self.ttl.min(CLOCK_DIFFERENCE_MAX));
                (self.clock)().saturating_sub(issued) <= longest
            }
        };
        if is_valid {
            remember(&mut last_uses, tag, now);
        }
        is_valid
    }
}

fn remember(last_uses: &mut HashMap<Tag, Duration>, tag: Tag, now: Duration) {
    if last_uses.len() >= LAST_USES_MAX && !last_uses.contains_key(&tag) {
        forget_older_half(last_uses);
    }
    last_uses.insert(tag, now);
}

/// Half of them, so that this is rarely needed.
fn forget_older_half(last_uses: &mut HashMap<Tag, Duration>) {
    let mut times: Vec<Duration> = last_uses.values().copied().collect();
    let middle = times.len() / 2;
    let middle = *times.select_nth_unstable(middle).1;
    last_uses.retain(|_, last_use| *last_use > middle);
}

fn signed(content: &[u8], index: u64) -> Vec<u8> {
    [content, &index.to_be_bytes()].concat()
}

fn split(token: &str) -> Option<(&str, u64)> {
    if token.len() > TOKEN_BYTES_MAX {
        return None;
    }
    let (payload, text) = token.split_once('.')?;
    let index: u64 = text.parse().ok()?;
    // Refuses `+1` and `01`.
    (index.to_string() == text).then_some((payload, index))
}
