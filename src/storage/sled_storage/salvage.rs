//! Reads what is left of the records that a checkpoint has in sled.
//!
//! sled writes to every database that it opens, so this module opens a copy.

use std::path::Path;
use std::{fs, io};

use bytes::Bytes;

use super::database::Database;
use super::{
    FORMAT, FORMAT_KEY, FORMAT_MAGIC, PROGRESS_KEY, Progress, SYNC_COUNT_FILE, VERSION_FILE_KEY,
};
use crate::os::files;
use crate::storage::record::{OWN_TABLE, stored_key};
use crate::storage::sync_count::SyncCount;
use crate::storage::version_file::two_numbers;
use crate::storage::{StorageError, Table};

/// The intact records of a checkpoint, without its versions.
#[derive(Debug, Default)]
pub(crate) struct Tables {
    rows: Vec<(Table, Bytes, Bytes)>,
    progress: Option<Progress>,
    /// The key of the last version that belongs to these records.
    pub(crate) last_version: Bytes,
    /// The number of versions up to that one.
    pub(crate) version_count: Option<u64>,
    /// Whether these are the records that were synced last. After damage, sled may show earlier ones.
    pub(crate) is_latest: bool,
}

impl Tables {
    /// Reads the checkpoint in `dir`, with a copy in the empty directory `copy`.
    ///
    /// # Errors
    /// The files cannot be copied, or have a later format.
    pub(crate) fn read(dir: &Path, copy: &Path) -> Result<Tables, StorageError> {
        copy_files(dir, copy).map_err(|error| StorageError::io(dir, "copy sled's files", error))?;
        let mut tables = Tables::default();
        let db = match Database::open(copy) {
            Ok((db, _)) => db,
            Err(error) if error.is_full() => return Err(error),
            Err(_) => return Ok(tables),
        };
        let own = |key| db.get(&stored_key(OWN_TABLE, key)).ok().flatten();
        let format = own(FORMAT_KEY).and_then(|it| it.strip_prefix(FORMAT_MAGIC)?.try_into().ok());
        if let Some(found) = format.map(u32::from_le_bytes).filter(|found| *found > FORMAT) {
            return Err(StorageError::NewerFormat { dir: dir.to_owned(), found, known: FORMAT });
        }
        tables.progress = own(PROGRESS_KEY).and_then(|progress| Progress::decode(&progress));
        if let Some(Ok((_, count, last))) = own(VERSION_FILE_KEY).as_deref().map(two_numbers) {
            (tables.version_count, tables.last_version) =
                (Some(count), Bytes::copy_from_slice(last));
        }
        let synced = SyncCount::open(&copy.join(SYNC_COUNT_FILE))
            .ok()
            .flatten()
            .map(|sync_count| sync_count.number());
        let writes = tables.progress.as_ref().map(|progress| progress.writes);
        tables.is_latest = synced.is_some() && writes >= synced;
        let Ok(mut records) = db.call("read", |db| Ok(db.iter())) else { return Ok(tables) };
        while let Ok(Some((key, stored))) = db.call("read", |_| records.next().transpose()) {
            if let Some((table, name)) = key.split_first()
                && let Some(table) = Table::of_number(*table)
                && let Ok(value) = db.value_of(&key, &stored)
            {
                tables.rows.push((table, Bytes::copy_from_slice(name), value));
            }
        }
        Ok(tables)
    }

    /// The keys and values of a table.
    pub(crate) fn rows(&self, table: Table) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.rows.iter().filter(move |row| row.0 == table).map(|(_, key, value)| (key, value))
    }

    /// Whether a table has all its records.
    pub(crate) fn is_complete(&self, table: Table) -> bool {
        self.progress.as_ref().is_some_and(|progress| {
            let written = progress.counts.get(&(table as u8)).copied().unwrap_or(0);
            self.rows(table).count() as u64 == written
        })
    }
}

fn copy_files(dir: &Path, copy: &Path) -> io::Result<()> {
    for path in files::entries(dir)? {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        // sled writes `conf` again. A damaged one would keep it from opening the database.
        if ["db", SYNC_COUNT_FILE].contains(&&*name) || name.starts_with("snap.") {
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
