//! An append-only file of records. The version file and its index have this format.
//!
//! ```text
//! file      magic | format u32 | block | block | …
//! block     records, with a checksum and perhaps compressed: see `crate::values::block`
//! record    length of the key u16 | length of the value u32 | key | value
//! ```
//!
//! Numbers are little-endian. Format 1 has no compressed blocks. The owner stores the length of the
//! file elsewhere, and data beyond it does not count.
//!
//! The framing differs from that of [`super::snapshot_stream`]: a reopened file must be extended
//! without reading its last block, so a checksum cannot continue the previous one, and all records
//! belong to one table.

mod cursor;
pub(super) mod salvage;

use std::fmt::Display;
use std::fs::OpenOptions;
use std::io;
use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use bytes::{BufMut as _, Bytes, BytesMut};

use self::cursor::Cursor;
use super::failpoint::{self, Operation};
use crate::invariant::Must as _;
use crate::os::disk_space::DiskSpace;
use crate::os::files;
use crate::os::large_file::ShortSteps;
use crate::values::{DataFile, Location, block};

const MAGIC: &[u8; 12] = b"kvorumfrozen";
const FORMAT_PLAIN: u32 = 1;
const FORMAT_COMPRESSED: u32 = 2;
/// The offset of the first block.
pub(super) const FILE_HEADER_BYTES: u64 = 16;
const RECORD_HEADER_BYTES: usize = 6;
/// Blocks are written together up to this size, because a system call takes longer than the compression of a block.
const WRITE_BYTES: usize = 64 << 10;

/// Blocks are small only while the free disk space is at least this multiple of the file's length. So they cost at most
/// about a tenth of the free space, and a copy of a file fits wherever one with large blocks would fit well.
const FREE_TIMES_LEN_MIN: u64 = 8;

/// What distinguishes the record files of a checkpoint.
#[derive(Debug, Clone, Copy)]
pub(super) struct Kind {
    /// The name in the checkpoint's directory.
    pub(super) name: &'static str,
    /// Whether single records are read, which is faster from small blocks.
    pub(super) has_single_reads: bool,
}

impl Kind {
    /// Maximum size of the content of a block with several records, in a file of this length.
    fn block_bytes(self, len: u64, free_bytes: Option<u64>) -> usize {
        let has_room = free_bytes.is_none_or(|free_bytes| free_bytes / FREE_TIMES_LEN_MIN >= len);
        if self.has_single_reads && has_room {
            block::CONTENT_BYTES
        } else {
            block::LARGE_CONTENT_BYTES
        }
    }
}

