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
    /// The number of the segments of sled's log that are full and synced.
    synced_segments: i64,
    /// Whether a sync of any file of the checkpoint has failed. The kernel reports lost pages only once.
    pub(super) has_failed: bool,
}

impl Syncer {
    /// Opens the file of a database that was just opened, and is therefore synced.
    pub(super) fn open(db: &Database) -> Result<Syncer, StorageError> {
        let file =
            File::open(db.dir.join("db")).map_err(|error| db.io("open the sled file", error))?;
        Ok(Syncer { file, synced_segments: db.flushed_segments()?, has_failed: false })
    }

    /// Makes durable what sled has passed to the operating system.
    pub(super) fn sync(&mut self, db: &Database) -> Result<(), StorageError> {
        let segments = db.flushed_segments()?;
        if let Err(source) = failpoint::reach(Operation::Sync).and_then(|()| self.file.sync_data())
        {
            self.has_failed = true;
            return Err(db.io("sync", source));
        }
        self.synced_segments = segments;
        Ok(())
    }

    /// Syncs the file if sled has filled a segment since the last sync. Call it between any two writes.
    ///
    /// While sled writes, it moves pages out of old segments. It overwrites such a segment two segments later, and
    /// assumes that the moved pages are durable by then. A batch counts as one write, however long it is: sled keeps
    /// the old segments until its end.
    pub(super) fn sync_full_segments(&mut self, db: &Database) -> Result<(), StorageError> {
        if db.flushed_segments()? > self.synced_segments {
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
