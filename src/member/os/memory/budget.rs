//! The rule that keeps slow clients from using up the memory.
//!
//! ```text
//! admit if   size + share of the margin  <=  measured free memory
//! ```
//!
//! Each response that its client has not read adds to the *margin*. So unread responses cannot take all the memory, and
//! the rest covers what nobody counts: writes, small calls, and the buffers of connections. The margin returns to 0
//! with the responses. A fixed one would refuse for good once the allocator keeps freed memory, which the measurement
//! cannot tell from memory in use.
//!
//! All servers of a process share its memory limit, so there is one budget for the process.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::limit::{Usage, limit_bytes};

/// A call whose response is smaller than this, in bytes, is never refused.
pub const SMALL_BYTES: usize = 4 << 10;
/// A response that is smaller than this, in bytes, has priority over larger ones.
const MEDIUM_BYTES: usize = 64 << 10;
/// A response of this size or more, in bytes, is never copied as a whole.
pub const LARGE_BYTES: usize = 1 << 20;
/// A response adds its size to the margin, up to [`LARGE_BYTES`] or this fraction of its size (a tenth). So one
/// response can use most of the free memory.
const MARGIN_PART: u64 = 10;
/// The margin is at most this fraction of the limit (half). Responses can share memory, so their sum can be too high.
const MARGIN_PART_OF_LIMIT: u64 = 2;
/// While a response and the margin are together at most this large, in bytes, it passes whatever is measured. The
/// allocator may have kept nearly all memory for reuse.
const ALWAYS_ADMITTED_BYTES: u64 = 4 << 20;
/// The limit can change while the process runs. It is read again after this time.
const LIMIT_VALID: Duration = Duration::from_secs(1);
/// The free memory is measured again after this time. A measurement takes longer than a small response.
const FREE_VALID: Duration = Duration::from_millis(10);

static METER: Mutex<Meter> =
    Mutex::new(Meter { budget: Budget::new(), measured_at: None, has_changed: false, limit: None });
/// Whether the budget sufficed for every priority when it last changed. Hot paths read this instead of taking the lock.
static IS_AMPLE: AtomicBool = AtomicBool::new(true);

/// The order in which work stops as the memory fills up, from first to last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// Work that only saves time, such as a copy into a larger frame.
    Optional,
    /// A response of 64 KiB or more.
    Large,
    /// A smaller response, or a new watch.
    Medium,
    /// The rest of the work for an admitted response. If that could not pass new responses, none might finish.
    Admitted,
    /// Events below [`SMALL_BYTES`] for a watcher that keeps up.
    Small,
}

impl Priority {
    /// The priority of a new response of this size.
    pub(crate) fn of(bytes: usize) -> Priority {
        match bytes {
            ..SMALL_BYTES => Priority::Small,
            SMALL_BYTES..MEDIUM_BYTES => Priority::Medium,
            MEDIUM_BYTES.. => Priority::Large,
        }
    }

    /// What work of this priority must leave free.
    fn share_of(self, margin_bytes: u64) -> u64 {
        match self {
            Priority::Optional => margin_bytes * 2,
            Priority::Large => margin_bytes,
            Priority::Medium => margin_bytes / 2,
            Priority::Admitted => margin_bytes / 3,
            Priority::Small => margin_bytes / 4,
        }
    }
}

/// A response does not fit into the memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the response needs {} KiB of memory, but only {} MiB of the server's {} MiB are free, and {} MiB must stay \
     free until clients have read their responses",
    needed_bytes.div_ceil(1 << 10), free_bytes >> 20, limit_bytes >> 20, kept_bytes.div_ceil(1 << 20)
)]
pub struct TooLarge {
    pub(crate) needed_bytes: u64,
    pub(crate) kept_bytes: u64,
    pub(crate) free_bytes: u64,
    pub(crate) limit_bytes: u64,
}

/// What one response counts in the budget.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) bytes: u64,
    /// The part of `bytes` that may not be allocated yet, so that a measurement can miss it.
    pub(super) pending_bytes: u64,
}

impl Claim {
    pub(super) fn pending(bytes: u64) -> Claim {
        Claim { bytes, pending_bytes: bytes }
    }

