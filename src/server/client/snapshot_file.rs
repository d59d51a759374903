//! Writes a snapshot file, for [`Client::save_snapshot`] and `kvorum snapshot save`.
//!
//! The data is written to `<file>.part`. When it is complete and matches the SHA-256 at its end, it
//! is synced and renamed to `<file>`. So `<file>` is always complete or absent. The partial file is
//! locked: a second save to the same file is refused. Saving from an etcd server works, too.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kvorum_member::error::Error;
use kvorum_member::etcd_files::Digest;
use kvorum_member::os::{files, task};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::Client;
use super::connection::Connection;
use super::remote::error_of;

impl Client {
    /// Writes a backup, from which [kvorum](crate::config::Config::restore) and etcd can be restored. It replaces `file` only
    /// when it is complete and synced. A server in this process needs no majority for that; without one, its data can be old.
    ///
    /// # Errors
    /// [`Error::SnapshotGivenUp`] if the file cannot be written; those of a read.
    pub async fn save_snapshot(&self, file: impl AsRef<Path>) -> Result<(), Error> {
        let file =
            std::path::absolute(file).map_err(|error| Error::SnapshotGivenUp(error.to_string()))?;
        let target = file.clone();
        let mut part = on_disk(move || Part::create(&target)).await?;
        let add = |mut part: Part, blob: Bytes| on_disk(move || part.add(&blob).map(|()| part));
        if let Connection::Servers(servers) = &self.connection {
            let (first, mut others) = servers.snapshot().await?;
            part = add(part, first.blob).await?;
            while let Some(next) = others.message().await.map_err(|status| error_of(&status))? {
                part = add(part, next.blob).await?;
            }
        } else {
            let engine = self.try_engine()?;
            if engine.has_leader() {
                engine.linearizable_barrier().await?;
            }
            let mut snapshot = engine.begin_snapshot().await?;
            while let Some(blob) = snapshot.next().await? {
                part = add(part, blob).await?;
            }
        }
        on_disk(move || part.finish(&file)).await
    }
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, Error> {
    task::spawn_blocking(work).await.map_err(|_| Error::Stopped)?.map_err(Error::SnapshotGivenUp)
}

/// The partial file. Dropping it removes the file, unless it has its final name.
pub struct Part {
    path: PathBuf,
    file: Option<File>,
    /// Its length.
    pub written_bytes: u64,
    /// Digest of all blobs but the last, which may be the expected digest itself.
    digest: Digest,
    last: Vec<u8>,
}

impl std::fmt::Debug for Part {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Part").field("path", &self.path).finish_non_exhaustive()
    }
}

/// Creates or opens a file, locks it and truncates it. Returns `None` if another process has locked
/// it.
fn open_alone(path: &Path) -> io::Result<Option<File>> {
    let file =
        OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Err(Errno::WOULDBLOCK) => return Ok(None),
        locked => locked?,
    }
    // The previous owner of the lock may have renamed the file after it was opened here.
    let is_there = fs::metadata(path).is_ok_and(|found| {
        file.metadata()
            .is_ok_and(|opened| (opened.dev(), opened.ino()) == (found.dev(), found.ino()))
    });
    if !is_there {
        return Ok(None);
    }
    file.set_len(0)?;
    Ok(Some(file))
}

impl Part {
    /// Creates and locks the partial file for `target`.
    pub fn create(target: &Path) -> Result<Part, String> {
        if fs::metadata(target).is_ok_and(|found| !found.is_file()) {
            let file = target.display();
            return Err(format!(
                "{file} is not a regular file: give the path of a new file or of a file to replace"
            ));
        }
        let mut path = target.as_os_str().to_owned();
        path.push(".part");
        let path = PathBuf::from(path);
        let file = open_alone(&path);
        let file = file.map_err(|error| format!("could not open {}: {error}", path.display()))?;
        let file = file.ok_or_else(|| {
            let path = path.display();
            format!(
                "another save is writing to {path}: wait until it finishes, or give another file name"
            )
        })?;
        let (digest, last) = (Digest::new(), Vec::new());
        Ok(Part { path, file: Some(file), written_bytes: 0, digest, last })
    }

    fn failed(&self, error: &io::Error) -> String {
        format!("cannot write {}: {error}", self.path.display())
    }

    /// Appends a blob.
    pub fn add(&mut self, blob: &[u8]) -> Result<(), String> {
        let mut file = self.file.as_ref();
        let written = file.as_mut().map_or(Ok(()), |file| file.write_all(blob));
        written.map_err(|error| self.failed(&error))?;
        self.written_bytes += blob.len() as u64;
        self.digest.add(&self.last);
        self.last.clear();
        self.last.extend_from_slice(blob);
        Ok(())
    }

    /// Checks the digest, syncs the file and renames it to `target`.
    pub fn finish(mut self, target: &Path) -> Result<(), String> {
        if std::mem::take(&mut self.digest).finish() != self.last.as_slice() {
            return Err(format!(
                "sha256 checksum not found or wrong [bytes: {}]: the received snapshot is \
                 incomplete or damaged; save it again",
                self.written_bytes
            ));
        }
        let synced = self.file.as_ref().map_or(Ok(()), File::sync_all);
        synced.map_err(|error| self.failed(&error))?;
        let renamed = fs::rename(&self.path, target);
        renamed.map_err(|error| {
            let (from, to) = (self.path.display(), target.display());
            format!("could not rename {from} to {to}: {error}; check that the target is a file that you may replace")
        })?;
        self.file = None;
        // The rename is durable only after the directory is synced.
        files::sync_parent_if_possible(target)
            .map_err(|error| format!("cannot sync the directory of {}: {error}", target.display()))
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        if self.file.is_some() {
            // A partial snapshot is useless. A file that stays does not disturb the next save.
            let _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn a_file_is_saved_in_a_directory_that_may_not_be_listed() {
        test_support::scratch::in_unlistable_directory(|directory| {
            let target = directory.join("db");
            let mut part = Part::create(&target).unwrap();
            part.add(&Digest::new().finish()).unwrap();
            part.finish(&target).unwrap();
            assert!(target.is_file());
        });
    }

    #[test]
    fn a_file_has_its_name_when_it_is_whole_or_not_at_all() {
        let directory = tempfile::tempdir().unwrap();
        let target = directory.path().join("db");
        let left = || fs::read_dir(directory.path()).unwrap().count();
        for blobs in [&[][..], &[&b"data"[..]], &[b"data", &[7; 32]]] {
            let mut part = Part::create(&target).unwrap();
            blobs.iter().for_each(|blob| part.add(blob).unwrap());
            assert!(part.finish(&target).unwrap_err().contains("sha256"));
            assert_eq!(left(), 0);
        }
        let mut digest = Digest::new();
        digest.add(b"data");
        let mut part = Part::create(&target).unwrap();
        let other = Part::create(&target).err().unwrap();
        assert!(other.contains("another save"), "{other}");
        part.add(b"da").unwrap();
        part.add(b"ta").unwrap();
        part.add(&digest.finish()).unwrap();
        part.finish(&target).unwrap();
        assert_eq!((left(), fs::read(&target).unwrap().len()), (1, 36));
    }
}
