//! Reads and checks etcd's database before anything is written.

use std::path::Path;
use std::thread;

use bytes::Bytes;

use super::StageError;
use crate::etcd_files::bolt::read::Database;
use crate::etcd_files::decode::{self, Contents, DecodeError, major_minor};
use crate::etcd_files::file::{FileError, SnapshotFile};
use crate::mvcc::{Revision, record_bytes};
use crate::pb::etcdserverpb::AlarmType;
use crate::pb::kvorumpb::RevisionGap;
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
    pub contents: Contents,
    /// The total size of the key versions.
    versions_bytes: u64,
    /// The gaps that earlier restores have left in the history.
    pub(super) gaps: Vec<RevisionGap>,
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
        let Checked { database, mut contents, versions_bytes, gaps } = checked?;
        // Drop CORRUPT alarms: they say that members differ, but members restored from one file are
        // equal.
        contents.alarms.retain(|alarm| alarm.alarm != AlarmType::Corrupt as i32);
        if let Some(found) = &contents.storage_version
            && major_minor(found) > major_minor(ETCD_STORAGE_VERSION)
        {
            return Err(StageError::Newer { path: path.to_owned(), found: found.clone() });
        }
        Ok(Source { file, database, contents, versions_bytes, gaps })
    }

    /// The bytes that the records are charged against a [`SledLimit`](crate::storage::SledLimit).
    pub(in crate::startup) fn counted_bytes(&self) -> u64 {
        counted_bytes(
            self.contents.records + self.contents.leases.len() as u64,
            self.versions_bytes,
        )
    }

    /// Whether authentication is enabled although there is no user `root`, as after a rescue that has lost the users.
    pub(in crate::startup) fn locks_out_root(&self) -> bool {
        let auth = AuthStore::from_rows(&self.contents.auth, Bytes::new());
        auth.is_ok_and(|auth| auth.is_enabled() && auth.user(ROOT).is_err())
    }

    /// Disables authentication. Users and roles remain.
    pub fn disable_auth(&mut self) {
        for row in &mut self.contents.auth {
            if row.table == AuthTable::Auth && row.key == rows::ENABLED {
                row.value = vec![0].into();
            }
        }
    }
}

/// A file has no list of its gaps, so they are found between its records. A rescue can leave smaller ones.
const GAP_REVISIONS_MIN: i64 = 1000;

/// The fields of a [`Source`] that come from the first pass.
struct Checked {
    database: Database,
    contents: Contents,
    versions_bytes: u64,
    gaps: Vec<RevisionGap>,
}

/// Reads the database of a file and checks all its content.
fn check(file: &SnapshotFile) -> Result<Checked, FileError> {
    let database = file.database()?;
    let is_wide = |gap: &RevisionGap| gap.next - gap.after > GAP_REVISIONS_MIN;
    let mut versions_bytes = 0;
    let mut gaps = Vec::new();
    let mut last_revision = 1;
    let contents = decode::read(&database, |revision, _, kv| {
        versions_bytes += record_bytes(kv.len());
        let gap = RevisionGap { after: last_revision, next: revision.main };
        if is_wide(&gap) {
            gaps.push(gap);
        }
        last_revision = revision.main;
        Ok::<_, DecodeError>(())
    });
    let contents = contents.map_err(|error| file.content_error(error))?;
    // Before the compact revision, records are missing because of the compaction.
    gaps.iter_mut().for_each(|gap| gap.after = gap.after.max(contents.compact_revision));
    gaps.retain(is_wide);
    Ok(Checked { database, contents, versions_bytes, gaps })
}

/// The highest revision that a restore may produce. It leaves more revisions than a cluster can
/// ever use.
const REVISION_MAX: i64 = i64::MAX / 2;

impl Source {
    /// The revision after `--bump-revision`, as etcdutl computes it: the newest revision plus `by`.
    /// Returns `None` if `by` is 0, which means that the flag is not set.
    pub(in crate::startup) fn bumped(&self, by: u64) -> Result<Option<Revision>, StageError> {
        if by == 0 {
            return Ok(None);
        }
        let main =
            self.contents.last.main.checked_add_unsigned(by).filter(|main| *main <= REVISION_MAX);
        Ok(Some(Revision { main: main.ok_or(StageError::Bump(by))?, sub: 0 }))
    }
}
