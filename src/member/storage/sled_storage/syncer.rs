//! Makes sled's file durable. sled itself passes data only to the operating system.

use std::fs::File;
use std::time::SystemTime;

use super::database::Database;
use crate::storage::StorageError;
use crate::storage::failpoint::{self, Operation};

/// A separate descriptor of sled's file. It is opened before the first write, so it reports every disk error.
#[derive(Debug)]
pub(super) struct Syncer {
    file: File,
    /// The position in sled's log up to which it is synced.
    synced_position: i64,
    /// Whether a sync of any file of the checkpoint has failed. The kernel reports lost pages only once.
    pub(super) has_failed: bool,
}

impl Syncer {
    /// Opens the file of a database that was just opened, and is therefore synced.
    pub(super) fn open(db: &Database) -> Result<Syncer, StorageError> {
        let file =
            File::open(db.dir.join("db")).map_err(|error| db.io("open the sled file", error))?;
        Ok(Syncer { file, synced_position: db.flushed_position()?, has_failed: false })
    }

    /// Makes durable what sled has passed to the operating system.
    pub(super) fn sync(&mut self, db: &Database) -> Result<(), StorageError> {
        let position = db.flushed_position()?;
        if let Err(source) = failpoint::reach(Operation::Sync).and_then(|()| self.file.sync_data())
        {
            self.has_failed = true;
            return Err(db.io("sync", source));
        }
        self.synced_position = position;
        Ok(())
    }

    /// Syncs the file if sled has flushed anything since the last sync. Call it before each write.
    ///
    /// A write assumes that all flushed data is durable, in two ways:
    ///
    /// - It can begin a segment, whose header has the flushed position. If a power cut keeps that header but loses the
    ///   segment of that position, sled opens as an empty database and overwrites its file.
    /// - It can overwrite an old segment whose pages were moved to flushed ones.
    ///
    /// A batch counts as one write, however long it is: the flushed position does not move until its end.
    pub(super) fn sync_flushed(&mut self, db: &Database) -> Result<(), StorageError> {
        if db.flushed_position()? > self.synced_position {
            self.sync(db)?;
        }
        Ok(())
    }

    /// Blocks while the file system is frozen or unreachable, so that the next write does not block a thread of sled.
    pub(super) fn wait_for_file_system(&self) {
        // Any change of the file would do. Nothing uses the time, so an error does not matter.
        let _ = self.file.set_modified(SystemTime::now());
    }

    /// Whether every page that was written has reached the disk.
    pub(super) fn is_all_durable(&self) -> bool {
        !self.has_failed && self.file.sync_data().is_ok()
    }
}
