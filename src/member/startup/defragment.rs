//! Rewrites the checkpoint of a stopped member without compacted data: `etcdutl defrag`.
//!
//! The raft log is not opened. The new checkpoint has the state of the old one, and replaces it atomically.
//! So a compaction in the last second before the stop, which only the log has, may not count.

use std::path::Path;
use std::sync::Arc;

use super::claim::Claim;
use super::error::OpenError;
use super::rescue;
use crate::os::files;
use crate::snapshot::records;
use crate::snapshot::state_lock::StateLock;
use crate::state::StateMachine;
use crate::storage::{
    DiskGenerations, Generations as _, Layout, SledLimit, Storage as _, StorageError, Usage,
};

/// Rewrites the checkpoint in `data_dir`, which must hold a stopped kvorum member. Blocks.
///
/// # Errors
/// The directory is in use or damaged, or the disk is full. The old checkpoint stays then.
pub fn defragment(data_dir: &Path) -> Result<(), OpenError> {
    // The claim locks the data directory against starts and restores. `true` enables fsync.
    let claim = Claim::of(data_dir, true);
    let claim = claim.map_err(|error| StorageError::io(data_dir, "lock it", error))?;
    let _claim = claim.ok_or_else(|| OpenError::InUse(data_dir.to_owned()))?;
    let member_dir = data_dir.join("member");
    match rewrite(&member_dir) {
        // Retry if the checkpoint had damage that could be repaired without loss.
        Err(error) if rescue::rewrite(&member_dir, &error, SledLimit::default())? => {
            rewrite(&member_dir)
        }
        rewritten => rewritten,
    }
}

/// Loads the current checkpoint, writes its state to a new one, and switches `CURRENT` to that.
fn rewrite(member_dir: &Path) -> Result<(), OpenError> {
    let (mut generations, old) = DiskGenerations::open(member_dir)?;
    // The member may have been killed after it renamed `CURRENT`. The sync makes that rename durable before `begin`
    // removes the earlier checkpoint, which `CURRENT` could otherwise name again after a power failure.
    let synced = files::sync_directory(member_dir);
    synced.map_err(|error| StorageError::io(member_dir, "sync CURRENT", error))?;
    let restored = records::recover_in_parallel(&old)?;
    // The layout says whether key versions are in sled or in a separate file. Versions in the file stay there, because
    // only a start knows whether the member has the memory to move them into sled.
    let layout = match old.usage() {
        Usage { layout: Layout::File, .. } => Layout::File,
        usage => SledLimit::default().on_disk(Some(member_dir)).layout_after(usage),
    };
    // This flag allows the checkpoint to be ahead of the log, so the new checkpoint must keep it.
    let installed = restored.head.installed;
    let state = Arc::new(StateLock::new(StateMachine::restore(restored)));
    let written = generations
        .begin(layout)
        .and_then(|mut next| records::fill_sorted(next.as_mut(), &state, installed).map(|()| next));
    if written.is_ok() {
        // After an error it is unknown which checkpoint `CURRENT` names on disk, so both stay.
        generations.switch()?;
    }
    // Close both checkpoints, then remove the one that is not current.
    let written = written.map(drop);
    drop((state, old));
    generations.discard();
    Ok(written?)
}
