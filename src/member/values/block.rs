//! Blocks: the parts of a file that have a checksum, and that are compressed if that saves space.
//!
//! ```text
//! block     length of the payload u32, highest bit: compressed | checksum u32 | payload
//! payload   the content, or: its length u32 | the content in LZ4's block format
//! ```
//!
//! Numbers are little-endian. The checksum is CRC32C over the block's offset and its payload, so a
//! block in the wrong place is detected. It is inverted for a compressed block, so that it covers
//! this bit too.

use std::io;

use bytes::{BufMut as _, Bytes};

use super::DataFile;
use crate::invariant::Must as _;

/// Maximum size of the content of a usual block with several values. Larger blocks compress better, and make reading
/// one value slower: this much takes about as long to decompress as to read from the page cache.
pub(crate) const CONTENT_BYTES: usize = 4 << 10;
/// The same for a large block. Similar values take much less space in these.
pub(crate) const LARGE_CONTENT_BYTES: usize = 32 << 10;
/// Size of the header.
pub(crate) const HEADER_BYTES: usize = 8;
const COMPRESSED: u32 = 1 << 31;
/// A block is compressed if that saves this fraction (a quarter). For less, it is not worth
/// decompressing a whole block to read one value.
const SAVED_PART_MIN: usize = 4;
/// LZ4 cannot shrink data by a larger factor. This limits the memory for an invalid length.
pub(super) const RATIO_MAX: usize = 256;
/// Only a request far above the default limit can cause this.
pub(crate) const TOO_LONG: &str =
    "a record is too long for the value file; lower --max-request-bytes";
const HAS_ROOM: &str = "the buffer of a block has room for its header and its payload";

/// Encodes blocks. It keeps its buffer, because a copy into new memory takes ten times as long as one into used memory.
#[derive(Debug, Default)]
pub(crate) struct Encoder {
    /// Room for a header, and for the payload of a compressed block.
    compressed: Vec<u8>,
}

impl Encoder {
    /// Returns the block at `offset`. `plain` has [`HEADER_BYTES`] of room for the header, and then the content.
    pub(crate) fn encode<'a>(
        &'a mut self,
        offset: u64,
        plain: &'a mut [u8],
        may_compress: bool,
    ) -> io::Result<&'a [u8]> {
        let content = plain.get(HEADER_BYTES..).must(HAS_ROOM);
        let compressed = if may_compress { self.compress(content) } else { None };
        let is_compressed = compressed.is_some();
        let block = compressed.unwrap_or(plain);
        let (mut header, payload) = block.split_at_mut_checked(HEADER_BYTES).must(HAS_ROOM);
        let len = u32::try_from(payload.len()).ok().filter(|len| *len < COMPRESSED);
        let len = len.ok_or_else(|| io::Error::other(TOO_LONG))?;
        header.put_u32_le(if is_compressed { len | COMPRESSED } else { len });
        header.put_u32_le(checksum(offset, payload, is_compressed));
        Ok(block)
    }

    /// Returns room for the header and the compressed payload, unless that saves too little.
    fn compress(&mut self, content: &[u8]) -> Option<&mut [u8]> {
        let len = u32::try_from(content.len()).ok()?;
        let start = HEADER_BYTES + size_of_val(&len);
        let end_max = start + lz4_flex::block::get_maximum_output_size(content.len());
        let block = with_len(&mut self.compressed, end_max);
        let mut payload = block.get_mut(HEADER_BYTES..).must(HAS_ROOM);
        payload.put_u32_le(len);
        let end = start + lz4_flex::block::compress_into(content, payload).ok().must(HAS_ROOM);
        let payload_bytes_max = content.len() - content.len() / SAVED_PART_MIN;
        if end - HEADER_BYTES > payload_bytes_max {
            return None;
        }
        self.compressed.get_mut(..end)
    }

    /// The size of the block with this content.
    fn block_bytes(&mut self, content: &[u8]) -> u64 {
        self.compress(content).map_or(HEADER_BYTES + content.len(), |block| block.len()) as u64
    }
}

/// The block at `offset` with this content, compressed if that saves space.
#[cfg(test)]
pub(crate) fn encoded(offset: u64, content: &[u8]) -> Vec<u8> {
    let mut plain = [&[0; HEADER_BYTES], content].concat();
    Encoder::default().encode(offset, &mut plain, true).unwrap().to_vec()
}

