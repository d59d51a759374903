//! Writes the log on disk.
//!
//! The log is a chain of *segment* files. The *current* one is written to, and the older ones are *sealed*. A segment
//! whose entries are all removed is *retired*: a background thread deletes it, or keeps it as a *spare*, a file that is
//! ready to become the next segment.
//!
//! Each append, truncation or snapshot installation is one atomic *record*. Records wait in memory, in the *batch*,
//! until a sync writes them together. A *span* locates a run of entries in a segment. The log's *bounds* are its hard
//! state, its *start* (the entry before the first one) and its next index; `appended` has them including the batch.
//!
//! A failed write or sync *poisons* the log: all later writes return the same error.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use super::dir::{CrashPoint, Directory, Listing};
use super::format::{
    Batch, PAGE_BYTES, RECORD_HEADER_BYTES, RecordPosition, SEGMENT_HEADER_BYTES, SegmentHeader,
    continuation, segment_numbers,
};
use super::guard;
use super::recover::{self, FoundLog, FoundSegment};
use super::replay::Bounds;
use super::spans::Spans;
use super::spares::Spares;
use super::{
    AppendReceipt, Entry, HardState, Identity, LogError, LogId, LogStore, OpenSegment,
    OpenSegments, Options, Recovered, Span, SyncStats, read_tail,
};
use crate::invariant::invariant;
use crate::os::disk_space::DiskSpace;

/// If no spare is ready, the writer creates a segment itself and fills it with this many zero
/// bytes, which takes about a millisecond. This is mainly the first segment of a new log.
const INLINE_SEGMENT_BYTES: u64 = 1 << 20;
/// Minimum for [`Options::segment_bytes`]: a header and some records.
const SEGMENT_BYTES_MIN: u64 = 2 * SEGMENT_HEADER_BYTES;
/// Maximum for [`Options::segment_bytes`]: larger than the largest file of any file system.
const SEGMENT_BYTES_MAX: u64 = 1 << 50;

/// A segment uses at most 1/32 of its disk, unless that is less than [`INLINE_SEGMENT_BYTES`].
const SEGMENT_PART_OF_DISK: u64 = 32;

/// The raft log in a separate directory. Only one thread uses it. Dropping it writes nothing.
#[derive(Debug)]
pub struct Log {
    identity: Identity,
    segment_bytes: u64,
    /// The bounds including the records in `batch`.
    pub(super) appended: Bounds,
    /// The bounds excluding the records in `batch`. The header of a new segment contains these values.
    written: Bounds,
    batch: Batch,
    /// The entries in `batch`, with offsets from its beginning. Their segment is not known yet.
    batch_spans: Vec<Span>,
    /// The locations of the entries that have been written to segments.
    spans: Spans,
    pub(super) current: Segment,
    /// Older segments that are no longer written to, oldest first.
    sealed: VecDeque<Sealed>,
    /// The first write or sync error. Every later write returns it.
    poison: Option<LogError>,
    open_segments: OpenSegments,
    // Fields are dropped in this order: the thread must stop before the lock is released.
    pub(super) spares: Spares,
    pub(super) dir: Arc<Directory>,
}

/// The segment that is being written to.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) path: PathBuf,
    pub(super) file: Arc<File>,
    pub(super) sequence: u64,
    salt: u64,
    /// Offset of the next record.
    pub(super) end: u64,
    /// Size of the file. Writing beyond it makes the file grow, which is slower.
    pub(super) capacity: u64,
    /// Everything before this offset is certainly on disk.
    synced: u64,
    /// Highest index of an entry in the segment.
    last_index: u64,
    /// Whether the next spare was requested. This happens only once per segment, so that a full
    /// disk does not cause constant retries.
    spare_requested: bool,
}

/// A segment that is no longer written to.
#[derive(Debug)]
struct Sealed {
    open: OpenSegment,
    sequence: u64,
    last_index: u64,
}

impl Log {
    /// Like [`Log::open_unread`], and reads all entries into memory.
    pub fn open(options: Options) -> Result<(Log, Recovered), LogError> {
        let (log, mut recovered) = Log::open_unread(options)?;
        read_tail(&log, &mut recovered.unread, &mut recovered.entries, |_| true)?;
        Ok((log, recovered))
    }

