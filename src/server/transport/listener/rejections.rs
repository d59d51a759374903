//! Limits the warnings about rejected TLS connections.
//!
//! A member whose certificate is rejected connects again ten times per second. Each reason has its own
//! limit, so that such a client does not hide the others.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::WARN_INTERVAL;

/// Reasons that are distinguished at the same time. All further ones share a limit.
const REASONS_MAX: usize = 64;
/// A reason is forgotten when it has not been logged for this long, and its place is needed.
const FORGOTTEN_AFTER: Duration = WARN_INTERVAL.saturating_mul(6);

/// The recent rejections, by reason.
#[derive(Default)]
pub(super) struct Rejections(HashMap<String, Recent>);

struct Recent {
    logged: Instant,
    omitted: u64,
}

impl Rejections {
    /// Counts a rejection. Returns `None` if no warning is due for this reason, else how many
    /// rejections were not logged since the last one.
    pub(super) fn count(&mut self, reason: &str, now: Instant) -> Option<u64> {
        let is_younger = |recent: &Recent, age| now.duration_since(recent.logged) < age;
        let is_recent = |recent: &Recent| is_younger(recent, WARN_INTERVAL);
        if !self.0.contains_key(reason) && self.0.len() >= REASONS_MAX {
            self.0.retain(|_, recent| {
                is_recent(recent) || recent.omitted > 0 && is_younger(recent, FORGOTTEN_AFTER)
            });
        }
        let is_known = self.0.contains_key(reason) || self.0.len() < REASONS_MAX;
        let reason = if is_known { reason } else { "" };
        match self.0.get_mut(reason) {
            Some(recent) if is_recent(recent) => {
                recent.omitted += 1;
                None
            }
            found => {
                let omitted = found.map_or(0, |recent| recent.omitted);
                self.0.insert(reason.to_owned(), Recent { logged: now, omitted: 0 });
                Some(omitted)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_is_logged_once_in_a_while() {
        let (mut rejections, start) = (Rejections::default(), Instant::now());
        let later = start + WARN_INTERVAL;
        assert_eq!(rejections.count("revoked", start), Some(0));
        assert_eq!(rejections.count("revoked", start), None);
        assert_eq!(rejections.count("expired", start), Some(0));
        assert_eq!(rejections.count("revoked", later), Some(1));
        assert_eq!(rejections.count("revoked", later + WARN_INTERVAL), Some(0));
    }

    #[test]
    fn many_reasons_take_little_memory() {
        let (mut rejections, start) = (Rejections::default(), Instant::now());
        let counted = |rejections: &mut Rejections, now| {
            (0..1_000).filter(|n| rejections.count(&format!("reason {n}"), now).is_some()).count()
        };
        assert_eq!(counted(&mut rejections, start), REASONS_MAX + 1);
        assert_eq!(rejections.0.len(), REASONS_MAX + 1);
        assert!(counted(&mut rejections, start + WARN_INTERVAL) >= REASONS_MAX);
        assert_eq!(rejections.0.len(), REASONS_MAX + 1);
        // Reasons that do not come back make room for others.
        let later = start + WARN_INTERVAL + FORGOTTEN_AFTER;
        assert_eq!(rejections.count("new", later), Some(0));
        assert!(rejections.0.len() <= 2);
    }
}
