//! The thread that writes the raft log.
//!
//! The thread writes all queued appends together and syncs once (group commit), so the cost of a sync is shared. Only
//! then are the writes reported as persisted. A failed write or sync stops the member. Between writes, the thread
//! reads entries for lagging followers.
//!
//! In a single-member cluster, the raft thread writes the appends itself. The log thread then only truncates the log,
//! attests the last write, and reports failures. To *attest* a write is to follow it with an empty one when the log is
//! idle, which proves to recovery that the write was synced.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Instant;

use super::fatal::FatalCell;
use super::log_writer::SharedLogWriter;
use super::mailbox::Mailbox;
use super::messages::{Flow, LogTask, RaftInput};
use crate::log::{LogError, LogId};
use crate::metrics::Metrics;
use crate::raft::LogRead;

/// Maximum appends synced together. They are in memory anyway; the limit keeps the first of them
/// from waiting for a very long write. A slow disk falls further behind if more arrive during one sync.
const APPENDS_PER_SYNC: usize = 16 * 1024;

/// Everything the log thread works with.
pub struct LogThread {
    /// The log.
    pub writer: SharedLogWriter,
    /// The thread's mailbox.
    pub tasks: Receiver<LogTask>,
    /// Notified of persisted writes.
    pub raft: Mailbox<RaftInput>,
    /// Where a fatal error goes.
    pub fatal: FatalCell,
    /// Metrics for truncations.
    pub metrics: Arc<Metrics>,
}

impl LogThread {
    /// Runs until told to stop or the disk fails.
    pub fn run(self) {
        if let Err(error) = self.run_until_stopped() {
            self.fatal.raise("raft log", error);
        }
    }

    /// Handles batches of tasks, and attests the last write whenever the log becomes idle.
    fn run_until_stopped(&self) -> Result<(), LogError> {
        loop {
            // The timeout lasts until the attestation is due, and is `None` if there is nothing to attest.
            let timeout = self.writer.lock().attest_if_idle(Instant::now())?;
            let first = match timeout {
                Some(timeout) => self.tasks.recv_timeout(timeout),
                None => self.tasks.recv().map_err(RecvTimeoutError::from),
            };
            let flow = match first {
                Ok(first) => self.turn(first)?,
                Err(RecvTimeoutError::Timeout) => Flow::Continue,
                Err(RecvTimeoutError::Disconnected) => Flow::Stop,
            };
            if flow == Flow::Stop {
                return Ok(());
            }
        }
    }

    /// Handles `first` and the other queued tasks as one batch, with one sync for all appends.
    pub(crate) fn turn(&self, first: LogTask) -> Result<Flow, LogError> {
        let mut writer = self.writer.lock();
        let mut stop = false;
        let mut truncate = None;
        // Raft numbers its writes. Reporting the last number of the batch also covers the earlier ones.
        let mut persisted = None;
        let mut installed = None;
        let mut reads = Vec::new();
        let mut traced = Vec::new();
        // This loop buffers the appends, and one sync below writes them. Reads and the truncation run after that sync
        // is reported, so that they do not delay a commit.
        let waiting = std::iter::once(first).chain(self.tasks.try_iter());
        for task in waiting.take(APPENDS_PER_SYNC) {
            match task {
                LogTask::Append(append, spans) => {
                    traced.extend(spans);
                    writer.append(&append)?;
                    persisted = Some(append.number);
                }
                // The raft thread has written the log itself. If that write failed, this thread reports the error.
                LogTask::Written => writer.check()?,
                LogTask::Truncate(to) => truncate = Some(to),
                LogTask::KeepAfter(kept_after) => {
                    writer.kept_after = kept_after;
                    // Resume a postponed truncation once no follower needs its entries.
                    let due = writer
                        .postponed
                        .filter(|to| kept_after.is_none_or(|kept| kept.index >= to.index));
                    truncate = truncate.or(due);
                }
                LogTask::Read(read) => reads.push(read),
                LogTask::Install { start, hard_state, number, done } => {
                    // When this returns, the installation and all earlier appends are durable.
                    writer.change(|log| log.install(start, hard_state))?;
                    // An earlier truncation is obsolete: those entries are gone.
                    truncate = None;
                    writer.postponed = None;
                    persisted = Some(number);
                    installed = Some((start, done));
                }
                LogTask::Stop => {
                    stop = true;
                    break;
                }
            }
        }
        if persisted.is_some() {
            writer.sync()?;
        }
        // `handle` below may run a turn of raft on this thread, and that turn may need the writer.
        drop(writer);
        // Dropping the trace spans of sampled commands ends them, so they cover the write and the sync.
        drop(traced);
        if let Some(number) = persisted {
            // This fails only if the raft thread has stopped. Then nobody waits for it.
            let _ = self.raft.handle(vec![RaftInput::Persisted(number)]);
        }
        if let Some((start, done)) = installed {
            // The snapshot has already replaced the state. This thread reports it as applied, because raft accepts
            // that report only after the `Persisted` above.
            let _ = self.raft.send(RaftInput::Applied(start.index));
            self.set_first_index_metric(start);
            tracing::info!(
                index = start.index,
                term = start.term,
                "restarted the raft log after the snapshot"
            );
            let _ = done.send(());
        }
        for read in &reads {
            self.read(read);
        }
        if let Some(to) = truncate {
            self.truncate(to)?;
        }
        if stop {
            // Proves that everything was synced: anything missing at the next start is damage.
            self.writer.lock().change(|log| log.close())?;
            return Ok(Flow::Stop);
        }
        Ok(Flow::Continue)
    }

