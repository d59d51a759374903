//! Lets a restored member start after it was copied over an earlier one.
//!
//! Scripts do that if the data directory is a volume. The copy replaces only files of the same name, and the
//! others would be taken for parts of the restored member. So a restore lists its files in `member/restored`, and
//! the first start removes those of the earlier member, and then the list.
//!
//! Invariant: nothing is removed unless all listed files are as the restore wrote them. So a list has no effect
//! after an incomplete copy, or after an earlier version has run the member and ignored the list.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use crate::log::Log;
use crate::os::files;
use crate::peer::{directories, proofs};
use crate::runtime::stop_file::StopFile;
use crate::storage::DiskGenerations;

/// The name of the file, in the member directory, that lists the restored files.
pub(super) const LIST: &str = "restored";
/// The checksum of a file covers this many bytes. They include the first record that a member appends to its log.
const CHECKED_BYTES: u64 = 64 * 1024;

/// Writes and syncs the list of files of a member that was just restored.
pub(super) fn write_list(member_dir: &Path, log_dir: &Path) -> io::Result<()> {
    let lines = describe(member_dir, log_dir)?.into_iter().map(|(_, line)| line).collect();
    let mut file = files::create(&member_dir.join(LIST))?;
    file.write_all(encode(&lines).as_bytes())?;
    file.sync_all()
}

/// Encodes the list. The last line is a checksum, so that a list without some of its lines matches no directory.
fn encode(lines: &BTreeSet<String>) -> String {
    let text: String = lines.iter().flat_map(|line| [line, "\n"]).collect();
    format!("{text}{:08x}\n", crc32c::crc32c(text.as_bytes()))
}

/// The files of the current checkpoint and the segments of the log, each with its line for the list.
/// A line has the file's name, its size, and a checksum of its beginning.
fn describe(member_dir: &Path, log_dir: &Path) -> io::Result<Vec<(PathBuf, String)>> {
    let mut paths = Log::segment_paths(log_dir).map_err(io::Error::other)?;
    if let Some(checkpoint) = DiskGenerations::named(member_dir) {
        paths.extend(files::entries(&checkpoint)?.into_iter().filter(|path| path.is_file()));
    }
    let with_line = |path: PathBuf| {
        let file = File::open(&path)?;
        let mut beginning = Vec::new();
        let size = file.metadata()?.len();
        file.take(CHECKED_BYTES).read_to_end(&mut beginning)?;
        let name = path.file_name().unwrap_or_default().display();
        let line = format!("{name} {size} {:08x}", crc32c::crc32c(&beginning));
        Ok((path, line))
    };
    paths.into_iter().map(with_line).collect()
}

pub(super) fn has_list(member_dir: &Path) -> bool {
    member_dir.join(LIST).exists()
}

/// Durably removes what is left of an earlier member. Its other checkpoints are removed as unused later.
pub(super) fn remove(member_dir: &Path, log_dir: &Path) -> io::Result<()> {
    let list = fs::read(member_dir.join(LIST))?;
    let left = stale_files(member_dir, log_dir, &String::from_utf8_lossy(&list))?;
    for path in &left {
        fs::remove_file(path)?;
        files::sync_parent(path)?;
    }
    if !left.is_empty() {
        tracing::info!(
            ?left,
            "a restored member was copied over an earlier one; removed the earlier files"
        );
    }
    Ok(())
}

/// The files of the earlier member. `list` is the content of the list file. The result is empty unless all listed files
/// are present and unchanged.
fn stale_files(member_dir: &Path, log_dir: &Path, list: &str) -> io::Result<Vec<PathBuf>> {
    let mut matching_lines = BTreeSet::new();
    let mut stale = Vec::new();
    for (path, line) in describe(member_dir, log_dir)? {
        if list.lines().any(|listed| listed == line) {
            matching_lines.insert(line);
        } else {
            stale.push(path);
        }
    }
    // The matching lines reproduce the list only if no listed file is missing or changed.
    if matching_lines.is_empty() || encode(&matching_lines) != list {
        return Ok(Vec::new());
    }
    // A restore writes none of the following files, so they belong to the earlier member.
    stale.extend([directories::FILE_NAME, proofs::FILE_NAME].map(|name| member_dir.join(name)));
    stale.extend(StopFile::ALL.map(|stop| stop.path(member_dir)));
    stale.retain(|path| path.exists());
    Ok(stale)
}

/// Removes the list after the member was opened.
pub(super) fn remove_restored_file_list(member_dir: &Path) -> io::Result<()> {
    files::if_there(fs::remove_file(member_dir.join(LIST))).map(drop)
}
