//! Reads what is left of the versions of a checkpoint, from the version file and its index. Changes
//! nothing.
//!
//! Both files have a record for each version. So if one is damaged, the other tells what is lost.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::in_order::InOrder;
use super::{FILE, INDEX, locate};
use crate::os::files;
use crate::storage::record_file::salvage::blocks;
use crate::storage::{StorageError, VERSION_FLAGS_BYTES};
use crate::values::{KvFile, Location, Place, RUN_BYTES, bytes_in_run};

/// A record of [`Table::Mvcc`](crate::storage::Table::Mvcc) that was found.
#[derive(Debug, Clone)]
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

/// Passes the records to `visit`, in key order. `last` is the key of the last record that was written,
/// or empty if that is unknown. Records with keys before `runs_end` can be in runs: none, if it is empty.
///
/// # Errors
/// A file exists and cannot be opened.
pub(in crate::storage) fn versions(
    dir: &Path,
    last: &[u8],
    runs_end: &[u8],
    visit: &mut dyn FnMut(Found),
) -> Result<(), StorageError> {
    let failed = |error| StorageError::io(dir, "open the value file", error);
    let open = |name| files::if_there(File::open(dir.join(name))).map_err(failed);
    let (data, index) = (open(FILE)?, open(INDEX)?);
    let reader =
        open(FILE)?.map(|file| Arc::new(KvFile::new(Arc::new(file), &dir.join(FILE), None)));
    let place = |record: &Record| reader.as_ref().map(|file| Place::new(file, record.location));
    let mut data =
        data.iter().flat_map(|file| in_order(records(file, false), last, runs_end)).peekable();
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

/// Sorts the records of the version file. A lost block of a run had records from anywhere in the run, so
/// any record near a gap may have lost its successors. The order of the intact records does not show
/// whether they were in a run.
fn in_order(
    mut read: impl Iterator<Item = Record>,
    last: &[u8],
    runs_end: &[u8],
) -> impl Iterator<Item = Record> {
    let (mut held, mut last_read, mut is_at_end) = (InOrder::new(), Bytes::new(), false);
    // The sizes of the records that were read and taken, and that of those before the last gap.
    let (mut read_bytes, mut taken_bytes, mut gap_at) = (0, 0, None);
    let mut follows_run = true;
    std::iter::from_fn(move || {
        let mut record: Record = loop {
            match held.pop(is_at_end) {
                Some((_, record)) => break record,
                None if is_at_end => return None,
                None => {}
            }
            let next = read.next();
            is_at_end = next.is_none();
            if next.as_ref().map_or(last.is_empty() || last_read < last, |next| next.follows_gap) {
                gap_at = Some(read_bytes);
            }
            let Some(next) = next else { continue };
            read_bytes += bytes_in_run(next.location.len());
            last_read = next.key.clone();
            held.push(next.key.clone(), next.location.len(), next);
        };
        let is_near_gap = gap_at.is_some_and(|at| taken_bytes <= at + RUN_BYTES);
        record.follows_gap |= is_near_gap && follows_run && !runs_end.is_empty();
        follows_run = record.key < runs_end;
        taken_bytes += bytes_in_run(record.location.len());
        Some(record)
    })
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
