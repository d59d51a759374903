//! Refuses new watches and streams before the memory runs out. A request limits the keys of one watch, but not how many
//! watches a client leaks.
//!
//! Watches stay for long, so they do not add to the margin of unread responses, which would hold back their own events.
//! Instead, a new one needs about as much free memory as the existing ones take.

use std::sync::atomic::Ordering;

use super::HubHandle;
use crate::os::memory::{self, Priority, Reservation, TooLarge};

/// About the memory of a watch without its keys, in bytes. The tables of the watchers double when they are full.
const WATCH_BYTES: u64 = 512;
/// About the memory of a stream, in bytes.
const STREAM_BYTES: u64 = 16 << 10;
/// The existing watches are assumed to have keys as long as those of the new one, but only so many of them. So
/// leaked watches with long keys leave room for others.
const LIKE_KEYS_MAX: usize = 1024;

/// Why a watch or a stream is refused.
#[derive(Debug, thiserror::Error)]
#[error(
    "kvorum: only {} MiB of this member's {} MiB of memory are free, which is too little for another watch beside \
     its {watches} watches on {streams} streams. Cancel watches that are not needed, watch shorter keys, or give the \
     member more memory",
    sizes.free_bytes >> 20, sizes.limit_bytes >> 20
)]
pub struct NoMemory {
    sizes: TooLarge,
    watches: usize,
    streams: usize,
}

/// Checks that a watch with keys of this size fits beside so many watches and streams.
pub(super) fn check_memory(
    watches: usize,
    streams: usize,
    keys_bytes: usize,
) -> Result<(), NoMemory> {
    let needed_bytes = watches as u64 * WATCH_BYTES
        + streams as u64 * STREAM_BYTES
        + (watches + 1).min(LIKE_KEYS_MAX) as u64 * keys_bytes as u64;
    memory::check_free(needed_bytes, Priority::Medium).map_err(|sizes| NoMemory {
        sizes,
        watches,
        streams,
    })?;
    // This lowers the free memory until it is measured again.
    drop(Reservation::allocated(keys_bytes));
    Ok(())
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
