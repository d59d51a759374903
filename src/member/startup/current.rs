//! Repairs a damaged or missing `CURRENT` if the checkpoint is intact and the member has no peers.
//!
//! | checkpoints                                      | result                              |
//! |--------------------------------------------------|-------------------------------------|
//! | one, intact, and the log continues from it       | `CURRENT` names it again            |
//! | several intact ones, or intact and damaged ones  | error: the operator must choose one |
//!
//! Checkpoints that were never completed have no head and do not count.
//!
//! If the operator must choose, the error suggests the newest checkpoint that the log continues
//! from. A member with peers gets a new checkpoint from them instead ([`super::repair`]).
//!
//! `CURRENT` is the file that names the checkpoint in use. A checkpoint's *head* is the record with its applied index
//! and the member's IDs.
//!
//! # Why this is safe
//!
//! `CURRENT` only saves startup the search for the right checkpoint. It has no information that the
//! log lacks: every acknowledged entry is in the log, until a durable checkpoint includes its
//! effect. Let *A* be the applied index in the head of a checkpoint.
//!
//! - **A checkpoint with a head is complete.** A new checkpoint gets its head in the last batch,
//!   after all other data. An existing checkpoint is updated in this order: first the new key
//!   versions, then one batch with the new head and all other changes. Key versions that are newer
//!   than the head are deleted when the checkpoint is read. Checksums, the number of records in
//!   each table and the number of synced batches are checked here in the same way as in recovery.
//!   So the checkpoint has exactly the state as of *A*. One that was never completed has no head
//!   and was never current.
//! - **All checkpoints belong to the same history.** The checkpoint and the log have the same
//!   member ID and cluster ID. The checkpoint's last entry *(A, term)* is the start of the log or
//!   one of its entries. By Log Matching, all earlier entries are the same, and a member applies
//!   only committed entries.
//! - **So all of them lead to the same state.** The state follows from the entries 1 … *A* and the
//!   later entries in the log. None is missing, because the log starts at *A* or before. An older
//!   checkpoint only makes the start slower. A checkpoint is not used if it ends before the log
//!   starts, or after the log ends, because then entries are missing.
//!
//! So any of several intact checkpoints would be correct. But a single fault does not leave several
//! intact checkpoints, or an intact one and a damaged one. Startup removes all checkpoints except
//! the current one, so an operator should look at them first.
//!
//! A checkpoint that was installed from another member's snapshot is not used. It may reset the
//! log, which must not happen if the checkpoint was never current.
//!
//! `CURRENT` also has the format version of the data directory, which is lost with the file. The
//! log and the checkpoint have their own format versions, and newer ones are refused.

use std::fs;
use std::path::Path;

use super::directories::MemberDirs;
use super::error::{Lost, OpenError};
use crate::log::{Log, LogError, LogId, REACHES_UNKNOWN};
use crate::pb::kvorumpb::CheckpointHead;
use crate::snapshot::records::{self, RecoverError};
use crate::storage::{DiskGenerations, SledStorage, StorageError};

/// The condition of a checkpoint that `CURRENT` could name.
enum Candidate {
    /// The checkpoint was never completed, so it was never current.
    Unfinished,
    /// The checkpoint belongs to a cluster with several members.
    HasPeers,
    /// The checkpoint is complete and readable.
    Intact(CheckpointHead),
    /// The checkpoint cannot be read.
    Damaged(StorageError),
}

/// Makes a damaged or missing `CURRENT` name the right checkpoint. Returns whether `CURRENT` is
/// repaired; if not, it is unchanged. Blocks on disk operations.
///
/// # Errors
/// [`OpenError::Choose`] if there are several checkpoints and the log continues from at least one; an I/O error.
pub(super) fn repair(dirs: &MemberDirs<'_>) -> Result<bool, OpenError> {
    let mut generations = DiskGenerations::of_damaged(&dirs.member_dir)?;
    let mut intact = Vec::new();
    let mut descriptions = Vec::new();
    for (number, dir) in generations.all()? {
        let name = format!("ckpt-{number}");
        match examine(&dir)? {
            Candidate::Unfinished => {}
            Candidate::HasPeers => return Ok(false),
            Candidate::Intact(head) => {
                descriptions.push(format!("{name} holds entries up to {}", head.applied_index));
                intact.push((number, dir, head));
            }
            Candidate::Damaged(error) => {
                descriptions.push(format!("{name} cannot be read ({error})"))
            }
        }
    }
    if descriptions.len() > 1 {
        // The operator must choose, and the error suggests the newest checkpoint that the log continues from. Another
        // checkpoint could show that a torn last record was acknowledged, so `REACHES_UNKNOWN` prevents its truncation.
        intact.retain(|(_, dir, head)| {
            log_continues_from(dirs, dir, head, REACHES_UNKNOWN).is_ok_and(|continues| continues)
        });
        let furthest = intact.iter().max_by_key(|(.., head)| head.applied_index);
        let Some((number, ..)) = furthest else { return Ok(false) };
        return Err(several_checkpoints_error(dirs, &descriptions, *number));
    }
    let Some((number, dir, head)) = intact.pop() else { return Ok(false) };
    if !log_continues_from(dirs, &dir, &head, head.applied_index)? {
        return Ok(false);
    }
    // This call durably writes the checkpoint's name to `CURRENT`.
    generations.name(number)?;
    tracing::warn!(
        checkpoint = %dir.display(),
        applied_index = head.applied_index,
        "CURRENT was damaged or missing. It now names the only database, which is intact and \
         fits the raft log. Check the disk"
    );
    Ok(true)
}