/// Where record files are: on disk, or on the simulated disk of a test.
pub(super) trait Directory {
    fn path(&self) -> &Path;
    /// Creates an empty file. An existing one is truncated.
    fn create(&self, name: &'static str) -> io::Result<Arc<dyn DataFile>>;
    /// Opens a file for reading and writing.
    fn open(&self, name: &'static str) -> io::Result<Arc<dyn DataFile>>;
}

impl Directory for Path {
    fn path(&self) -> &Path {
        self
    }

    fn create(&self, name: &'static str) -> io::Result<Arc<dyn DataFile>> {
        failpoint::reach(Operation::Open)?;
        Ok(Arc::new(files::create(&self.join(name))?))
    }

    fn open(&self, name: &'static str) -> io::Result<Arc<dyn DataFile>> {
        failpoint::reach(Operation::Open)?;
        Ok(Arc::new(OpenOptions::new().read(true).write(true).open(self.join(name))?))
    }
}

/// The open file.
#[derive(Debug)]
pub(super) struct RecordFile {
    pub(super) file: Arc<dyn DataFile>,
    kind: Kind,
    /// With the blocks that wait in `buffers`.
    pub(super) len: u64,
    synced: u64,
    /// The bytes that were written since [`RecordFile::begin_append`].
    appended: u64,
    pub(super) steps: ShortSteps,
    /// Whether another thread syncs each step of a long write, while the next step is written.
    pub(super) syncs_in_background: bool,
    syncing: Syncing,
    compresses: bool,
    /// The result of [`Kind::block_bytes`] for the current step of the write.
    block_bytes: usize,
    buffers: Buffers,
}

/// The memory that the blocks of one append share.
#[derive(Debug, Default)]
struct Buffers {
    /// Room for the header of the next block, and its records. It is empty without records.
    pending: BytesMut,
    /// The last two blocks, the older one first. The caller may still read the newer one when the next block begins.
    written: [Bytes; 2],
    encoder: block::Encoder,
    /// The last encoded blocks, which the file does not have yet.
    unwritten: Vec<u8>,
}

impl Buffers {
    fn begin_block(&mut self, content_bytes: usize) {
        let [older, _] = &mut self.written;
        self.pending = std::mem::take(older).try_into_mut().unwrap_or_default();
        self.pending.clear();
        self.pending.reserve(block::HEADER_BYTES + content_bytes);
        self.pending.put_bytes(0, block::HEADER_BYTES);
    }

    /// Keeps the buffer of a block that has ended, and returns its content.
    fn keep(&mut self, plain: BytesMut) -> Bytes {
        let plain = plain.freeze();
        let content = plain.slice(block::HEADER_BYTES..);
        let [_, newer] = std::mem::take(&mut self.written);
        self.written = [newer, plain];
        content
    }
}

/// The thread that syncs the previous step, if there is one. Dropping this waits for it.
#[derive(Debug)]
struct Syncing(Option<JoinHandle<io::Result<()>>>);

impl Syncing {
    fn wait(&mut self) -> io::Result<()> {
        self.0.take().map_or(Ok(()), |thread| thread.join().ok().must("a sync does not panic"))
    }
}

impl Drop for Syncing {
    fn drop(&mut self) {
        let _ = self.wait();
    }
}

/// A block that was written or read.
pub(super) struct Block {
    offset: u64,
    stored_bytes: u32,
    is_compressed: bool,
    pub(super) content: Bytes,
}

/// Receives the key of a record, its block, and where its value is in the content of the block.
pub(super) type VisitRecord<'a> =
    dyn FnMut(&[u8], &Block, Range<usize>) -> io::Result<ControlFlow<()>> + 'a;

/// The error for data that is not what was written. The operating system does not use its kind.
pub(super) fn damaged(name: &str, what: impl Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("value file {name:?}: {what}"))
}

impl RecordFile {
    /// Creates the file without records. The directory entry is not durable yet.
    pub(super) fn create(
        dir: &(impl Directory + ?Sized),
        kind: Kind,
        compresses: bool,
    ) -> io::Result<RecordFile> {
        let file = dir.create(kind.name)?;
        let format = if compresses { FORMAT_COMPRESSED } else { FORMAT_PLAIN };
        file.write_all_at(&[&MAGIC[..], &format.to_le_bytes()].concat(), 0)?;
        Ok(RecordFile::of(file, kind, FILE_HEADER_BYTES, compresses))
    }

    fn of(file: Arc<dyn DataFile>, kind: Kind, len: u64, compresses: bool) -> RecordFile {
        RecordFile {
            file,
            kind,
            len,
            synced: 0,
            appended: 0,
            steps: ShortSteps::default(),
            syncs_in_background: false,
            syncing: Syncing(None),
            compresses,
            block_bytes: kind.block_bytes(len, None),
            buffers: Buffers::default(),
        }
    }

    /// Opens a file of which `len` bytes count. Reads only its header.
    pub(super) fn open(
        dir: &(impl Directory + ?Sized),
        kind: Kind,
        len: u64,
    ) -> io::Result<RecordFile> {
        let name = kind.name;
        let opened = dir.open(name);
        let file = files::if_there(opened)?.ok_or_else(|| damaged(name, "the file is missing"))?;
        let found = file.size_bytes()?;
        if found < len {
            return Err(damaged(name, format_args!("it has {found} bytes instead of {len}")));
        }
        let mut header = [0; FILE_HEADER_BYTES as usize];
        file.read_exact_at(&mut header, 0)?;
        let format = header.strip_prefix(MAGIC).and_then(|format| format.try_into().ok());
        let compresses = match format.map(u32::from_le_bytes) {
            Some(FORMAT_PLAIN) => false,
            Some(FORMAT_COMPRESSED) => true,
            _ => return Err(damaged(name, "wrong file header")),
        };
        Ok(RecordFile { synced: len, ..RecordFile::of(file, kind, len, compresses) })
    }

    /// Begins to add records. Removes what a failed attempt has left beyond the length.
    pub(super) fn begin_append(&mut self) -> io::Result<()> {
        self.appended = 0;
        self.choose_block_bytes();
        self.file.set_len(self.len - self.buffers.unwritten.len() as u64)
    }

    fn choose_block_bytes(&mut self) {
        let space = self.file.on_disk().and_then(DiskSpace::of_file);
        self.block_bytes = self.kind.block_bytes(self.len, space.map(|space| space.free_bytes));
    }

