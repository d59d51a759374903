//! The directory of a log: file names, lock, file modes, and syncing.
//!
//! ```text
//! LOCK                                      locked while a process has the log open
//! 0000000000000007-00000000000186a0.segment segment 7, created when the next index was 100000
//! 0000000000000003.spare                    a file that will be reused for a later segment
//! segment-….filling  spare-….filling        being created; removed when the log is opened
//! kvorum.wal                                protects the directory from etcd, see [`super::guard`]
//! ```
//!
//! The names avoid extensions that cleanup jobs delete or backup tools skip. A data directory of format 1 uses `.log`
//! instead of `.segment`, and `.tmp` instead of `.filling`. Both forms are recognized, even in one directory.
//!
//! Other files are ignored. Directories are created with mode 0700, files with mode 0600.

use std::fs::File;
use std::path::{Path, PathBuf};

use super::format::{file_number, segment_name, segment_numbers};
use super::{LogError, guard};
use crate::os::file_lock::FileLock;
use crate::os::files;

/// The file that is locked while a process has the log open.
const LOCK: &str = "LOCK";

/// Points at which a crash can happen. Tests inspect the directory at each of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CrashPoint {
    HeaderWritten,
    HeaderSynced,
    SegmentNamed,
    BatchWritten,
    BatchSynced,
    SegmentGone,
    DirectorySynced,
}

/// An open, locked directory.
pub(super) struct Directory {
    path: PathBuf,
    handle: File,
    fsync: bool,
    /// The kernel releases the lock when the descriptor is closed.
    _lock: FileLock,
    #[cfg(test)]
    pub(super) observer: parking_lot::Mutex<Option<Observer>>,
}

/// The callback of a test for each [`CrashPoint`].
#[cfg(test)]
pub(super) type Observer = Box<dyn FnMut(CrashPoint) + Send>;

impl std::fmt::Debug for Directory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Directory").field("path", &self.path).finish_non_exhaustive()
    }
}

/// The files of a log's directory.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// (sequence, first index, path), in order of sequence.
    pub(super) segments: Vec<(u64, u64, PathBuf)>,
    /// (number, path)
    pub(super) spares: Vec<(u64, PathBuf)>,
    pub(super) temporaries: Vec<PathBuf>,
    /// Whether there are files that are not part of a log.
    pub(super) has_others: bool,
}

impl Listing {
    /// Sorts the files of `dir` by their names into segments, spares and temporary files, and notes whether there are
    /// foreign ones. The listing is empty if `dir` does not exist.
    pub(super) fn of(dir: &Path) -> Result<Listing, LogError> {
        let mut listing = Listing::default();
        for path in files::entries(dir).map_err(|e| LogError::io("list", dir, e))? {
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            let (stem, extension) = name.split_once('.').unwrap_or_default();
            match (extension, segment_numbers(name), file_number(stem)) {
                (_, Some((sequence, first_index)), _) => {
                    listing.segments.push((sequence, first_index, path));
                }
                ("spare", _, Some(number)) => listing.spares.push((number, path)),
                ("filling" | "tmp", ..)
                    if stem.starts_with("segment-") || stem.starts_with("spare-") =>
                {
                    listing.temporaries.push(path);
                }
                _ => {
                    listing.has_others |=
                        ![LOCK, guard::GUARD, crate::os::files::LOST_AND_FOUND].contains(&name)
                }
            }
        }
        listing.segments.sort();
        listing.spares.sort();
        Ok(listing)
    }
}

/// The name of a file while it is being written. `name` begins with `segment-` or `spare-`.
pub(super) fn temporary_name(name: &str) -> String {
    format!("{name}.filling")
}

impl Directory {
    /// Creates the directory if necessary, and locks it.
    pub(super) fn open(path: &Path, fsync: bool) -> Result<Directory, LogError> {
        // The 1 syncs the directory's name even if it exists, because an earlier start may have crashed before doing
        // so.
        files::create_directory_durably(path, fsync, 1)
            .map_err(|e| LogError::io("create directory", path, e))?;
        let lock_path = path.join(LOCK);
        let lock = FileLock::acquire(&lock_path)
            .map_err(|e| LogError::io("lock", &lock_path, e))?
            .ok_or_else(|| LogError::Locked { dir: path.to_owned() })?;
        let handle = File::open(path).map_err(|e| LogError::io("open", path, e))?;
        Ok(Directory {
            path: path.to_owned(),
            handle,
            fsync,
            _lock: lock,
            #[cfg(test)]
            observer: parking_lot::Mutex::new(None),
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Whether syncing is enabled.
    pub(super) fn fsync(&self) -> bool {
        self.fsync
    }

    pub(super) fn segment(&self, sequence: u64, first_index: u64) -> PathBuf {
        self.path.join(segment_name(sequence, first_index))
    }

    pub(super) fn spare(&self, number: u64) -> PathBuf {
        self.path.join(format!("{number:016x}.spare"))
    }

    pub(super) fn temporary(&self, name: &str) -> PathBuf {
        self.path.join(temporary_name(name))
    }

    /// Creates an empty file. An existing one is truncated.
    pub(super) fn create(&self, path: &Path) -> Result<File, LogError> {
        files::create(path).map_err(|e| LogError::io("create", path, e))
    }

    /// Syncs the directory, so that its file names are on disk.
    pub(super) fn sync(&self) -> Result<(), LogError> {
        if !self.fsync {
            return Ok(());
        }
        self.handle.sync_all().map_err(|e| LogError::io("sync directory", &self.path, e))?;
        self.crash_point(CrashPoint::DirectorySynced);
        Ok(())
    }

    /// Syncs the data and size of a file.
    pub(super) fn sync_file(&self, file: &File, path: &Path) -> Result<(), LogError> {
        if !self.fsync {
            return Ok(());
        }
        file.sync_data().map_err(|e| LogError::io("sync", path, e))
    }

    /// Notifies a test's observer that this crash point was reached.
    #[cfg(test)]
    pub(super) fn crash_point(&self, point: CrashPoint) {
        if let Some(observer) = self.observer.lock().as_mut() {
            observer(point);
        }
    }

    /// Does nothing outside tests.
    #[cfg(not(test))]
    pub(super) fn crash_point(&self, _: CrashPoint) {}
}
