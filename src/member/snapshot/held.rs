//! Limits the memory that a slow reader keeps in use.
//!
//! A [pin](super::pins) keeps the versions that its reader has yet to read, including versions that
//! compaction would otherwise have freed. A reader that sends its data to a client (a snapshot
//! file) or to another member (a snapshot) cannot control how long that takes, so it checks here
//! after each step. It gives up when it keeps more than [`HELD_BYTES_MAX`]. Otherwise a receiver
//! that is slow, or that stops and resumes again and again, could take the memory needed to serve
//! others.
//!
//! Several readers may keep the same versions. Each reader is counted separately, because there are
//! few.

use super::state_lock::StateLock;
use crate::mvcc::Revision;

/// Maximum size of the versions that a reader may keep although they were compacted after it
/// started.
pub(crate) const HELD_BYTES_MAX: u64 = 512 << 20;
/// Changes examined per hold of the state's lock: well under a millisecond.
const CHANGES_PER_STEP: usize = 4096;
/// Maximum such steps per call, because some readers are async tasks. A reader with more to count
/// continues at its next call, and the calls are frequent enough for that.
const STEPS_AT_ONCE: usize = 4;

/// How much memory a reader keeps in use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Held {
    bytes: u64,
    bytes_max: u64,
    /// The revision up to which `bytes` was counted.
    counted_to: Revision,
}

impl Held {
    /// Starts counting for a reader that has pinned this revision.
    pub(crate) fn from(pinned: i64) -> Held {
        Held { bytes: 0, bytes_max: HELD_BYTES_MAX, counted_to: Revision::new(pinned, 0) }
    }

    /// Raises the limit for a member that receives this much data. It has no other way to catch up. If it is
    /// faster than the writes, at most that data and as much new data are compacted meanwhile.
    pub(crate) fn for_member(self, data_bytes: u64) -> Held {
        Held { bytes_max: self.bytes_max.max(2 * data_bytes), ..self }
    }

    /// Counts the versions compacted since the last call, and returns whether the total is more
    /// than the limit. Call this after each step of the reader. Counts nothing during a write.
    pub(crate) fn is_too_much(&mut self, state: &StateLock) -> bool {
        for _ in 0..STEPS_AT_ONCE {
            let from = self.counted_to;
            let count = || Some(state.try_read()?.store().replaced_bytes(from, CHANGES_PER_STEP));
            let Ok(Some((bytes, next))) = state.guard(count) else { break };
            (self.bytes, self.counted_to) = (self.bytes + bytes, next);
            if next == from {
                break;
            }
        }
        self.bytes > self.bytes_max
    }

    /// Sets the count.
    #[cfg(test)]
    pub(crate) fn assume(&mut self, bytes: u64) {
        self.bytes = bytes;
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::log::LogId;
    use crate::pb::etcdserverpb::{CompactionRequest, PutRequest};
    use crate::pb::kvorumpb::{Command, command::Request};
    use crate::state::Effects;
    use crate::state::StateMachine;

    fn apply(state: &StateLock, request: Request) {
        let mut state = state.write();
        let entry = LogId { index: state.applied().index + 1, term: 1 };
        let command = Command { request: Some(request), ..Command::default() };
        state.apply(entry, command, &mut Effects::default()).expect("applied");
    }

    #[test]
    fn what_is_compacted_after_the_pin_is_counted_once_until_it_is_too_much() {
        const VALUE_BYTES: u64 = 1 << 20;
        let state = StateMachine::of_new_member();
        let state = StateLock::new(state);
        // All versions share one buffer, because only the size counts.
        let value = Bytes::from(vec![7; VALUE_BYTES as usize]);
        let put = || {
            let put = PutRequest { key: "k".into(), value: value.clone(), ..Default::default() };
            apply(&state, Request::Put(put));
        };
        let revision = || state.blocking_read().store().revision();
        put();
        let mut held = Held::from(revision());
        put();
        assert!(!held.is_too_much(&state) && held.bytes == 0, "nothing was compacted");
        let compact = || {
            let compaction = CompactionRequest { revision: revision(), physical: false };
            apply(&state, Request::Compaction(compaction));
        };
        put();
        compact();
        assert!(!held.is_too_much(&state));
        let once = held.bytes;
        assert!((VALUE_BYTES..2 * VALUE_BYTES).contains(&once), "{once}");
        assert!(!held.is_too_much(&state) && held.bytes == once, "not twice");
        held.assume(HELD_BYTES_MAX);
        put();
        compact();
        assert!(held.is_too_much(&state));
        assert!(held.is_too_much(&state), "and stays so");
        assert!(held.for_member(VALUE_BYTES).is_too_much(&state));
        assert!(!held.for_member(HELD_BYTES_MAX).is_too_much(&state));
    }
}
