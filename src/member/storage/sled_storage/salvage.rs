//! Reads what is left of the records that a checkpoint has in sled.
//!
//! Records with envelopes are [searched](super::search) in sled's file. Other records need sled, which writes to
//! every database that it opens, so this module opens a copy.

use std::path::Path;
use std::{fs, io};

use bytes::Bytes;

use super::changes::VERSION_FILE_KEYS;
use super::database::Database;
use super::envelope::{Envelope, Summary};
use super::progress::{PROGRESS_KEY, Progress};
use super::search::Copies;
use super::{FORMAT_KEY, FORMAT_MAGIC, FORMAT_SLED, SYNC_COUNT_FILE};
use crate::os::files;
use crate::storage::record::{OWN_TABLE, stored_key};
use crate::storage::sync_count::Synced;
use crate::storage::version_file::salvage::{self, Found};
use crate::storage::version_file::two_numbers;
use crate::storage::{Layout, StorageError, Table};

/// The intact records that a checkpoint has in sled.
#[derive(Debug, Default)]
pub(crate) struct Tables {
    /// The records other than versions.
    rows: Vec<(Table, Bytes, Bytes)>,
    complete: Vec<Table>,
    /// They can be later than the other records.
    versions: Vec<Found>,
    /// Whether versions are lost after these.
    lacks_last_versions: bool,
    /// The key of the last version that belongs to the other records, in sled or in the version file.
    pub(crate) last_version: Bytes,
    /// The number of versions up to that one.
    pub(crate) version_count: Option<u64>,
    /// Whether these are the records that were synced last. After damage, they may be earlier ones.
    pub(crate) is_latest: bool,
}

impl Tables {
    /// Reads the checkpoint in `dir`. It may need the empty directory `copy`.
    ///
    /// # Errors
    /// The files cannot be read or copied, or have a later format.
    pub(crate) fn read(dir: &Path, copy: &Path) -> Result<Tables, StorageError> {
        Tables::search(dir)?.map_or_else(|| Tables::read_copy(dir, copy), Ok)
    }

    /// Reads the checkpoint in `dir` without sled. Returns `None` unless the file `synced` has the ID of its envelopes.
    ///
    /// # Errors
    /// sled's file cannot be read.
    pub(crate) fn search(dir: &Path) -> Result<Option<Tables>, StorageError> {
        let synced = Synced::read(&dir.join(SYNC_COUNT_FILE));
        let id = synced.and_then(|synced| synced.log).map(|log| log.id);
        id.map(|id| Tables::search_for(dir, id, synced)).transpose()
    }

    fn search_for(dir: &Path, id: u64, synced: Option<Synced>) -> Result<Tables, StorageError> {
        let copies = Copies::find(dir, id);
        let copies = copies.map_err(|error| StorageError::io(dir, "read sled's file", error))?;
        let mut tables = Tables::default();
        let found_count = tables.add_versions(&copies);
        tables.lacks_last_versions =
            copies.batches().next().is_none_or(|last| found_count < last.total(Table::Mvcc).count);
        let Some(progress) = copies.best_batch() else { return Ok(tables) };
        for table in Table::ALL {
            let is_complete = copies.is_complete(table, &progress);
            tables.complete.extend(is_complete.then_some(table));
            // An earlier head would not describe these records.
            if table == Table::Mvcc || table == Table::Head && !is_complete {
                continue;
            }
            for (key, copy) in copies.records(table, progress.writes) {
                let value = copies.value(key, copy, progress.writes);
                tables.rows.extend(value.map(|value| (table, key.slice(1..), value)));
            }
        }
        tables.version_count = Some(progress.total(Table::Mvcc).count);
        tables.last_version = progress.last_version.unwrap_or_default();
        if !progress.version_file.is_empty() {
            // Later versions in sled are from an interrupted write, and can lack pieces. The version file has them too.
            tables.versions.retain(|found| found.key <= tables.last_version);
        }
        tables.count_version_file(progress.version_file.first().map(Vec::as_slice));
        tables.is_latest = synced.is_some_and(|synced| progress.writes >= synced.writes);
        Ok(tables)
    }

    /// Returns how many versions were written up to the last one that it has found.
    fn add_versions(&mut self, copies: &Copies) -> u64 {
        let mut next_number = 0;
        for (key, copy) in copies.records(Table::Mvcc, u64::MAX) {
            let Some(summary) = Summary::decode(&copy.summary) else { continue };
            let (value, lacks_value) = match copies.value(key, copy, u64::MAX) {
                Some(value) => (value, false),
                None if summary.record.is_empty() => continue,
                None => (copy.summary.slice_ref(summary.record), summary.lacks_value),
            };
            let (key, follows_gap) = (key.slice(1..), summary.number != next_number);
            self.versions.push(Found { key, value, place: None, lacks_value, follows_gap });
            next_number = summary.number.saturating_add(1);
        }
        next_number
    }

