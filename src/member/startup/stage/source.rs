//! Reads and checks etcd's database before anything is written.

use std::path::Path;
use std::thread;

use bytes::Bytes;

use super::{Revisions, StageError};
use crate::etcd_files::bolt::read::Database;
use crate::etcd_files::decode::{self, Contents, DecodeError, major_minor};
use crate::etcd_files::file::{FileError, SnapshotFile};
use crate::mvcc::{CLOCK_REVISION_MIN, JUMP_REVISION_MAX, record_bytes};
use crate::pb::etcdserverpb::AlarmType;
use crate::state::auth::rows;
use crate::state::auth::store::ROOT;
use crate::state::{AuthStore, AuthTable};
use crate::storage::counted_bytes;
use crate::version::ETCD_STORAGE_VERSION;

/// A database that was read completely and has no errors.
pub struct Source {
    pub(super) file: SnapshotFile,
    pub(super) database: Database,
    /// The content of the database, without the keys.
    pub(crate) contents: Contents,
    /// The total size of the key versions.
    versions_bytes: u64,
}

impl Source {
    /// Reads the whole file. Writes nothing and does not keep the keys.
    ///
    /// # Errors
    /// The checksum, a page or a row is invalid, or a newer etcd wrote the file.
    pub fn open(path: &Path, skip_hash_check: bool) -> Result<Source, StageError> {
        let file = SnapshotFile::open(path)?;
        // Both checks take about the same time, so they run in parallel. A wrong checksum is
        // reported first: it explains why the content is wrong.
        let (hashed, checked) = thread::scope(|scope| {
            let hash_thread =
                if skip_hash_check { None } else { Some(scope.spawn(|| file.check_hash())) };
            let checked = check(&file);
            (hash_thread.map(thread::ScopedJoinHandle::join), checked)
        });
        match hashed {
            Some(Ok(hashed)) => hashed?,
            Some(Err(panic)) => std::panic::resume_unwind(panic),
            None => {}
        }
        let Checked { database, mut contents, versions_bytes } = checked?;
        // Drop CORRUPT alarms: they say that members differ, but members restored from one file are
        // equal.
        contents.alarms.retain(|alarm| alarm.alarm != AlarmType::Corrupt as i32);
        if let Some(found) = &contents.storage_version
            && major_minor(found) > major_minor(ETCD_STORAGE_VERSION)
        {
            return Err(StageError::Newer { path: path.to_owned(), found: found.clone() });
        }
        Ok(Source { file, database, contents, versions_bytes })
    }

    /// The bytes that the records are charged against a [`SledLimit`](crate::storage::SledLimit).
    pub(in crate::startup) fn counted_bytes(&self) -> u64 {
        counted_bytes(
            self.contents.records + self.contents.leases.len() as u64,
            self.versions_bytes,
        )
    }

    /// What becomes of the revision with this value of `--bump-revision`.
    pub(in crate::startup) fn revisions(&self, bump: Option<u64>) -> Result<Revisions, StageError> {
        let bump = match bump {
            None => return Ok(Revisions::Jump),
            Some(0) => return Ok(Revisions::Continue),
            Some(bump) => bump,
        };
        // etcdutl adds the number to the revision of the last record.
        let last = self.contents.last.main;
        let at_least = last.checked_add_unsigned(bump).filter(|sum| *sum <= JUMP_REVISION_MAX);
        let at_least = at_least.ok_or(StageError::Bump(bump))?;
        // A usual bump stands for the writes since the snapshot, which the clock covers. Added to a revision that came
        // from the clock, it would lead into the future, and the next restore would go to a lower revision.
        if last >= CLOCK_REVISION_MIN && at_least - last < CLOCK_REVISION_MIN {
            return Ok(Revisions::JumpAndCompact { at_least: last + 1 });
        }
        Ok(Revisions::JumpAndCompact { at_least })
    }

    /// Whether authentication is enabled although there is no user `root`, as after a rescue that has lost the users.
    pub(in crate::startup) fn locks_out_root(&self) -> bool {
        let auth = AuthStore::from_rows(&self.contents.auth, Bytes::new());
        auth.is_ok_and(|auth| auth.is_enabled() && auth.user(ROOT).is_err())
    }

    /// Disables authentication. Users and roles remain.
    pub(crate) fn disable_auth(&mut self) {
        for row in &mut self.contents.auth {
            if row.table == AuthTable::Auth && row.key == rows::ENABLED {
                row.value = vec![0].into();
            }
        }
    }
}

/// The fields of a [`Source`] that come from the first pass.
struct Checked {
    database: Database,
    contents: Contents,
    versions_bytes: u64,
}

/// Reads the database of a file and checks all its content.
fn check(file: &SnapshotFile) -> Result<Checked, FileError> {
    let database = file.database()?;
    let mut versions_bytes = 0;
    let contents = decode::read(&database, |_, _, kv| {
        versions_bytes += record_bytes(kv.len());
        Ok::<_, DecodeError>(())
    });
    let contents = contents.map_err(|error| file.content_error(error))?;
    Ok(Checked { database, contents, versions_bytes })
}
