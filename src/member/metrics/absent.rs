//! Metrics of etcd components that kvorum does not have. They exist and are never updated, so that
//! dashboards written for etcd find them.

use prometheus::Registry;

use super::register::{counter, counter_vec, exponential, gauge, histogram};

/// Gauges of components that kvorum does not have. Always zero.
const GAUGES: &[&str] = &[
    "etcd_debugging_store_watchers",
    "etcd_grpc_proxy_cache_hits_total",
    "etcd_grpc_proxy_cache_keys_total",
    "etcd_grpc_proxy_cache_misses_total",
    "etcd_grpc_proxy_watchers_coalescing_total",
];

/// Counters of components that kvorum does not have. Always zero.
const COUNTERS: &[&str] = &[
    "etcd_debugging_store_expires_total",
    "etcd_debugging_store_watch_requests_total",
    "etcd_grpc_proxy_events_coalescing_total",
];

/// Counters of the v2 store with the label `action`. kvorum has no v2 store, so they have no
/// series.
const ACTION_COUNTERS: &[&str] = &[
    "etcd_debugging_store_reads_failed_total",
    "etcd_debugging_store_reads_total",
    "etcd_debugging_store_writes_failed_total",
    "etcd_debugging_store_writes_total",
];

/// Histograms of components that kvorum does not have, with buckets from 1 ms. Always empty.
const HISTOGRAMS: &[&str] = &[
    "etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
    "etcd_debugging_disk_backend_commit_spill_duration_seconds",
    "etcd_debugging_snap_save_marshalling_duration_seconds",
    "etcd_snap_fsync_duration_seconds",
];

const HELP: &str = "Always zero: kvorum does not have this component.";

/// Creates the metrics.
pub(super) fn register(r: &Registry) -> prometheus::Result<()> {
    for name in GAUGES {
        gauge(r, name, HELP)?;
    }
    for name in COUNTERS {
        counter(r, name, HELP)?;
    }
    for name in ACTION_COUNTERS {
        counter_vec(r, name, HELP, &["action"])?;
    }
    for name in HISTOGRAMS {
        histogram(r, name, HELP, exponential(0.001, 14))?;
    }
    Ok(())
}
