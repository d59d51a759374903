//! The disk of a simulated machine. It survives crashes of the member, and fails as planned.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use super::Failure;
use super::random::Random;
use crate::log::{
    Fault, FaultyLog, HardState, LogId, LogStore as _, MemoryDisk, MemoryLog, Recovered,
};
use crate::snapshot::records;
use crate::startup::recover;
use crate::state::StateMachine;
use crate::storage::{FaultyDisk, Generations, Layout, Storage, StorageError};

/// Holds the log and the checkpoints. Clones refer to the same disk.
#[derive(Clone)]
pub(super) struct Disk {
    log: MemoryDisk,
    store: Arc<Mutex<Stores>>,
}

struct Stores {
    current: FaultyDisk,
    next: Option<FaultyDisk>,
    random: Random,
    /// Planned failures are cancelled: there is always space.
    is_spared: bool,
    /// How often a store was reopened after its disk was full.
    reopened: u64,
}

impl Disk {
    /// A disk with the first state of a member.
    pub(super) fn with(mut state: StateMachine, random: &mut Random) -> Disk {
        let current = FaultyDisk::with([Layout::Sled, Layout::File][random.index(2)]);
        let random = Random::new(random.next());
        let stores = Stores { current, next: None, random, is_spared: false, reopened: 0 };
        let log = MemoryDisk::new(recover::identity(&state));
        let disk = Disk { log, store: Arc::new(Mutex::new(stores)) };
        let start = state.applied();
        if start.index > 0 {
            disk.open_log().0.install(start, HardState::of_start(start)).expect("an empty log");
        }
        records::fill(disk.open_store().as_mut(), &state.take_delta()).expect("an empty store");
        disk
    }

    /// Reads the state from the opened store, and opens the log.
    pub(super) fn recover(
        &self,
        storage: &mut dyn Storage,
        may_fail: bool,
    ) -> Result<(StateMachine, FaultyLog<MemoryLog>, Recovered), Failure> {
        let restored =
            records::recover(storage).map_err(|error| Failure::of_disk(may_fail, &error))?;
        let installed = restored.head.installed;
        let state = StateMachine::restore(restored);
        let (mut log, mut recovered) = self.open_log();
        if installed {
            recover::complete_install(&mut log, &mut recovered, state.applied())
                .map_err(|error| Failure::of_disk(false, &error))?;
        }
        Ok((state, log, recovered))
    }

    pub(super) fn reopened(&self) -> u64 {
        self.store.lock().reopened
    }

    pub(super) fn open_store(&self) -> Box<dyn Storage> {
        Box::new(self.store.lock().current.open())
    }

    pub(super) fn open_log(&self) -> (FaultyLog<MemoryLog>, Recovered) {
        let (log, recovered) = MemoryLog::open(&self.log);
        (FaultyLog::new(log, &recovered, None), recovered)
    }

    /// Whether a log entry is durable, or was durable before it was truncated.
    pub(super) fn holds(&self, entry: LogId) -> bool {
        self.log.holds(entry)
    }

    /// Plans a failure of a later write or sync of the checkpoint.
    pub(super) fn plan_store_fault(&self, random: &mut Random) {
        let stores = self.store.lock();
        // A delta takes up to three writes and three syncs.
        let few = [6, 18][random.index(2)];
        match random.below(10) {
            0..=2 => stores.current.fail_write_after(random.below(few)),
            3..=6 => stores.current.fill_after(random.below(few)),
            _ => stores.current.fail_sync_after(random.below(few)),
        }
    }

    /// Cancels all planned failures.
    pub(super) fn spare_store(&self) {
        let mut stores = self.store.lock();
        stores.current.fail_write_after(u64::MAX);
        stores.current.fail_sync_after(u64::MAX);
        stores.is_spared = true;
    }

    /// Loses all or part of the data that was not synced, and sometimes the index.
    pub(super) fn cut_power(&self, random: &mut Random) {
        let mut stores = self.store.lock();
        lose(&stores.current, random);
        if random.chance(50) {
            stores.current.lose_index();
        }
        stores.next = None;
    }
}

/// Loses all or part of the data that was not synced.
fn lose(store: &FaultyDisk, random: &mut Random) {
    let keep = random.index(store.unsynced_writes() + 1);
    store.power_cut(keep);
}

/// Plans a failure of a later log sync, after which a random part of the data is on the disk.
pub(super) fn log_fault(random: &mut Random) -> Fault {
    let nth = random.between(1, 60);
    match random.below(12) {
        0 => Fault::Truncate { nth: random.between(1, 4) },
        1..=4 => Fault::Sync { nth, kept: 0 },
        5..=8 => Fault::Sync { nth, kept: random.index(4) },
        _ => Fault::Sync { nth, kept: usize::MAX },
    }
}

impl Generations for Disk {
    fn begin(&mut self, layout: Layout) -> Result<Box<dyn Storage>, StorageError> {
        let next = FaultyDisk::with(layout);
        let stores = &mut *self.store.lock();
        if !stores.is_spared && stores.random.chance(100) {
            next.fill_after(stores.random.below(8));
        }
        let storage = Box::new(next.open());
        stores.next = Some(next);
        Ok(storage)
    }

    fn switch(&mut self) -> Result<(), StorageError> {
        let mut stores = self.store.lock();
        if let Some(next) = stores.next.take() {
            stores.current = next;
        }
        Ok(())
    }

    /// Reopens the store whose disk was full. The disk may still be full.
    fn reopen(&mut self) -> Result<Box<dyn Storage>, StorageError> {
        let Stores { current, random, is_spared, reopened, .. } = &mut *self.store.lock();
        if !*is_spared && random.chance(300) {
            let source = io::Error::from(io::ErrorKind::StorageFull);
            let dir = PathBuf::from("(simulated)");
            return Err(StorageError::Io { dir, action: "open it", source });
        }
        lose(current, random);
        *reopened += 1;
        Ok(Box::new(current.open()))
    }

    fn discard(&mut self) {
        self.store.lock().next = None;
    }
}
