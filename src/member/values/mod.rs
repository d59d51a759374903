//! Encoded versions of keys, in memory or in a file.
//!
//! The store keeps recent versions in memory. Of the others, it keeps only the [`Place`] in the
//! checkpoint's version file, and they are read when they are needed. The page cache of the operating
//! system makes repeated reads fast.
//!
//! ```text
//! put ──▶ Kv::Memory ── in the checkpoint, and memory is needed ──▶ Kv::Disk ── read ──▶ Bytes
//! ```
//!
//! A [`KvFile`] stays open as long as one of its places exists, even if the file was removed from its
//! directory.
//!
//! A version in sled always stays in memory. Any other version stays until the version file has it, and then while the
//! value cache has room (`runtime::resident`). Versions that are read repeatedly have a cache of their own (`cache`).
//! After a cache miss, a compressed version is read and decompressed with its whole block.

pub(crate) mod block;
mod cache;
mod data_file;
mod file;
mod place;
mod run;
#[cfg(test)]
mod tests;

use bytes::Bytes;

use self::place::{GroupReader, Wanted};

pub use self::cache::ReadCache;
pub(crate) use self::data_file::DataFile;
pub(crate) use self::file::{KvFile, ReadError};
pub(crate) use self::place::{Location, Place};
pub(crate) use self::run::{Portion, RUN_BYTES, bytes_in_run};

/// Maximum versions on disk that an async thread reads itself, if they are in the page cache.
/// A separate thread reads more than that.
const READS_AT_ONCE: usize = 32;
/// Their maximum [`Kv::read_bytes`]. The async thread decompresses a block for each version, and waking
/// another thread takes about as long as a few blocks.
const READ_AT_ONCE_BYTES: usize = 256 << 10;

/// Whether an async thread may read so many versions with this sum of [`Kv::read_bytes`] from the page cache.
pub(crate) fn is_short_read(count: usize, bytes: usize) -> bool {
    count <= READS_AT_ONCE && bytes <= READ_AT_ONCE_BYTES
}

/// An encoded `mvccpb.KeyValue`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kv {
    /// It is in memory.
    Memory(Bytes),
    /// It must be read from a file.
    Disk(Place),
}

impl From<Bytes> for Kv {
    fn from(kv: Bytes) -> Kv {
        Kv::Memory(kv)
    }
}

impl Kv {
    /// The length in bytes.
    pub(crate) fn len(&self) -> usize {
        match self {
            Kv::Memory(kv) => kv.len(),
            Kv::Disk(place) => place.len(),
        }
    }

    /// About how many bytes reading it alone processes: a compressed version needs its whole block.
    pub(crate) fn read_bytes(&self) -> usize {
        match self {
            Kv::Memory(kv) => kv.len(),
            Kv::Disk(place) => place.read_bytes(),
        }
    }

    /// Whether it has no bytes.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The bytes, if they are in memory.
    pub(crate) fn in_memory(&self) -> Option<&Bytes> {
        match self {
            Kv::Memory(kv) => Some(kv),
            Kv::Disk(_) => None,
        }
    }

    /// Returns the bytes. Blocks if they are on disk.
    ///
    /// # Errors
    /// The file cannot be read, or is damaged.
    pub(crate) fn read(&self) -> Result<Bytes, ReadError> {
        match self {
            Kv::Memory(kv) => Ok(kv.clone()),
            Kv::Disk(place) => place.read(),
        }
    }

    /// Returns the bytes like [`Kv::read`].
    ///
    /// # Errors
    /// The file cannot be read, or is damaged.
    pub(crate) fn into_bytes(self) -> Result<Bytes, ReadError> {
        match self {
            Kv::Memory(kv) => Ok(kv),
            Kv::Disk(place) => place.read(),
        }
    }

    /// Reads the bytes into memory, if that is possible without waiting for the disk. Returns whether
    /// they are in memory now.
    pub(crate) fn load_now(&mut self) -> bool {
        if let Kv::Disk(place) = self {
            let Some(kv) = place.read_now() else { return false };
            *self = Kv::Memory(kv);
        }
        true
    }
}

/// Returns the bytes of all versions, in the same order. Blocks if some are on disk. Those share one buffer, so do not
/// keep only a few of them.
///
/// # Errors
/// A file cannot be read, or is damaged.
pub fn read_all(kvs: Vec<Kv>) -> Result<Vec<Bytes>, ReadError> {
    read_all_with(kvs, None, &mut || {})
}

