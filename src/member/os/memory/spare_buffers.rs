//! Keeps the buffers of some responses for the next ones.
//!
//! The allocator returns a large buffer to the system. The next one is then zeroed twice, and takes a page fault for
//! each 4 KiB, which costs ten times as much as filling it.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use parking_lot::Mutex;

/// Maximum number of spare buffers.
const BUFFERS_MAX: usize = 4;
/// Their sizes. The allocator reuses smaller ones itself, and larger ones have several values.
const KEPT_BYTES: RangeInclusive<usize> = 64 << 10..=2 << 20;

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct SpareBuffers(Mutex<VecDeque<Vec<u8>>>);

impl SpareBuffers {
    /// Returns a buffer of this length. It can have the bytes of another response, so overwrite all of it.
    pub(super) fn take(&self, len: usize) -> Vec<u8> {
        // A slow client holds its buffer for long, so that must not be much larger than its response.
        let fits = |spare: &Vec<u8>| (len..len + len / 2).contains(&spare.capacity());
        let spare = {
            let mut spares = self.0.lock();
            spares.iter().rposition(fits).and_then(|position| spares.remove(position))
        };
        let Some(mut buffer) = spare else { return vec![0; len] };
        buffer.resize(len, 0);
        buffer
    }

    /// Keeps a buffer of a suitable size, in place of the oldest one if necessary.
    pub(super) fn keep(&self, buffer: Vec<u8>) {
        if !KEPT_BYTES.contains(&buffer.capacity()) {
            return;
        }
        let mut spares = self.0.lock();
        if spares.len() == BUFFERS_MAX {
            spares.pop_front();
        }
        spares.push_back(buffer);
    }

    /// Frees all buffers.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a buffer of this length is a used one.
    fn is_reused(spares: &SpareBuffers, len: usize) -> bool {
        let buffer = spares.take(len);
        assert_eq!(buffer.len(), len);
        buffer[0] == 1
    }

    #[test]
    fn a_buffer_is_reused_once_for_a_response_of_about_its_size() {
        let spares = SpareBuffers::default();
        spares.keep(vec![1; 300_000]);
        let lens = [300_001, 150_000, 250_000, 250_000];
        assert_eq!(lens.map(|len| is_reused(&spares, len)), [false, false, true, false]);
    }

    #[test]
    fn only_a_few_buffers_of_limited_size_are_kept() {
        let spares = SpareBuffers::default();
        let too_large = KEPT_BYTES.end() + 1;
        spares.keep(vec![1; too_large]);
        assert!(!is_reused(&spares, too_large));

        (0..10).for_each(|_| spares.keep(vec![1; 100_000]));
        assert_eq!((0..10).filter(|_| is_reused(&spares, 100_000)).count(), BUFFERS_MAX);

        spares.keep(vec![1; 100_000]);
        spares.clear();
        assert!(!is_reused(&spares, 100_000));
    }
}
