//! Writes the raft log, for the log thread and for the raft thread of a single-member cluster.
//!
//! A failed write or sync is never retried: the content of the disk is unknown then. Every later call
//! returns the same error, and the log thread stops the member.
//!
//! Each write proves that the previous one was synced. If no write follows for a moment, an empty
//! write is added, which *attests* the last one. Otherwise recovery could mistake damage to the last write for a
//! write that a crash interrupted.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::timing::SyncTimes;
use crate::log::{Entry, LogError, LogId, LogStore, Span};
use crate::metrics::Metrics;
use crate::raft::{Append, LogRead};

/// Idle time after which an empty write proves that the last write was synced.
const ATTEST_AFTER: Duration = Duration::from_millis(10);

/// The writer of a member. The lock is held for a whole write with its sync.
pub(crate) type SharedLogWriter = Arc<Mutex<LogWriter>>;

/// See the module documentation.
pub struct LogWriter {
    log: Box<dyn LogStore>,
    failure: Option<LogError>,
    /// Stays set if a change panics. The other thread must not write then.
    is_changing: bool,
    /// When the last write ended; `None` once that write is attested.
    unattested_since: Option<Instant>,
    /// Whether the log is in memory. Even without fsync, the kernel can make a write wait for a disk.
    pub(crate) is_quick: bool,
    /// A lagging follower may need the entries after this log ID, so truncations stop here.
    pub(super) kept_after: Option<LogId>,
    /// The target of the latest truncation, if `kept_after` stopped it early.
    pub(super) postponed: Option<LogId>,
    sync_times: SyncTimes,
    has_peers: Box<dyn Fn() -> bool + Send>,
    metrics: Arc<Metrics>,
}

impl LogWriter {
    /// Creates a writer for `log`. Slow syncs cause warnings only while `has_peers` returns true, because a single
    /// member has no elections to lose.
    pub(crate) fn new(
        log: Box<dyn LogStore>,
        sync_times: SyncTimes,
        has_peers: Box<dyn Fn() -> bool + Send>,
        metrics: Arc<Metrics>,
    ) -> SharedLogWriter {
        let unattested_since = Some(Instant::now());
        let writer = LogWriter {
            is_quick: log.is_quick(),
            log,
            failure: None,
            is_changing: false,
            unattested_since,
            kept_after: None,
            postponed: None,
            sync_times,
            has_peers,
            metrics,
        };
        Arc::new(Mutex::new(writer))
    }

    /// Fails if an earlier change failed or panicked.
    pub(super) fn check(&self) -> Result<(), LogError> {
        if self.is_changing {
            let text = "an earlier write panicked; restart this member and report this bug";
            return Err(LogError::Misuse(text.into()));
        }
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Whether no call of [`LogWriter::attest_if_idle`] is needed until the next write.
    pub(super) fn is_attested(&self) -> bool {
        self.unattested_since.is_none()
    }

    /// Changes the log, unless an earlier change has failed. Stores an error for all later calls, and restarts the idle
    /// time before the attestation.
    pub(super) fn change<T>(
        &mut self,
        change: impl FnOnce(&mut dyn LogStore) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        self.check()?;
        // A panic in `change` leaves this flag set, so that `check` rejects all further changes.
        self.is_changing = true;
        let result = change(self.log.as_mut());
        self.is_changing = false;
        self.failure = result.as_ref().err().cloned();
        self.unattested_since = Some(Instant::now());
        result
    }

    /// Reads entries that were in the log at the start. Blocks.
    pub(super) fn read(&self, span: &Span) -> Result<Vec<Entry>, LogError> {
        self.log.read(span)
    }

    /// Reads entries for a lagging follower, until the last index or the byte limit of `read` is reached. Blocks.
    pub(super) fn read_for(&self, read: &LogRead) -> Result<Vec<Entry>, LogError> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        loop {
            // Each call returns the entries of one disk read, or fails if the log lacks the index.
            for entry in self.log.read_from(read.indexes.start() + entries.len() as u64)? {
                bytes += size_of::<Entry>() + entry.data.len() + entry.context.len();
                let is_last = bytes >= read.bytes || entry.index >= *read.indexes.end();
                entries.push(entry);
                if is_last {
                    return Ok(entries);
                }
            }
        }
    }

    /// Adds entries, which are durable after the next [`LogWriter::sync`].
    pub(super) fn append(&mut self, append: &Append) -> Result<(), LogError> {
        self.change(|log| log.append(&append.entries, append.hard_state)).map(drop)
    }

    /// Makes all appended entries durable, and warns if syncs are slow enough to cause elections. Blocks.
    pub(super) fn sync(&mut self) -> Result<(), LogError> {
        let stats = self.change(|log| log.sync())?;
        let metrics = &self.metrics;
        metrics.disk_wal_fsync_duration_seconds.observe(stats.fsync_duration.as_secs_f64());
        metrics.disk_wal_write_duration_seconds.observe(stats.write_duration.as_secs_f64());
        metrics.disk_wal_write_bytes_total.add(stats.bytes as i64);
        if (self.has_peers)()
            && let Some(advice) = self.sync_times.note(stats.fsync_duration, Instant::now())
        {
            tracing::warn!("{advice}");
        }
        Ok(())
    }

    /// Attests the last write if the log has been idle for [`ATTEST_AFTER`]. Returns the remaining time if the
    /// attestation is not due yet.
    pub(super) fn attest_if_idle(&mut self, now: Instant) -> Result<Option<Duration>, LogError> {
        let Some(since) = self.unattested_since else { return Ok(None) };
        let wait = (since + ATTEST_AFTER).saturating_duration_since(now);
        if !wait.is_zero() {
            return Ok(Some(wait));
        }
        self.change(|log| log.attest())?;
        self.unattested_since = None;
        Ok(None)
    }
}
