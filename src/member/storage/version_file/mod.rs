//! The version file: versions and tombstones in an append-only file.
//!
//! It has the versions of a store that is [too large for sled](super::layout), which writes several times as
//! much and needs several times the disk space. Versions arrive in key order and never change, so they are
//! appended to a compressed file. Nothing is removed from it. The next checkpoint is written without
//! the compacted versions, and has runs in the order of the users' keys ([`Order::Run`]).
//!
//! A second file, the index, has the same records without the values of the users' keys, always in
//! revision order. A start reads only the index. Both are [record files](super::record_file), with these
//! values:
//!
//! ```text
//! frozen    flags, 1 byte | KeyValue
//! index     location of the KeyValue in frozen | flags, 1 byte | KeyValue without its field `value`
//! ```
//!
//! sled stores the lengths of the files, the number of records and the last key
//! ([`VersionFile::encode`]). The batch that needs the new records updates these values, after the
//! records were synced here. So the records become part of the checkpoint atomically: data beyond the
//! stored lengths does not count. A file that is too short is detected when it is opened.
//!
//! The index has nothing that the version file lacks. If it is missing or damaged, a start reads the
//! version file instead, and the next rewrite of the checkpoint creates a new one.
//!
//! With the index, damage in the version file affects only the versions that are stored there, and these
//! may be compacted. So it is only reported here ([`VersionFile::is_suspect`],
//! [`VersionFile::verify_some`]). The caller finds out whether a version that is needed is damaged.

mod in_order;
pub(super) mod salvage;

use std::ops::{ControlFlow, Range};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use bytes::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};

use self::in_order::InOrder;
use super::failpoint::{self, Operation};
use super::record::STORED_COUNT_MAX;
use super::record_file::{self, Block, Directory, FILE_HEADER_BYTES, Kind, RecordFile};
use super::{Order, Pace, Placed, VERSION_FLAGS_BYTES, VersionValue, Visit, VisitVersion};
use crate::invariant::Must as _;
use crate::os::files;
use crate::os::large_file::ShortSteps;
use crate::values::{KvFile, Location, Place, RUN_BYTES, ReadError, bytes_in_run};

/// The names of the version file and of its index in the checkpoint's directory.
const FILE: &str = "frozen";
pub(super) const INDEX: &str = "index";
const FILE_KIND: Kind = Kind { name: FILE, has_single_reads: true };
const INDEX_KIND: Kind = Kind { name: INDEX, has_single_reads: false };
/// An empty file, which says that a read of the version file has failed.
const MARKER: &str = "read-error";
/// The number of the field `value` in `mvccpb.KeyValue`.
const VALUE_FIELD: u32 = 5;
/// The checksums of a version file up to this size, in bytes, are checked at the start. That takes some
/// ten milliseconds, and lets the same start repair it. A member that is alone checks a file of any size:
/// no other member can repair it, so it must not acknowledge writes and refuse the next start.
const VERIFIED_AT_START_BYTES: u64 = 64 << 20;
/// The part of the file that one [`VersionFile::verify_some`] checks, in bytes.
const VERIFY_STEP_BYTES: u64 = 256 << 10;

/// The open version file and its index.
#[derive(Debug)]
pub struct VersionFile {
    data: RecordFile,
    index: Option<RecordFile>,
    index_path: PathBuf,
    records: u64,
    last: Vec<u8>,
    /// The space that compression saves in `data`.
    saved_bytes: u64,
    /// The blocks that existed when the file was opened, and that nothing has checked since.
    unverified: Range<u64>,
    /// Whether [`VersionFile::is_suspect`] has made that check unnecessary.
    is_verified: AtomicBool,
    /// The file of `data`, for reading values.
    reader: Arc<KvFile>,
}

/// Why records could not be added.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExtendError {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The records are not as [`Order`] requires, or their keys are not greater than the existing ones.
    #[error("the versions are not in order")]
    OutOfOrder,
}

/// The error for a version file that is not what was written.
pub(super) fn damaged(what: &str) -> io::Error {
    record_file::damaged(FILE, what)
}

impl VersionFile {
    /// Creates the files without records. The directory entries are not durable yet. With `is_plain`,
    /// there is no index and no compression, as in checkpoints of the earlier format.
    pub(super) fn create(
        dir: &(impl Directory + ?Sized),
        is_plain: bool,
    ) -> io::Result<VersionFile> {
        let index = (!is_plain).then(|| RecordFile::create(dir, INDEX_KIND, true)).transpose()?;
        Ok(VersionFile::of(dir, RecordFile::create(dir, FILE_KIND, !is_plain)?, index))
    }

