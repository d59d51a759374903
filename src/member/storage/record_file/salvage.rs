//! Reads the intact blocks of a record file that may be damaged. Changes nothing.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use super::{Block, FILE_HEADER_BYTES};
use crate::values::block;

/// The search for the next block reads this many bytes at once: a sector, which may be unreadable.
const SEARCH_BYTES: u64 = 4096;
/// The bytes of a block that [`may_be_block`] looks at.
const START_BYTES: usize = 16;
/// How every content begins: with the length of a revision, which is the key of a record.
const CONTENT_START: [u8; 2] = [16, 0];

/// The intact blocks of a file, each with whether something is lost before it.
pub(in crate::storage) fn blocks(file: &File) -> impl Iterator<Item = (Block, bool)> {
    let len = file.metadata().map_or(0, |metadata| metadata.len());
    let mut at = FILE_HEADER_BYTES;
    std::iter::from_fn(move || {
        let block = block_at(file, at, len).or_else(|| search(file, at, len))?;
        let follows_gap = block.offset != at;
        at = block.end();
        Some((block, follows_gap))
    })
}

fn block_at(file: &File, offset: u64, len: u64) -> Option<Block> {
    Block::decode(offset, &block::read(file, offset, len).ok()??)
}

/// The first intact block after `from`. A checksum covers the offset of its block, so a copy of a block
/// in a value is not found.
fn search(file: &File, from: u64, len: u64) -> Option<Block> {
    (from + 1..len).step_by(SEARCH_BYTES as usize).find_map(|start| {
        let mut bytes = vec![0; SEARCH_BYTES as usize + START_BYTES];
        let read = file.read_at(&mut bytes, start).ok()?;
        let starts = (start..).zip(bytes.get(..read)?.windows(START_BYTES));
        let mut starts = starts.filter(|(_, bytes)| may_be_block(bytes));
        starts.find_map(|(offset, _)| block_at(file, offset, len))
    })
}

/// Whether the content begins where it does in a plain block, or in a compressed one: after its length,
/// and LZ4's token of one or two bytes.
fn may_be_block(bytes: &[u8]) -> bool {
    let payload = bytes.get(block::HEADER_BYTES..).unwrap_or_default();
    [0, 5, 6]
        .iter()
        .any(|at| payload.get(*at..).is_some_and(|rest| rest.starts_with(&CONTENT_START)))
}