    /// Opens the log in `options.dir`, or creates one there. Checks all entries, but returns only their locations, in
    /// [unread](Recovered::unread).
    ///
    /// The returned data is on disk. A torn last write is removed, with a warning and a description
    /// in [`Recovered::repaired`]; the next open finds no trace of it. Any other damage is an
    /// error, and nothing is changed.
    pub(crate) fn open_unread(options: Options) -> Result<(Log, Recovered), LogError> {
        let Options { dir, segment_bytes, fsync, identity, reaches } = options;
        let dir = Arc::new(Directory::open(&dir, fsync)?);
        let segment_bytes = segment_bytes
            .min(largest_segment_bytes(DiskSpace::of(dir.path())))
            .clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)
            .next_multiple_of(PAGE_BYTES);
        let mut listing = Listing::of(dir.path())?;
        check_unique(&listing.segments)?;
        // The log consists of the last run of consecutive sequence numbers. Segments before a gap are left over from an
        // interrupted truncation.
        let run = listing.segments.split_off(last_run_start(&listing.segments));
        let mut retired: Vec<PathBuf> =
            listing.segments.into_iter().map(|(_, _, path)| path).collect();

        let FoundLog { bounds, spans, mut segments, repaired } = recover::read(&dir, run, reaches)?;
        for path in &listing.temporaries {
            super::spares::remove_unused(path);
        }
        // The guard file keeps an etcd that is started here by mistake from deleting the directory.
        guard::write(dir.path());
        // An earlier process may have renamed files without syncing the directory. The names must be durable before
        // the log is used or a spare is overwritten.
        dir.sync()?;
        if let Some(repaired) = &repaired {
            tracing::warn!("{repaired}");
        }
        // A new log has no segment yet. Its first one has the sequence number 1, no predecessor and no spare to reuse.
        let last = match segments.pop() {
            Some(last) => last,
            None => create_segment(&dir, identity, 1, 0, &bounds, None, segment_bytes)?,
        };
        let identity = last.header.identity;
        let current = Segment::new(last, fsync);
        let mut sealed: VecDeque<Sealed> = segments
            .into_iter()
            .map(|s| Sealed {
                open: OpenSegment { path: s.path, file: Arc::new(s.file), bytes: s.file_bytes },
                sequence: s.header.sequence,
                last_index: s.last_index,
            })
            .collect();
        // An earlier process may have stopped before it recycled the segments that end at or before the log's start.
        retired.extend(drain_up_to(&mut sealed, bounds.start.index));
        let spares = Spares::start(dir.clone(), segment_bytes, listing.spares, retired)?;
        let log = Log {
            identity,
            segment_bytes,
            appended: bounds,
            written: bounds,
            batch: Batch::default(),
            batch_spans: Vec::new(),
            spans: Spans::new(spans.clone()),
            current,
            sealed,
            poison: None,
            open_segments: OpenSegments::default(),
            spares,
            dir,
        };
        log.publish_segments();
        let Bounds { hard_state, start, .. } = bounds;
        Ok((
            log,
            Recovered { identity, hard_state, start, unread: spans, entries: Vec::new(), repaired },
        ))
    }

    /// Renames `.log` segments to `.segment`. After a crash at any step, the log opens with all its data, and the next
    /// call renames the rest.
    ///
    /// The oldest segment is renamed first, and each new name is durable before the next. So a version that knows only
    /// the old extension finds the end of the log or nothing, and never a log without its end.
    pub(crate) fn rename_old_segments(&mut self) -> Result<(), LogError> {
        let sealed = self.sealed.iter_mut().map(|sealed| &mut sealed.open.path);
        for path in sealed.chain([&mut self.current.path]) {
            let numbers = path.file_name().and_then(|name| segment_numbers(name.to_str()?));
            let Some((sequence, first_index)) = numbers else { continue };
            let new = self.dir.segment(sequence, first_index);
            if new == *path {
                continue;
            }
            fs::rename(&*path, &new).map_err(|e| LogError::io("rename", path, e))?;
            *path = new;
            self.dir.crash_point(CrashPoint::SegmentNamed);
            self.dir.sync()?;
        }
        self.publish_segments();
        Ok(())
    }

    /// Whether `dir` contains a log. `false` if the directory does not exist.
    pub fn exists(dir: &Path) -> Result<bool, LogError> {
        Ok(!Listing::of(dir)?.segments.is_empty())
    }

    /// The segment files in a directory, whether or not they belong together.
    pub(crate) fn segment_paths(dir: &Path) -> Result<Vec<std::path::PathBuf>, LogError> {
        Ok(Listing::of(dir)?.segments.into_iter().map(|(_, _, path)| path).collect())
    }

    /// Whether the directory `dir` contains only files of a log.
    pub(crate) fn has_only_log_files(dir: &Path) -> Result<bool, LogError> {
        Ok(!Listing::of(dir)?.has_others)
    }

    /// Protects the directory `dir` from an etcd that is started on it by mistake, in the same way
    /// as a log directory. Used where etcd would look for its own log when kvorum's log is
    /// elsewhere. Only logs a warning on failure.
    pub(crate) fn guard(dir: &Path) {
        guard::write(dir);
    }

    /// Whether the directory `dir` is protected from etcd.
    pub(crate) fn is_guarded(dir: &Path) -> bool {
        dir.join(guard::GUARD).exists()
    }

    /// Fails if an earlier write or sync has failed.
    fn check_poison(&self) -> Result<(), LogError> {
        self.poison.clone().map_or(Ok(()), Err)
    }

    /// Updates the list of open segments that the file watch thread checks.
    fn publish_segments(&self) {
        let sealed = self.sealed.iter().map(|sealed| sealed.open.clone());
        *self.open_segments.lock() = sealed.chain([self.current.to_open_segment()]).collect();
    }

    /// Asks the background thread to prepare the file for the next segment. A small log gets a smaller file, so that a
    /// small store takes little disk space, and its first writes do not share the disk with many zeros.
    fn request_spare(&self) {
        let sealed_bytes: u64 = self.sealed.iter().map(|sealed| sealed.open.bytes).sum();
        let log_bytes = sealed_bytes + self.current.capacity;
        // Only segments of the full size are reused, so they must grow even if truncations keep the log short.
        let bytes = log_bytes.max(2 * self.current.capacity);
        // A spare must consist of whole pages, but a segment that has grown for a large write can have any size.
        self.spares.request(bytes.next_multiple_of(PAGE_BYTES));
    }

    /// Recycles segments that were removed from `sealed`.
    fn retire(&self, segments: Vec<PathBuf>) {
        self.publish_segments();
        self.spares.retire(segments);
    }

    /// Adds a record to the batch. A `start` removes the entries up to it, and `resets` removes all entries, for a
    /// snapshot. `None` leaves the hard state or the start unchanged.
    fn push(
        &mut self,
        hard_state: Option<HardState>,
        start: Option<LogId>,
        resets: bool,
        entries: &[Entry],
    ) -> Result<(), LogError> {
        let offset = self.batch.len() as u64;
        self.batch.push(hard_state, start, resets, entries)?;
        self.appended.advance(hard_state, start, resets, entries);
        // The segment number 0 is a placeholder, which `write_batch` replaces.
        self.batch_spans.extend(Span::of(entries, 0, offset));
        Ok(())
    }

    fn push_empty_record(&mut self) -> Result<(), LogError> {
        self.push(None, None, false, &[])
    }

    /// Writes the batch. An error poisons the log.
    fn write(&mut self, fsync: Fsync) -> Result<SyncStats, LogError> {
        self.check_poison()?;
        self.write_batch(fsync).inspect_err(|error| self.poison = Some(error.clone()))
    }

    /// Writes the batch after the last record, in a new segment if the current one is too full, and empties the batch.
    fn write_batch(&mut self, fsync: Fsync) -> Result<SyncStats, LogError> {
        if self.batch.is_empty() {
            return Ok(SyncStats::default());
        }
        let began = Instant::now();
        let bytes = self.batch.len() as u64;
        // A batch that does not fit goes into a new segment. If the current segment is still empty, its file grows
        // instead, because a new one would be too small as well.
        let overflows = self.current.end + bytes > self.current.capacity;
        let has_records = self.current.end > SEGMENT_HEADER_BYTES;
        if overflows && has_records {
            self.roll()?;
        }
        let Segment { sequence, salt, end: offset, capacity, synced, .. } = self.current;
        invariant!(synced <= offset, "only written bytes count as synced: {synced} of {offset}");
        let end = offset + bytes;
        // Zeros after the last record mark the end, even if the file still contains data from its
        // previous use.
        let zeros = capacity.saturating_sub(end).min(RECORD_HEADER_BYTES) as usize;
        let batch = self.batch.seal(RecordPosition { salt, sequence, offset }, synced, zeros);
        self.current
            .file
            .write_all_at(batch, offset)
            .map_err(|e| LogError::io("write", &self.current.path, e))?;
        self.dir.crash_point(CrashPoint::BatchWritten);
        let write_duration = began.elapsed();
        let began = Instant::now();
        if fsync == Fsync::Yes {
            self.dir.sync_file(&self.current.file, &self.current.path)?;
            self.dir.crash_point(CrashPoint::BatchSynced);
        }
        let fsync_duration = began.elapsed();

        self.spares.set_pace(end, capacity);
        // Prepare the next segment once this one is half full, so that it is ready in time.
        if end > capacity / 2 && !self.current.spare_requested {
            self.current.spare_requested = true;
            self.request_spare();
        }
        self.current.end = end;
        self.current.capacity = capacity.max(end);
        if fsync == Fsync::Yes && self.dir.fsync() {
            self.current.synced = end;
        }
        // The position of the batch is known now, so its spans get their segment and their absolute offsets.
        for span in self.batch_spans.drain(..) {
            self.current.last_index = self.current.last_index.max(span.last.index);
            self.spans.push(Span { sequence, offset: offset + span.offset, ..span });
        }
        self.written = self.appended;
        self.batch.clear();
        Ok(SyncStats { bytes, write_duration, fsync_duration })
    }

    /// Seals the current segment and starts a new one. The current one must be synced, except for the empty record of
    /// `attest`.
    fn roll(&mut self) -> Result<(), LogError> {
        let spare = self.spares.take();
        // Without a spare, `create_segment` makes only a small file, so the next spare is needed soon.
        if spare.is_none() {
            self.request_spare();
        }
        let Segment { sequence, end, .. } = self.current;
        let next = create_segment(
            &self.dir,
            self.identity,
            sequence + 1,
            end,
            &self.written,
            spare,
            self.segment_bytes,
        )?;
        let next = Segment::new(next, self.dir.fsync());
        let previous = std::mem::replace(&mut self.current, next);
        let Segment { ref path, ref file, sequence, salt, end: offset, last_index, .. } = previous;
        self.sealed.push_back(Sealed { open: previous.to_open_segment(), sequence, last_index });
        self.publish_segments();
        // Write the continuation marker to the previous segment, so that recovery notices if the new one is lost.
        file.write_all_at(&continuation(RecordPosition { salt, sequence, offset }), offset)
            .map_err(|e| LogError::io("write", path, e))?;
        self.dir.sync_file(file, path)
    }
}

