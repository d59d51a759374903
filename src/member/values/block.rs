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

use bytes::Bytes;

use super::DataFile;

/// The usual size of the content, in bytes. Larger blocks compress better, and make reading one value
/// slower.
pub(crate) const CONTENT_BYTES: usize = 32 << 10;
/// Size of the header.
pub(crate) const HEADER_BYTES: usize = 8;
const COMPRESSED: u32 = 1 << 31;
/// A block is compressed if that saves this fraction (a quarter). For less, it is not worth
/// decompressing a whole block to read one value.
const SAVED_PART_MIN: usize = 4;
/// LZ4 cannot shrink data by a larger factor. This limits the memory for an invalid length.
const RATIO_MAX: usize = 256;

/// Encodes the block at `offset`. Also returns whether it is compressed.
pub(crate) fn encode(
    offset: u64,
    content: &[u8],
    may_compress: bool,
) -> io::Result<(Vec<u8>, bool)> {
    let len_max = content.len() - content.len() / SAVED_PART_MIN;
    let compressed = may_compress.then(|| lz4_flex::compress_prepend_size(content));
    let compressed = compressed.filter(|compressed| compressed.len() <= len_max);
    let (payload, is_compressed) = (compressed.as_deref().unwrap_or(content), compressed.is_some());
    let len = u32::try_from(payload.len()).ok().filter(|len| *len < COMPRESSED);
    let len = len.ok_or_else(|| io::Error::other("a value is too long for the version file"))?;
    let len = if is_compressed { len | COMPRESSED } else { len };
    let checksum = checksum(offset, payload, is_compressed);
    Ok(([&len.to_le_bytes(), &checksum.to_le_bytes(), payload].concat(), is_compressed))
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
        let encoded = encode(0, &self.content, true);
        self.bytes += encoded.map_or(self.content.len(), |(block, _)| block.len()) as u64;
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
    let payload = payload(offset, block)?;
    if !is_compressed(block) {
        return Some(block.slice(HEADER_BYTES..));
    }
    let (len, compressed) = lz4_flex::block::uncompressed_size(payload).ok()?;
    if len / RATIO_MAX > compressed.len() {
        return None;
    }
    let content = lz4_flex::decompress(compressed, len).ok()?;
    (content.len() == len).then(|| content.into())
}

fn checksum(offset: u64, payload: &[u8], is_compressed: bool) -> u32 {
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&offset.to_le_bytes()), payload);
    if is_compressed { !checksum } else { checksum }
}