    /// Adds a record whose value has these parts. If it does not fit into the current block, ends
    /// that block first and returns it. The file has a block only after [`RecordFile::flush`].
    pub(super) fn push(&mut self, key: &[u8], value: &[&[u8]]) -> io::Result<Option<Block>> {
        let value_len: usize = value.iter().map(|part| part.len()).sum();
        let record_len = RECORD_HEADER_BYTES + key.len() + value_len;
        let too_long = |_| io::Error::other(block::TOO_LONG);
        let key_len = u16::try_from(key.len()).map_err(too_long)?;
        let value_len = u32::try_from(value_len).map_err(too_long)?;
        let block_bytes = self.block_bytes;
        let is_full = self.buffers.pending.len() + record_len > block::HEADER_BYTES + block_bytes;
        let ended = if is_full { self.end_block()? } else { None };
        if self.buffers.pending.is_empty() {
            self.buffers.begin_block(record_len.max(block_bytes));
        }
        let pending = &mut self.buffers.pending;
        pending.put_u16_le(key_len);
        pending.put_u32_le(value_len);
        pending.extend_from_slice(key);
        value.iter().for_each(|part| pending.extend_from_slice(part));
        Ok(ended)
    }

    /// Ends the current block and returns it, unless it is empty. Writes all blocks, and frees the buffers, which can
    /// be large.
    pub(super) fn flush(&mut self) -> io::Result<Option<Block>> {
        let ended = self.end_block();
        let unwritten = std::mem::take(&mut self.buffers).unwritten;
        let ended = ended?;
        write_before(&*self.file, &unwritten, self.len)?;
        Ok(ended)
    }

    /// After an error, records are lost, so the file must be opened again.
    fn end_block(&mut self) -> io::Result<Option<Block>> {
        if self.buffers.pending.is_empty() {
            return Ok(None);
        }
        let offset = self.len;
        let Buffers { pending, encoder, unwritten, .. } = &mut self.buffers;
        let mut plain = std::mem::take(pending);
        let stored = encoder.encode(offset, &mut plain, self.compresses)?;
        let stored_bytes = u32::try_from(stored.len()).map_err(io::Error::other)?;
        let is_compressed = block::is_compressed(stored);
        self.len += u64::from(stored_bytes);
        self.appended += u64::from(stored_bytes);
        let ends_step = self.len - self.synced >= self.steps.write_bytes(self.appended);
        if stored.len() >= WRITE_BYTES / 2 {
            // A copy would take longer than the second system call.
            write_before(&*self.file, unwritten, offset)?;
            unwritten.clear();
            write_before(&*self.file, stored, self.len)?;
        } else {
            unwritten.extend_from_slice(stored);
        }
        if ends_step || unwritten.len() >= WRITE_BYTES {
            write_before(&*self.file, unwritten, self.len)?;
            unwritten.clear();
        }
        if ends_step {
            self.end_step()?;
            self.choose_block_bytes();
        }
        let content = self.buffers.keep(plain);
        Ok(Some(Block { offset, stored_bytes, is_compressed, content }))
    }

    /// Begins to sync the written blocks, or syncs them.
    fn end_step(&mut self) -> io::Result<()> {
        if self.syncs_in_background {
            self.syncing.wait()?;
            failpoint::reach(Operation::Sync)?;
            let file = Arc::clone(&self.file);
            let thread = thread::Builder::new().name("kvorum-sync".to_owned());
            if let Ok(thread) = thread.spawn(move || file.sync_data()) {
                (self.syncing.0, self.synced) = (Some(thread), self.len);
                return Ok(());
            }
        }
        self.sync()
    }

    /// Makes the written blocks durable.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        // The kernel reports an error to only one of the syncs.
        self.syncing.wait()?;
        failpoint::reach(Operation::Sync)?;
        self.steps.sync(|| self.file.sync_data())?;
        self.synced = self.len;
        Ok(())
    }

    /// Checks the blocks that begin in this range, without decompressing them. Returns the offset of the next block, or
    /// that of a damaged one with its error.
    pub(super) fn verify(&self, range: Range<u64>) -> Result<u64, (u64, io::Error)> {
        let mut cursor = Cursor::new(self, range.start);
        while let at = cursor.offset()
            && at < range.end
        {
            let stored = cursor.next_stored().map_err(|error| (at, error))?;
            block::payload(at, &stored).ok_or_else(|| (at, self.invalid_block(at)))?;
        }
        Ok(cursor.offset())
    }

    fn invalid_block(&self, offset: u64) -> io::Error {
        damaged(self.kind.name, format_args!("invalid block at byte {offset}"))
    }