    fn of(
        dir: &(impl Directory + ?Sized),
        data: RecordFile,
        index: Option<RecordFile>,
    ) -> VersionFile {
        let dir = dir.path();
        let reader = KvFile::new(Arc::clone(&data.file), &dir.join(FILE), Some(dir.join(MARKER)));
        VersionFile {
            data,
            index,
            index_path: dir.join(INDEX),
            records: 0,
            last: Vec::new(),
            saved_bytes: 0,
            unverified: 0..0,
            is_verified: AtomicBool::new(false),
            reader: Arc::new(reader),
        }
    }

    /// Opens the files described by the values of [`VersionFile::encode`]. The earlier format lacks the
    /// second value. Reads only the file headers.
    pub(super) fn open(
        dir: &(impl Directory + ?Sized),
        of_data: &[u8],
        of_index: Option<&[u8]>,
    ) -> io::Result<VersionFile> {
        let (len, records, last) = two_numbers(of_data)?;
        let (index_len, saved_bytes, _) =
            of_index.map(two_numbers).transpose()?.unwrap_or_default();
        let data = RecordFile::open(dir, FILE_KIND, len)?;
        let index = (index_len > 0).then(|| RecordFile::open(dir, INDEX_KIND, index_len));
        let index = index.and_then(|index| index.inspect_err(warn_of_index).ok());
        let last = last.to_vec();
        let mut opened =
            VersionFile { records, last, saved_bytes, ..VersionFile::of(dir, data, index) };
        if opened.has_index() && !opened.is_small() {
            opened.unverified = FILE_HEADER_BYTES..len;
        }
        Ok(opened)
    }

    /// The two values to store in sled: the length, record count and last key; and the length of the
    /// index (0 without one) and the space that compression saves.
    pub(super) fn encode(&self) -> [Vec<u8>; 2] {
        [
            [&self.data.len.to_le_bytes()[..], &self.records.to_le_bytes(), &self.last].concat(),
            [self.index_bytes().to_le_bytes(), self.saved_bytes.to_le_bytes()].concat(),
        ]
    }

    /// Appends records and makes them durable. Their keys must be greater than all existing ones. `placed`
    /// gets the place of each.
    pub(super) fn extend(
        &mut self,
        records: &mut dyn Iterator<Item = (Bytes, VersionValue)>,
        order: Order,
        placed: &mut Placed<'_>,
    ) -> Result<(), ExtendError> {
        self.index.iter_mut().chain([&mut self.data]).try_for_each(RecordFile::begin_append)?;
        let (mut blocks, mut run_bytes) = (Vec::new(), 0);
        for (key, value) in records {
            let is_first = run_bytes == 0;
            run_bytes += bytes_in_run(value.len().saturating_sub(VERSION_FLAGS_BYTES));
            if order == Order::Run && run_bytes > RUN_BYTES && !is_first {
                return Err(ExtendError::OutOfOrder);
            }
            blocks.extend(self.data.push(&key, &value.parts())?);
            if order == Order::Revisions && !blocks.is_empty() {
                self.note_written(&std::mem::take(&mut blocks), order, placed)?;
            }
        }
        blocks.extend(self.data.flush()?);
        self.note_written(&blocks, order, placed)?;
        if let Some(index) = &mut self.index {
            index.flush()?;
            index.sync()?;
        }
        Ok(self.data.sync()?)
    }

