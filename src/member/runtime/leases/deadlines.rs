//! The deadlines of one term, which can be reached only while this member leads in that term.
//!
//! Between two terms in which this member leads, another leader may have renewed a lease or committed a shorter
//! remaining TTL, so the old deadlines are stale. The lease task replaces them, but may still be waiting for a
//! request of the old term when the new term begins. So each access compares the terms.

use std::sync::Arc;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use crate::lease::Expiry;
use crate::runtime::published::Published;

/// The lease deadlines of the leader of one term.
pub(super) struct Deadlines {
    pub(super) expiry: Expiry,
    /// Whether every lease has a deadline. A new leader sets them in steps.
    pub(super) is_complete: bool,
}

/// A lock guard for [`Deadlines`]. Hold it briefly, and never across an `await`.
pub(super) type Guard<'a> = MappedMutexGuard<'a, Deadlines>;

/// Guards the deadlines against access in any other term than their own.
pub(super) struct TermDeadlines {
    published: Arc<Published>,
    /// The deadlines of the last term in which this member has taken over, with that term.
    latest: Mutex<Option<(u64, Deadlines)>>,
}

impl TermDeadlines {
    pub(super) fn new(published: Arc<Published>) -> TermDeadlines {
        TermDeadlines { published, latest: Mutex::new(None) }
    }

    /// Replaces the deadlines with an empty set for `term`.
    pub(super) fn begin(&self, term: u64, expiry: Expiry) {
        let old = self.latest.lock().replace((term, Deadlines { expiry, is_complete: false }));
        // Freeing many deadlines takes a while, so it happens without the lock.
        drop(old);
    }

    /// Frees the memory of the deadlines.
    pub(super) fn clear(&self) {
        let old = self.latest.lock().take();
        // As in `begin`, the deadlines are freed after the lock is released.
        drop(old);
    }

    /// The term in which this member leads, and its deadlines. `None` if the member does not lead, or has
    /// not begun to take over in this term.
    pub(super) fn current(&self) -> Option<(u64, Guard<'_>)> {
        let term = self.published.leading_term()?;
        Some((term, self.of_term(term)?))
    }

    /// The deadlines of `term`, if this member still leads in that term. Use this function to resume work after an
    /// `await`, because the term may have changed.
    pub(super) fn of_term(&self, term: u64) -> Option<Guard<'_>> {
        let is_leading = self.published.leading_term() == Some(term);
        let deadlines = MutexGuard::try_map(self.latest.lock(), |latest| {
            let (own_term, deadlines) = latest.as_mut()?;
            // Tests plant this bug to check that the simulator finds it.
            #[cfg(test)]
            if super::PLANTED.get() == Some(super::Bug::StaleDeadlines) {
                return Some(deadlines);
            }
            if is_leading && *own_term == term { Some(deadlines) } else { None }
        });
        deadlines.ok()
    }
}