/// Whether a write is followed by a sync.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fsync {
    Yes,
    No,
}

impl LogStore for Log {
    fn append(
        &mut self,
        entries: &[Entry],
        hard_state: Option<HardState>,
    ) -> Result<AppendReceipt, LogError> {
        self.check_poison()?;
        self.appended.check_append(entries)?;
        if !entries.is_empty() || hard_state.is_some() {
            self.push(hard_state, None, false, entries)?;
        }
        Ok(AppendReceipt {
            last_index: self.appended.last_index(),
            waiting_bytes: self.batch.len() as u64,
        })
    }

    fn sync(&mut self) -> Result<SyncStats, LogError> {
        self.write(Fsync::Yes)
    }

    /// Writes and syncs a record with the new start. Only then are the sealed segments without later entries retired.
    fn truncate_prefix(&mut self, to: LogId) -> Result<(), LogError> {
        self.check_poison()?;
        if self.appended.check_truncate(to)? {
            self.push(None, Some(to), false, &[])?;
            self.write(Fsync::Yes)?;
            self.spans.remove_up_to(to.index);
            let segments = drain_up_to(&mut self.sealed, to.index);
            self.retire(segments);
        }
        Ok(())
    }

    /// Writes and syncs a record that resets the log to `start`, and then retires all sealed segments.
    fn install(&mut self, start: LogId, hard_state: HardState) -> Result<(), LogError> {
        self.check_poison()?;
        self.appended.check_install(start)?;
        self.push(Some(hard_state), Some(start), true, &[])?;
        self.write(Fsync::Yes)?;
        // The entries in the current segment are obsolete too, and must not keep it from being retired later.
        self.current.last_index = 0;
        self.spans = Spans::default();
        let segments = drain_up_to(&mut self.sealed, u64::MAX);
        self.retire(segments);
        Ok(())
    }

