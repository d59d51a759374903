//! Reads the records of one response, within the memory limit of the process.

use std::sync::Arc;

use bytes::Bytes;

use crate::error::Error;
use crate::os::memory::{LARGE_BYTES, Reservation, TooLarge};
use crate::values::{Kv, ReadCache, ReadError, read_all, read_into};

/// What a record of a response takes beside its bytes: the lists that refer to it.
const RECORD_OVERHEAD_BYTES: usize = 48;

/// The memory of one response.
#[derive(Debug, Default)]
pub(crate) struct Allowance {
    /// What was reserved before the request changed anything.
    reserved: Reservation,
    /// Whether the response is known to be small enough, and is never refused.
    pub(crate) is_admitted: bool,
    /// What the parts of the response have needed so far.
    needed_bytes: usize,
    /// Is offered the records that are read from disk.
    pub(crate) cache: Option<Arc<ReadCache>>,
}

impl Allowance {
    /// The memory that a record needs in a response. One in memory is sent without a copy.
    pub(crate) fn cost(kv: &Kv) -> usize {
        match kv {
            Kv::Disk(_) => kv.len() + RECORD_OVERHEAD_BYTES,
            Kv::Memory(_) => 0,
        }
    }

    /// Reserves memory for records that are read later.
    pub(crate) fn reserve(&mut self, bytes: usize) -> Result<(), Error> {
        if bytes >= LARGE_BYTES {
            self.reserved = Reservation::new(bytes)?;
        }
        Ok(())
    }

    /// Memory for a part of the response; `None` while the response is small.
    pub(super) fn take(&mut self, bytes: usize) -> Result<Option<Reservation>, TooLarge> {
        self.needed_bytes += bytes;
        let is_large = bytes > 0 && self.needed_bytes >= LARGE_BYTES;
        let take = || {
            if self.is_admitted {
                Ok(Reservation::admitted(bytes))
            } else {
                self.reserved.take(bytes)
            }
        };
        is_large.then(take).transpose()
    }

    /// Returns the bytes of the records, in the same order. Blocks if some are on disk.
    pub(super) fn read(&mut self, kvs: Vec<Kv>) -> Result<Vec<Bytes>, Error> {
        let Some(cache) = self.cache.clone() else { return self.read_uncached(kvs) };
        let records = self.read_uncached(kvs.clone())?;
        for (kv, record) in kvs.iter().zip(&records) {
            if let Kv::Disk(place) = kv {
                cache.offer(place, record);
            }
        }
        Ok(records)
    }

    fn read_uncached(&mut self, kvs: Vec<Kv>) -> Result<Vec<Bytes>, Error> {
        let Some(reservation) = self.take(kvs.iter().map(Allowance::cost).sum())? else {
            return Ok(read_all(kvs)?);
        };
        let (mut parts, mut len) = (Vec::new(), 0);
        for kv in kvs.iter().filter(|kv| kv.in_memory().is_none()) {
            parts.push((len, kv));
            len += kv.len();
        }
        let mut buffer = reservation.into_buffer(len);
        read_into(&mut buffer.bytes, parts)?;
        let mut rest = buffer.freeze();
        let records = kvs.into_iter().map(|kv| match kv {
            Kv::Memory(kv) => kv,
            Kv::Disk(_) => rest.split_to(kv.len()),
        });
        Ok(records.collect())
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Error {
        Error::Unreadable(error.to_string())
    }
}

impl From<TooLarge> for Error {
    fn from(error: TooLarge) -> Error {
        Error::ResponseTooLarge { sizes: error.to_string(), is_applied: false }
    }
}
