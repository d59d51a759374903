//! A file that exists while a server is ready, and contains its addresses. Other programs wait for it.
//!
//! It appears complete: it is written under another name and then renamed. The server holds a lock on
//! it, so that another server with the same path leaves it alone until it is ready itself. Symbolic links
//! are followed. Pipes, devices and inherited descriptors such as `/dev/stdout` are written directly.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::fd::{BorrowedFd, RawFd};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::thread;

use kvorum_member::os::atomic_file::{self, Syncs};
use rustix::fs::{FlockOperation, OFlags, flock};
use rustix::io::{Errno, FdFlags, fcntl_getfd};

/// Maximum number of symbolic links that lead to the file, as in Linux.
const LINKS_MAX: usize = 40;

/// The file. Dropping this value removes the file, unless another process has replaced it.
pub(crate) struct ReadyFile {
    /// As the user wrote it.
    path: PathBuf,
    place: Place,
    /// The file that was written. While it is open, it is locked, and no other file gets its inode
    /// number.
    written: Option<File>,
}

/// Where the line is written.
enum Place {
    /// A regular file, which need not exist.
    File(PathBuf),
    /// A named pipe or a device.
    Special(PathBuf),
    /// A descriptor that this process inherited.
    Inherited(File),
}

impl ReadyFile {
    /// Removes the file of an earlier run, and checks that a new one can be written.
    ///
    /// # Errors
    /// The text contains the path and the reason.
    pub(crate) fn prepare(path: &Path) -> Result<ReadyFile, String> {
        let place = find(path).and_then(|place| {
            if let Place::File(path) = &place {
                prepare(path)?;
            }
            Ok(place)
        });
        let place = place.map_err(|error| explain(path, &error))?;
        Ok(ReadyFile { path: path.to_owned(), place, written: None })
    }

    /// The absolute path of the regular file, behind all symbolic links. `None` for a pipe or a device.
    pub(crate) fn path(&self) -> Option<&Path> {
        match &self.place {
            Place::File(path) => Some(path),
            Place::Special(_) | Place::Inherited(_) => None,
        }
    }

    /// Writes a line to the file.
    ///
    /// # Errors
    /// The text contains the path and the reason.
    pub(crate) fn write(&mut self, line: &str) -> Result<(), String> {
        let line = format!("{line}\n");
        let written = match &mut self.place {
            Place::File(path) => replace(path, &line).map(|file| self.written = Some(file)),
            Place::Special(path) => write_special(path, line),
            Place::Inherited(file) => file.write_all(line.as_bytes()),
        };
        written.map_err(|error| explain(&self.path, &error))
    }
}

impl Drop for ReadyFile {
    fn drop(&mut self) {
        let (Some(written), Place::File(path)) = (&self.written, &self.place) else { return };
        let inode = |meta: fs::Metadata| (meta.dev(), meta.ino());
        let ours = written.metadata().map(inode).ok();
        if ours.is_some() && ours == fs::symlink_metadata(path).map(inode).ok() {
            // A file that remains does little harm: it also contains the process ID.
            let _ = fs::remove_file(path);
        }
    }
}

fn explain(path: &Path, error: &io::Error) -> String {
    format!(
        "cannot write {}: {error}; give the path of a file in a directory that exists",
        path.display()
    )
}

/// Follows symbolic links to the place that they mean.
fn find(path: &Path) -> io::Result<Place> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        if let Some(number) = descriptor(&path) {
            return inherited(number).map(Place::Inherited);
        }
        if let Ok(target) = fs::read_link(&path) {
            path.pop();
            path.push(target);
            continue;
        }
        return match fs::symlink_metadata(&path).map(|meta| meta.file_type()) {
            Ok(kind) if kind.is_dir() => {
                Err(io::Error::new(io::ErrorKind::IsADirectory, "it is a directory"))
            }
            Ok(kind) if !kind.is_file() => Ok(Place::Special(path)),
            _ => std::path::absolute(path).map(Place::File),
        };
    }
    Err(io::Error::other("too many symbolic links"))
}

/// The number of the descriptor that a path means, such as `/dev/fd/3`.
fn descriptor(path: &Path) -> Option<RawFd> {
    let number: u32 = path.file_name()?.to_str()?.parse().ok()?;
    let directory = fs::canonicalize(path.parent()?).ok()?;
    // macOS has only the second, and a container can have only the first.
    let is_ours = ["/proc/self/fd", "/dev/fd"]
        .iter()
        .any(|own| fs::canonicalize(own).is_ok_and(|own| own == directory));
    RawFd::try_from(number).ok().filter(|_| is_ours)
}