    /// Reads the entries of a span from the segment with its sequence number, even if the log is poisoned.
    fn read(&self, span: &Span) -> Result<Vec<Entry>, LogError> {
        let Segment { path, file, sequence, .. } = &self.current;
        let sealed = self
            .sealed
            .iter()
            .map(|sealed| (sealed.sequence, &sealed.open.path, &sealed.open.file));
        let mut segments = sealed.chain([(*sequence, path, file)]);
        match segments.find(|(sequence, ..)| *sequence == span.sequence) {
            Some((_, path, file)) => recover::read_span(path, file, span),
            None => Err(LogError::absent(span.first_index)),
        }
    }

    fn read_from(&self, index: u64) -> Result<Vec<Entry>, LogError> {
        self.read(&self.spans.at(index).ok_or_else(|| LogError::absent(index))?)
    }

    fn open_segments(&self) -> OpenSegments {
        Arc::clone(&self.open_segments)
    }

    /// Writes proof that the last sync succeeded, so that recovery does not take later damage to its records for a torn
    /// write. The proof itself is not synced, so a second call writes nothing.
    fn attest(&mut self) -> Result<(), LogError> {
        self.check_poison()?;
        let Segment { end, capacity, synced, .. } = self.current;
        // The proof is an empty record, whose `synced` field covers all earlier records.
        let is_all_synced = synced >= end && self.batch.is_empty();
        // If the record does not fit, the next write starts a new segment, whose header contains the same proof.
        let fits = end + RECORD_HEADER_BYTES <= capacity;
        if !is_all_synced || !fits {
            return Ok(());
        }
        self.push_empty_record()?;
        self.write(Fsync::No).map(drop)
    }

