//! Reads the records of one response, within the memory limit of the process.
//!
//! A *record* (`Kv`) is an encoded `KeyValue`, in memory or on disk. A response reserves its memory from the budget of
//! the process, and can be refused unless it is small. It is *large* if its records from disk have `LARGE_BYTES`.

use std::sync::Arc;

use bytes::Bytes;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};

use crate::error::Error;
use crate::invariant::Must as _;
use crate::os::memory::{LARGE_BYTES, Reservation, SpareBuffers, TooLarge};
use crate::values::{
    Kv, ReadCache, ReadError, read_all_with, read_end_to_end, read_into, slices_of,
};

/// Memory overhead of each record of a response: its entries in the lists that refer to it.
pub(super) const RECORD_OVERHEAD_BYTES: usize = 48;
/// [`Allowance::encode`] copies in-memory records only if they are at most a quarter of the encoding, or less than
/// [`LARGE_BYTES`]. Copying more would waste memory, because they can be sent without a copy.
const IN_MEMORY_PART_MAX: usize = 4;
const FITS: &str = "the records fit into the buffer of their response";

/// The memory budget of one response.
#[derive(Debug, Default)]
pub(crate) struct Allowance {
    /// The reserved memory that no part of the response has taken yet.
    reserved: Reservation,
    /// The total memory that the parts of the response have needed so far.
    needed_bytes: usize,
    /// The cache to which records and blocks are offered after they are read from disk.
    pub(crate) cache: Option<Arc<ReadCache>>,
}

impl Allowance {
    /// The memory that a record needs in a large response. An in-memory record is sent without a copy.
    pub(crate) fn cost(kv: &Kv) -> usize {
        match kv {
            Kv::Disk(_) => kv.len() + RECORD_OVERHEAD_BYTES,
            Kv::Memory(_) => 0,
        }
    }

    /// The memory that so many records with this total length need even if all are in memory: their list, and the
    /// copy that waits in the buffers of the connection.
    pub(crate) fn least_cost(records: usize, len: usize) -> usize {
        records * RECORD_OVERHEAD_BYTES + len.min(LARGE_BYTES)
    }

    /// Reserves memory for records that are read later, unless that much is reserved already.
    pub(crate) fn reserve(&mut self, bytes: usize) -> Result<(), Error> {
        Ok(self.reserved.grow_to(bytes)?)
    }

    /// Charges `bytes` for a part of the response, and returns their reservation. Returns `None` while all parts
    /// together are not large, because [`Allowance::least_cost`] covers them.
    ///
    /// The reservation comes from the memory that was reserved in advance, then from the budget of the process, and
    /// fails if that is exhausted.
    pub(super) fn take(&mut self, bytes: usize) -> Result<Option<Reservation>, TooLarge> {
        let is_large = bytes > 0 && self.needed_bytes + bytes >= LARGE_BYTES;
        let reservation = if is_large {
            self.reserved.grow_to(bytes)?;
            Some(self.reserved.split_off(bytes))
        } else {
            None
        };
        self.needed_bytes += bytes;
        Ok(reservation)
    }

    /// Returns the bytes of the records, in the same order. Blocks if some are on disk. Records from disk are also
    /// offered to the read cache, if there is one.
    pub(super) fn read(&mut self, kvs: Vec<Kv>) -> Result<Vec<Bytes>, Error> {
        if self.cache.is_none() {
            return self.read_without_offer(kvs);
        }
        let records = self.read_without_offer(kvs.clone())?;
        kvs.iter().zip(&records).for_each(|(kv, record)| self.offer(kv, record));
        Ok(records)
    }

    /// Returns the protobuf encoding of the records as the repeated field with the number `field`. Records on disk are
    /// read straight into that buffer, which saves a copy. Blocks. Returns `None` if too many of them are in memory, or
    /// if the buffer exceeds the memory budget. The caller uses [`Allowance::read`] then.
    pub(super) fn encode(&mut self, field: u32, kvs: &[Kv]) -> Result<Option<Bytes>, Error> {
        // A field consists of a tag, the length of the record, and the record.
        let len_of = |kv: &Kv| key_len(field) + encoded_len_varint(kv.len() as u64) + kv.len();
        let cost: usize = kvs.iter().map(Allowance::cost).sum();
        // A cost of 0 means that no record is on disk.
        if cost == 0 {
            return Ok(None);
        }
        let len: usize = kvs.iter().map(len_of).sum();
        let in_memory: usize = kvs.iter().filter(|kv| kv.in_memory().is_some()).map(len_of).sum();
        if in_memory >= LARGE_BYTES && in_memory > len / IN_MEMORY_PART_MAX {
            return Ok(None);
        }
        // In-memory records have no cost of their own, but are copied into the buffer here.
        let Ok(reservation) = self.take(cost + in_memory) else { return Ok(None) };
        let reservation = reservation.unwrap_or_else(|| std::mem::take(&mut self.reserved));
        let mut buffer = reservation.into_buffer(len, self.spares());
        // Write the tag and length of each record, and leave a gap for its bytes. `read_into` fills the gaps.
        let mut parts = Vec::with_capacity(kvs.len());
        let mut rest = buffer.bytes.as_mut_slice();
        for kv in kvs {
            encode_key(field, WireType::LengthDelimited, &mut rest);
            encode_varint(kv.len() as u64, &mut rest);
            parts.push((len - rest.len(), kv));
            rest = rest.get_mut(kv.len()..).must(FITS);
        }
        read_into(&mut buffer.bytes, parts, self.cache.as_deref())?;
        // Each record is the end of its field in the buffer, and is offered to the read cache from there.
        let mut end = 0;
        for kv in kvs {
            end += len_of(kv);
            self.offer(kv, buffer.bytes.get(end - kv.len()..end).must(FITS));
        }
        Ok(Some(buffer.freeze()))
    }

