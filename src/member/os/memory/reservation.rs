//! Counts a response in the [`budget`], from before its memory is allocated until its client has read it.

use std::sync::Arc;

use bytes::Bytes;

use super::budget::{self, Claim, Priority, SMALL_BYTES, TooLarge};
use super::spare_buffers::SpareBuffers;

/// The small messages of a stream are counted in steps of this many bytes.
const UNCOUNTED_BYTES_MAX: usize = 16 << 10;

/// A part of the budget. Dropping it returns that part.
#[derive(Debug, Default)]
pub struct Reservation {
    claim: Claim,
}

impl Reservation {
    /// Reserves memory for a new response of this size. A small one needs none.
    pub fn new(bytes: usize) -> Result<Reservation, TooLarge> {
        let mut reservation = Reservation::default();
        reservation.grow_to(bytes)?;
        Ok(reservation)
    }

    /// Reserves memory for another form of a response that was admitted before.
    pub fn for_admitted(bytes: usize) -> Result<Reservation, TooLarge> {
        let claim = Claim::pending(bytes as u64);
        budget::grow(Claim::default(), claim, Priority::Admitted)?;
        Ok(Reservation { claim })
    }

    /// Counts memory that is allocated already, even beyond the limit.
    pub fn allocated(bytes: usize) -> Reservation {
        let mut reservation = Reservation::default();
        if bytes >= SMALL_BYTES {
            reservation.set(Claim { bytes: bytes as u64, pending_bytes: 0 });
        }
        reservation
    }

    /// Reserves what this lacks for a response of this size.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> Result<(), TooLarge> {
        let claim = Claim::pending(bytes as u64);
        if bytes >= SMALL_BYTES && claim.bytes > self.claim.bytes {
            budget::grow(self.claim, claim, Priority::of(bytes))?;
            self.claim = claim;
        }
        Ok(())
    }

    /// Moves up to `bytes` to a reservation of their own.
    pub(crate) fn split_off(&mut self, bytes: usize) -> Reservation {
        if bytes as u64 >= self.claim.bytes {
            return std::mem::take(self);
        }
        let mut part = Reservation::default();
        part.set(Claim::pending(bytes as u64));
        self.set(Claim::pending(self.claim.bytes - part.claim.bytes));
        part
    }

    fn set(&mut self, claim: Claim) {
        if claim != self.claim {
            budget::replace(self.claim, claim);
            self.claim = claim;
        }
    }

    /// Keeps this reservation until the last slice of `bytes` is dropped.
    pub fn hold(self, bytes: Vec<u8>) -> Bytes {
        if self.claim.bytes == 0 {
            return bytes.into();
        }
        Buffer { bytes, spares: None, reservation: self }.freeze()
    }

    /// Like [`Reservation::hold`], for bytes and a reservation that others may have too.
    pub(crate) fn hold_shared(self: Arc<Self>, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Shared { bytes, _reservation: self })
    }

    /// Allocates the reserved memory, or takes it from `spares`. The caller must overwrite all of it.
    pub(crate) fn into_buffer(self, len: usize, spares: Option<&Arc<SpareBuffers>>) -> Buffer {
        let bytes = spares.map_or_else(|| vec![0; len], |spares| spares.take(len));
        Buffer { bytes, spares: spares.cloned(), reservation: self }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(Claim::default());
    }
}

/// The small messages of a stream that no reservation counts yet. One for each would slow them down.
#[derive(Debug, Default)]
pub struct Uncounted {
    bytes: usize,
}

impl Uncounted {
    /// Adds a message. After each [`UNCOUNTED_BYTES_MAX`], returns a reservation for the messages so far, which
    /// this message must keep until it is sent.
    pub fn add(&mut self, bytes: usize) -> Option<Reservation> {
        self.bytes += bytes;
        if self.bytes < UNCOUNTED_BYTES_MAX {
            return None;
        }
        Some(Reservation::allocated(std::mem::take(&mut self.bytes)))
    }
}

struct Shared {
    bytes: Bytes,
    _reservation: Arc<Reservation>,
}

impl AsRef<[u8]> for Shared {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The records of a large response. They are in one allocation, which the allocator returns to the
/// operating system at once, unless it becomes one of the [`SpareBuffers`].
#[derive(Debug)]
pub(crate) struct Buffer {
    pub(crate) bytes: Vec<u8>,
    /// May keep the allocation afterwards.
    spares: Option<Arc<SpareBuffers>>,
    reservation: Reservation,
}

impl Buffer {
    /// The content. The reservation ends when the last slice of it is dropped.
    pub(crate) fn freeze(mut self) -> Bytes {
        self.reservation.set(Claim { pending_bytes: 0, ..self.reservation.claim });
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
