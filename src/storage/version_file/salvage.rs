//! Reads what is left of the versions of a checkpoint, from the version file and its index. Changes
//! nothing.
//!
//! Both files have a record for each version. So if one is damaged, the other tells what is lost.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::{FILE, INDEX, locate};
use crate::os::files;
use crate::storage::record_file::salvage::blocks;
use crate::storage::{StorageError, VERSION_FLAGS_BYTES};
use crate::values::{KvFile, Location, Place};

/// A record of [`Table::Mvcc`](crate::storage::Table::Mvcc) that was found.
pub(crate) struct Found {
    pub(crate) key: Bytes,
    /// The flags and the `KeyValue`.
    pub(crate) value: Bytes,
    /// Where the `KeyValue` can be read, if it is intact there.
    pub(crate) place: Option<Place>,
    /// Whether the `KeyValue` has lost its field `value`.
    pub(crate) lacks_value: bool,
    /// Whether unknown records are lost before this one.
    pub(crate) follows_gap: bool,
}

/// A record of one of the two files.
struct Record {
    key: Bytes,
    value: Bytes,
    location: Location,
    follows_gap: bool,
}

/// Passes the records to `visit`, in key order.
///
/// # Errors
/// A file exists and cannot be opened.
pub(crate) fn versions(dir: &Path, visit: &mut dyn FnMut(Found)) -> Result<(), StorageError> {
    let failed = |error| StorageError::io(dir, "open the version file", error);
    let open = |name| files::if_there(File::open(dir.join(name))).map_err(failed);
    let (data, index) = (open(FILE)?, open(INDEX)?);
    let reader =
        open(FILE)?.map(|file| Arc::new(KvFile::new(Arc::new(file), &dir.join(FILE), None)));
    let place = |record: &Record| reader.as_ref().map(|file| Place::new(file, record.location));
    let mut data = data.iter().flat_map(|file| records(file, false)).peekable();
    let mut index = index.iter().flat_map(|file| records(file, true)).peekable();
    loop {
        let next = [data.peek(), index.peek()];
        let follows_gap = next.iter().all(|next| next.is_none_or(|next| next.follows_gap));
        let Some(key) = next.into_iter().flatten().map(|next| next.key.clone()).min() else {
            return Ok(());
        };
        let (whole, listed) = (data.next_if(|it| it.key == key), index.next_if(|it| it.key == key));
        let is_whole = whole.is_some();
        let Some(record) = whole.or(listed) else { return Ok(()) };
        // In a damaged block that is not compressed, each version has its own checksum.
        let place = place(&record).filter(|place| is_whole || place.read().is_ok());
        let has_value = record.value.len() == VERSION_FLAGS_BYTES + record.location.len();
        let lacks_value = place.is_none() && !has_value;
        visit(Found { key, value: record.value, place, lacks_value, follows_gap });
    }
}

fn records(file: &File, is_index: bool) -> impl Iterator<Item = Record> {
    blocks(file).flat_map(move |(block, mut follows_gap)| {
        let records = block.records().filter_map(|(key, range)| {
            let mut value = block.content.slice(range.clone());
            let location = match value.first_chunk().filter(|_| is_index).map(Location::decode) {
                Some(location) => {
                    value = value.slice(Location::BYTES..);
                    location
                }
                None => locate(&block, &range).ok()?,
            };
            let follows_gap = std::mem::take(&mut follows_gap);
            Some(Record { key: block.content.slice_ref(key), value, location, follows_gap })
        });
        records.collect::<Vec<Record>>()
    })
}
