//! The rolling hashes after the last applied entries, for comparison with other members.
//!
//! Members apply entries at their own pace and can only be compared at the same index. So each
//! member stores the hashes of the last `RECENT_MAX` indexes, to compare members that are a moment
//! apart. For members further apart, it also stores the hashes of the last `MILESTONES_MAX`
//! multiples of `MILESTONE_EVERY`.

use std::collections::VecDeque;

use parking_lot::Mutex;

/// Number of recent entries whose hashes are stored: 64 KiB.
const RECENT_MAX: usize = 4096;
/// The hashes at multiples of this index are stored for longer.
const MILESTONE_EVERY: u64 = 1024;
/// Number of such hashes: they cover the last quarter of a million entries.
/// Members that are further apart are compared after one has caught up.
const MILESTONES_MAX: usize = 256;

/// The rolling hash at one index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct At {
    /// The index.
    pub index: u64,
    /// The value of [`crate::state::StateMachine::rolling_hash`] at that index.
    pub hash: u64,
}

/// The stored hashes. Written by the apply thread.
#[derive(Debug)]
pub struct RollingHashes {
    kept: Mutex<Kept>,
}

#[derive(Debug)]
struct Kept {
    recent: VecDeque<At>,
    milestones: VecDeque<At>,
    /// How often the state was replaced by a snapshot from another member.
    replaced: u64,
}

impl RollingHashes {
    /// Starts with the recovered index and hash.
    pub(crate) fn new(recovered: At) -> RollingHashes {
        let kept = Kept { recent: [recovered].into(), milestones: VecDeque::new(), replaced: 0 };
        RollingHashes { kept: Mutex::new(kept) }
    }

    /// Adds the hashes of applied entries, in order.
    pub(crate) fn extend(&self, applied: &[At]) {
        let mut kept = self.kept.lock();
        for at in applied {
            push(&mut kept.recent, *at, RECENT_MAX);
            if at.index.is_multiple_of(MILESTONE_EVERY) {
                push(&mut kept.milestones, *at, MILESTONES_MAX);
            }
        }
    }

    /// Called when the state was replaced by a snapshot: discards the hashes of the old state.
    pub(crate) fn replace(&self, at: At) {
        let mut kept = self.kept.lock();
        kept.recent = [at].into();
        kept.milestones.clear();
        kept.replaced += 1;
    }

    /// How often the state was replaced.
    pub(crate) fn replaced(&self) -> u64 {
        self.kept.lock().replaced
    }

    /// The latest hash.
    pub(crate) fn newest(&self) -> Option<At> {
        self.kept.lock().recent.back().copied()
    }

    /// The newest `max` milestones after the index `beyond`.
    pub(crate) fn milestones(&self, beyond: u64, max: usize) -> Vec<At> {
        let kept = self.kept.lock();
        kept.milestones.iter().rev().take_while(|at| at.index > beyond).take(max).copied().collect()
    }

    /// The hash at an index, if it is applied and still stored.
    pub(crate) fn get(&self, index: u64) -> Option<u64> {
        let kept = self.kept.lock();
        find(&kept.recent, index).or_else(|| find(&kept.milestones, index))
    }
}

fn push(to: &mut VecDeque<At>, at: At, max: usize) {
    if to.len() >= max {
        to.pop_front();
    }
    to.push_back(at);
}

fn find(among: &VecDeque<At>, index: u64) -> Option<u64> {
    let found = among.binary_search_by_key(&index, |at| at.index).ok()?;
    among.get(found).map(|at| at.hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64) -> At {
        At { index, hash: index * 3 }
    }

    #[test]
    fn the_last_ones_are_remembered_and_milestones_for_longer() {
        let hashes = RollingHashes::new(at(5));
        assert_eq!((hashes.newest(), hashes.get(5), hashes.get(6)), (Some(at(5)), Some(15), None));
        let last = MILESTONE_EVERY * (MILESTONES_MAX as u64 + 10) + 7;
        for index in 6..=last {
            hashes.extend(&[at(index)]);
        }
        assert_eq!(hashes.newest(), Some(at(last)));
        let oldest = last + 1 - RECENT_MAX as u64;
        assert_eq!(hashes.get(oldest), Some(oldest * 3));
        assert_eq!(hashes.get(oldest - 1), None);
        assert_eq!(hashes.get(last + 1), None);
        let milestone = |number: u64| hashes.get(number * MILESTONE_EVERY);
        assert!(milestone(10).is_none() && milestone(11).is_some() && milestone(20).is_some());
        let beyond = hashes.milestones(262 * MILESTONE_EVERY, 10);
        assert_eq!(beyond, [266, 265, 264, 263].map(|number| at(number * MILESTONE_EVERY)));
        assert_eq!(hashes.milestones(0, 2).len(), 2);
    }

    #[test]
    fn a_state_of_another_member_has_its_own_past() {
        let hashes = RollingHashes::new(at(1023));
        hashes.extend(&[at(1024), at(1025)]);
        hashes.replace(at(5000));
        assert_eq!(
            (hashes.get(1024), hashes.get(1025), hashes.get(5000)),
            (None, None, Some(15000))
        );
        assert_eq!(hashes.replaced(), 1);
        assert!(hashes.milestones(0, 9).is_empty());
    }
}