    /// Syncs the batch and writes proof of that sync, so that recovery does not take later damage for a torn write.
    fn close(&mut self) -> Result<(), LogError> {
        self.check_poison()?;
        self.write(Fsync::Yes)?;
        // An empty record proves the sync above. The record itself needs no sync, but one more sync at shutdown does no
        // harm.
        self.push_empty_record()?;
        self.write(Fsync::Yes)?;
        Ok(())
    }
}

impl Segment {
    fn to_open_segment(&self) -> OpenSegment {
        OpenSegment { path: self.path.clone(), file: Arc::clone(&self.file), bytes: self.capacity }
    }

    /// Prepares a recovered or new segment for writing. With `fsync`, recovery or creation has synced all its data.
    fn new(found: FoundSegment, fsync: bool) -> Segment {
        Segment {
            path: found.path,
            file: Arc::new(found.file),
            sequence: found.header.sequence,
            salt: found.header.salt,
            end: found.end,
            capacity: found.file_bytes,
            // Without fsync, only the header counts as synced.
            synced: if fsync { found.end } else { SEGMENT_HEADER_BYTES },
            last_index: found.last_index,
            spare_requested: false,
        }
    }
}

/// The maximum segment size on this disk. The log usually has two to four segments, and they should not use a large
/// part of a small disk.
fn largest_segment_bytes(space: Option<DiskSpace>) -> u64 {
    space.map_or(SEGMENT_BYTES_MAX, |space| {
        (space.total_bytes / SEGMENT_PART_OF_DISK).max(INLINE_SEGMENT_BYTES)
    })
}

