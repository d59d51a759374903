//! Where a version is in a file, and how it is read from there.
//!
//! A version in a block that is not compressed is read alone, and has its own checksum. For one in a
//! compressed block, the whole block is read and checked.

use std::sync::Arc;

use bytes::{Buf as _, Bytes};

use super::block;
use super::file::{KvFile, ReadError};
use crate::invariant::Must as _;

/// Neighbours in a file are read at once if at most this many bytes are between them. Copying these
/// costs about as much as another system call.
const GAP_BYTES_MAX: u64 = 4096;
/// Maximum size of such a read, in bytes.
const READ_BYTES_MAX: u64 = 256 << 10;
/// A version of this size that is not compressed is read alone. Its copy would cost more than a system call.
const ALONE_BYTES_MIN: usize = 16 << 10;
/// No version begins at this offset in the content of a block, so it stands for the whole block.
const WHOLE_BLOCK: u16 = 1;

/// Where an encoded `mvccpb.KeyValue` is in its file. The store has one for each version, so it is
/// small.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Location {
    /// The upper 48 bits are the offset of the bytes to read. If these are a compressed block, the lower
    /// 16 bits are the offset in its content, which is never 0.
    position: u64,
    len: u32,
    /// The size of the compressed block, or the CRC-32C of bytes that are not compressed.
    check: u32,
}

impl Location {
    /// Size of [`Location::encode`].
    pub(crate) const BYTES: usize = 16;

    /// Of `kv`, which was written at `offset` as it is.
    pub(crate) fn plain(offset: u64, kv: &[u8]) -> Location {
        Location { position: offset << 16, len: len_of(kv), check: crc32c::crc32c(kv) }
    }

    /// Of `kv`, which begins at `within` in the content of the compressed block at `offset`.
    pub(crate) fn compressed(offset: u64, block_bytes: u32, within: u16, kv: &[u8]) -> Location {
        Location { position: offset << 16 | u64::from(within), len: len_of(kv), check: block_bytes }
    }

    /// The three numbers, little-endian. This is part of the disk format.
    pub(crate) fn encode(self) -> [u8; Location::BYTES] {
        let Location { position, len, check } = self;
        (u128::from(position) | u128::from(len) << 64 | u128::from(check) << 96).to_le_bytes()
    }

    pub(crate) fn decode(encoded: &[u8; Location::BYTES]) -> Location {
        let mut rest = &encoded[..];
        Location { position: rest.get_u64_le(), len: rest.get_u32_le(), check: rest.get_u32_le() }
    }

    /// The length of the `KeyValue`.
    pub(crate) fn len(self) -> usize {
        self.len as usize
    }

    /// The offset after the last byte to read.
    pub(crate) fn end(self) -> u64 {
        self.offset() + self.stored_len() as u64
    }

    /// Whether a file of this length can have it. Readers allocate its length before they read.
    pub(crate) fn fits_into(self, file_bytes: u64) -> bool {
        self.end() <= file_bytes && self.len() / block::RATIO_MAX <= self.stored_len()
    }

    /// Differs between the versions of a file.
    pub(super) fn position(self) -> u64 {
        self.position
    }

    /// Whether it is that of a [`Place::block`].
    pub(super) fn is_block(self) -> bool {
        self.within() == Some(WHOLE_BLOCK.into())
    }

    fn offset(self) -> u64 {
        self.position >> 16
    }

    fn within(self) -> Option<usize> {
        Some(usize::from(self.position as u16)).filter(|within| *within > 0)
    }

    fn stored_len(self) -> usize {
        (if self.within().is_some() { self.check } else { self.len }) as usize
    }

    /// Checks a version that is not compressed.
    fn is_intact(self, kv: &[u8]) -> bool {
        crc32c::crc32c(kv) == self.check
    }

