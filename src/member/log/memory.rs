//! The log in memory, for a server without a disk and for simulated crashes.
//!
//! A [`MemoryDisk`] corresponds to the directory of the log on disk: it outlives the [`MemoryLog`]
//! that writes to it. To simulate a crash, drop the log and open another one on the same disk:
//! unsynced data is lost. (To simulate a *torn* write, of which only a part reaches the disk, tests
//! use `FaultyLog`.)
//!
//! Entries share their bytes, so keeping them here needs no second copy.

use std::sync::Arc;

use parking_lot::Mutex;

use super::format::Record;
use super::replay::{Bounds, Replay};
use super::{
    AppendReceipt, Entry, HardState, Identity, LogError, LogId, LogStore, Recovered, SyncStats,
};

/// The data that survives a [`MemoryLog`]. Clones share the same disk.
#[derive(Debug, Clone)]
pub(crate) struct MemoryDisk {
    identity: Identity,
    synced: Arc<Mutex<Replay>>,
}

impl MemoryDisk {
    /// Creates an empty disk for the log of `identity`.
    pub(crate) fn new(identity: Identity) -> MemoryDisk {
        MemoryDisk { identity, synced: Arc::new(Mutex::new(Replay::EMPTY)) }
    }

    /// Whether the disk contains this entry, or the log starts after it.
    #[cfg(test)]
    pub(crate) fn holds(&self, entry: LogId) -> bool {
        let replay = self.synced.lock();
        entry.index <= replay.bounds.start.index
            || replay.entry(entry.index).is_some_and(|held| held.term == entry.term)
    }
}

/// A log on a [`MemoryDisk`]. It behaves like any [`LogStore`], except that its data is lost when
/// the process ends.
#[derive(Debug)]
pub(crate) struct MemoryLog {
    disk: MemoryDisk,
    bounds: Bounds,
    waiting: Vec<Record>,
    waiting_bytes: u64,
}

impl MemoryLog {
    /// Opens the log on `disk`. Only one log can be open at a time: the writes of a second one
    /// would conflict with those of the first.
    pub(crate) fn open(disk: &MemoryDisk) -> (MemoryLog, Recovered) {
        let replay = disk.synced.lock().clone();
        let bounds = replay.bounds;
        let recovered = Recovered {
            identity: disk.identity,
            hard_state: bounds.hard_state,
            start: bounds.start,
            unread: Vec::new(),
            entries: replay.entries,
            repaired: None,
        };
        let log = MemoryLog { disk: disk.clone(), bounds, waiting: Vec::new(), waiting_bytes: 0 };
        (log, recovered)
    }

    /// Queues a checked change for the next sync. `bounds`, the log's index range and hard state, includes it at once.
    fn push(&mut self, record: Record) {
        let Record { hard_state, start, resets, ref entries } = record;
        self.bounds.advance(hard_state, start, resets, entries);
        self.waiting_bytes +=
            entries.iter().map(|e| (e.data.len() + e.context.len()) as u64).sum::<u64>();
        self.waiting.push(record);
    }
}

impl LogStore for MemoryLog {
    fn append(
        &mut self,
        entries: &[Entry],
        hard_state: Option<HardState>,
    ) -> Result<AppendReceipt, LogError> {
        self.bounds.check_append(entries)?;
        if !entries.is_empty() || hard_state.is_some() {
            self.push(Record { hard_state, entries: entries.to_vec(), ..Record::default() });
        }
        Ok(AppendReceipt {
            last_index: self.bounds.last_index(),
            waiting_bytes: self.waiting_bytes,
        })
    }

    /// Applies the queued changes to the `MemoryDisk`, where they survive a simulated crash.
    fn sync(&mut self) -> Result<SyncStats, LogError> {
        let mut disk = self.disk.synced.lock();
        for record in self.waiting.drain(..) {
            disk.apply(record)?;
        }
        let bytes = std::mem::take(&mut self.waiting_bytes);
        Ok(SyncStats { bytes, ..SyncStats::default() })
    }

    fn read_from(&self, index: u64) -> Result<Vec<Entry>, LogError> {
        let entry = self.disk.synced.lock().entry(index).cloned();
        Ok(vec![entry.ok_or_else(|| LogError::absent(index))?])
    }

    fn is_quick(&self) -> bool {
        true
    }

    /// Removes the entries up to and including `to`, and syncs. Does nothing if they are already removed.
    fn truncate_prefix(&mut self, to: LogId) -> Result<(), LogError> {
        if self.bounds.check_truncate(to)? {
            self.push(Record { start: Some(to), ..Record::default() });
            self.sync()?;
        }
        Ok(())
    }

    /// Empties the log, so that it continues after the snapshot that ends at `start`, and syncs.
    fn install(&mut self, start: LogId, hard_state: HardState) -> Result<(), LogError> {
        self.bounds.check_install(start)?;
        self.push(Record {
            hard_state: Some(hard_state),
            start: Some(start),
            resets: true,
            entries: Vec::new(),
        });
        self.sync().map(drop)
    }
}