/// Copies a descriptor that this process inherited. Opening its path instead would write to the
/// beginning of a file to which standard output is redirected.
#[allow(unsafe_code, reason = "the number of an inherited descriptor is all that there is")]
fn inherited(number: RawFd) -> io::Result<File> {
    // SAFETY: it is borrowed for these calls only. If it is not open, they fail.
    let borrowed = unsafe { BorrowedFd::borrow_raw(number) };
    // What this process opened itself is closed on exec.
    let is_inherited = |flags: FdFlags| !flags.contains(FdFlags::CLOEXEC);
    if !fcntl_getfd(borrowed).is_ok_and(is_inherited) {
        return Err(io::Error::new(io::ErrorKind::NotFound, "this descriptor is not open"));
    }
    borrowed.try_clone_to_owned().map(File::from)
}

/// Removes the file of an earlier run, and checks that a new one can be written.
fn prepare(path: &Path) -> io::Result<()> {
    File::create(temporary(path))?;
    fs::remove_file(temporary(path))?;
    let lock = File::open(path).map(|file| flock(&file, FlockOperation::NonBlockingLockShared));
    if matches!(lock, Ok(Err(Errno::WOULDBLOCK))) {
        tracing::warn!(
            path = %path.display(),
            "another server that runs has written this file, and it will be replaced; use a file of \
             its own for each server"
        );
        return Ok(());
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Writes a file that appears complete, and returns it locked.
fn replace(path: &Path, line: &str) -> io::Result<File> {
    let temporary = temporary(path);
    let mut file = File::create(&temporary)?;
    file.write_all(line.as_bytes())?;
    // Some network file systems have no locks.
    let _ = flock(&file, FlockOperation::NonBlockingLockExclusive);
    atomic_file::commit(&file, &temporary, path, Syncs::Nothing)?;
    Ok(file)
}

fn temporary(path: &Path) -> PathBuf {
    let mut name = path.to_owned().into_os_string();
    name.push(format!(".{}.tmp", std::process::id()));
    name.into()
}

/// Writes to a device or a named pipe. If nobody reads the pipe yet, a thread waits for a reader.
fn write_special(path: &Path, line: String) -> io::Result<()> {
    let flags = i32::try_from(OFlags::NONBLOCK.bits()).unwrap_or_default();
    let opened = OpenOptions::new().write(true).custom_flags(flags).open(path);
    let is_unread = |error: &io::Error| error.raw_os_error() == Some(Errno::NXIO.raw_os_error());
    if !opened.as_ref().is_err_and(is_unread) {
        return opened?.write_all(line.as_bytes());
    }
    let path = path.to_owned();
    let wait = move || {
        let opened = OpenOptions::new().write(true).open(&path);
        if let Err(error) = opened.and_then(|mut file| file.write_all(line.as_bytes())) {
            tracing::warn!("{}", explain(&path, &error));
        }
    };
    thread::Builder::new().name("ready-file".to_owned()).spawn(wait).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_there_while_the_server_is_ready() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("urls");
        fs::write(&path, "of an earlier run").unwrap();
        let mut file = ReadyFile::prepare(&path).unwrap();
        assert!(!path.exists());
        file.write("{}").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "{}\n");
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1, "only this file");

        // Another server takes over the path while the first one ends, or does not start.
        drop(ReadyFile::prepare(&path).unwrap());
        let mut next = ReadyFile::prepare(&path).unwrap();
        assert!(path.exists());
        next.write("next").unwrap();
        drop(file);
        assert!(path.exists());
        drop(next);
        assert!(!path.exists());
    }

    #[test]
    fn a_link_is_followed_and_not_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let (path, target) = (directory.path().join("link"), directory.path().join("target"));
        std::os::unix::fs::symlink("target", &path).unwrap();
        for before in [Some("some longer text"), None] {
            if let Some(text) = before {
                fs::write(&target, text).unwrap();
            }
            let mut file = ReadyFile::prepare(&path).unwrap();
            file.write("{}").unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), "{}\n");
            drop(file);
            assert!(!target.exists() && fs::symlink_metadata(&path).unwrap().is_symlink());
        }
        fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink("link", &path).unwrap();
        let error = ReadyFile::prepare(&path).map(drop).unwrap_err();
        assert!(error.contains("too many symbolic links"), "{error}");
    }

    #[test]
    fn a_named_pipe_gets_the_line_when_somebody_reads_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pipe");
        assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
        let mut file = ReadyFile::prepare(&path).unwrap();
        file.write("{}").unwrap();
        drop(file);
        assert_eq!(fs::read_to_string(&path).unwrap(), "{}\n");
    }

    #[test]
    fn a_path_that_cannot_be_written_is_named_before_the_start() {
        let directory = tempfile::tempdir().unwrap();
        let missing = directory.path().join("missing/urls");
        // The test itself has opened this descriptor.
        let open = File::create(directory.path().join("open")).unwrap();
        let open = format!("/dev/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&open)).into();
        for path in [directory.path().to_owned(), missing, open, "/dev/fd/99999".into()] {
            let error = ReadyFile::prepare(&path).map(drop).unwrap_err();
            assert!(error.contains(path.to_str().unwrap()), "{error}");
        }
    }
}