/// Like [`read_all`]. Uses the blocks of `cache`, and calls `between` after each read of a file.
pub(crate) fn read_all_with(
    kvs: Vec<Kv>,
    cache: Option<&ReadCache>,
    between: &mut dyn FnMut(),
) -> Result<Vec<Bytes>, ReadError> {
    let (places, len) = end_to_end(&kvs);
    let mut buffer = vec![0; len];
    read_places_into(&mut buffer, places, cache, between)?;
    Ok(slices_of(buffer.into(), kvs))
}

/// The places of the versions on disk with their offsets in a buffer that has only them, and the length of that buffer.
fn end_to_end(kvs: &[Kv]) -> (Vec<Wanted<'_>>, usize) {
    let mut places = Vec::new();
    let mut len = 0;
    for kv in kvs {
        if let Kv::Disk(place) = kv {
            places.push((len, place));
            len += place.len();
        }
    }
    (places, len)
}

/// Copies the versions on disk to `buffer`, one after the other. It must have exactly their length. Blocks.
///
/// # Errors
/// A file cannot be read, or is damaged.
pub(crate) fn read_end_to_end(
    buffer: &mut [u8],
    kvs: &[Kv],
    cache: Option<&ReadCache>,
) -> Result<(), ReadError> {
    read_places_into(buffer, end_to_end(kvs).0, cache, &mut || {})
}

/// The bytes of all versions, after [`read_end_to_end`] has filled `buffer`.
pub(crate) fn slices_of(mut buffer: Bytes, kvs: Vec<Kv>) -> Vec<Bytes> {
    let bytes_of = |kv| match kv {
        Kv::Memory(kv) => kv,
        Kv::Disk(place) => buffer.split_to(place.len()),
    };
    kvs.into_iter().map(bytes_of).collect()
}

/// Passes each version with its position to `visit`, in the order of the files. So each block is read once, however
/// the versions are spread, and with little memory. Blocks if some are on disk.
///
/// # Errors
/// A file cannot be read, or is damaged.
pub(crate) fn read_each(kvs: &[Kv], visit: &mut dyn FnMut(usize, Bytes)) -> Result<(), ReadError> {
    let mut places = Vec::new();
    for (position, kv) in kvs.iter().enumerate() {
        match kv {
            Kv::Memory(kv) => visit(position, kv.clone()),
            Kv::Disk(place) => places.push((position, place)),
        }
    }
    place::sort(&mut places);
    let mut reader = GroupReader::default();
    for group in place::groups(&places) {
        match group {
            [(position, place)] => visit(*position, place.read()?),
            _ => reader
                .read(group, &mut |position, kv| visit(position, Bytes::copy_from_slice(kv)))?,
        }
    }
    Ok(())
}

/// Copies each version to its offset in `buffer`, with little memory beside it. Blocks if some are on disk.
///
/// # Errors
/// A file cannot be read, or is damaged.
pub(crate) fn read_into(
    buffer: &mut [u8],
    parts: Vec<(usize, &Kv)>,
    cache: Option<&ReadCache>,
) -> Result<(), ReadError> {
    let mut places = Vec::with_capacity(parts.len());
    for (offset, kv) in parts {
        match kv {
            Kv::Memory(kv) => place::copy_into(buffer, offset, kv),
            Kv::Disk(place) => places.push((offset, place)),
        }
    }
    read_places_into(buffer, places, cache, &mut || {})
}

fn read_places_into(
    buffer: &mut [u8],
    mut places: Vec<Wanted>,
    cache: Option<&ReadCache>,
    between: &mut dyn FnMut(),
) -> Result<(), ReadError> {
    place::sort(&mut places);
    if let Some(cache) = cache {
        let copy = &mut |offset, kv: &[u8]| place::copy_into(buffer, offset, kv);
        places = cache.take_from_blocks(&places, copy)?;
    }
    let mut reader = GroupReader::default();
    for group in place::groups(&places) {
        reader.read_into(group, buffer)?;
        between();
    }
    Ok(())
}

/// Reads versions into the page cache. Blocks. The read that needs a version reports its error.
pub(crate) fn prefetch(kvs: &[Kv]) {
    kvs.iter().for_each(|kv| drop(kv.read()));
}
