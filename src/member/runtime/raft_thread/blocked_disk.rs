//! Decides what a leader does while a write of its log does not end.
//!
//! If the other disks are as slow, another leader would be no better, and an election needs several of their syncs.

use std::time::{Duration, Instant};

/// A leader falls silent if no sync has ended for this number of election timeouts.
const SILENT_AFTER_TIMEOUTS: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reaction {
    Continue,
    /// Try a leader transfer, once.
    Transfer,
    /// Neither tick nor send, so that the others elect a leader.
    FallSilent,
}

/// The observations of one member.
#[derive(Debug, Default)]
pub(super) struct BlockedDisk {
    /// When the last sync ended.
    synced_at: Option<Instant>,
    /// Whether another voter was ahead of this disk before the oldest write was half an election timeout old.
    has_faster_voter: bool,
    has_tried_transfer: bool,
}

impl BlockedDisk {
    pub(super) fn note_synced(&mut self, now: Instant) {
        self.synced_at = Some(now);
    }

    /// Called at each tick. `oldest_write` is when this leader's oldest pending write began. `is_voter_ahead` tells
    /// whether another voter has an entry on disk that this one has not.
    pub(super) fn check(
        &mut self,
        now: Instant,
        oldest_write: Option<Instant>,
        is_voter_ahead: bool,
        election_timeout: Duration,
    ) -> Reaction {
        let began = oldest_write.unwrap_or(now);
        let age = now.saturating_duration_since(began);
        if age <= election_timeout / 2 {
            self.has_faster_voter = is_voter_ahead;
        }
        if age < election_timeout {
            self.has_tried_transfer = false;
            return Reaction::Continue;
        }
        // A write also waits for the sync before its own.
        let sync_began = self.synced_at.map_or(began, |synced_at| synced_at.max(began));
        if now.saturating_duration_since(sync_began) >= SILENT_AFTER_TIMEOUTS * election_timeout {
            return Reaction::FallSilent;
        }
        if self.has_faster_voter && !self.has_tried_transfer {
            self.has_tried_transfer = true;
            return Reaction::Transfer;
        }
        Reaction::Continue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reactions in ticks of 100 ms to a write in tick 0, with an election timeout of ten ticks. The sync before
    /// that write's own ends in one tick, and another voter has the write from another one on.
    fn reactions(earlier_sync_ends: u32, voter_has_it: u32) -> Vec<(u32, Reaction)> {
        let (mut disk, began) = (BlockedDisk::default(), Instant::now());
        let mut reactions = Vec::new();
        for tick in 0..100 {
            let now = began + tick * Duration::from_millis(100);
            if tick == earlier_sync_ends {
                disk.note_synced(now);
            }
            match disk.check(now, Some(began), tick >= voter_has_it, Duration::from_secs(1)) {
                Reaction::Continue => {}
                Reaction::Transfer => reactions.push((tick, Reaction::Transfer)),
                Reaction::FallSilent => {
                    reactions.push((tick, Reaction::FallSilent));
                    break;
                }
            }
        }
        reactions
    }

    #[test]
    fn a_leader_transfers_only_if_another_disk_is_much_faster() {
        assert_eq!(reactions(0, 1), [(10, Reaction::Transfer), (20, Reaction::FallSilent)]);
        assert_eq!(reactions(0, 6), [(20, Reaction::FallSilent)]);
        assert_eq!(reactions(15, 16), [(35, Reaction::FallSilent)]);
    }
}
