//! A log whose disk is slow, stalls or fails when a test says so.
//!
//! In contrast to [`FaultyLog`](super::faulty::FaultyLog), the faults can change at any time, while
//! the log is in use on its thread.
//!
//! `faults.gate` simulates the state of the member's process. Its `wait` blocks while the member is paused, and the
//! gate is closed once the member is killed.

use std::io;
use std::path::Path;
use std::time::Duration;

use super::{AppendReceipt, Entry, HardState, LogError, LogId, LogStore, Span, SyncStats};
use crate::os::faults::Faults;

/// A log wrapper that injects the disk faults of a test cluster.
pub struct LogWithFaults {
    inner: Box<dyn LogStore>,
    faults: Faults,
}

impl LogWithFaults {
    /// Wraps `inner`.
    pub fn new(inner: Box<dyn LogStore>, faults: Faults) -> LogWithFaults {
        LogWithFaults { inner, faults }
    }
}

impl LogStore for LogWithFaults {
    fn append(
        &mut self,
        entries: &[Entry],
        hard_state: Option<HardState>,
    ) -> Result<AppendReceipt, LogError> {
        self.faults.gate.wait();
        self.inner.append(entries, hard_state)
    }

    /// Syncs after the injected delay, which counts as fsync time. An injected failure affects only this call, and does
    /// not reach the wrapped log.
    fn sync(&mut self) -> Result<SyncStats, LogError> {
        let disk = &self.faults.disk;
        let delay = match disk.sync_delay() {
            Duration::ZERO => Duration::ZERO,
            // The closure reads the delay again, because a test can change it during the sleep.
            _ => self.faults.gate.sleep(|| disk.sync_delay()),
        };
        self.faults.gate.wait();
        if self.faults.disk.takes_failure() {
            let error = io::Error::other("the test cluster let the disk fail; restart the member");
            return Err(LogError::io("sync", Path::new("wal"), error));
        }
        let mut stats = self.inner.sync()?;
        stats.fsync_duration += delay;
        Ok(stats)
    }

    fn truncate_prefix(&mut self, to: LogId) -> Result<(), LogError> {
        self.inner.truncate_prefix(to)
    }

    fn install(&mut self, start: LogId, hard_state: HardState) -> Result<(), LogError> {
        self.inner.install(start, hard_state)
    }

    fn read(&self, span: &Span) -> Result<Vec<Entry>, LogError> {
        self.inner.read(span)
    }

    fn read_from(&self, index: u64) -> Result<Vec<Entry>, LogError> {
        self.inner.read_from(index)
    }

    fn attest(&mut self) -> Result<(), LogError> {
        self.inner.attest()
    }

    fn close(&mut self) -> Result<(), LogError> {
        // A killed process leaves no proof of an orderly end.
        if self.faults.gate.is_closed() { Ok(()) } else { self.inner.close() }
    }
}
