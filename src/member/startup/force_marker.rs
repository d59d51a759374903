//! The empty file `member/forced`, which exists if the last start of the member had `--force-new-cluster`.
//!
//! It tells a flag that was left in a unit file from one that an operator has just added (`decision`).

use std::io;
use std::path::Path;

use super::error::OpenError;
use super::recover::DataLocation;
use crate::os::files;

const FILE_NAME: &str = "forced";

/// Whether the last start had the flag. Blocks.
///
/// # Errors
/// [`OpenError::Directory`].
pub fn exists(location: &DataLocation) -> Result<bool, OpenError> {
    let Some(member_dir) = location.member_dir() else { return Ok(false) };
    member_dir.join(FILE_NAME).try_exists().map_err(|error| failed(&member_dir, error))
}

/// Durably records whether this start has the flag. Blocks.
///
/// # Errors
/// [`OpenError::Directory`].
pub fn set(location: &DataLocation, is_forced: bool) -> Result<(), OpenError> {
    let Some(member_dir) = location.member_dir() else { return Ok(()) };
    if exists(location)? == is_forced {
        return Ok(());
    }
    let path = member_dir.join(FILE_NAME);
    let changed =
        if is_forced { files::create(&path).map(drop) } else { std::fs::remove_file(&path) };
    changed
        .and_then(|()| files::sync_directory(&member_dir))
        .map_err(|error| failed(&member_dir, error))
}

fn failed(member_dir: &Path, error: io::Error) -> OpenError {
    OpenError::Directory { path: member_dir.to_owned(), flag: "data-dir", error }
}
