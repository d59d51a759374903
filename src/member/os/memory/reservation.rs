//! Measures the free memory, and reserves it for large responses, so that they are refused before the kernel kills the process.
//!
//! All servers of a process share its memory limit, so there is one budget for the process.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use super::limit::{Usage, limit_bytes};
use super::spare_buffers::SpareBuffers;

/// Responses of this size or more need a reservation, in bytes.
pub const LARGE_BYTES: usize = 1 << 20;
/// A response needs this fraction of its size (a tenth) in addition, for its framing and for the
/// buffers of its connection.
const OVERHEAD_PART: u64 = 10;
/// The limit can change while the process runs. It is read again after this time.
const LIMIT_VALID: Duration = Duration::from_secs(1);
/// [`Free::recent`] measures again after this time. A measurement takes longer than the creation of a watch.
const FREE_VALID: Duration = Duration::from_millis(1);

static BUDGET: Mutex<Budget> = Mutex::new(Budget { reserved_bytes: 0, idle_bytes: 0, limit: None });
static RECENT: Mutex<Option<(Free, Instant)>> = Mutex::new(None);

/// The memory that is neither used nor reserved.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Free {
    pub(crate) bytes: u64,
    /// What the process may use in total.
    pub(crate) limit_bytes: u64,
}

impl Free {
    /// The free memory as of at most [`FREE_VALID`] ago.
    pub(crate) fn recent() -> Free {
        let mut recent = RECENT.lock();
        if let Some((free, at)) = *recent
            && at.elapsed() < FREE_VALID
        {
            return free;
        }
        let usage = Usage::read().unwrap_or_default();
        let mut budget = BUDGET.lock();
        let limit_bytes = budget.limit_bytes(usage);
        let free =
            Free { bytes: budget.free_bytes(usage.resident_bytes, limit_bytes), limit_bytes };
        *recent = Some((free, Instant::now()));
        free
    }
}

#[derive(Debug)]
struct Budget {
    /// The total size of the responses that have a reservation.
    reserved_bytes: u64,
    /// What the process used when there was no reservation.
    idle_bytes: u64,
    /// The limit in bytes, and when it was read.
    limit: Option<(u64, Instant)>,
}

impl Budget {
    fn limit_bytes(&mut self, usage: Usage) -> u64 {
        let valid = self.limit.filter(|(_, read)| read.elapsed() < LIMIT_VALID);
        let read = || (limit_bytes().unwrap_or(u64::MAX), Instant::now());
        self.limit.insert(valid.unwrap_or_else(read)).0.min(usage.resident_bytes_max())
    }

    fn free_bytes(&mut self, used_bytes: u64, limit_bytes: u64) -> u64 {
        if self.reserved_bytes == 0 {
            self.idle_bytes = used_bytes;
        }
        // `used_bytes` has only the part of the reservations that is filled already.
        let used_bytes = used_bytes.max(self.idle_bytes + with_overhead(self.reserved_bytes));
        limit_bytes.saturating_sub(used_bytes)
    }

    fn admit(&mut self, bytes: u64, used_bytes: u64, limit_bytes: u64) -> Result<(), TooLarge> {
        let needed_bytes = with_overhead(bytes);
        let free_bytes = self.free_bytes(used_bytes, limit_bytes);
        if needed_bytes > free_bytes {
            return Err(TooLarge { needed_bytes, free_bytes, limit_bytes });
        }
        self.reserved_bytes += bytes;
        Ok(())
    }
}

fn with_overhead(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / OVERHEAD_PART)
}

/// A response does not fit into the memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the response needs {} MiB of memory, but only {} MiB of the server's {} MiB are free",
    needed_bytes.div_ceil(1 << 20), free_bytes >> 20, limit_bytes >> 20
)]
pub struct TooLarge {
    pub(crate) needed_bytes: u64,
    pub(crate) free_bytes: u64,
    pub(crate) limit_bytes: u64,
}

/// A part of the budget. Dropping it returns that part.
#[derive(Debug, Default)]
pub struct Reservation {
    bytes: u64,
}

impl Reservation {
    /// Reserves memory for a response of this size.
    pub fn new(bytes: usize) -> Result<Reservation, TooLarge> {
        if bytes > 0 {
            let usage = Usage::read().unwrap_or_default();
            let mut budget = BUDGET.lock();
            let limit_bytes = budget.limit_bytes(usage);
            budget.admit(bytes as u64, usage.resident_bytes, limit_bytes)?;
        }
        Ok(Reservation { bytes: bytes as u64 })
    }

    /// Counts memory for a response that was admitted before.
    pub(crate) fn admitted(bytes: usize) -> Reservation {
        BUDGET.lock().reserved_bytes += bytes as u64;
        Reservation { bytes: bytes as u64 }
    }

    /// Takes a part of this reservation. Reserves what it lacks.
    pub(crate) fn take(&mut self, bytes: usize) -> Result<Reservation, TooLarge> {
        let own = self.bytes.min(bytes as u64);
        let mut taken = Reservation::new(bytes - own as usize)?;
        self.bytes -= own;
        taken.bytes += own;
        Ok(taken)
    }

    /// Keeps this reservation until the last slice of `bytes` is dropped.
    pub fn hold(self, bytes: Vec<u8>) -> Bytes {
        Buffer { bytes, spares: None, _reservation: self }.freeze()
    }

    /// Allocates the reserved memory, or takes it from `spares`. The caller must overwrite all of it.
    pub(crate) fn into_buffer(self, len: usize, spares: Option<&Arc<SpareBuffers>>) -> Buffer {
        let bytes = spares.map_or_else(|| vec![0; len], |spares| spares.take(len));
        Buffer { bytes, spares: spares.cloned(), _reservation: self }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.bytes > 0 {
            BUDGET.lock().reserved_bytes -= self.bytes;
        }
    }
}

/// The records of a large response. They are in one allocation, which the allocator returns to the
/// operating system at once, unless it becomes one of the [`SpareBuffers`].
#[derive(Debug)]
pub(crate) struct Buffer {
    pub(crate) bytes: Vec<u8>,
    /// May keep the allocation afterwards.
    spares: Option<Arc<SpareBuffers>>,
    _reservation: Reservation,
}

impl Buffer {
    /// The content. The reservation ends when the last slice of it is dropped.
    pub(crate) fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Some(spares) = &self.spares {
            spares.keep(std::mem::take(&mut self.bytes));
        }
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_share_the_memory_that_the_rest_of_the_process_leaves() {
        let mut budget = Budget { reserved_bytes: 0, idle_bytes: 0, limit: None };
        let refused = TooLarge { needed_bytes: 990, free_bytes: 900, limit_bytes: 1000 };
        assert_eq!(budget.admit(900, 100, 1000), Err(refused));
        budget.admit(500, 100, 1000).unwrap();
        // The first response counts once, whether its memory is filled or not.
        for used_bytes in [100, 600] {
            assert_eq!(budget.admit(400, used_bytes, 1000).unwrap_err().free_bytes, 350);
        }
        assert_eq!(budget.admit(300, 800, 1000).unwrap_err().free_bytes, 200, "the rest has grown");
        budget.admit(300, 600, 1000).unwrap();
        assert_eq!(budget.reserved_bytes, 800);
    }
}
