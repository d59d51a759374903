//! The thread that writes the raft log.
//!
//! It writes all waiting appends together and syncs once (group commit), so the cost of a sync is
//! shared. Only then are the writes reported as persisted. A failed write or sync is never retried:
//! the content of the disk is unknown then, so the member stops.
//!
//! Each write proves that the previous one was synced. If no write follows for a moment, an empty
//! one is added. Otherwise, damage to the last write could be taken for a write that a crash
//! interrupted.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use super::fault::Fault;
use super::messages::{Flow, LogTask, RaftInput};
use super::timing::SyncTimes;
use crate::log::{LogError, LogStore, Mark};
use crate::metrics::Metrics;

/// Maximum appends synced together. They are in memory anyway; the limit keeps the first of them
/// from waiting for a very long write.
const APPENDS_PER_SYNC: usize = 1024;

/// Idle time after which an empty write proves that the last write was synced.
const ATTEST_AFTER: Duration = Duration::from_millis(10);

/// Everything the log thread works with.
pub struct LogThread {
    /// The log. Only this thread uses it.
    pub log: Box<dyn LogStore>,
    /// The thread's mailbox.
    pub tasks: Receiver<LogTask>,
    /// Notified of persisted writes.
    pub raft: Sender<RaftInput>,
    /// Where a fatal error goes.
    pub fault: Fault,
    /// Checks whether syncs are fast enough for the election timeout.
    pub sync_times: SyncTimes,
    /// Returns whether there are other members. A single member has no elections to lose.
    pub has_peers: Box<dyn Fn() -> bool + Send>,
    /// Metrics for sync times and bytes.
    pub metrics: Arc<Metrics>,
}

impl LogThread {
    /// Runs until told to stop or the disk fails.
    pub fn run(mut self) {
        if let Err(error) = self.run_until_stopped() {
            self.fault.raise("raft log", error);
        }
    }

    fn run_until_stopped(&mut self) -> Result<(), LogError> {
        let mut is_proven = false;
        loop {
            let first = if is_proven {
                self.tasks.recv().map_err(RecvTimeoutError::from)
            } else {
                self.tasks.recv_timeout(ATTEST_AFTER)
            };
            match first {
                Ok(first) => {
                    if self.turn(first)? == Flow::Stop {
                        return Ok(());
                    }
                    is_proven = false;
                }
                Err(RecvTimeoutError::Timeout) => {
                    self.log.attest()?;
                    is_proven = true;
                }
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
        }
    }

    /// Handles `first` and the other waiting tasks.
    pub(crate) fn turn(&mut self, first: LogTask) -> Result<Flow, LogError> {
        let mut stop = false;
        let mut truncate = None;
        let mut persisted = None;
        let mut installed = None;
        let mut traced = Vec::new();
        let waiting = std::iter::once(first).chain(self.tasks.try_iter());
        for task in waiting.take(APPENDS_PER_SYNC) {
            match task {
                LogTask::Append(append, spans) => {
                    traced.extend(spans);
                    self.log.append(&append.entries, append.hard_state)?;
                    persisted = Some(append.number);
                }
                LogTask::Truncate(to) => truncate = Some(to),
                LogTask::Install { start, hard_state, number, done } => {
                    // When this returns, the installation and all earlier appends are durable.
                    self.log.install(start, hard_state)?;
                    // An earlier truncation is obsolete: those entries are gone.
                    truncate = None;
                    persisted = Some(number);
                    installed = Some((start, done));
                }
                LogTask::Stop => {
                    stop = true;
                    break;
                }
            }
        }
        if let Some(number) = persisted {
            let stats = self.log.sync()?;
            drop(traced);
            self.metrics
                .disk_wal_fsync_duration_seconds
                .observe(stats.fsync_duration.as_secs_f64());
            self.metrics
                .disk_wal_write_duration_seconds
                .observe(stats.write_duration.as_secs_f64());
            if (self.has_peers)()
                && let Some(advice) = self.sync_times.note(stats.fsync_duration, Instant::now())
            {
                tracing::warn!("{advice}");
            }
            self.metrics.disk_wal_write_bytes_total.add(stats.bytes as i64);
            // The send fails only if the raft thread has stopped. Then nobody waits for it.
            let _ = self.raft.send(RaftInput::Persisted(number));
        }
        if let Some((start, done)) = installed {
            // The state was replaced earlier, but raft accepts an entry as applied only after it is
            // persisted.
            let _ = self.raft.send(RaftInput::Applied(start.index));
            self.tell_first_index(start);
            tracing::info!(
                index = start.index,
                term = start.term,
                "restarted the raft log after the snapshot"
            );
            let _ = done.send(());
        }
        if let Some(to) = truncate {
            self.log.truncate_prefix(to)?;
            self.metrics.kvorum_raft_log_truncations_total.inc();
            self.tell_first_index(to);
            tracing::info!(index = to.index, term = to.term, "compacted Raft logs");
        }
        if stop {
            // Proves that everything was synced: anything missing at the next start is damage.
            self.log.close()?;
            return Ok(Flow::Stop);
        }
        Ok(Flow::GoOn)
    }

    fn tell_first_index(&self, start: Mark) {
        self.metrics.kvorum_raft_log_first_index.set(start.index as i64 + 1);
    }
}