    /// Adds a record to a new file, as fast as the disk allows. The next [`VersionFile::extend`] makes it
    /// durable.
    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), ExtendError> {
        self.data.syncs_in_background = true;
        let written = self.data.push(key, &[value])?;
        self.note_written(written.as_slice(), Order::Revisions, &mut drop)
    }

    /// Gives the files a second name in `dir`, and opens them there. They must be durable; the directory
    /// entries are not durable yet. `None` if the file system cannot do that.
    pub(super) fn link(&self, dir: &Path) -> io::Result<Option<VersionFile>> {
        let link = |name| {
            failpoint::reach(Operation::Open)?;
            fs::hard_link(self.index_path.with_file_name(name), dir.join(name))
        };
        if link(FILE).is_err() {
            // NFS can report an error and make the link. A copy would then overwrite its own source.
            return files::if_there(fs::remove_file(dir.join(FILE))).map(|_| None);
        }
        link(INDEX)?;
        for name in [FILE, INDEX] {
            // A file holds the number of its names.
            failpoint::reach(Operation::Sync)?;
            fs::File::open(dir.join(name))?.sync_all()?;
        }
        let [of_data, of_index] = self.encode();
        let linked = VersionFile::open(dir, &of_data, Some(&of_index))?;
        Ok(Some(VersionFile { unverified: self.unverified.clone(), ..linked }))
    }

    /// Counts the records of new blocks, adds them to the index, and reports their places.
    fn note_written(
        &mut self,
        blocks: &[Block],
        order: Order,
        placed: &mut Placed<'_>,
    ) -> Result<(), ExtendError> {
        self.saved_bytes += blocks.iter().map(Block::saved_bytes).sum::<u64>();
        let records = blocks.iter().flat_map(|block| block.records().map(move |it| (it, block)));
        let mut records: Vec<_> = records.collect();
        if order == Order::Run {
            records.sort_unstable_by_key(|((key, _), _)| *key);
        }
        for ((key, value), block) in records {
            if self.records > 0 && key <= &self.last[..] {
                return Err(ExtendError::OutOfOrder);
            }
            self.records += 1;
            key.clone_into(&mut self.last);
            let location = locate(block, &value)?;
            if let Some(index) = &mut self.index {
                let value = block.content.get(value).must("a record is in its block");
                let (before, after) = around_value(value).unwrap_or((value, &[]));
                index.push(key, &[&location.encode(), before, after])?;
            }
            placed(Place::new(&self.reader, location));
        }
        Ok(())
    }

    /// See [`super::Storage::set_pace`].
    pub(super) fn set_pace(&mut self, pace: Pace) {
        for file in self.index.iter_mut().chain([&mut self.data]) {
            file.steps = ShortSteps::new(pace == Pace::Gentle);
            file.syncs_in_background = pace == Pace::Full;
        }
    }

    /// The file, for reading values.
    pub(super) fn reader(&self) -> &Arc<KvFile> {
        &self.reader
    }

    /// Replaces [`VersionFile::reader`] by one of the same file.
    pub(super) fn set_reader(&mut self, reader: Arc<KvFile>) {
        self.reader = reader;
    }

    /// The key of the last record.
    pub(super) fn last(&self) -> &[u8] {
        &self.last
    }

    /// The number of its records, and about the size of their keys and values.
    pub(super) fn records(&self) -> (u64, u64) {
        (self.records, self.data.len.saturating_add(self.saved_bytes))
    }

    pub(super) fn has_index(&self) -> bool {
        self.index.is_some()
    }

    /// The size of both files.
    pub(super) fn stored_bytes(&self) -> u64 {
        self.data.len + self.index_bytes()
    }

    fn index_bytes(&self) -> u64 {
        self.index.as_ref().map_or(0, |index| index.len)
    }

    /// The size without compression and without the index of a checkpoint that takes `on_disk_bytes`.
    pub(super) fn uncompressed(&self, on_disk_bytes: u64) -> u64 {
        on_disk_bytes.saturating_add(self.saved_bytes).saturating_sub(self.index_bytes())
    }

    fn is_small(&self) -> bool {
        self.data.len <= VERIFIED_AT_START_BYTES
    }

    /// Passes the records with `from <= key < to` to `visit`. An empty `to` means the end of the
    /// file. The file is always read from the beginning, because callers usually need all of it.
    pub(super) fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut Visit<'_>,
    ) -> io::Result<ControlFlow<()>> {
        self.scan_data(0, &mut |key, value, _| {
            if !to.is_empty() && key >= to {
                ControlFlow::Break(())
            } else if key < from {
                ControlFlow::Continue(())
            } else {
                visit(key, Bytes::copy_from_slice(&value))
            }
        })
    }

    /// Passes all records and their places to `visit`, from the index as far as possible.
    pub(super) fn scan_places(&self, visit: &mut VisitVersion<'_>) -> io::Result<ControlFlow<()>> {
        let Some(index) = &self.index else { return self.scan_data(0, visit) };
        let (mut visited, mut last) = (0, Vec::new());
        let scanned = index.scan(self.records, &mut |key, block, value| {
            let location = block.content.get(value.clone()).and_then(<[u8]>::first_chunk);
            let location = location.map(Location::decode).filter(|at| at.fits_into(self.data.len));
            let location =
                location.ok_or_else(|| record_file::damaged(INDEX, "invalid location"))?;
            if visited > 0 && key <= &last[..] {
                return Err(record_file::damaged(INDEX, "wrong order of records"));
            }
            visited += 1;
            key.clone_into(&mut last);
            let value = block.content.slice(value.start + Location::BYTES..value.end);
            Ok(visit(key, value, Some(Place::new(&self.reader, location))))
        });
        scanned.or_else(|error| {
            warn_of_index(&error);
            let scanned = self.scan_data(visited, visit)?;
            // If it stays, the next start finds the same damage.
            let _ = fs::remove_file(&self.index_path);
            Ok(scanned)
        })
    }

    /// Passes the records after the first `skipped` and their places to `visit`.
    fn scan_data(
        &self,
        mut skipped: u64,
        visit: &mut VisitVersion<'_>,
    ) -> io::Result<ControlFlow<()>> {
        let (mut held, mut last) = (InOrder::new(), None);
        let wrong_order = || damaged("wrong order of records");
        let mut pass_on = |held: &mut InOrder<(Bytes, Location)>, is_at_end: bool| {
            while let Some((key, (value, location))) = held.pop(is_at_end) {
                if last.replace(key.clone()).is_some_and(|last| key <= last) {
                    return Err(wrong_order());
                }
                if skipped > 0 {
                    skipped -= 1;
                } else if visit(&key, value, Some(Place::new(&self.reader, location))).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        };
        let scanned = self.data.scan(self.records, &mut |key, block, value| {
            let location = locate(block, &value)?;
            let record = (block.content.slice(value), location);
            if !held.push(block.content.slice_ref(key), location.len(), record) {
                return Err(wrong_order());
            }
            pass_on(&mut held, false)
        })?;
        if scanned.is_break() { Ok(scanned) } else { pass_on(&mut held, true) }
    }

    /// Whether some versions may be damaged although [`VersionFile::scan_places`] succeeds: a read has
    /// failed, or a checksum is wrong. The checksums of a large file are read only if it `is_only_copy`.
    pub(super) fn is_suspect(&self, is_only_copy: bool) -> bool {
        let is_checked = self.has_index() && (is_only_copy || self.is_small());
        self.is_verified.fetch_or(is_checked, Ordering::Relaxed);
        self.reader.has_failed()
            || is_checked && self.verify(FILE_HEADER_BYTES..self.data.len).is_none()
    }

    /// Checks some of the blocks that the start did not read. Returns whether more are left. Reports each
    /// failed read of the file once, and checks no more blocks after a damaged one.
    pub(super) fn verify_some(&mut self) -> Result<bool, ReadError> {
        let Range { start, end } =
            if *self.is_verified.get_mut() { 0..0 } else { self.unverified.clone() };
        self.unverified.end = end;
        self.unverified.start =
            self.verify(start..end.min(start + VERIFY_STEP_BYTES)).unwrap_or(end);
        self.reader.take_failure().map_or(Ok(!self.unverified.is_empty()), Err)
    }

    /// Checks the blocks that begin in this range. Returns the offset of the next one, or reports the
    /// damage to the reader.
    fn verify(&self, range: Range<u64>) -> Option<u64> {
        self.data.verify(range).map_err(|(at, error)| self.reader.failed(at, error)).ok()
    }
}