    fn spares(&self) -> Option<&Arc<SpareBuffers>> {
        self.cache.as_ref().map(|cache| &cache.spares)
    }

    /// Offers a record to the read cache, if it was read from disk.
    fn offer(&self, kv: &Kv, record: &[u8]) {
        if let (Some(cache), Kv::Disk(place)) = (&self.cache, kv) {
            cache.offer(place, record);
        }
    }

    /// Returns the bytes of the records in order, and charges their memory to this response. Unlike
    /// [`Allowance::read`], it does not offer the records to the cache.
    fn read_without_offer(&mut self, kvs: Vec<Kv>) -> Result<Vec<Bytes>, Error> {
        let Some(reservation) = self.take(kvs.iter().map(Allowance::cost).sum())? else {
            return Ok(read_all_with(kvs, self.cache.as_deref(), &mut || {})?);
        };
        // A large response reads all records from disk into one reserved buffer, and returns slices of it.
        let len = kvs.iter().filter(|kv| kv.in_memory().is_none()).map(Kv::len).sum();
        let mut buffer = reservation.into_buffer(len, self.spares());
        read_end_to_end(&mut buffer.bytes, &kvs, self.cache.as_deref())?;
        Ok(slices_of(buffer.freeze(), kvs))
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

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;
    use crate::pb::etcdserverpb::RangeResponse;
    use crate::values::Place;

    #[test]
    fn a_response_takes_the_buffer_of_an_earlier_one_and_has_none_of_its_bytes() {
        let cache = Arc::new(ReadCache::new(1 << 20));
        let encode = |kvs: Vec<Bytes>| {
            let mut allowance = Allowance { cache: Some(cache.clone()), ..Allowance::default() };
            let on_disk = Vec::from_iter(kvs.iter().cloned().map(Place::simulated).map(Kv::Disk));
            let encoded = allowance.encode(2, &on_disk).unwrap().unwrap();
            assert_eq!(encoded, RangeResponse { kvs, ..RangeResponse::default() }.encode_to_vec());
            encoded
        };
        let first = encode(vec![vec![1; 300_000].into()]).as_ptr();
        // This would take the memory of the first buffer if that had been freed.
        let _other = std::hint::black_box(vec![0_u8; 300_004]);
        let second = encode(vec![vec![2; 100_000].into(), vec![3; 150_000].into()]);
        assert_eq!(second.as_ptr(), first);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_refused_part_does_not_make_the_response_large() {
        let mut allowance = Allowance::default();
        assert!(allowance.take(usize::MAX / 2).is_err());
        assert!(allowance.take(1000).unwrap().is_none());
    }

    #[test]
    fn records_are_encoded_unless_many_are_in_memory() {
        let records =
            [0, 127, 128, 20_000, LARGE_BYTES].map(|len| Bytes::from(vec![len as u8; len]));
        let expected = RangeResponse { kvs: records.to_vec(), ..RangeResponse::default() };
        let on_disk = records.clone().map(|record| Kv::Disk(Place::simulated(record)));
        let cache = Arc::new(ReadCache::new(100 * LARGE_BYTES));
        for (in_memory, is_encoded) in [(0, true), (3, true), (4, false)] {
            let mut kvs = on_disk.clone();
            kvs[in_memory] = Kv::Memory(records[in_memory].clone());
            let mut allowance = Allowance { cache: Some(cache.clone()), ..Allowance::default() };
            let encoded = allowance.encode(2, &kvs).unwrap();
            assert!(encoded == is_encoded.then(|| expected.encode_to_vec().into()), "{in_memory}");
        }
        let mostly_in_memory = [on_disk[2].clone(), Kv::Memory(records[3].clone())];
        assert!(
            Allowance::default().encode(2, &mostly_in_memory).unwrap().is_some(),
            "it is small"
        );
        let mut read_twice = on_disk[2].clone();
        assert!(cache.load(&mut read_twice));
        assert_eq!(read_twice.in_memory(), Some(&records[2]));
    }
}
