//! A counter on disk that only grows: the number of synced writes.
//!
//! If part of its file is damaged, sled may treat the data after it as incomplete writes from a
//! crash, and silently open an older state. This counter is in a separate file and shows how old
//! the state can be at most.
//!
//! ```text
//! offset 0      number u64 | checksum u32 | log end      written alternately, so that an
//! offset 4096   number u64 | checksum u32 | log end      interrupted write damages only one
//! log end       ID u64 | position i64 | checksum u32     only in a checkpoint with envelopes
//! ```

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Buf as _;

use super::failpoint::{self, Operation};
use super::record::CHECKSUM_BYTES;
use crate::os::files;

const SLOT_OFFSETS: [u64; 2] = [0, 4096];
const NUMBER_BYTES: usize = 8;
const LOG_END_BYTES: usize = 16;

/// What was synced last.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Synced {
    /// The number of writes.
    pub(super) writes: u64,
    pub(super) log: Option<LogEnd>,
}

/// What is needed to read sled's file without sled.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogEnd {
    /// The ID in the checkpoint's envelopes.
    pub(super) id: u64,
    /// The position of the last synced byte in sled's log.
    pub(super) position: i64,
}

impl Synced {
    /// Opens the file read-only, and reads it. Returns `None` if that fails.
    pub(super) fn read(path: &Path) -> Option<Synced> {
        Some(SyncCount::of(File::open(path).ok()?).ok()?.synced)
    }

    fn encode(self) -> Vec<u8> {
        let checked = |bytes: &[u8]| [bytes, &crc32c::crc32c(bytes).to_le_bytes()].concat();
        let log = self
            .log
            .map(|log| checked(&[log.id.to_le_bytes(), log.position.to_le_bytes()].concat()));
        [checked(&self.writes.to_le_bytes()), log.unwrap_or_default()].concat()
    }
}

/// The open file.
#[derive(Debug)]
pub(super) struct SyncCount {
    file: File,
    synced: Synced,
    next_offset: u64,
}

impl SyncCount {
    /// Creates the file with number 0, which is durable only after [`SyncCount::advance`]. The caller
    /// syncs the directory.
    pub(super) fn create(path: &Path) -> io::Result<SyncCount> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(true).open(path)?;
        let ([first, second], synced) = (SLOT_OFFSETS, Synced::default());
        file.write_all_at(&synced.encode(), first)?;
        Ok(SyncCount { file, synced, next_offset: second })
    }

    /// Opens the file; `None` if it does not exist. If no slot is valid, the number is `u64::MAX`,
    /// which is greater than the write count of any state.
    pub(super) fn open(path: &Path) -> io::Result<Option<SyncCount>> {
        let opened = OpenOptions::new().read(true).write(true).open(path);
        files::if_there(opened)?.map(SyncCount::of).transpose()
    }

    fn of(file: File) -> io::Result<SyncCount> {
        let [first, second] = SLOT_OFFSETS;
        let (synced, next_offset) = match (read_slot(&file, first)?, read_slot(&file, second)?) {
            (Some(old), Some(new)) if old.writes < new.writes => (new, first),
            (Some(synced), _) => (synced, second),
            (None, Some(synced)) => (synced, first),
            (None, None) => (Synced { writes: u64::MAX, log: None }, first),
        };
        Ok(SyncCount { file, synced, next_offset })
    }

    /// The current number.
    pub(super) fn number(&self) -> u64 {
        self.synced.writes
    }

    /// Sets the content and syncs it.
    pub(super) fn advance(&mut self, synced: Synced) -> io::Result<()> {
        self.file.write_all_at(&synced.encode(), self.next_offset)?;
        failpoint::reach(Operation::Sync)?;
        self.file.sync_data()?;
        let [first, second] = SLOT_OFFSETS;
        self.next_offset = if self.next_offset == first { second } else { first };
        self.synced = synced;
        Ok(())
    }
}

fn read_slot(file: &File, offset: u64) -> io::Result<Option<Synced>> {
    let Some(writes) = read_checked::<NUMBER_BYTES>(file, offset)? else { return Ok(None) };
    let log = read_checked::<LOG_END_BYTES>(file, offset + (NUMBER_BYTES + CHECKSUM_BYTES) as u64)?;
    let log = log.map(|log| {
        let mut log = &log[..];
        LogEnd { id: log.get_u64_le(), position: log.get_i64_le() }
    });
    Ok(Some(Synced { writes: u64::from_le_bytes(writes), log }))
}

/// Reads bytes that their checksum follows. Returns `None` if they are missing or damaged.
fn read_checked<const LEN: usize>(file: &File, offset: u64) -> io::Result<Option<[u8; LEN]>> {
    let mut read = vec![0; LEN + CHECKSUM_BYTES];
    match file.read_exact_at(&mut read, offset) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        result => result?,
    }
    let intact = read.split_first_chunk::<LEN>();
    let intact =
        intact.filter(|(bytes, checksum)| *checksum == crc32c::crc32c(*bytes).to_le_bytes());
    Ok(intact.map(|(bytes, _)| *bytes))
}