    /// Checks the bytes that were read, and decompresses them into `buffer` if they are a block.
    fn unpack<'a>(self, stored: &'a [u8], buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        match self.within() {
            Some(_) => block::decompress(self.offset(), stored, buffer),
            None => self.is_intact(stored).then_some(stored),
        }
    }

    /// Takes the version from the result of [`Location::unpack`].
    fn cut(self, unpacked: &[u8]) -> Option<&[u8]> {
        unpacked.get(self.within().unwrap_or(0)..)?.get(..self.len())
    }

    /// The version in the bytes that were read. It does not keep a whole block in memory.
    fn decode_alone(self, stored: Bytes) -> Option<Bytes> {
        if self.within().is_none() {
            return self.is_intact(&stored).then_some(stored);
        }
        self.cut(self.unpack(&stored, &mut Vec::new())?).map(Bytes::copy_from_slice)
    }
}

fn len_of(kv: &[u8]) -> u32 {
    u32::try_from(kv.len()).must("a version is no longer than its block")
}

/// A file, and where an encoded `mvccpb.KeyValue` is in it.
#[derive(Debug, Clone)]
pub struct Place {
    pub(super) file: Arc<KvFile>,
    pub(super) location: Location,
}

impl Place {
    /// This location in this file.
    pub(crate) fn new(file: &Arc<KvFile>, location: Location) -> Place {
        Place { file: Arc::clone(file), location }
    }

    /// The place of `kv` in a simulated file that has nothing else.
    #[cfg(test)]
    pub(crate) fn simulated(kv: Bytes) -> Place {
        Place { location: Location::plain(0, &kv), file: Arc::new(KvFile::simulated(kv)) }
    }

    pub(super) fn len(&self) -> usize {
        self.location.len as usize
    }

    /// The offset after the last byte to read. The versions of a compressed block have the same.
    pub(crate) fn end(&self) -> u64 {
        self.location.end()
    }

    /// Reads the version. Blocks.
    ///
    /// # Errors
    /// The file cannot be read, or is damaged.
    pub(crate) fn read(&self) -> Result<Bytes, ReadError> {
        let at = self.location;
        let stored = self.file.read(at.offset(), at.stored_len())?;
        at.decode_alone(stored).ok_or_else(|| self.damaged())
    }

    pub(super) fn is_compressed(&self) -> bool {
        self.location.within().is_some()
    }

    /// About how many bytes a read of it alone processes. Only its offset shows that a block is large, so the first
    /// versions of such a block count too little.
    pub(super) fn read_bytes(&self) -> usize {
        let block_bytes = match self.location.within() {
            None => 0,
            Some(within) if within < block::CONTENT_BYTES => block::CONTENT_BYTES,
            Some(_) => block::LARGE_CONTENT_BYTES,
        };
        self.len().max(block_bytes)
    }

    /// The place of its whole block, if that is compressed. [`Place::read_block`] reads it.
    pub(super) fn block(&self) -> Option<Place> {
        let at = self.location;
        let block = Location::compressed(at.offset(), at.check, WHOLE_BLOCK, &[]);
        self.is_compressed().then(|| Place::new(&self.file, block))
    }

    /// Reads the content of its compressed block. Blocks.
    pub(super) fn read_block(&self) -> Result<Bytes, ReadError> {
        let at = self.location;
        let stored = self.file.read(at.offset(), at.stored_len())?;
        block::decode(at.offset(), &stored).ok_or_else(|| self.damaged())
    }

    /// Takes the version from the content of its block.
    pub(super) fn cut<'a>(&self, content: &'a [u8]) -> Result<&'a [u8], ReadError> {
        self.location.cut(content).ok_or_else(|| self.damaged())
    }

    /// Whether both are in one compressed block. An empty version at the end of a block has the same offset
    /// as the next block.
    fn shares_block(&self, other: &Place) -> bool {
        Arc::ptr_eq(&self.file, &other.file)
            && self.is_compressed()
            && other.is_compressed()
            && self.location.offset() == other.location.offset()
    }

    /// Reads the version if it is in the page cache. After an error too, the caller reads it again in
    /// the usual way.
    pub(crate) fn read_now(&self) -> Option<Bytes> {
        let at = self.location;
        at.decode_alone(self.file.read_now(at.offset(), at.stored_len())?)
    }

    fn damaged(&self) -> ReadError {
        self.file.failed(self.location.offset(), "wrong checksum")
    }
}

/// Places are equal if they are the same part of the same file.
impl PartialEq for Place {
    fn eq(&self, other: &Place) -> bool {
        Arc::ptr_eq(&self.file, &other.file) && self.location == other.location
    }
}