/// About the size of the blocks with these keys and values. Takes as long as encoding them.
pub(crate) fn stored_bytes<'a>(records: impl Iterator<Item = (impl AsRef<[u8]>, &'a [u8])>) -> u64 {
    let mut size = StoredSize::default();
    for (key, value) in records {
        size.add(key.as_ref(), value);
    }
    size.finish()
}

/// Computes [`stored_bytes`] for records that arrive one at a time.
#[derive(Default)]
pub(crate) struct StoredSize {
    /// The size of the full blocks.
    bytes: u64,
    /// The content of the next block.
    content: Vec<u8>,
    encoder: Encoder,
}

impl StoredSize {
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) {
        if self.content.len() + value.len() > CONTENT_BYTES {
            self.end_block();
        }
        self.content.extend_from_slice(key);
        self.content.extend_from_slice(value);
    }

    pub(crate) fn finish(mut self) -> u64 {
        self.end_block();
        self.bytes
    }

    fn end_block(&mut self) {
        if self.content.is_empty() {
            return;
        }
        self.bytes += self.encoder.block_bytes(&self.content);
        self.content.clear();
    }
}

/// The size of the block that begins with these bytes, and whether it is compressed.
pub(crate) fn measure(start: [u8; 4]) -> (u32, bool) {
    let len = u32::from_le_bytes(start);
    ((len & !COMPRESSED) + HEADER_BYTES as u32, len & COMPRESSED != 0)
}

/// Reads the block at `offset` as it is stored, without checking it. `None` if its length is damaged, so
/// that it ends after `end`.
pub(crate) fn read(file: &dyn DataFile, offset: u64, end: u64) -> io::Result<Option<Bytes>> {
    let mut start = [0; 4];
    file.read_exact_at(&mut start, offset)?;
    let (len, _) = measure(start);
    // This check also limits the memory allocated for a damaged length to the size of the file.
    if offset + u64::from(len) > end {
        return Ok(None);
    }
    let mut stored = vec![0; len as usize];
    file.read_exact_at(&mut stored, offset)?;
    Ok(Some(stored.into()))
}

/// Whether the block is compressed.
pub(crate) fn is_compressed(block: &[u8]) -> bool {
    block.first_chunk().is_some_and(|start| measure(*start).1)
}

/// The payload of the block that was read at `offset`; `None` if it is damaged.
pub(crate) fn payload(offset: u64, block: &[u8]) -> Option<&[u8]> {
    let (start, rest) = block.split_first_chunk()?;
    let (written, payload) = rest.split_first_chunk()?;
    let (len, is_compressed) = measure(*start);
    let is_intact = len as usize == block.len()
        && !payload.is_empty()
        && checksum(offset, payload, is_compressed) == u32::from_le_bytes(*written);
    is_intact.then_some(payload)
}

/// The content of the block that was read at `offset`; `None` if it is damaged.
pub(crate) fn decode(offset: u64, block: &Bytes) -> Option<Bytes> {
    if !is_compressed(block) {
        return payload(offset, block).map(|content| block.slice_ref(content));
    }
    let mut content = Vec::new();
    decompress(offset, block, &mut content)?;
    Some(content.into())
}

/// Like [`decode`], for a compressed block. The content is the beginning of `buffer`, which grows if it is too short.
pub(crate) fn decompress<'a>(
    offset: u64,
    block: &[u8],
    buffer: &'a mut Vec<u8>,
) -> Option<&'a [u8]> {
    if !is_compressed(block) {
        return None;
    }
    let payload = payload(offset, block)?;
    let (len, compressed) = lz4_flex::block::uncompressed_size(payload).ok()?;
    if len / RATIO_MAX > compressed.len() {
        return None;
    }
    let content = with_len(buffer, len);
    (lz4_flex::block::decompress_into(compressed, content).ok()? == len).then_some(content)
}

/// The first `len` bytes of a buffer that is reused. Their values are arbitrary.
pub(super) fn with_len(buffer: &mut Vec<u8>, len: usize) -> &mut [u8] {
    if buffer.len() < len {
        // Unlike `resize`, this touches no memory that will not be needed.
        *buffer = vec![0; len];
    }
    buffer.get_mut(..len).must("the buffer has grown")
}

fn checksum(offset: u64, payload: &[u8], is_compressed: bool) -> u32 {
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&offset.to_le_bytes()), payload);
    if is_compressed { !checksum } else { checksum }
}