    fn margin_bytes(self) -> u64 {
        self.bytes.min(LARGE_BYTES as u64).max(self.bytes / MARGIN_PART)
    }
}

/// Whether work of this priority must wait or do without. Usually reads only one atomic value.
pub fn is_low(priority: Priority) -> bool {
    !IS_AMPLE.load(Ordering::Relaxed) && check_free(0, priority).is_err()
}

/// Checks that so many bytes are free, without reserving them.
pub(crate) fn check_free(bytes: u64, priority: Priority) -> Result<(), TooLarge> {
    METER.lock().check(bytes, 0, priority)
}

/// Replaces a claim by a larger one, if the difference fits.
pub(super) fn grow(old: Claim, new: Claim, priority: Priority) -> Result<(), TooLarge> {
    let mut meter = METER.lock();
    let bytes = new.bytes - old.bytes;
    // A measurement costs little beside such a response.
    if bytes > LARGE_BYTES as u64 {
        meter.measure();
    }
    meter.check(bytes, new.margin_bytes() - old.margin_bytes(), priority)?;
    meter.replace(old, new);
    Ok(())
}

/// Replaces a claim, even beyond the limit.
pub(super) fn replace(old: Claim, new: Claim) {
    let mut meter = METER.lock();
    if new.bytes > old.bytes {
        meter.measure_if_stale();
    }
    meter.replace(old, new);
}

/// The budget of this process, with its measurements.
struct Meter {
    budget: Budget,
    measured_at: Option<Instant>,
    /// Whether a claim has changed since then.
    has_changed: bool,
    /// The limit in bytes, and when it was read.
    limit: Option<(u64, Instant)>,
}

impl Meter {
    fn measure(&mut self) {
        let usage = Usage::read().unwrap_or_default();
        let valid = self.limit.filter(|(_, read)| read.elapsed() < LIMIT_VALID);
        let read = || (limit_bytes().unwrap_or(u64::MAX), Instant::now());
        let (limit_bytes, _) = *self.limit.insert(valid.unwrap_or_else(read));
        let usable_bytes = limit_bytes.min(usage.resident_bytes_max());
        self.budget.set_measured(usable_bytes.saturating_sub(usage.resident_bytes), limit_bytes);
        self.measured_at = Some(Instant::now());
        self.has_changed = false;
        self.publish();
    }

    fn measure_if_stale(&mut self) {
        if self.measured_at.is_none_or(|at| at.elapsed() >= FREE_VALID) {
            self.measure();
        }
    }

    fn check(&mut self, bytes: u64, margin_bytes: u64, priority: Priority) -> Result<(), TooLarge> {
        self.measure_if_stale();
        let checked = self.budget.check(bytes, margin_bytes, priority);
        if checked.is_ok() || !self.has_changed {
            return checked;
        }
        // Only a measurement shows memory that was freed.
        self.measure();
        self.budget.check(bytes, margin_bytes, priority)
    }

    fn replace(&mut self, old: Claim, new: Claim) {
        self.budget.replace(old, new);
        self.has_changed = true;
        self.publish();
    }

    fn publish(&self) {
        let is_ample = self.budget.check(0, 0, Priority::Optional).is_ok();
        // A store would take the cache line from all readers.
        if IS_AMPLE.load(Ordering::Relaxed) != is_ample {
            IS_AMPLE.store(is_ample, Ordering::Relaxed);
        }
    }
}

#[derive(Debug)]
struct Budget {
    limit_bytes: u64,
    /// As last measured, less the claims that the measurement may have missed.
    free_bytes: u64,
    /// The sums over all claims.
    pending_bytes: u64,
    margin_bytes: u64,
}

impl Budget {
    const fn new() -> Budget {
        Budget { limit_bytes: u64::MAX, free_bytes: u64::MAX, pending_bytes: 0, margin_bytes: 0 }
    }

    fn set_measured(&mut self, measured_bytes: u64, limit_bytes: u64) {
        // The measurement includes an unknown part of the pending claims, so it only gives bounds.
        let least_bytes = measured_bytes.saturating_sub(self.pending_bytes);
        self.free_bytes = self.free_bytes.clamp(least_bytes, measured_bytes);
        self.limit_bytes = limit_bytes;
    }

