//! A counter on disk that only grows: the number of synced writes.
//!
//! If part of its file is damaged, sled may treat the data after it as incomplete writes from a
//! crash, and silently open an older state. This counter is in a separate file and shows how old
//! the state can be at most.
//!
//! ```text
//! offset 0      number u64 | checksum u32      written alternately, so that an
//! offset 4096   number u64 | checksum u32      interrupted write damages only one
//! ```

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::failpoint::{self, Operation};
use crate::os::files;

const SLOT_OFFSETS: [u64; 2] = [0, 4096];
const SLOT_BYTES: usize = 12;

/// The open file.
#[derive(Debug)]
pub(super) struct SyncCount {
    file: File,
    number: u64,
    next_offset: u64,
}

impl SyncCount {
    /// Creates the file with number 0, which is durable only after [`SyncCount::advance`]. The caller
    /// syncs the directory.
    pub(super) fn create(path: &Path) -> io::Result<SyncCount> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(true).open(path)?;
        let [first, second] = SLOT_OFFSETS;
        file.write_all_at(&slot(0), first)?;
        Ok(SyncCount { file, number: 0, next_offset: second })
    }

    /// Opens the file; `None` if it does not exist. If no slot is valid, the number is `u64::MAX`,
    /// which is greater than the write count of any state.
    pub(super) fn open(path: &Path) -> io::Result<Option<SyncCount>> {
        let opened = OpenOptions::new().read(true).write(true).open(path);
        let Some(file) = files::if_there(opened)? else { return Ok(None) };
        let [first, second] = SLOT_OFFSETS;
        let sync_count = match (read_slot(&file, first)?, read_slot(&file, second)?) {
            (Some(old), Some(new)) if old < new => {
                SyncCount { file, number: new, next_offset: first }
            }
            (Some(number), _) => SyncCount { file, number, next_offset: second },
            (None, Some(number)) => SyncCount { file, number, next_offset: first },
            (None, None) => SyncCount { file, number: u64::MAX, next_offset: first },
        };
        Ok(Some(sync_count))
    }

    /// The current number.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Sets the number and syncs it.
    pub(super) fn advance(&mut self, number: u64) -> io::Result<()> {
        self.file.write_all_at(&slot(number), self.next_offset)?;
        failpoint::reach(Operation::Sync)?;
        self.file.sync_data()?;
        let [first, second] = SLOT_OFFSETS;
        self.next_offset = if self.next_offset == first { second } else { first };
        self.number = number;
        Ok(())
    }
}

fn slot(number: u64) -> Vec<u8> {
    let mut slot = Vec::with_capacity(SLOT_BYTES);
    slot.extend_from_slice(&number.to_le_bytes());
    slot.extend_from_slice(&crc32c::crc32c(&number.to_le_bytes()).to_le_bytes());
    slot
}

fn read_slot(file: &File, offset: u64) -> io::Result<Option<u64>> {
    let mut slot = [0; SLOT_BYTES];
    match file.read_exact_at(&mut slot, offset) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    }
    let Some((number, checksum)) = slot.split_first_chunk::<8>() else { return Ok(None) };
    let intact = checksum == crc32c::crc32c(number).to_le_bytes();
    Ok(intact.then(|| u64::from_le_bytes(*number)))
}
