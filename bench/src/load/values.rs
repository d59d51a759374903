//! Values that a server cannot compress, at the cost of one copy.
//!
//! They are consecutive slices of one random buffer. So bytes repeat only after [`BUFFER_BYTES`], which
//! is much more than a server compresses at once.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use kvorum_member::random::Rng;

/// A prime, so that values begin at other offsets in each pass through the buffer.
const BUFFER_BYTES: usize = 8_388_593;

static BUFFER: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let (mut buffer, mut random) = (vec![0; BUFFER_BYTES], Rng::new(0));
    for word in buffer.chunks_mut(size_of::<u64>()) {
        word.copy_from_slice(&random.next().to_le_bytes()[..word.len()]);
    }
    buffer
});
static USED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Appends the next value to `message`.
pub fn append(message: &mut Vec<u8>, mut size_bytes: usize) {
    let mut offset = USED_BYTES.fetch_add(size_bytes, Ordering::Relaxed) % BUFFER_BYTES;
    while size_bytes > 0 {
        let part = size_bytes.min(BUFFER_BYTES - offset);
        message.extend_from_slice(&BUFFER[offset..offset + part]);
        (offset, size_bytes) = (0, size_bytes - part);
    }
}

/// The next value.
pub fn next(size_bytes: usize) -> Bytes {
    let mut value = Vec::with_capacity(size_bytes);
    append(&mut value, size_bytes);
    value.into()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn values_have_their_size_and_share_no_bytes() {
        let block: Vec<u8> = (0..256).flat_map(|_| next(256)).collect();
        assert_eq!(block.windows(8).collect::<HashSet<_>>().len(), block.len() - 7);
        for size_bytes in [0, 1, BUFFER_BYTES + 1] {
            assert_eq!(next(size_bytes).len(), size_bytes);
        }
    }
}