    /// Checks that `needed_bytes` fit, if the margin grows by `margin_bytes`.
    fn check(
        &self,
        needed_bytes: u64,
        margin_bytes: u64,
        priority: Priority,
    ) -> Result<(), TooLarge> {
        let Budget { free_bytes, limit_bytes, .. } = *self;
        let margin_bytes = self.margin_bytes.saturating_add(margin_bytes);
        let kept_bytes = priority.share_of(margin_bytes.min(limit_bytes / MARGIN_PART_OF_LIMIT));
        let is_little = needed_bytes.saturating_add(margin_bytes) <= ALWAYS_ADMITTED_BYTES;
        if !is_little && needed_bytes.saturating_add(kept_bytes) > free_bytes {
            return Err(TooLarge { needed_bytes, kept_bytes, free_bytes, limit_bytes });
        }
        Ok(())
    }

    fn replace(&mut self, old: Claim, new: Claim) {
        self.free_bytes = self.free_bytes.saturating_sub(new.bytes.saturating_sub(old.bytes));
        self.pending_bytes = self.pending_bytes - old.pending_bytes + new.pending_bytes;
        self.margin_bytes = self.margin_bytes - old.margin_bytes() + new.margin_bytes();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const LIMIT_BYTES: u64 = 1000 * MIB;

    fn with_free(free_bytes: u64) -> Budget {
        let mut budget = Budget::new();
        budget.set_measured(free_bytes, LIMIT_BYTES);
        budget
    }

    fn admit(budget: &mut Budget, bytes: u64) -> Result<(), TooLarge> {
        let claim = Claim::pending(bytes);
        budget.check(bytes, claim.margin_bytes(), Priority::of(bytes as usize))?;
        budget.replace(Claim::default(), claim);
        Ok(())
    }

    /// Admits responses of this size until one is refused, and returns their number.
    fn fill(budget: &mut Budget, bytes: u64) -> usize {
        std::iter::from_fn(|| admit(budget, bytes).ok()).count()
    }

    #[test]
    fn a_response_counts_once_whether_its_memory_is_allocated_or_not() {
        let mut budget = with_free(900 * MIB);
        assert!(admit(&mut budget, 850 * MIB).is_err(), "it needs a tenth more");
        admit(&mut budget, 500 * MIB).unwrap();
        for free_mib in [900, 650, 400] {
            budget.set_measured(free_mib * MIB, LIMIT_BYTES);
            assert_eq!(budget.free_bytes, 400 * MIB);
        }
        budget.set_measured(200 * MIB, LIMIT_BYTES);
        assert_eq!(budget.free_bytes, 200 * MIB, "the rest of the process has grown");
        budget.replace(Claim::pending(500 * MIB), Claim::default());
        budget.set_measured(700 * MIB, LIMIT_BYTES);
        assert_eq!(budget.free_bytes, 700 * MIB);
    }

    #[test]
    fn unread_responses_leave_half_of_the_free_memory() {
        let mut budget = with_free(100 * MIB);
        fill(&mut budget, MIB / 2);
        assert_eq!(budget.free_bytes, 50 * MIB);
    }

    #[test]
    fn responses_pass_while_more_than_half_of_the_limit_is_free() {
        let mut budget = with_free(600 * MIB);
        budget.margin_bytes = 10 * LIMIT_BYTES;
        assert!(admit(&mut budget, 50 * MIB).is_ok());
    }

    #[test]
    fn smaller_responses_pass_when_larger_ones_are_refused() {
        let mut budget = with_free(100 * MIB);
        fill(&mut budget, MIB / 2);
        assert!(budget.check(0, 0, Priority::Optional).is_err());
        assert!(fill(&mut budget, MIB / 32) > 100);
        assert!(budget.check(MIB, MIB, Priority::Admitted).is_ok());
        assert!(budget.check(0, 0, Priority::Small).is_ok());
    }

    #[test]
    fn memory_that_the_allocator_keeps_does_not_stop_responses() {
        let mut budget = with_free(0);
        assert!(budget.check(0, 0, Priority::Optional).is_ok());
        assert_eq!(fill(&mut budget, MIB), 3);
    }
}
