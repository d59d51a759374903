//! Returns freed memory to the system.
//!
//! glibc keeps freed memory in two ways, and this module counters both:
//!
//! - It keeps free blocks between others that stay in use. A member frees many of them when it compacts its history
//!   or has read its checkpoint. So a thread trims the heap regularly. That takes 16 ms for 300 MiB, and 0.2 ms if
//!   nothing is free.
//! - After a large block was freed, it raises its thresholds. It then takes such blocks from the heaps of the
//!   threads, and keeps up to 64 MiB at the end of each heap, which no trim returns. sled's buffers cause that at
//!   each rewrite of the checkpoint. So the thresholds are fixed.
//!
//! Only the binary does this. A program that embeds kvorum manages its own memory.

use std::env;
use std::fs;
use std::io;
use std::thread;
use std::time::Duration;

/// Blocks of this size, in bytes, are mapped on their own, and so return to the system when they are freed.
/// sled's buffers are that large. Requests and batches are usually smaller, and need no mapping.
const MAPPED_BYTES_MIN: libc::c_int = 2 << 20;
/// A heap keeps at most this many free bytes at its end. Less would cause page faults for values of 100 KB, and more
/// would stay in the heap of each thread.
const HEAP_END_BYTES_MAX: libc::c_int = 1 << 20;

/// Time between two checks.
const INTERVAL: Duration = Duration::from_secs(5);
/// Trims again once resident memory has changed by this fraction (1/8) since the last trim, or
/// after [`TRIM_AT_LEAST`].
const CHANGE: u64 = 8;
/// Trims after this many more intervals at the latest, because freed memory does not change the
/// resident size.
const TRIM_AT_LEAST: u32 = 2;

/// Fixes the thresholds of the allocator, unless the user has set one.
///
/// Call this after the start if possible. sled then has allocated its histograms, which it never uses. From a heap,
/// they would take 2 MiB.
#[allow(unsafe_code, reason = "mallopt(3) takes two numbers and locks what it touches")]
pub(crate) fn fix_thresholds() {
    let tunables = env::var("GLIBC_TUNABLES").unwrap_or_default();
    let is_set_by_user = env::var_os("MALLOC_MMAP_THRESHOLD_").is_some()
        || env::var_os("MALLOC_TRIM_THRESHOLD_").is_some()
        || tunables.contains("glibc.malloc.mmap_threshold")
        || tunables.contains("glibc.malloc.trim_threshold");
    if is_set_by_user {
        return;
    }
    // SAFETY: it has no preconditions. It fails only for a value that is out of range, and then changes nothing.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, MAPPED_BYTES_MIN);
        libc::mallopt(libc::M_TRIM_THRESHOLD, HEAP_END_BYTES_MAX);
    }
}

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
        if changed || waited >= TRIM_AT_LEAST {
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
