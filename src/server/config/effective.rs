//! The values that the server uses, computed from the fields of a [`Config`].
//!
//! A 0 that stands for a default is replaced by it.

use std::path::PathBuf;
use std::time::Duration;

use super::duration;
use super::flag::Config;
use super::tls::{self, CipherSuite};
use super::value::AutoCompactionMode;

/// Used for `--quota-backend-bytes=0`.
const DEFAULT_QUOTA_BYTES: i64 = 2 << 30;
/// Used for `--snapshot-count=0`.
const DEFAULT_SNAPSHOT_COUNT: u64 = 10_000;
/// Used for `--snapshot-catchup-entries=0`.
const DEFAULT_SNAPSHOT_CATCHUP_ENTRIES: u64 = 5_000;
pub(super) const MIN_WATCH_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
const DEFAULT_WATCH_PROGRESS_INTERVAL: Duration = Duration::from_secs(600);
const DEFAULT_SLOW_REQUEST: Duration = Duration::from_millis(300);
const DEFAULT_COMPACTION_BATCH_LIMIT: u64 = 1_000;
const DEFAULT_COMPACTION_SLEEP_INTERVAL: Duration = Duration::from_millis(10);

/// The setting of automatic compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Keep the history of this period.
    Periodic(Duration),
    /// Keep this many revisions.
    Revision(i64),
}

/// Returns the value, or the default if the value is 0.
fn or_default<T: Default + PartialEq>(value: T, default: T) -> T {
    if value == T::default() { default } else { value }
}

impl Config {
    /// Returns the directory of the member's data, inside the data directory.
    pub fn member_dir(&self) -> PathBuf {
        self.data_dir.join("member")
    }

    /// `--heartbeat-interval`.
    pub fn heartbeat(&self) -> Duration {
        Duration::from_millis(self.heartbeat_interval)
    }

    /// `--election-timeout`.
    pub fn election(&self) -> Duration {
        Duration::from_millis(self.election_timeout)
    }

    /// Whether the node has `--join` or `--initial-cluster-state=auto`, and so needs no `member add`.
    pub(crate) fn adds_itself(&self) -> bool {
        !self.join.is_empty() || self.initial_cluster_state == super::ClusterState::Auto
    }

    /// Number of applied entries between two raft snapshots.
    pub fn snapshot_entries(&self) -> u64 {
        or_default(self.snapshot_count, DEFAULT_SNAPSHOT_COUNT)
    }

    /// Number of entries to keep in the raft log before a snapshot.
    pub fn snapshot_catchup(&self) -> u64 {
        or_default(self.snapshot_catchup_entries, DEFAULT_SNAPSHOT_CATCHUP_ENTRIES)
    }

    /// The quota in bytes. Negative if there is no limit.
    pub fn quota_bytes(&self) -> i64 {
        or_default(self.quota_backend_bytes, DEFAULT_QUOTA_BYTES)
    }

    /// Interval of progress notifications, at least 100ms.
    pub fn watch_progress_interval(&self) -> Duration {
        or_default(self.watch_progress_notify_interval, DEFAULT_WATCH_PROGRESS_INTERVAL)
            .max(MIN_WATCH_PROGRESS_INTERVAL)
    }

    /// Number of revisions that one step of a compaction removes.
    pub fn compaction_batch(&self) -> u64 {
        or_default(self.compaction_batch_limit, DEFAULT_COMPACTION_BATCH_LIMIT)
    }

    /// Total pause for each step of a compaction.
    pub fn compaction_sleep(&self) -> Duration {
        or_default(self.compaction_sleep_interval, DEFAULT_COMPACTION_SLEEP_INTERVAL)
    }

    /// The setting of automatic compaction, or `None` if it is disabled. The error says why
    /// `--auto-compaction-retention` is invalid.
    pub fn auto_compaction(&self) -> Result<Option<AutoCompaction>, String> {
        let retention = match self.auto_compaction_retention.as_str() {
            "" => "0",
            text => text,
        };
        let setting = match self.auto_compaction_mode {
            AutoCompactionMode::Revision => match retention.parse::<i64>() {
                Ok(0) => Ok(None),
                Ok(kept @ 1..) => Ok(Some(AutoCompaction::Revision(kept))),
                _ => Err(format!("{retention:?} is not a number of revisions")),
            },
            AutoCompactionMode::Periodic => {
                let kept = match retention.parse::<u64>() {
                    Ok(hours) => hours
                        .checked_mul(3600)
                        .map(Duration::from_secs)
                        .ok_or_else(|| format!("{retention:?} is too long")),
                    Err(_) => duration::parse(retention),
                };
                kept.map(|kept| (!kept.is_zero()).then_some(AutoCompaction::Periodic(kept)))
            }
        };
        setting.map_err(|error| format!("error parsing CompactionRetention: {error}"))
    }

    /// The TLS 1.2 cipher suites to offer, in the given order. All supported ones if none is given.
    /// The TLS 1.3 suites are always offered, too.
    pub fn tls_cipher_suites(&self) -> Vec<CipherSuite> {
        if self.cipher_suites.is_empty() {
            return tls::SUPPORTED.to_vec();
        }
        let suite = |name: &String| match tls::named(name) {
            tls::Named::Suite(suite) => Some(suite),
            _ => None,
        };
        self.cipher_suites.iter().filter_map(suite).collect()
    }

    /// Requests that take longer are logged as slow.
    pub fn slow_request(&self) -> Duration {
        or_default(self.warning_unary_request_duration, DEFAULT_SLOW_REQUEST)
    }

    /// Returns whether a certificate file for client connections is set.
    pub fn has_client_certificate(&self) -> bool {
        self.cert_file.is_some() || self.key_file.is_some()
    }

    /// Returns whether a certificate file for peer connections is set.
    pub fn has_peer_certificate(&self) -> bool {
        self.peer_cert_file.is_some() || self.peer_key_file.is_some()
    }
}
