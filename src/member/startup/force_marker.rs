//! The file `member/forced`, which exists if the last start of the member had `--force-new-cluster`.
//!
//! It tells a flag that was left in a unit file from one that an operator has just added (`decision`). A copy of the
//! directory has the file too, so the file lists the peer URLs that this start has advertised, one on each line.

use std::fs;
use std::io;
use std::path::Path;

use super::error::OpenError;
use super::recover::DataLocation;
use crate::os::atomic_file::{self, PRIVATE, Syncs};
use crate::os::files;

const FILE_NAME: &str = "forced";

/// The peer URLs of the last start, if that had the flag. Blocks.
///
/// # Errors
/// [`OpenError::Directory`].
pub fn read(location: &DataLocation) -> Result<Option<Vec<String>>, OpenError> {
    let Some(member_dir) = location.member_dir() else { return Ok(None) };
    let read = files::if_there(fs::read(member_dir.join(FILE_NAME)));
    let Some(bytes) = read.map_err(|error| failed(&member_dir, error))? else { return Ok(None) };
    Ok(Some(String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect()))
}

/// Durably records the peer URLs of a start with the flag, or with `None` a start without it. Blocks.
///
/// # Errors
/// [`OpenError::Directory`].
pub fn write(location: &DataLocation, urls: Option<Vec<String>>) -> Result<(), OpenError> {
    let Some(member_dir) = location.member_dir() else { return Ok(()) };
    if read(location)? == urls {
        return Ok(());
    }
    let path = member_dir.join(FILE_NAME);
    let written = match urls {
        Some(urls) => {
            let (temporary, text) = (path.with_extension("new"), urls.join("\n"));
            atomic_file::write(&temporary, &path, text.as_bytes(), PRIVATE, Syncs::ContentAndName)
        }
        None => fs::remove_file(&path).and_then(|()| files::sync_directory(&member_dir)),
    };
    written.map_err(|error| failed(&member_dir, error))
}

fn failed(member_dir: &Path, error: io::Error) -> OpenError {
    OpenError::Directory { path: member_dir.to_owned(), flag: "data-dir", error }
}
