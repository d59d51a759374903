//! Prometheus metrics with etcd's names.
//!
//! Alerts and dashboards written for etcd must find their metrics. So metric names, types (including
//! gauges that end in `_total`), label names and buckets are etcd's. The field of a metric has the
//! metric's name without `etcd_`:
//!
//! ```text
//! etcd_disk_wal_fsync_duration_seconds   →  metrics.disk_wal_fsync_duration_seconds.observe(0.002)
//! etcd_server_has_leader                 →  metrics.server_has_leader.set(1)
//! ```
//!
//! Metrics that etcd does not have start with `kvorum_`, and so do their fields.
//!
//! Each server has its own [`Metrics`], shared as an `Arc`. Nothing is global to the process, so
//! several servers in one process have separate metrics.
//!
//! Invariants:
//! - Series that alerts use exist from the start with the value zero, because Prometheus treats
//!   "absent" and "zero" differently. Series of a peer exist from the call of [`Metrics::peer`] until
//!   the peer is removed.
//! - Counting a request takes only plain atomic operations: handles of labelled series are looked
//!   up only once ([`GrpcMethod`], [`OpDurations`], [`PeerMetrics`]).
//! - The number of label values that clients can choose is limited (`MAX_CLIENT_API_VERSIONS`).
//!
//! Metrics of etcd components that kvorum does not have (the v2 store, bbolt's pages, the gRPC
//! proxy, etcd's raft snapshot files) are exported as zero and have no field. `go_*` metrics are
//! not exported, because there is no Go runtime.

mod absent;
mod grpc;
mod process;
mod register;
mod requests;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use prometheus::core::Collector as _;
use prometheus::{
    Gauge, GaugeVec, Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec,
    Registry, TextEncoder,
};

pub(crate) use self::grpc::Grpc;
pub use self::grpc::GrpcMethod;
use self::register::{
    counter, counter_vec, exponential, float_gauge, float_gauge_vec, gauge, gauge_vec, histogram,
    histogram_vec,
};
use self::requests::{ClientRequests, op_durations, outcome_durations};
pub(crate) use self::requests::{Op, OpDurations, OutcomeDurations};

