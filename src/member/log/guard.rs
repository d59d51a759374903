//! Protects a kvorum log from an etcd that is started on its directory by mistake.
//!
//! ```text
//! etcd finds no *.wal in its log directory    ─▶ new member: replaces the directory
//! etcd finds one                              ─▶ reads only files named like its own: there are
//!                                                none, so it exits with "wal: file not found"
//! ```
//!
//! So the directory contains a file that ends in `.wal`, but is not named like etcd's files. Its
//! text explains what the directory is. This works for etcd 3.5, 3.6 and 3.7. Before etcd looks at
//! its log, it creates an empty `member/snap/db` if there is none, and does not remove it.
//!
//! The file is not part of the log. kvorum never needs it, and the log works without it.

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use crate::os::files;

/// The name of the file. etcd looks for the suffix `.wal`.
pub(super) const GUARD: &str = "kvorum.wal";
/// The prefix and suffix of the text, which are the same in every version. A file with both is complete.
const TEXT_PREFIX_AND_SUFFIX: (&[u8], &[u8]) = (b"This directory holds the raft log of", b".\n");
/// The content of the file.
const TEXT: &str = "This directory holds the raft log of a kvorum member, or is reserved for it.\n\
     It does not belong to etcd. An etcd that is started here exits because of this file.\n\
     Without this file, etcd would delete the directory and all acknowledged data in it.\n";

/// Writes the file, and creates the directory if necessary. Logs a warning on failure.
pub(super) fn write(dir: &Path) {
    if let Err(error) = try_write(dir) {
        let dir = dir.display();
        tracing::warn!(
            %error,
            %dir,
            "cannot write {GUARD}: an etcd started on this directory by mistake would delete it"
        );
    }
}

/// Writes the file unless a complete one exists, whose wording may be that of another version.
fn try_write(dir: &Path) -> io::Result<()> {
    let path = dir.join(GUARD);
    // An incomplete file, left by a full disk, also protects the directory, but is rewritten to
    // complete its text.
    let (start, end) = TEXT_PREFIX_AND_SUFFIX;
    if fs::read(&path).is_ok_and(|text| text.starts_with(start) && text.ends_with(end)) {
        return Ok(());
    }
    files::create_directory(dir)?;
    files::create(&path)?.write_all(TEXT.as_bytes())
}
