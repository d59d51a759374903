//! Returns freed memory to the system.
//!
//! glibc keeps freed memory for later allocations unless it is at the end of a heap. A member that
//! has compacted its history, or has just read its checkpoint, frees many small blocks between
//! others that stay in use. Resident memory before and after trimming: 355 and 70 MiB after 200 MiB
//! of history were compacted to 18 MiB; 273 and 71 MiB after a restart with that data. Trimming 300
//! MiB takes 16 ms, trimming nothing takes 0.2 ms.
//!
//! Only the binary does this. A program that embeds kvorum manages its own memory.

use std::fs;
use std::io;
use std::thread;
use std::time::Duration;

/// Time between two checks.
const INTERVAL: Duration = Duration::from_secs(5);
/// Below this resident size, in bytes, the heap is not trimmed.
const SMALL_BYTES: u64 = 32 << 20;
/// Trims again once resident memory has changed by this fraction (1/8) since the last trim, or
/// after [`TRIM_AT_LEAST`].
const CHANGE: u64 = 8;
/// Trims after this many more intervals at the latest, because freed memory does not change the
/// resident size.
const TRIM_AT_LEAST: u32 = 2;

/// Starts a thread that trims the heap regularly until the process ends.
///
/// # Errors
/// The thread cannot be started. The server works without it.
pub(crate) fn trim_from_time_to_time() -> io::Result<()> {
    thread::Builder::new().name("trim".to_owned()).spawn(run).map(drop)
}

fn run() {
    let (mut left_bytes, mut waited) = (0, 0);
    // Without /proc the resident size is unknown, and the thread ends.
    while let Some(resident_bytes) = resident_bytes() {
        let changed = resident_bytes.abs_diff(left_bytes) > left_bytes / CHANGE;
        if resident_bytes > SMALL_BYTES && (changed || waited >= TRIM_AT_LEAST) {
            trim();
            left_bytes = self::resident_bytes().unwrap_or(resident_bytes);
            waited = 0;
        } else {
            waited += 1;
        }
        thread::sleep(INTERVAL);
    }
}

/// Returns the resident memory of this process, in bytes.
fn resident_bytes() -> Option<u64> {
    let pages = fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = pages.split(' ').nth(1)?.parse().ok()?;
    pages.checked_mul(rustix::param::page_size() as u64)
}

#[allow(unsafe_code, reason = "malloc_trim(3) takes a number and locks what it touches")]
fn trim() {
    // SAFETY: it has no preconditions, and is safe to call from any thread (MT-Safe).
    unsafe { libc::malloc_trim(0) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_freed_between_other_pieces_is_given_back() {
        let pieces: Vec<Vec<u8>> = (0..40_000).map(|_| vec![1; 8_000]).collect();
        let before = resident_bytes().unwrap();
        // Keep every hundredth block, so the freed memory is not at the end of a heap.
        let kept: Vec<_> = pieces.into_iter().step_by(100).collect();
        trim();
        let after = resident_bytes().unwrap();
        assert!(after < before / 2, "{after} of {before} with {} kept", kept.len());
    }
}
