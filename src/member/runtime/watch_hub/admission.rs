//! Refuses new watches and streams before the memory runs out. A request limits the keys of one watch, but not how many
//! watches a client leaks.
//!
//! The free memory is measured. Some of it must remain, because the existing watches can still need more.

use std::sync::atomic::Ordering;

use super::HubHandle;
use crate::os::memory::Free;

/// What must stay free for other requests, in bytes, but at most `1 / REQUESTS_PART_MAX` of the memory.
const REQUESTS_BYTES: u64 = 16 << 20;
const REQUESTS_PART_MAX: u64 = 16;
/// What must stay free for each watch, in bytes. The tables of the watchers double when they are full.
const WATCH_BYTES: u64 = 512;
/// What must stay free for the responses of each stream, in bytes.
const STREAM_BYTES: u64 = 16 << 10;
/// A watch whose keys have more bytes than this needs half of the memory to be free. That leaves room for the others.
const LARGE_KEYS_BYTES: usize = 4096;

/// Why a watch or a stream is refused.
#[derive(Debug, thiserror::Error)]
#[error(
    "kvorum: only {} MiB of this member's {} MiB of memory are free, which is too little for another watch beside \
     its {watches} watches on {streams} streams. Cancel watches that are not needed, watch shorter keys, or give the \
     member more memory",
    free.bytes >> 20, free.limit_bytes >> 20
)]
pub struct NoMemory {
    free: Free,
    watches: usize,
    streams: usize,
}

/// Checks that a watch with keys of this size fits beside so many watches and streams.
pub(super) fn check_memory(
    watches: usize,
    streams: usize,
    keys_bytes: usize,
) -> Result<(), NoMemory> {
    let free = Free::recent();
    let mut needed_bytes = REQUESTS_BYTES.min(free.limit_bytes / REQUESTS_PART_MAX)
        + watches as u64 * WATCH_BYTES
        + streams as u64 * STREAM_BYTES;
    if keys_bytes > LARGE_KEYS_BYTES {
        needed_bytes = needed_bytes.max(free.limit_bytes / 2);
    }
    if free.bytes < needed_bytes { Err(NoMemory { free, watches, streams }) } else { Ok(()) }
}

impl HubHandle {
    /// Checks that another stream fits into the memory.
    pub(crate) fn check_memory(&self) -> Result<(), NoMemory> {
        let stats = self.stats();
        check_memory(
            stats.watchers.load(Ordering::Relaxed),
            stats.streams.load(Ordering::Relaxed),
            0,
        )
    }
}
