//! Saves the data of a member that has lost files. Its raft, log and apply threads have ended.
//!
//! If only segments of the log were removed, they are still open, and are written again. The member then
//! starts as usual, with its votes. In all other cases the state is written to a snapshot file. Nothing
//! is overwritten, and no directory is created: an operator may have removed or replaced it on purpose.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use super::check::{Files, Loss};
use crate::error::advice::re_add;
use crate::log::OpenSegment;
use crate::runtime::shared::MemberHandles;
use crate::snapshot::save::Save;

/// Prefix of a snapshot file's name. The member ID and `INFIX` follow.
const PREFIX: &str = "kvorum-";
const INFIX: &str = "-revision-";

/// A snapshot file that a member has saved in this directory, if there is one.
pub(crate) fn saved_in(dir: &Path) -> Option<PathBuf> {
    crate::os::files::entries(dir).ok()?.into_iter().find(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with(PREFIX) && name.contains(INFIX) && name.ends_with(".db")
    })
}

/// Restores the removed log segments, or else writes a snapshot file. Returns a message for the operator with the
/// result and the next step. Blocks.
pub(super) fn save(files: &Files, losses: &[Loss], shared: &MemberHandles) -> String {
    let segments = files.segments.lock().clone();
    let is_removed = |segment: &&OpenSegment| losses.contains(&Loss::Removed(segment.path.clone()));
    let mut removed = segments.iter().filter(is_removed);
    let only_segments_removed = removed.clone().count() == losses.len();
    if only_segments_removed && removed.try_for_each(OpenSegment::put_back).is_ok() {
        return "Removed segments were written again from the open files, and no acknowledged write is \
                lost: start the member again"
            .to_owned();
    }
    // This is the advice to remove the member from its cluster and add it again.
    let re_add = re_add(shared.identity.member_id);
    match save_anywhere(files, shared) {
        Ok(path) => format!(
            "All writes that this member has acknowledged are in the snapshot file {0}. If other \
             members are intact, {re_add}. Otherwise restore that file (`{1}`); of several \
             members' files, take the highest revision",
            path.display(),
            crate::error::advice::restore_command(&path)
        ),
        Err(error) => format!(
            "No snapshot file could be saved: {error}. Start the member again. If it fails to start and \
             other members are intact, {re_add}. Otherwise save what is left with `kvorum \
             snapshot rescue`"
        ),
    }
}

/// Tries to write the snapshot file to the data directory, its parent, the log directory and the temporary
/// directory, until one write succeeds. Returns the first error if all fail.
fn save_anywhere(files: &Files, shared: &MemberHandles) -> io::Result<PathBuf> {
    let revision = shared.state.blocking_read().store().revision();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let name = format!("{PREFIX}{:x}{INFIX}{revision}-at-{now}.db", shared.identity.member_id);
    let member_dir = std::path::absolute(&files.member_dir)?;
    // The data directory, and the one above it.
    let dirs = member_dir.ancestors().skip(1).take(2).map(Path::to_owned);
    let candidates = dirs.chain(files.log_dir()).chain([std::env::temp_dir()]);
    let mut first_error = None;
    for dir in candidates.filter(|dir| dir.is_dir()) {
        let path = dir.join(&name);
        // The closure could replace records, and leaves them unchanged here.
        match Save::new(&shared.state, &shared.pins).write_file(&path, |record| record) {
            Ok(()) => return Ok(path),
            Err(error) => {
                first_error.get_or_insert(error);
            }
        }
    }
    Err(first_error.unwrap_or_else(|| io::ErrorKind::NotFound.into()))
}