    /// Takes the first value of `VersionFile::encode`.
    fn count_version_file(&mut self, encoded: Option<&[u8]>) {
        if let Some(Ok((_, count, last))) = encoded.map(two_numbers) {
            self.version_count = Some(self.version_count.unwrap_or(0).saturating_add(count));
            self.last_version = Bytes::copy_from_slice(last);
        }
    }

    fn read_copy(dir: &Path, copy: &Path) -> Result<Tables, StorageError> {
        copy_files(dir, copy).map_err(|error| StorageError::io(dir, "copy sled's files", error))?;
        let mut tables = Tables::default();
        let db = match Database::open(copy, Layout::Sled) {
            Ok((db, _)) => db,
            Err(error) if error.is_full() => return Err(error),
            Err(_) => return Ok(tables),
        };
        let own = |key| db.get(&stored_key(OWN_TABLE, key)).ok().flatten();
        let format = own(FORMAT_KEY).and_then(|it| it.strip_prefix(FORMAT_MAGIC)?.try_into().ok());
        if let Some(found) = format.map(u32::from_le_bytes).filter(|found| *found > FORMAT_SLED) {
            return Err(StorageError::NewerFormat {
                dir: dir.to_owned(),
                found,
                known: FORMAT_SLED,
            });
        }
        let synced = Synced::read(&dir.join(SYNC_COUNT_FILE));
        if let Ok(Some(stored)) = db.call("read", |db| db.get(stored_key(OWN_TABLE, PROGRESS_KEY)))
            && let Some(envelope) = Envelope::decode(&stored)
        {
            return Tables::search_for(dir, envelope.stamp.id, synced);
        }
        let progress = own(PROGRESS_KEY).and_then(|it| Progress::decode_for(Layout::File, &it));
        let [version_file_key, _] = VERSION_FILE_KEYS;
        tables.count_version_file(own(version_file_key).as_deref());
        if let Ok(mut records) = db.call("read", |db| Ok(db.iter())) {
            while let Ok(Some((key, stored))) = db.call("read", |_| records.next().transpose()) {
                if let Some((table, name)) = key.split_first()
                    && let Some(table) = Table::of_number(*table)
                    && let Ok(Some((value, _))) = db.value_of(&key, &stored)
                {
                    tables.rows.push((table, Bytes::copy_from_slice(name), value));
                }
            }
        }
        if let Some(progress) = progress {
            let has_all =
                |table: &Table| tables.rows(*table).count() as u64 == progress.total(*table).count;
            tables.complete = Table::ALL.into_iter().filter(has_all).collect();
            tables.is_latest = synced.is_some_and(|synced| progress.writes >= synced.writes);
        }
        Ok(tables)
    }

    /// The keys and values of a table other than [`Table::Mvcc`].
    pub(crate) fn rows(&self, table: Table) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.rows.iter().filter(move |row| row.0 == table).map(|(_, key, value)| (key, value))
    }

    /// Whether a table has all its records.
    pub(crate) fn is_complete(&self, table: Table) -> bool {
        self.complete.contains(&table)
    }

    /// Passes the versions in sled to `visit`, and then those of the version file in `dir`. See
    /// [`salvage::versions`] for `runs_end`.
    ///
    /// # Errors
    /// The version file exists and cannot be opened.
    pub(crate) fn versions(
        &self,
        dir: &Path,
        runs_end: &[u8],
        visit: &mut dyn FnMut(Found),
    ) -> Result<(), StorageError> {
        self.versions.iter().cloned().for_each(&mut *visit);
        let (last, mut follows_gap) = (self.versions.last(), self.lacks_last_versions);
        salvage::versions(dir, &self.last_version, runs_end, &mut |found| {
            // A crash during an overflow can leave versions in the file that were added to sled later.
            if last.is_none_or(|last| found.key > last.key) {
                let follows_gap = std::mem::take(&mut follows_gap) || found.follows_gap;
                visit(Found { follows_gap, ..found });
            }
        })
    }
}

fn copy_files(dir: &Path, copy: &Path) -> io::Result<()> {
    for path in files::entries(dir)? {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        // sled writes `conf` again. A damaged one would keep it from opening the database.
        if name == "db" || name.starts_with("snap.") {
            let mut from = fs::File::open(&path)?;
            match io::copy(&mut from, &mut files::create(&copy.join(&*name))?) {
                // A bad sector: sled uses the part before it.
                Err(error)
                    if rustix::io::Errno::from_io_error(&error) == Some(rustix::io::Errno::IO) => {}
                copied => drop(copied?),
            }
        }
    }
    Ok(())
}
