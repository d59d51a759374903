//! Decides when an output continues in a new log file. This is no job for a library, because scripts depend on etcd's file
//! names.
//!
//! Log files are rotated in two ways:
//!
//! * Another program, such as logrotate, moves or removes the file. This is noticed before the next
//!   line, which goes to a new file of the old name. So logrotate needs neither `copytruncate` nor
//!   a signal.
//! * With `--enable-log-rotation`, a file that is full is moved here ([`backups`](super::backups)).
//!
//! If the new file cannot be opened, no line is lost: the log continues in the old one.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use kvorum::config::LogRotation;

use super::backups::Backups;

/// The mode of a new log file that will be rotated, as in etcd.
const ROTATED_MODE: u32 = 0o600;
/// The mode of any other new log file, before the umask.
const MODE: u32 = 0o666;

/// The place of a log file, where the next one will be.
pub(super) struct Place {
    path: PathBuf,
    rotation: Option<Rotation>,
    /// The last attempt to open a new file failed, which was logged.
    has_failed: bool,
}

struct Rotation {
    max_bytes: u64,
    backups: Backups,
    /// Wakes the thread that removes and compresses old files.
    rotated: SyncSender<()>,
}

/// Opens a log file. The place is `None` for a pipe or a device, which is never replaced.
pub(super) fn open(
    path: &Path,
    rotation: Option<LogRotation>,
) -> io::Result<(File, Option<Place>)> {
    if let (Some(_), Some(directory)) = (rotation, path.parent()) {
        fs::create_dir_all(directory)?;
    }
    let file = open_or_create(path, if rotation.is_some() { ROTATED_MODE } else { MODE })?;
    if !file.metadata()?.is_file() {
        return Ok((file, None));
    }
    let rotation = rotation.map(|settings| Rotation::start(path, settings)).transpose()?;
    Ok((file, Some(Place { path: path.to_owned(), rotation, has_failed: false })))
}

impl Place {
    /// Returns the file for the next line, of this length, if it is not the current one.
    pub(super) fn successor(&mut self, current: &File, line_bytes: usize) -> Option<File> {
        match self.try_successor(current, line_bytes) {
            Ok(successor) => {
                self.has_failed = false;
                successor
            }
            Err(error) => {
                // This line is an item of the queue like any other, and comes back here later.
                if !std::mem::replace(&mut self.has_failed, true) {
                    tracing::warn!(path = %self.path.display(), %error, "cannot begin a new log file; the log continues in the old one: let the server's user create files in the directory");
                }
                None
            }
        }
    }

    fn try_successor(&self, current: &File, line_bytes: usize) -> io::Result<Option<File>> {
        let old = current.metadata()?;
        let is_in_place = match self.path.metadata() {
            Ok(found) => (found.dev(), found.ino()) == (old.dev(), old.ino()),
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            Err(error) => return Err(error),
        };
        if is_in_place {
            let Some(rotation) = &self.rotation else { return Ok(None) };
            let is_full = old.len().saturating_add(line_bytes as u64) > rotation.max_bytes;
            // A line that is larger than a file has one of its own.
            if !is_full || old.len() == 0 {
                return Ok(None);
            }
            fs::rename(&self.path, rotation.backups.next())?;
            // If the thread has yet to begin, it will see this file, too.
            let _ = rotation.rotated.try_send(());
        }
        open_like(&self.path, &old).map(Some)
    }
}

impl Rotation {
    fn start(path: &Path, settings: LogRotation) -> io::Result<Rotation> {
        let backups = Backups::new(path, settings);
        let (rotated, wake_ups) = sync_channel(1);
        let old_files = backups.clone();
        thread::Builder::new().name("log-backups".to_owned()).spawn(move || {
            for () in wake_ups {
                if let Err(error) = old_files.tidy() {
                    tracing::warn!(%error, "cannot remove or compress all old log files; check their directory and the disk space");
                }
            }
        })?;
        // The last run may have ended before its old files were compressed.
        let _ = rotated.try_send(());
        Ok(Rotation { max_bytes: settings.max_bytes, backups, rotated })
    }
}

/// Creates a file with the mode and owner of the old one. If another program has created the file,
/// opens it.
fn open_like(path: &Path, old: &Metadata) -> io::Result<File> {
    let created = OpenOptions::new().create_new(true).append(true).mode(old.mode()).open(path);
    match created {
        Ok(file) => {
            // Only root may do this, and otherwise the server's user is the right owner.
            let _ = fchown(&file, Some(old.uid()), Some(old.gid()));
            Ok(file)
        }
        Err(error) if error.kind() == ErrorKind::AlreadyExists => open_or_create(path, MODE),
        Err(error) => Err(error),
    }
}

fn open_or_create(path: &Path, mode: u32) -> io::Result<File> {
    let is_fifo = path.metadata().is_ok_and(|metadata| metadata.file_type().is_fifo());
    if is_fifo {
        // Opening a FIFO for writing only would block until a reader opens it.
        let opened = OpenOptions::new().read(true).write(true).open(path);
        if !matches!(&opened, Err(error) if error.kind() == ErrorKind::PermissionDenied) {
            return opened;
        }
    }
    OpenOptions::new().create(true).append(true).mode(mode).open(path)
}