impl Eq for Place {}

/// A number that the caller chooses, and a place.
pub(super) type Wanted<'a> = (usize, &'a Place);

/// Gets the number of a place and its version.
pub(super) type Found<'a> = dyn FnMut(usize, &[u8]) + 'a;

/// Puts the places in the order of their files.
pub(super) fn sort(places: &mut [Wanted]) {
    places.sort_unstable_by_key(|(_, place)| (Arc::as_ptr(&place.file), place.location.position));
}

/// Divides sorted places into those of each compressed block, and single others.
pub(super) fn by_block<'a, 'p>(places: &'a [Wanted<'p>]) -> impl Iterator<Item = &'a [Wanted<'p>]> {
    places.chunk_by(|(_, one), (_, next)| one.shares_block(next))
}

/// The first place of a group or block.
pub(super) fn first_of<'p>(places: &[Wanted<'p>]) -> &'p Place {
    places.first().must("a group has a place").1
}

/// Divides sorted places into groups, each of which is read with one system call.
pub(super) fn groups<'a, 'p>(places: &'a [Wanted<'p>]) -> impl Iterator<Item = &'a [Wanted<'p>]> {
    let is_alone = |place: &Place| !place.is_compressed() && place.len() >= ALONE_BYTES_MIN;
    let is_neighbour = move |(_, place): &Wanted, (_, next): &Wanted| {
        Arc::ptr_eq(&place.file, &next.file)
            && next.location.offset() <= place.location.end() + GAP_BYTES_MAX
            && !is_alone(place)
            && !is_alone(next)
    };
    places.chunk_by(is_neighbour).flat_map(|mut rest| {
        std::iter::from_fn(move || {
            let end_max = rest.first()?.1.location.offset() + READ_BYTES_MAX;
            let fitting = rest.partition_point(|(_, place)| place.location.end() <= end_max);
            rest.split_off(..fitting.max(1))
        })
    })
}

/// Reads [`groups`] of places, and keeps its buffers from one to the next.
#[derive(Default)]
pub(super) struct GroupReader {
    stored: Vec<u8>,
    content: Vec<u8>,
}

impl GroupReader {
    /// Reads a group with one system call, and decompresses each block once. Blocks.
    pub(super) fn read(&mut self, group: &[Wanted], found: &mut Found) -> Result<(), ReadError> {
        let first = first_of(group);
        let start = first.location.offset();
        let end = group.iter().map(|(_, place)| place.location.end()).fold(start, u64::max);
        let buffer = block::with_len(&mut self.stored, (end - start) as usize);
        first.file.read_into(buffer, start)?;
        for block in by_block(group) {
            let first = first_of(block);
            let at = first.location;
            let stored = buffer.get((at.offset() - start) as usize..(at.end() - start) as usize);
            let stored = stored.must("the read covers each place of its group");
            let unpacked = at.unpack(stored, &mut self.content).ok_or_else(|| first.damaged())?;
            for (number, place) in block {
                found(*number, place.cut(unpacked)?);
            }
        }
        Ok(())
    }

    /// Like [`GroupReader::read`]. The number of a place is the offset in `buffer` for its version. One that is
    /// alone and not compressed is read straight there.
    pub(super) fn read_into(
        &mut self,
        group: &[Wanted],
        buffer: &mut [u8],
    ) -> Result<(), ReadError> {
        if let [(offset, place @ Place { file, location })] = group
            && !place.is_compressed()
        {
            let target = target(buffer, *offset, location.len());
            file.read_into(target, location.offset())?;
            return if location.is_intact(target) { Ok(()) } else { Err(place.damaged()) };
        }
        self.read(group, &mut |offset, kv| copy_into(buffer, offset, kv))
    }
}

pub(super) fn copy_into(buffer: &mut [u8], offset: usize, kv: &[u8]) {
    target(buffer, offset, kv.len()).copy_from_slice(kv);
}

fn target(buffer: &mut [u8], offset: usize, len: usize) -> &mut [u8] {
    buffer.get_mut(offset..offset + len).must("a version fits into the buffer of its response")
}