    /// Visits all records in the order of the file. There must be `count`.
    pub(super) fn scan(
        &self,
        count: u64,
        visit: &mut VisitRecord<'_>,
    ) -> io::Result<ControlFlow<()>> {
        let mut cursor = Cursor::new(self, FILE_HEADER_BYTES);
        let mut seen = 0;
        while let at = cursor.offset()
            && at < self.len
        {
            let block = Block::decode(at, &cursor.next_stored()?);
            let block = block.ok_or_else(|| self.invalid_block(at))?;
            let mut end = 0;
            for (key, value) in block.records() {
                (seen, end) = (seen + 1, value.end);
                if visit(key, &block, value)?.is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            if end != block.content.len() {
                return Err(damaged(
                    self.kind.name,
                    format_args!("invalid record in block at byte {at}"),
                ));
            }
        }
        if seen != count {
            return Err(damaged(
                self.kind.name,
                format_args!("found {seen} records instead of {count}"),
            ));
        }
        Ok(ControlFlow::Continue(()))
    }
}

/// Writes blocks that end at the offset `end`, if there are any.
fn write_before(file: &dyn DataFile, blocks: &[u8], end: u64) -> io::Result<()> {
    if blocks.is_empty() {
        return Ok(());
    }
    failpoint::reach(Operation::Write)?;
    file.write_all_at(blocks, end - blocks.len() as u64)
}

impl Block {
    /// Checks and decompresses the block that was read at `offset`; `None` if it is damaged.
    fn decode(offset: u64, stored: &Bytes) -> Option<Block> {
        let stored_bytes = stored.len().try_into().ok()?;
        let content = block::decode(offset, stored)?;
        Some(Block { offset, stored_bytes, is_compressed: block::is_compressed(stored), content })
    }

    /// The offset of the next block.
    pub(super) fn end(&self) -> u64 {
        self.offset + u64::from(self.stored_bytes)
    }

    /// The key of each record, and where its value is in the content. Ends at an invalid record.
    pub(super) fn records(&self) -> impl Iterator<Item = (&[u8], Range<usize>)> {
        let mut rest = &self.content[..];
        std::iter::from_fn(move || {
            let (key_len, after) = rest.split_first_chunk()?;
            let (value_len, after) = after.split_first_chunk()?;
            let (key, after) = after.split_at_checked(u16::from_le_bytes(*key_len).into())?;
            rest = after.get(usize::try_from(u32::from_le_bytes(*value_len)).ok()?..)?;
            Some((key, self.content.len() - after.len()..self.content.len() - rest.len()))
        })
    }

    /// Where this part of the content is in the file; `None` if a location cannot express that.
    pub(super) fn locate(&self, part: Range<usize>) -> Option<Location> {
        let bytes = self.content.get(part.clone())?;
        Some(if self.is_compressed {
            Location::compressed(self.offset, self.stored_bytes, part.start.try_into().ok()?, bytes)
        } else {
            Location::plain(self.offset + (block::HEADER_BYTES + part.start) as u64, bytes)
        })
    }

    /// The space that compression saves.
    pub(super) fn saved_bytes(&self) -> u64 {
        ((block::HEADER_BYTES + self.content.len()) as u64).saturating_sub(self.stored_bytes.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIND: Kind = Kind { name: "file", has_single_reads: true };

    /// The number of records of 1,000 bytes in the next block.
    fn records_in_next_block(file: &mut RecordFile) -> usize {
        file.begin_append().unwrap();
        let block = (0..100).find_map(|_| file.push(b"key", &[&[7; 1000]]).unwrap());
        file.flush().unwrap();
        block.unwrap().records().count()
    }

    #[test]
    fn blocks_are_large_if_the_file_is_large_for_its_disk() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = RecordFile::create(directory.path(), KIND, true).unwrap();
        assert_eq!(records_in_next_block(&mut file), 4);
        // The file gets a hole, which takes no space.
        file.len = DiskSpace::of(directory.path()).unwrap().free_bytes / 2;
        assert_eq!(records_in_next_block(&mut file), 32);
    }

    #[test]
    fn an_append_reuses_the_memory_of_its_blocks_and_then_frees_it() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = RecordFile::create(directory.path(), KIND, true).unwrap();
        let large = vec![7; 1 << 20];
        file.push(b"a", &[&large]).unwrap();
        let first = file.push(b"b", &[&large]).unwrap().unwrap();
        drop(first);
        let second = file.push(b"c", &[b"small"]).unwrap().unwrap();
        assert!(file.buffers.pending.capacity() > large.len());
        assert!(second.content.ends_with(&large));
        let third = file.flush().unwrap().unwrap();
        assert!(second.content.is_unique() && third.content.is_unique());
    }
}
