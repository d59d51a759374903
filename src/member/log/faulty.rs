//! A log whose disk fails on demand, for tests.
//!
//! [`FaultyLog`] wraps another log and passes appends on only when they are synced. So it controls
//! how much of a failed sync reaches the disk: nothing, some records or all of them. These are the
//! possible states after a crash during a write. As with a real disk, the log returns only errors
//! after that. To see what survived, open the wrapped log again.

use std::io;
use std::path::Path;

use super::replay::Bounds;
use super::{AppendReceipt, Entry, HardState, LogError, LogId, LogStore, Recovered, SyncStats};

/// When to fail. The calls of each kind are counted separately, from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The nth sync that has something to write fails. The first `kept` of its records still reach
    /// the disk; `usize::MAX` for all.
    Sync {
        /// The sync that fails.
        nth: u64,
        /// Number of records that reach the disk.
        kept: usize,
    },
    /// The nth truncation fails before it has any effect.
    Truncate {
        /// The truncation that fails.
        nth: u64,
    },
    /// The nth installation of a snapshot fails before it has any effect.
    Install {
        /// The installation that fails.
        nth: u64,
    },
}

/// A log with one planned failure. After it, every call fails.
#[derive(Debug)]
pub(crate) struct FaultyLog<L> {
    inner: L,
    bounds: Bounds,
    fault: Option<Fault>,
    waiting: Vec<(Vec<Entry>, Option<HardState>)>,
    waiting_bytes: u64,
    syncs: u64,
    truncations: u64,
    installs: u64,
    poison: Option<LogError>,
}

impl<L: LogStore> FaultyLog<L> {
    /// Wraps `inner`, which was just opened with `recovered`. The log behaves like `inner` until
    /// the `fault`, or always if it is `None`.
    pub(crate) fn new(inner: L, recovered: &Recovered, fault: Option<Fault>) -> FaultyLog<L> {
        let Recovered { hard_state, start, .. } = recovered;
        let next_index = recovered.last_index().saturating_add(1);
        FaultyLog {
            inner,
            bounds: Bounds { hard_state: *hard_state, start: *start, next_index },
            fault,
            waiting: Vec::new(),
            waiting_bytes: 0,
            syncs: 0,
            truncations: 0,
            installs: 0,
            poison: None,
        }
    }

    /// Plans another fault. The calls are counted from now on.
    pub(crate) fn plan(&mut self, fault: Fault) {
        self.syncs = 0;
        self.truncations = 0;
        self.installs = 0;
        self.fault = Some(fault);
    }

    fn check_poison(&self) -> Result<(), LogError> {
        self.poison.clone().map_or(Ok(()), Err)
    }

    /// Poisons the log, and returns the injected error.
    fn fail<T>(&mut self, action: &'static str) -> Result<T, LogError> {
        let error = LogError::io(action, Path::new("faulty"), io::Error::other("planned fault"));
        self.poison = Some(error.clone());
        Err(error)
    }

    /// Appends up to `records` waiting records to the wrapped log, oldest first.
    fn forward_to_inner(&mut self, records: usize) -> Result<(), LogError> {
        let records = records.min(self.waiting.len());
        for (entries, hard_state) in self.waiting.drain(..records) {
            self.inner.append(&entries, hard_state)?;
        }
        Ok(())
    }
}

impl<L: LogStore> LogStore for FaultyLog<L> {
    fn append(
        &mut self,
        entries: &[Entry],
        hard_state: Option<HardState>,
    ) -> Result<AppendReceipt, LogError> {
        self.check_poison()?;
        self.bounds.check_append(entries)?;
        if !entries.is_empty() || hard_state.is_some() {
            self.bounds.advance(hard_state, None, false, entries);
            self.waiting.push((entries.to_vec(), hard_state));
            self.waiting_bytes +=
                entries.iter().map(|e| (e.data.len() + e.context.len()) as u64).sum::<u64>();
        }
        Ok(AppendReceipt {
            last_index: self.bounds.last_index(),
            waiting_bytes: self.waiting_bytes,
        })
    }

    fn sync(&mut self) -> Result<SyncStats, LogError> {
        self.check_poison()?;
        if self.waiting.is_empty() {
            return Ok(SyncStats::default());
        }
        self.syncs += 1;
        if let Some(Fault::Sync { nth, kept }) = self.fault
            && nth == self.syncs
        {
            self.forward_to_inner(kept)?;
            self.inner.sync()?;
            return self.fail("sync");
        }
        self.forward_to_inner(usize::MAX)?;
        self.waiting_bytes = 0;
        self.inner.sync()
    }

    fn read_from(&self, index: u64) -> Result<Vec<Entry>, LogError> {
        self.inner.read_from(index)
    }

    fn truncate_prefix(&mut self, to: LogId) -> Result<(), LogError> {
        self.check_poison()?;
        if !self.bounds.check_truncate(to)? {
            return Ok(());
        }
        self.truncations += 1;
        if self.fault == Some(Fault::Truncate { nth: self.truncations }) {
            return self.fail("truncate");
        }
        self.sync()?;
        self.bounds.advance(None, Some(to), false, &[]);
        self.inner.truncate_prefix(to)
    }

    fn install(&mut self, start: LogId, hard_state: HardState) -> Result<(), LogError> {
        self.check_poison()?;
        self.bounds.check_install(start)?;
        self.installs += 1;
        if self.fault == Some(Fault::Install { nth: self.installs }) {
            return self.fail("install");
        }
        self.sync()?;
        self.bounds.advance(Some(hard_state), Some(start), true, &[]);
        self.inner.install(start, hard_state)
    }
}