    /// Reads entries for a lagging follower, and passes them to the raft thread. A read error is not fatal, because
    /// this member has already applied the entries. An empty list reports the error, and raft sends a snapshot instead.
    fn read(&self, read: &LogRead) {
        let entries = self.writer.lock().read_for(read).unwrap_or_else(|error| {
            tracing::warn!(
                %error,
                member = format!("{:x}", read.to),
                "cannot read the raft log for a member that is behind, sending a snapshot instead; \
                 check the disk of --data-dir or --wal-dir, and its free space"
            );
            Vec::new()
        });
        let _ = self.raft.send(RaftInput::LogRead { to: read.to, entries });
    }

    /// Truncates the log up to `wanted`. If a follower still needs some of these entries, their removal is postponed.
    fn truncate(&self, wanted: LogId) -> Result<(), LogError> {
        let mut writer = self.writer.lock();
        // Followers may need the entries after `kept_after`. `kept` is `Some` only if that limits this truncation.
        let kept = writer.kept_after.filter(|kept| kept.index < wanted.index);
        // A later `KeepAfter` task completes a postponed truncation.
        writer.postponed = if kept.is_some() { Some(wanted) } else { None };
        // The gauge also serves as this thread's record of where the log begins.
        let first_index = self.metrics.kvorum_raft_log_first_index.get();
        // Nothing can be removed if the follower needs the whole remaining log.
        if kept.is_some_and(|kept| (kept.index as i64) < first_index) {
            return Ok(());
        }
        let to = kept.unwrap_or(wanted);
        writer.change(|log| log.truncate_prefix(to))?;
        drop(writer);
        self.metrics.kvorum_raft_log_truncations_total.inc();
        self.set_first_index_metric(to);
        tracing::info!(index = to.index, term = to.term, "compacted Raft logs");
        Ok(())
    }

    fn set_first_index_metric(&self, start: LogId) {
        self.metrics.kvorum_raft_log_first_index.set(start.index as i64 + 1);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;
    use crate::log::{HardState, Identity, MemoryDisk, MemoryLog};
    use crate::runtime::log_writer::LogWriter;
    use crate::runtime::mailbox::mailbox;
    use crate::runtime::timing::SyncTimes;

    /// The gauge of the first index is also the thread's record of where the log begins.
    #[test]
    fn an_installed_snapshot_cancels_the_truncations_of_the_old_log() {
        let log_id = |index| LogId { index, term: 1 };
        let (log, _) = MemoryLog::open(&MemoryDisk::new(Identity { cluster_id: 1, member_id: 1 }));
        let metrics = Metrics::new().unwrap();
        metrics.kvorum_raft_log_first_index.set(1);
        let times = SyncTimes::new(Duration::from_millis(100), Duration::from_secs(1));
        let writer = LogWriter::new(Box::new(log), times, Box::new(|| false), Arc::clone(&metrics));
        let (sender, tasks) = mpsc::channel();
        let (raft, _inputs) = mailbox();
        let thread = LogThread { writer, tasks, raft, fatal: FatalCell::default(), metrics };
        let first_index = || thread.metrics.kvorum_raft_log_first_index.get();

        // One truncation is postponed for a follower, and another is in the batch of the installation.
        thread.turn(LogTask::KeepAfter(Some(log_id(0)))).unwrap();
        thread.turn(LogTask::Truncate(log_id(5))).unwrap();
        let (done, _installed) = mpsc::sync_channel(1);
        let hard_state = HardState { term: 1, vote: 0, commit: 20 };
        sender.send(LogTask::Install { start: log_id(20), hard_state, number: 1, done }).unwrap();
        thread.turn(LogTask::Truncate(log_id(6))).unwrap();
        assert_eq!(first_index(), 21);
        thread.turn(LogTask::KeepAfter(None)).unwrap();
        assert_eq!(first_index(), 21);
        assert_eq!(thread.metrics.kvorum_raft_log_truncations_total.get(), 0);
    }
}
