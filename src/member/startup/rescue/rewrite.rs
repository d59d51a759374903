//! Replaces a checkpoint that sled cannot read, if nothing in it is lost.
//!
//! Much of sled's file is copies and earlier states of records. Damage there loses nothing, and neither does damage
//! in a compacted value. A crash can leave such a file too. The new checkpoint has the state of the old one, and
//! replaces it atomically. The raft log is not opened.
//!
//! Each record has an envelope by which it is found without sled. The rewrite happens only if all records are found.

use std::path::Path;
use std::sync::Arc;

use super::checkpoint::Checkpoint;
use super::replay::{self, lost_key};
use crate::snapshot::records::{self, RecoverError};
use crate::snapshot::state_lock::StateLock;
use crate::startup::error::OpenError;
use crate::storage::{DiskGenerations, SledLimit, StorageError, Table, Tables, counted_bytes};

/// Rewrites the checkpoint if `error` reports damage that has lost no data, and returns whether it did. The old
/// checkpoint is not changed, and stays until the caller has opened the new one. Blocks.
///
/// # Errors
/// An I/O error.
pub(in crate::startup) fn rewrite(
    member_dir: &Path,
    error: &OpenError,
    limit: SledLimit,
) -> Result<bool, StorageError> {
    // A rewrite can help only if sled's files are damaged or unrecognizable, and `CURRENT` names their checkpoint.
    let (OpenError::Storage(cause) | OpenError::Checkpoint(RecoverError::Storage(cause))) = error
    else {
        return Ok(false);
    };
    let (StorageError::Damaged { detail, .. } | StorageError::Foreign { detail, .. }) = cause
    else {
        return Ok(false);
    };
    let Ok((mut generations, dir)) = DiskGenerations::of_current(member_dir) else {
        return Ok(false);
    };
    // The records that are found must be those of the last sync, and no table may lack any.
    let is_complete = |tables: &Tables| {
        tables.is_latest && Table::ALL.iter().all(|table| tables.is_complete(*table))
    };
    let Some(tables) = Tables::search(&dir)?.filter(is_complete) else { return Ok(false) };
    let checkpoint = Checkpoint { dir, tables };
    let Some(head) = checkpoint.head() else { return Ok(false) };
    // `load` puts this random placeholder in place of each value that it cannot read.
    let lost_value = replay::lost_value()
        .map_err(|error| StorageError::io(member_dir, "get random numbers", error))?;
    // This flag allows the checkpoint to be ahead of the log, so the new checkpoint must keep it.
    let installed = head.installed;
    let candidate = checkpoint.load(head, &lost_value)?;
    drop(checkpoint);
    let state = Arc::new(StateLock::new(candidate.state));

    // One pass over the versions that compaction has kept looks for a lost value, and sums their size for the layout.
    // The iterator ends early if it cannot read a version, and then sets its `error`.
    let mut kept = records::snapshot(&state, &Arc::default()).1;
    let mut kept_bytes = 0;
    let lacks_value = kept.any(|(.., kv)| {
        kept_bytes += counted_bytes(1, kv.len() as u64);
        lost_key(&kv, &lost_value).is_some()
    });
    if lacks_value || kept.error.is_some() || !candidate.missing.is_empty() {
        return Ok(false);
    }

    // The layout says whether the versions go into sled or into a separate file. The new checkpoint is filled in a
    // directory beside the old one, and then becomes current.
    let layout = limit.on_disk(Some(member_dir)).layout_for(kept_bytes);
    records::fill_sorted(&mut generations.begin_beside(layout)?, &state, installed)?;
    generations.switch_to_beside()?;
    tracing::warn!(
        error = detail,
        "a part of the database could not be read, so it was rewritten. No data is lost. Check the disk, unless \
         the member had crashed"
    );
    Ok(true)
}
