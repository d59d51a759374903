//! Reads consecutive blocks of a record file, many with one system call.

use std::io;

use bytes::Bytes;

use super::RecordFile;
use crate::values::block;

/// The usual size of a read.
const READ_BYTES: u64 = 128 << 10;

/// A position at the beginning of a block.
pub(super) struct Cursor<'a> {
    file: &'a RecordFile,
    offset: u64,
    /// The bytes at `offset` that were read already.
    ahead: Bytes,
}

impl Cursor<'_> {
    pub(super) fn new(file: &RecordFile, offset: u64) -> Cursor<'_> {
        Cursor { file, offset, ahead: Bytes::new() }
    }

    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the next block as it is stored, without checking it. It can be a slice of a larger buffer.
    pub(super) fn next_stored(&mut self) -> io::Result<Bytes> {
        self.read_ahead(block::HEADER_BYTES)?;
        let start = self.ahead.first_chunk().ok_or_else(|| self.file.invalid_block(self.offset))?;
        let (len, _) = block::measure(*start);
        self.read_ahead(len as usize)?;
        self.offset += u64::from(len);
        Ok(self.ahead.split_to(len as usize))
    }

    /// Reads until `ahead` has at least `len` bytes.
    fn read_ahead(&mut self, len: usize) -> io::Result<()> {
        if self.ahead.len() >= len {
            return Ok(());
        }
        // This check also limits the memory for a damaged length to the size of the file.
        let left = self.file.len.saturating_sub(self.offset);
        if len as u64 > left {
            return Err(self.file.invalid_block(self.offset));
        }
        let mut buffer = vec![0; len.max(left.min(READ_BYTES) as usize)];
        let (known, rest) = buffer.split_at_mut(self.ahead.len());
        known.copy_from_slice(&self.ahead);
        self.file.file.read_exact_at(rest, self.offset + known.len() as u64)?;
        self.ahead = buffer.into();
        Ok(())
    }
}