/// Classifies the checkpoint in `dir`. Damage is a result, not an error.
fn examine(dir: &Path) -> Result<Candidate, OpenError> {
    let failed = |error| StorageError::io(dir, "read", error);
    // Opening an empty directory would create a checkpoint in it.
    if fs::read_dir(dir).map_err(failed)?.next().is_none() {
        return Ok(Candidate::Unfinished);
    }
    // A member with peers is repaired from them. `legible` returns only the head and the members, whereas `read` would
    // load the whole state, and delete the key versions that are newer than the head.
    if records::legible(dir).members.len() > 1 {
        return Ok(Candidate::HasPeers);
    }
    match read(dir) {
        Ok(candidate) => Ok(candidate),
        Err(RecoverError::Storage(error)) if !error.is_damage() => Err(error.into()),
        Err(error @ RecoverError::Later(_)) => Err(error.into()),
        Err(RecoverError::Storage(error)) => Ok(Candidate::Damaged(error)),
        Err(error @ RecoverError::Record { .. }) => {
            let detail = error.to_string();
            Ok(Candidate::Damaged(StorageError::Damaged { dir: dir.to_owned(), detail }))
        }
    }
}

/// Loads the whole checkpoint to verify it, and keeps only its head.
fn read(dir: &Path) -> Result<Candidate, RecoverError> {
    let storage = SledStorage::open(dir)?;
    if !records::has_head(&storage)? {
        return Ok(Candidate::Unfinished);
    }
    Ok(Candidate::Intact(records::recover(&storage)?.head))
}

/// Whether the log continues from the checkpoint in `dir`: its last applied entry is in the log, or is the log's start.
/// Returns `false` if the log is missing or damaged. A log that ends before the index `reaches` counts as damaged.
///
/// A log of another member or history is an error and not `false`, because opening it has relied on this checkpoint to
/// decide whether a torn last record may be truncated.
fn log_continues_from(
    dirs: &MemberDirs<'_>,
    dir: &Path,
    head: &CheckpointHead,
    reaches: u64,
) -> Result<bool, OpenError> {
    // A checkpoint from a peer's snapshot could reset the log, which is unsafe if it was never current.
    if head.installed || !Log::exists(&dirs.log_dir)? {
        return Ok(false);
    }
    let identity = records::identity(head);
    let applied = LogId { index: head.applied_index, term: head.applied_term };
    let log = match Log::open_unread(dirs.log_options(identity, reaches)) {
        Ok((_, log)) => log,
        Err(error @ (LogError::Damaged { .. } | LogError::Missing { .. })) => {
            tracing::warn!(
                %error,
                checkpoint = %dir.display(),
                "cannot repair CURRENT with this database: the raft log is damaged. Check the \
                 disk"
            );
            return Ok(false);
        }
        Err(error) => return Err(error.into()),
    };
    dirs.check_log_matches_checkpoint(&log, dir, identity, applied.index)?;
    if log.term(applied.index) == Some(applied.term) {
        return Ok(true);
    }
    let problem = format!(
        "the database {} and the raft log in {} do not belong together: entry {} differs",
        dir.display(),
        dirs.log_dir.display(),
        applied.index
    );
    Err(OpenError::PutBack { lost: Lost::OwnCheckpoint, problem })
}

/// The error that asks the operator to choose a checkpoint, and suggests the one numbered `furthest`.
fn several_checkpoints_error(
    dirs: &MemberDirs<'_>,
    descriptions: &[String],
    furthest: u64,
) -> OpenError {
    let current = DiskGenerations::current(&dirs.member_dir);
    let problem = format!(
        "{current} is damaged or missing, and there are several databases: {}. Make a copy of {}, then \
         choose the newest one that the raft log continues (`echo ckpt-{furthest} > {current}`) and start \
         again",
        descriptions.join("; "),
        dirs.data_dir.display(),
        current = current.display()
    );
    OpenError::Choose(problem)
}