/// Declares [`Metrics`]. Each field's documentation is also the HELP text of its metric.
macro_rules! metrics {
    ($( $(#[doc = $help:literal])+ $field:ident: $type:ty = $make:ident($name:literal $(, $arg:expr)*); )+) => {
        /// All metrics that a server updates. See the module documentation for the names.
        #[derive(Debug)]
        pub struct Metrics {
            $( $(#[doc = $help])+ pub $field: $type, )+
            /// Counters of gRPC calls by method.
            pub grpc: Grpc,
            client_requests: ClientRequests,
            registry: Registry,
        }

        impl Metrics {
            fn build(extensive: bool) -> Result<Metrics, prometheus::Error> {
                let registry = Registry::new();
                let r = &registry;
                // With variables, all `?` share the code that drops the earlier metrics. Within one
                // expression each has its own, which took 440 KB and minutes to compile.
                $( let $field = $make(r, $name, concat!($($help),+).trim() $(, $arg)*)?; )+
                let grpc = Grpc::new(r, extensive)?;
                let client_requests = ClientRequests::new(r)?;
                let metrics = Metrics {
                    $( $field, )+
                    grpc,
                    client_requests,
                    registry,
                };
                metrics.prepare()?;
                Ok(metrics)
            }
        }
    };
}

metrics! {
    // The server.
    /// 1, with the cluster version as label, once the version is decided.
    cluster_version: IntGaugeVec = gauge_vec("etcd_cluster_version", &["cluster_version"]);
    /// 1, with this server's version as label.
    server_version: IntGaugeVec = gauge_vec("etcd_server_version", &["server_version"]);
    /// 1, with the runtime's name as label. It is not a Go version.
    server_go_version: IntGaugeVec = gauge_vec("etcd_server_go_version", &["server_go_version"]);
    /// 1, with this member's id in hexadecimal as label.
    server_id: IntGaugeVec = gauge_vec("etcd_server_id", &["server_id"]);
    /// 1 if the feature gate is enabled, else 0.
    server_feature_enabled: IntGaugeVec = gauge_vec("etcd_server_feature_enabled", &["name", "stage"]);
    /// 1 while this member knows a leader, else 0.
    server_has_leader: IntGauge = gauge("etcd_server_has_leader");
    /// 1 while this member is the leader, else 0.
    server_is_leader: IntGauge = gauge("etcd_server_is_leader");
    /// 1 while this member is a learner, else 0.
    server_is_learner: IntGauge = gauge("etcd_server_is_learner");
    /// Number of leader changes that this member saw, including the first leader.
    server_leader_changes_seen_total: IntCounter = counter("etcd_server_leader_changes_seen_total");
    /// Heartbeats that the leader did not send in time.
    server_heartbeat_send_failures_total: IntCounter = counter("etcd_server_heartbeat_send_failures_total");
    /// Learner promotions that failed while this member was the leader, by reason.
    server_learner_promote_failures: IntCounterVec = counter_vec("etcd_server_learner_promote_failures", &["Reason"]);
    /// Learner promotions that succeeded while this member was the leader.
    server_learner_promote_successes: IntCounter = counter("etcd_server_learner_promote_successes");
    /// Index of the last applied raft entry.
    server_proposals_applied_total: IntGauge = gauge("etcd_server_proposals_applied_total");
    /// Index of the last committed raft entry.
    server_proposals_committed_total: IntGauge = gauge("etcd_server_proposals_committed_total");
    /// Proposals of this member that timed out or were dropped or cancelled.
    server_proposals_failed_total: IntCounter = counter("etcd_server_proposals_failed_total");
    /// Proposals of this member that are waiting for their result.
    server_proposals_pending: IntGauge = gauge("etcd_server_proposals_pending");
    /// Current storage quota in bytes.
    server_quota_backend_bytes: IntGauge = gauge("etcd_server_quota_backend_bytes");
    /// Linearizable reads that failed because no read index was received.
    server_read_indexes_failed_total: IntCounter = counter("etcd_server_read_indexes_failed_total");
    /// Linearizable reads whose read index was received late.
    server_slow_read_indexes_total: IntCounter = counter("etcd_server_slow_read_indexes_total");
    /// Requests that took longer to apply than the warning threshold.
    server_slow_apply_total: IntCounter = counter("etcd_server_slow_apply_total");
    /// Time to apply one request.
    server_apply_duration_seconds: OpDurations = op_durations("etcd_server_apply_duration_seconds", &["version", "op", "success"], exponential(0.0001, 20), &["v3"]);
    /// Time from receiving a request to its response.
    server_request_duration_seconds: OpDurations = op_durations("etcd_server_request_duration_seconds", &["type", "success"], exponential(0.001, 14), &[]);
    /// Time to read a range.
    server_range_duration_seconds: OutcomeDurations = outcome_durations("etcd_server_range_duration_seconds", exponential(0.0001, 20));
    /// 1 while a snapshot from the leader is being installed, else 0.
    server_snapshot_apply_in_progress_total: IntGauge = gauge("etcd_server_snapshot_apply_in_progress_total");
    /// Health requests that failed.
    server_health_failures: IntCounter = counter("etcd_server_health_failures");
    /// Health requests that succeeded.
    server_health_success: IntCounter = counter("etcd_server_health_success");
    /// Last result of each health check: 1 if it passed, 0 if it failed.
    server_healthcheck: IntGaugeVec = gauge_vec("etcd_server_healthcheck", &["type", "name"]);
    /// Number of runs of each health check, by result.
    server_healthchecks_total: IntCounterVec = counter_vec("etcd_server_healthchecks_total", &["type", "name", "status"]);

    // Keys and revisions.
    /// Reads in progress that keep a revision from being freed.
    mvcc_db_open_read_transactions: IntGauge = gauge("etcd_mvcc_db_open_read_transactions");
    /// Total size of the database in bytes, including reusable space.
    mvcc_db_total_size_in_bytes: IntGauge = gauge("etcd_mvcc_db_total_size_in_bytes");
    /// Size of the data in the database in bytes, without reusable space.
    mvcc_db_total_size_in_use_in_bytes: IntGauge = gauge("etcd_mvcc_db_total_size_in_use_in_bytes");
    /// Deletes applied by this member.
    mvcc_delete_total: IntCounter = counter("etcd_mvcc_delete_total");
    /// Time to hash the whole database.
    mvcc_hash_duration_seconds: Histogram = histogram("etcd_mvcc_hash_duration_seconds", exponential(0.01, 15));
    /// Time to hash the keys up to a revision.
    mvcc_hash_rev_duration_seconds: Histogram = histogram("etcd_mvcc_hash_rev_duration_seconds", exponential(0.01, 15));
    /// Puts applied by this member.
    mvcc_put_total: IntCounter = counter("etcd_mvcc_put_total");
    /// Ranges read by this member.
    mvcc_range_total: IntCounter = counter("etcd_mvcc_range_total");
    /// Transactions applied by this member.
    mvcc_txn_total: IntCounter = counter("etcd_mvcc_txn_total");

    // Disk.
    /// Time to write one batch to the checkpoint.
    disk_backend_commit_duration_seconds: Histogram = histogram("etcd_disk_backend_commit_duration_seconds", exponential(0.001, 14));
    /// Time of one defragmentation.
    disk_backend_defrag_duration_seconds: Histogram = histogram("etcd_disk_backend_defrag_duration_seconds", exponential(0.1, 13));
    /// Time to create one snapshot of the database.
    disk_backend_snapshot_duration_seconds: Histogram = histogram("etcd_disk_backend_snapshot_duration_seconds", exponential(0.01, 17));
    /// 1 while a defragmentation is running, else 0.
    disk_defrag_inflight: IntGauge = gauge("etcd_disk_defrag_inflight");
    /// Time of one fsync of the raft log.
    disk_wal_fsync_duration_seconds: Histogram = histogram("etcd_disk_wal_fsync_duration_seconds", exponential(0.001, 14));
    /// Bytes written to the raft log.
    disk_wal_write_bytes_total: IntGauge = gauge("etcd_disk_wal_write_bytes_total");
    /// Time of one write to the raft log, without the fsync.
    disk_wal_write_duration_seconds: Histogram = histogram("etcd_disk_wal_write_duration_seconds", exponential(0.001, 14));
    /// Time to fsync a received snapshot.
    snap_db_fsync_duration_seconds: Histogram = histogram("etcd_snap_db_fsync_duration_seconds", exponential(0.001, 14));
    /// Time to save a received snapshot.
    snap_db_save_total_duration_seconds: Histogram = histogram("etcd_snap_db_save_total_duration_seconds", exponential(0.1, 10));

    // Network.
    /// 1 while this member is connected to the peer, else 0.
    network_active_peers: IntGaugeVec = gauge_vec("etcd_network_active_peers", &["Local", "Remote"]);
    /// Number of lost connections to a peer.
    network_disconnected_peers_total: IntCounterVec = counter_vec("etcd_network_disconnected_peers_total", &["Local", "Remote"]);
    /// 1 for each other member of the cluster, 0 for a removed member.
    network_known_peers: IntGaugeVec = gauge_vec("etcd_network_known_peers", &["Local", "Remote"]);
    /// Bytes received from gRPC clients.
    network_client_grpc_received_bytes_total: IntCounter = counter("etcd_network_client_grpc_received_bytes_total");
    /// Bytes sent to gRPC clients.
    network_client_grpc_sent_bytes_total: IntCounter = counter("etcd_network_client_grpc_sent_bytes_total");
    /// Bytes received from a peer.
    network_peer_received_bytes_total: IntCounterVec = counter_vec("etcd_network_peer_received_bytes_total", &["From"]);
    /// Messages from a peer that could not be received.
    network_peer_received_failures_total: IntCounterVec = counter_vec("etcd_network_peer_received_failures_total", &["From"]);
    /// Round trip time to a peer.
    network_peer_round_trip_time_seconds: HistogramVec = histogram_vec("etcd_network_peer_round_trip_time_seconds", &["To"], exponential(0.0001, 16));
    /// Bytes sent to a peer.
    network_peer_sent_bytes_total: IntCounterVec = counter_vec("etcd_network_peer_sent_bytes_total", &["To"]);
    /// Messages to a peer that could not be sent.
    network_peer_sent_failures_total: IntCounterVec = counter_vec("etcd_network_peer_sent_failures_total", &["To"]);
    /// Client streams that failed, by direction (`receive`, `send`) and API (`watch`,
    /// `lease-keepalive`).
    network_server_stream_failures_total: IntCounterVec = counter_vec("etcd_network_server_stream_failures_total", &["Type", "API"]);
    /// Snapshots from a peer that could not be received.
    network_snapshot_receive_failures: IntCounterVec = counter_vec("etcd_network_snapshot_receive_failures", &["From"]);
    /// Snapshots from a peer that are being received.
    network_snapshot_receive_inflights_total: IntGaugeVec = gauge_vec("etcd_network_snapshot_receive_inflights_total", &["From"]);
    /// Snapshots received from a peer.
    network_snapshot_receive_success: IntCounterVec = counter_vec("etcd_network_snapshot_receive_success", &["From"]);
    /// Time to receive a snapshot.
    network_snapshot_receive_total_duration_seconds: HistogramVec = histogram_vec("etcd_network_snapshot_receive_total_duration_seconds", &["From"], exponential(0.1, 10));
    /// Snapshots to a peer that could not be sent.
    network_snapshot_send_failures: IntCounterVec = counter_vec("etcd_network_snapshot_send_failures", &["To"]);
    /// Snapshots being sent to a peer.
    network_snapshot_send_inflights_total: IntGaugeVec = gauge_vec("etcd_network_snapshot_send_inflights_total", &["To"]);
    /// Snapshots sent to a peer.
    network_snapshot_send_success: IntCounterVec = counter_vec("etcd_network_snapshot_send_success", &["To"]);
    /// Time to send a snapshot.
    network_snapshot_send_total_duration_seconds: HistogramVec = histogram_vec("etcd_network_snapshot_send_total_duration_seconds", &["To"], exponential(0.1, 10));

    // Debugging: etcd promises no stability for these.
    /// Revision of users and roles.
    debugging_auth_revision: IntGauge = gauge("etcd_debugging_auth_revision");
    /// Time of the write phase of one checkpoint batch.
    debugging_disk_backend_commit_write_duration_seconds: Histogram = histogram("etcd_debugging_disk_backend_commit_write_duration_seconds", exponential(0.001, 14));
    /// Leases granted.
    debugging_lease_granted_total: IntCounter = counter("etcd_debugging_lease_granted_total");
    /// Leases renewed by this member while it was the leader.
    debugging_lease_renewed_total: IntCounter = counter("etcd_debugging_lease_renewed_total");
    /// Leases revoked, including expired leases.
    debugging_lease_revoked_total: IntCounter = counter("etcd_debugging_lease_revoked_total");
    /// TTL of the leases granted, in seconds.
    debugging_lease_ttl_total: Histogram = histogram("etcd_debugging_lease_ttl_total", exponential(1.0, 24));
    /// Revision of the last compaction.
    debugging_mvcc_compact_revision: IntGauge = gauge("etcd_debugging_mvcc_compact_revision");
    /// Current revision.
    debugging_mvcc_current_revision: IntGauge = gauge("etcd_debugging_mvcc_current_revision");
    /// Key versions removed by compactions.
    debugging_mvcc_db_compaction_keys_total: IntCounter = counter("etcd_debugging_mvcc_db_compaction_keys_total");
    /// Unix time at which the last compaction finished, in seconds.
    debugging_mvcc_db_compaction_last: IntGauge = gauge("etcd_debugging_mvcc_db_compaction_last");
    /// Time of one step that removes compacted records, in milliseconds.
    debugging_mvcc_db_compaction_pause_duration_milliseconds: Histogram = histogram("etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds", exponential(1.0, 13));
    /// Total time of one compaction, in milliseconds.
    debugging_mvcc_db_compaction_total_duration_milliseconds: Histogram = histogram("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds", exponential(100.0, 14));
    /// Events sent to watchers by this member.
    debugging_mvcc_events_total: IntCounter = counter("etcd_debugging_mvcc_events_total");
    /// Time of one step that compacts the key index, in milliseconds.
    debugging_mvcc_index_compaction_pause_duration_milliseconds: Histogram = histogram("etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds", exponential(0.5, 14));
    /// Number of existing keys.
    debugging_mvcc_keys_total: IntGauge = gauge("etcd_debugging_mvcc_keys_total");
    /// Events that watchers have not received yet.
    debugging_mvcc_pending_events_total: IntGauge = gauge("etcd_debugging_mvcc_pending_events_total");
    /// Watchers that are behind the current revision.
    debugging_mvcc_slow_watcher_total: IntGauge = gauge("etcd_debugging_mvcc_slow_watcher_total");
    /// Total size of keys and values put, in bytes.
    debugging_mvcc_total_put_size_in_bytes: IntGauge = gauge("etcd_debugging_mvcc_total_put_size_in_bytes");
    /// Open watch streams.
    debugging_mvcc_watch_stream_total: IntGauge = gauge("etcd_debugging_mvcc_watch_stream_total");
    /// Number of watchers.
    debugging_mvcc_watcher_total: IntGauge = gauge("etcd_debugging_mvcc_watcher_total");
    /// Time of one raft snapshot: a checkpoint after which the raft log is truncated.
    debugging_snap_save_total_duration_seconds: Histogram = histogram("etcd_debugging_snap_save_total_duration_seconds", exponential(0.001, 14));
    /// Active alarms, by member and type.
    debugging_server_alarms: IntGaugeVec = gauge_vec("etcd_debugging_server_alarms", &["server_id", "alarm_type"]);
    /// Leases that this member revoked because they expired.
    debugging_server_lease_expired_total: IntCounter = counter("etcd_debugging_server_lease_expired_total");
    /// Time to send a created or cancelled response of a watch.
    debugging_server_watch_send_loop_control_stream_duration_seconds: Histogram = histogram("etcd_debugging_server_watch_send_loop_control_stream_duration_seconds", exponential(0.001, 14));
    /// Time to send a progress notification.
    debugging_server_watch_send_loop_progress_duration_seconds: Histogram = histogram("etcd_debugging_server_watch_send_loop_progress_duration_seconds", exponential(0.001, 14));
    /// Time to send a watch response, divided by its number of events.
    debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds: Histogram = histogram("etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds", exponential(0.001, 14));
    /// Time to send a watch response with events.
    debugging_server_watch_send_loop_watch_stream_duration_seconds: Histogram = histogram("etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds", exponential(0.001, 14));

    // Metrics that etcd does not have.
    /// Interval between the leader's heartbeats, in seconds: `--heartbeat-interval`.
    kvorum_server_heartbeat_interval_seconds: Gauge = float_gauge("kvorum_server_heartbeat_interval_seconds");
    /// Time without a heartbeat after which a member starts an election, in seconds:
    /// `--election-timeout`.
    kvorum_server_election_timeout_seconds: Gauge = float_gauge("kvorum_server_election_timeout_seconds");
    /// Number of entries applied between two raft snapshots: `--snapshot-count`.
    kvorum_server_snapshot_count: IntGauge = gauge("kvorum_server_snapshot_count");
    /// Number of entries kept in the raft log before a raft snapshot: `--snapshot-catchup-entries`.
    kvorum_server_snapshot_catchup_entries: IntGauge = gauge("kvorum_server_snapshot_catchup_entries");
    /// Index of the oldest entry in the raft log.
    kvorum_raft_log_first_index: IntGauge = gauge("kvorum_raft_log_first_index");
    /// Memory for values that are often read from disk, in bytes: see `--value-cache-bytes`.
    kvorum_read_cache_bytes: IntGauge = gauge("kvorum_read_cache_bytes");
    /// Memory for recent values that are also on disk, in bytes: see `--value-cache-bytes`.
    kvorum_value_cache_bytes: IntGauge = gauge("kvorum_value_cache_bytes");
    /// Number of times the start of the raft log was truncated because a snapshot contains it.
    kvorum_raft_log_truncations_total: IntCounter = counter("kvorum_raft_log_truncations_total");
    /// Number of times that a new member has taken the name of a removed one, as after a lost data directory.
    kvorum_server_members_replaced_total: IntCounter = counter("kvorum_server_members_replaced_total");

    /// Free space on the disk of each data directory, in bytes. Missing for disks that do not
    /// report it.
    kvorum_disk_free_bytes: IntGaugeVec = gauge_vec("kvorum_disk_free_bytes", &["directory"]);
    /// Space that the files of the data directory or the log directory take, in bytes.
    kvorum_disk_used_bytes: IntGaugeVec = gauge_vec("kvorum_disk_used_bytes", &["directory"]);
    /// On the leader: the number of raft entries that another member lacks.
    kvorum_follower_lag_entries: IntGaugeVec = gauge_vec("kvorum_follower_lag_entries", &["To"]);
    /// On the leader: the longest time that another member has lacked an entry, in the last ten seconds.
    kvorum_follower_lag_seconds: GaugeVec = float_gauge_vec("kvorum_follower_lag_seconds", &["To"]);
    /// 1 while the member refuses writes that need space because a disk is almost full, else 0.
    kvorum_disk_writes_refused: IntGauge = gauge("kvorum_disk_writes_refused");
    /// 1 while the member sends its clients to the others (--drain-after-leader-loss), else 0.
    kvorum_server_draining: IntGauge = gauge("kvorum_server_draining");
    /// Log lines that were dropped because a log output was too slow or could not be written.
    kvorum_log_dropped_lines_total: IntCounter = counter("kvorum_log_dropped_lines_total");

    // The scrape itself.
    /// Number of scrapes, by HTTP status.
    promhttp_metric_handler_requests_total: IntCounterVec = counter_vec("promhttp_metric_handler_requests_total", &["code"]);
    /// Scrapes in progress.
    promhttp_metric_handler_requests_in_flight: IntGauge = gauge("promhttp_metric_handler_requests_in_flight");
}

impl Metrics {
    /// The metrics of `--metrics=basic`.
    ///
    /// # Errors
    ///
    /// It never fails with the metric names of this module. The error type is the registry's.
    pub fn new() -> Result<Arc<Metrics>, prometheus::Error> {
        Metrics::build(false).map(Arc::new)
    }

    /// The metrics of `--metrics=extensive`: those of [`Metrics::new`], and a latency histogram for
    /// each gRPC method, `grpc_server_handling_seconds`.
    ///
    /// # Errors
    ///
    /// See [`Metrics::new`].
    pub fn extensive() -> Result<Arc<Metrics>, prometheus::Error> {
        Metrics::build(true).map(Arc::new)
    }

    /// Returns all metrics in Prometheus' text format 0.0.4, including the metrics of the process.
    /// These are read now, so do not call it on threads that must not wait for `/proc`.
    ///
    /// # Errors
    ///
    /// Returns an error if a metric cannot be written as text, which does not happen with the
    /// metric names of this module.
    pub fn render(&self) -> Result<String, prometheus::Error> {
        let mut text = String::new();
        TextEncoder::new().encode_utf8(&self.registry.gather(), &mut text)?;
        process::write(&mut text);
        Ok(text)
    }

    /// Returns handles of all series for the peer `remote` and creates these series with the value
    /// zero. `local` is this member.
    pub fn peer(&self, local: u64, remote: u64) -> PeerMetrics {
        let both = &[format!("{local:x}"), format!("{remote:x}")];
        let one = &[format!("{remote:x}")];
        let counter = |vec: &IntCounterVec| vec.with_label_values(one);
        let gauge = |vec: &IntGaugeVec| vec.with_label_values(one);
        let histogram = |vec: &HistogramVec| vec.with_label_values(one);
        PeerMetrics {
            active: self.network_active_peers.with_label_values(both),
            disconnected: self.network_disconnected_peers_total.with_label_values(both),
            known: self.network_known_peers.with_label_values(both),
            received_bytes: counter(&self.network_peer_received_bytes_total),
            received_failures: counter(&self.network_peer_received_failures_total),
            round_trip_time_seconds: histogram(&self.network_peer_round_trip_time_seconds),
            sent_bytes: counter(&self.network_peer_sent_bytes_total),
            sent_failures: counter(&self.network_peer_sent_failures_total),
            snapshot_receive_failures: counter(&self.network_snapshot_receive_failures),
            snapshot_receive_inflights: gauge(&self.network_snapshot_receive_inflights_total),
            snapshot_receive_success: counter(&self.network_snapshot_receive_success),
            snapshot_receive_seconds: histogram(
                &self.network_snapshot_receive_total_duration_seconds,
            ),
            snapshot_send_failures: counter(&self.network_snapshot_send_failures),
            snapshot_send_inflights: gauge(&self.network_snapshot_send_inflights_total),
            snapshot_send_success: counter(&self.network_snapshot_send_success),
            snapshot_send_seconds: histogram(&self.network_snapshot_send_total_duration_seconds),
        }
    }

    /// Removes the series of a peer that has left the cluster, so that replacements do not add up. The gauges
    /// `known` and `active` stay, because their value 0 reports the removal.
    pub fn forget_peer(&self, local: u64, remote: u64) {
        let both = &[format!("{local:x}"), format!("{remote:x}")];
        let one = &[format!("{remote:x}")];
        // An error means that the series does not exist.
        let _ = self.network_disconnected_peers_total.remove_label_values(both);
        for counters in [
            &self.network_peer_received_bytes_total,
            &self.network_peer_received_failures_total,
            &self.network_peer_sent_bytes_total,
            &self.network_peer_sent_failures_total,
            &self.network_snapshot_receive_failures,
            &self.network_snapshot_receive_success,
            &self.network_snapshot_send_failures,
            &self.network_snapshot_send_success,
        ] {
            let _ = counters.remove_label_values(one);
        }
        for gauges in [
            &self.network_snapshot_receive_inflights_total,
            &self.network_snapshot_send_inflights_total,
        ] {
            let _ = gauges.remove_label_values(one);
        }
        for histograms in [
            &self.network_peer_round_trip_time_seconds,
            &self.network_snapshot_receive_total_duration_seconds,
            &self.network_snapshot_send_total_duration_seconds,
        ] {
            let _ = histograms.remove_label_values(one);
        }
    }

    /// Sets the metrics with this server's versions and member id. Pass an empty `cluster_version`
    /// while it is not decided.
    pub fn identify(&self, server_version: &str, cluster_version: &str, member_id: u64) {
        self.server_version.with_label_values(&[server_version]).set(1);
        self.server_id.with_label_values(&[format!("{member_id:x}")]).set(1);
        if !cluster_version.is_empty() {
            self.set_cluster_version(cluster_version);
        }
    }

    /// Sets the metric of the cluster version. As in etcd, its label is `X.Y`, and the series of an
    /// earlier version gets the value 0.
    pub fn set_cluster_version(&self, cluster_version: &str) {
        let minor = cluster_version.match_indices('.').nth(1).map(|(at, _)| at);
        let minor = minor.and_then(|at| cluster_version.get(..at)).unwrap_or(cluster_version);
        let families = self.cluster_version.collect();
        let series = families.iter().flat_map(|family| family.get_metric());
        for label in series.flat_map(|series| series.get_label()) {
            if label.value() != minor {
                self.cluster_version.with_label_values(&[label.value()]).set(0);
            }
        }
        self.cluster_version.with_label_values(&[minor]).set(1);
    }

    /// Counts a call in `etcd_server_client_requests_total`. `client_api_version` is the value of
    /// that metadata key; `None` if the client sent none.
    pub fn count_client_request(&self, stream: bool, client_api_version: Option<&str>) {
        self.client_requests.count(stream, client_api_version.unwrap_or("unknown"));
    }

    /// Creates the series that start at zero, and the metrics that are never updated.
    fn prepare(&self) -> Result<(), prometheus::Error> {
        absent::register(&self.registry)?;
        self.server_go_version.get_metric_with_label_values(&["rust"])?.set(1);
        for (direction, api) in [
            ("receive", "watch"),
            ("send", "watch"),
            ("receive", "lease-keepalive"),
            ("send", "lease-keepalive"),
        ] {
            self.network_server_stream_failures_total
                .get_metric_with_label_values(&[direction, api])?;
        }
        for code in ["200", "500", "503"] {
            self.promhttp_metric_handler_requests_total.get_metric_with_label_values(&[code])?;
        }
        Ok(())
    }
}

/// Handles of the series for one peer; see [`Metrics::peer`].
#[derive(Debug, Clone)]
pub struct PeerMetrics {
    pub active: IntGauge,
    pub disconnected: IntCounter,
    pub known: IntGauge,
    pub received_bytes: IntCounter,
    pub received_failures: IntCounter,
    pub round_trip_time_seconds: Histogram,
    pub sent_bytes: IntCounter,
    pub sent_failures: IntCounter,
    pub snapshot_receive_failures: IntCounter,
    pub snapshot_receive_inflights: IntGauge,
    pub snapshot_receive_success: IntCounter,
    pub snapshot_receive_seconds: Histogram,
    pub snapshot_send_failures: IntCounter,
    pub snapshot_send_inflights: IntGauge,
    pub snapshot_send_success: IntCounter,
    pub snapshot_send_seconds: Histogram,
}