fn warn_of_index(error: &io::Error) {
    tracing::warn!(%error, "cannot read the database's index, reading all values; check the disk");
}

/// Two numbers and the rest of a value that sled stored.
pub(super) fn two_numbers(encoded: &[u8]) -> io::Result<(u64, u64, &[u8])> {
    let read = || {
        let (first, rest) = encoded.split_first_chunk()?;
        let (second, rest) = rest.split_first_chunk()?;
        Some((u64::from_le_bytes(*first), u64::from_le_bytes(*second), rest))
    };
    let valid = read().filter(|(first, second, _)| *first.max(second) <= STORED_COUNT_MAX);
    valid.ok_or_else(|| damaged("its entry in sled is invalid"))
}

/// The location of the `KeyValue` in the value of a record.
fn locate(block: &Block, value: &Range<usize>) -> io::Result<Location> {
    let kv = (value.start + VERSION_FLAGS_BYTES).min(value.end)..value.end;
    block.locate(kv).ok_or_else(|| damaged("a compressed block is too long"))
}

/// The parts of a record's value before and after the field `value` of its `KeyValue`. `None` if there
/// is no such field, or nothing before it: an empty `KeyValue` has another meaning.
pub(super) fn around_value(record: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut rest = record.get(VERSION_FLAGS_BYTES..)?;
    while !rest.is_empty() {
        let before = record.get(..record.len() - rest.len())?;
        let (field, kind) = decode_key(&mut rest).ok()?;
        skip_field(kind, field, &mut rest, DecodeContext::default()).ok()?;
        if (field, kind) == (VALUE_FIELD, WireType::LengthDelimited) {
            return (before.len() > VERSION_FLAGS_BYTES).then_some((before, rest));
        }
    }
    None
}

#[cfg(test)]
mod tests;