/// Refuses two segments with the same sequence number. Only one of them belongs to the log.
/// `segments` has the sequence number, first index and path of each file, and is sorted.
fn check_unique(segments: &[(u64, u64, PathBuf)]) -> Result<(), LogError> {
    match segments.iter().zip(segments.iter().skip(1)).find(|(a, b)| a.0 == b.0) {
        Some((a, b)) => Err(LogError::Duplicate { files: [a.2.clone(), b.2.clone()] }),
        None => Ok(()),
    }
}

/// The position in the sorted `segments` after the last gap in their sequence numbers (the first field); 0 without
/// gaps.
fn last_run_start(segments: &[(u64, u64, PathBuf)]) -> usize {
    let gap = segments
        .iter()
        .zip(segments.iter().skip(1))
        .rposition(|(a, b)| a.0.checked_add(1) != Some(b.0));
    gap.map_or(0, |gap| gap + 1)
}

/// Removes the oldest segments that contain no entry after `index`.
fn drain_up_to(sealed: &mut VecDeque<Sealed>, index: u64) -> Vec<PathBuf> {
    let count = sealed.iter().take_while(|segment| segment.last_index <= index).count();
    sealed.drain(..count).map(|segment| segment.open.path).collect()
}

/// A random salt, which no other segment uses.
fn new_salt(dir: &Path) -> Result<u64, LogError> {
    getrandom::u64().map_err(|e| {
        LogError::io("generate a random number for", dir, std::io::Error::other(e.to_string()))
    })
}

/// Creates the segment with this `sequence` number, and reuses the file `spare` if there is one. `bounds` is the
/// current state of the log, and the previous segment ends at `previous_end`. On return, the header, the zeros and the
/// file name are on disk. The segment's name does not exist before that, so a crash never leaves a segment without a
/// valid header.
fn create_segment(
    dir: &Directory,
    identity: Identity,
    sequence: u64,
    previous_end: u64,
    bounds: &Bounds,
    spare: Option<PathBuf>,
    segment_bytes: u64,
) -> Result<FoundSegment, LogError> {
    // `written_bytes` is the size of the write below: the header page, and the zeros after it.
    let (temporary, file, file_bytes, written_bytes) = match spare {
        Some(path) => {
            let file = OpenOptions::new()
                .read(true)
                .write(true)
                .open(&path)
                .map_err(|e| LogError::io("open", &path, e))?;
            let metadata = file.metadata().map_err(|e| LogError::io("stat", &path, e))?;
            // A spare already has its size. Only its first record header needs zeros, which mark the end of the log.
            (path, file, metadata.len(), SEGMENT_HEADER_BYTES + RECORD_HEADER_BYTES)
        }
        None => {
            let path = dir.temporary(&format!("segment-{sequence:016x}"));
            let file = dir.create(&path)?;
            // A new file is filled with zeros completely. It is kept small, because the writer waits for that.
            let file_bytes = segment_bytes.min(INLINE_SEGMENT_BYTES);
            (path, file, file_bytes, file_bytes)
        }
    };
    let header = SegmentHeader {
        identity,
        sequence,
        salt: new_salt(dir.path())?,
        previous_end,
        next_index: bounds.next_index,
        hard_state: bounds.hard_state,
        start: bounds.start,
        file_bytes,
    };
    let header_page = header.encode();
    let zeros = vec![0; (written_bytes as usize).saturating_sub(header_page.len())];
    let page = [header_page, zeros].concat();
    file.write_all_at(&page, 0).map_err(|e| LogError::io("write", &temporary, e))?;
    dir.crash_point(CrashPoint::HeaderWritten);
    dir.sync_file(&file, &temporary)?;
    dir.crash_point(CrashPoint::HeaderSynced);
    let path = dir.segment(sequence, bounds.next_index);
    fs::rename(&temporary, &path).map_err(|e| LogError::io("rename", &temporary, e))?;
    dir.crash_point(CrashPoint::SegmentNamed);
    dir.sync()?;
    Ok(FoundSegment { path, header, file, file_bytes, end: SEGMENT_HEADER_BYTES, last_index: 0 })
}
