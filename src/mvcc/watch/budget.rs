//! Limits the memory of all watchers. A request limits the key of one watcher, but not their number.

use crate::mvcc::{KeyRange, RangeEnd};

/// Approximate size of a watcher without its keys, in bytes.
const WATCHER_BYTES: usize = 512;
/// A watcher is large if its key and range end together have more bytes than this.
const LARGE_KEYS_BYTES: usize = 4096;
/// Large watchers are refused when all watchers would exceed this, in bytes. That leaves room for the others.
const WITH_LARGE_BYTES_MAX: usize = 128 << 20;

/// The memory that the watchers use, and may use.
#[derive(Debug)]
pub(super) struct Budget {
    used_bytes: usize,
    bytes_max: usize,
}

impl Budget {
    pub(super) fn new(bytes_max: usize) -> Budget {
        Budget { used_bytes: 0, bytes_max }
    }

    /// Counts a new watcher, or returns the reason for its refusal.
    pub(super) fn add(&mut self, range: &KeyRange) -> Result<(), String> {
        let (bytes_max, advice) = if keys_bytes(range) > LARGE_KEYS_BYTES {
            (WITH_LARGE_BYTES_MAX.min(self.bytes_max / 2), "watch a shorter key or prefix")
        } else {
            (self.bytes_max, "give the member more memory")
        };
        let used_bytes = self.used_bytes + watcher_bytes(range);
        if used_bytes > bytes_max {
            return Err(format!(
                "rpc error: code = ResourceExhausted desc = kvorum: the watches of this member would \
                 need more than {} MiB. Cancel other watches, or {advice}",
                bytes_max >> 20
            ));
        }
        self.used_bytes = used_bytes;
        Ok(())
    }

    pub(super) fn remove(&mut self, range: &KeyRange) {
        self.used_bytes -= watcher_bytes(range);
    }
}

/// The hub has a second copy of the keys, for the check of their permission.
fn watcher_bytes(range: &KeyRange) -> usize {
    WATCHER_BYTES + 2 * keys_bytes(range)
}

fn keys_bytes(range: &KeyRange) -> usize {
    match &range.end {
        RangeEnd::Before(end) => range.start.len() + end.len(),
        _ => range.start.len(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(bytes: usize) -> KeyRange {
        KeyRange::from_wire(vec![b'k'; bytes].into(), "".into())
    }

    #[test]
    fn large_watchers_leave_room_for_others_and_an_ended_one_returns_its_memory() {
        let mut budget = Budget::new(8 << 20);
        let (large, small) = (key(((1 << 20) - WATCHER_BYTES) / 2), key(WATCHER_BYTES / 2));
        let admitted = |budget: &mut Budget, range| {
            std::iter::repeat_with(|| budget.add(range)).take_while(Result::is_ok).count()
        };
        assert_eq!(admitted(&mut budget, &large), 4);
        assert_eq!(admitted(&mut budget, &small), 4096);
        budget.remove(&large);
        assert_eq!(admitted(&mut budget, &small), 1024);
    }
}
