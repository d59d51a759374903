//! Counts the checks, to be sure that they happened.

/// Operations that only some seeds have may occur this many times less often.
const SELDOM: u64 = 10;

/// Number of checks, by kind.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(in crate::simulation) struct Counts {
    /// Writes that were answered with their result.
    pub(super) writes: u64,
    /// Linearizable reads that were answered.
    pub(super) reads: u64,
    pub(super) keepalives: u64,
    /// Expired leases.
    pub(super) expired: u64,
    /// Events sent to watchers.
    pub(super) watched: u64,
    /// Progress notifications of watches.
    pub(super) progress: u64,
    /// States compared with the judge's.
    pub(super) compared: u64,
    /// Quick turns of the raft thread, and entries applied in quick turns.
    pub(super) quick_turns: u64,
    pub(super) quick_entries: u64,
    /// Members added, promoted to voter, and removed.
    pub(super) added: u64,
    pub(super) promoted: u64,
    pub(super) removed: u64,
    /// Membership changes that were answered.
    pub(super) changed: u64,
    /// Operations sent to a member after all voters knew that it was removed.
    pub(super) unheard: u64,
}

impl Counts {
    pub(in crate::simulation) fn add(&mut self, other: &Counts) {
        self.writes += other.writes;
        self.reads += other.reads;
        self.keepalives += other.keepalives;
        self.expired += other.expired;
        self.watched += other.watched;
        self.progress += other.progress;
        self.compared += other.compared;
        self.quick_turns += other.quick_turns;
        self.quick_entries += other.quick_entries;
        self.added += other.added;
        self.promoted += other.promoted;
        self.removed += other.removed;
        self.changed += other.changed;
        self.unheard += other.unheard;
    }

    /// Whether renewals and expiries were checked often enough.
    pub(in crate::simulation) fn leases_above(&self, least: u64) -> bool {
        self.keepalives > least && self.expired > least
    }

    /// Whether every kind of check happened often enough. Kinds that only some seeds have need
    /// fewer.
    pub(in crate::simulation) fn all_above(&self, least: u64) -> bool {
        let Counts { writes, reads, keepalives, expired, watched, progress, compared, .. } = *self;
        let Counts { added, promoted, removed, changed, unheard, .. } = *self;
        let counts = [writes, reads, keepalives, expired, watched, progress, compared];
        let of_some = [added, promoted, removed, changed, unheard];
        counts.iter().chain([&self.quick_turns, &self.quick_entries]).all(|count| *count > least)
            && of_some.iter().all(|count| *count > least / SELDOM)
    }
}
