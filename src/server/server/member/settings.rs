//! Converts the flags to the plain values that the modules below `server` take.

use std::ops::RangeInclusive;

use kvorum_member::engine::Limits;
use kvorum_member::metrics::Metrics;
use kvorum_member::os::memory;
use kvorum_member::runtime::apply_thread::CompactionPace;
use kvorum_member::runtime::assemble::{HashedCompactions, Settings};
use kvorum_member::runtime::auto_compact::Retention;
use kvorum_member::runtime::checkpoint_thread::FULL_RETRY;
use kvorum_member::runtime::watch_hub::WatchConfig;
use kvorum_member::startup::recover::{Bootstrap, DataLocation};
use kvorum_member::storage::SledLimit;
use kvorum_member::trace;
use kvorum_member::version::ETCD_STORAGE_VERSION;

use crate::config::{AutoCompaction, ClusterState, Config, Gate};
use crate::server::StartError;

pub(in crate::server) fn place(config: &Config) -> DataLocation {
    if config.in_memory {
        return DataLocation::Memory;
    }
    DataLocation::Disk {
        data_dir: config.data_dir.clone(),
        wal_dir: config.wal_dir.clone(),
        fsync: !config.unsafe_no_fsync,
    }
}

pub(in crate::server) fn bootstrap(config: &Config) -> Bootstrap {
    let initial_cluster = config.initial_cluster.iter().map(|(name, urls)| {
        (name.clone(), urls.iter().map(|url| url.as_str().to_owned()).collect())
    });
    Bootstrap {
        initial_cluster: initial_cluster.collect(),
        unnamed: false,
        cluster_token: config.initial_cluster_token.clone(),
        own_peer_urls: Vec::new(),
        name: config.name.clone(),
        cluster_version: ETCD_STORAGE_VERSION.to_owned(),
        joins: config.initial_cluster_state == ClusterState::Existing,
        running: None,
        max_learners: config.max_learners,
        force_new_cluster: config.force_new_cluster,
        initial_snapshot: config.initial_snapshot.clone(),
        bump_revision: config.initial_snapshot_bump_revision,
        sled_limit: sled_limit(config),
    }
}

pub(super) fn limits(config: &Config) -> Limits {
    Limits {
        max_request_bytes: usize::try_from(config.max_request_bytes).unwrap_or(usize::MAX),
        max_txn_ops: usize::try_from(config.max_txn_ops).unwrap_or(usize::MAX),
        quota_bytes: config.quota_bytes(),
        strict_reconfig_check: config.strict_reconfig_check,
        max_learners: config.max_learners,
        heartbeat: config.heartbeat(),
        election_timeout: config.election(),
        warning_unary_request_duration: config.slow_request(),
    }
}

/// Without `--value-cache-bytes`, each part of the value cache takes a fraction of the memory, within
/// limits. The newest values always fill their part, so it is small. The other part takes only the memory
/// for values that are read repeatedly.
const NEWEST_VALUES: (u64, RangeInclusive<u64>) = (4096, 4 << 20..=512 << 20);
const READ_VALUES: (u64, RangeInclusive<u64>) = (16, 4 << 20..=2 << 30);
/// The fractions are of the memory beyond this. A small container needs it for keys, the log and responses.
const NEEDED_BYTES: u64 = 512 << 20;

/// The settings of the member's threads, from the flags.
pub(super) fn settings(
    config: &Config,
    limits: &Limits,
    place: &DataLocation,
) -> Result<Settings, StartError> {
    Ok(Settings {
        heartbeat: limits.heartbeat,
        election_timeout: limits.election_timeout,
        snapshot_entries: config.snapshot_entries(),
        catch_up_entries: config.snapshot_catchup(),
        max_request_bytes: limits.max_request_bytes,
        compaction: CompactionPace {
            keys_per_step: usize::try_from(config.compaction_batch()).unwrap_or(usize::MAX),
            pause: config.compaction_sleep(),
        },
        hashed_compactions: if config.feature_gates.enabled(Gate::CompactHashCheck) {
            HashedCompactions::All
        } else {
            HashedCompactions::OfSmallStore
        },
        slow_apply: config.warning_apply_duration,
        watch: WatchConfig {
            progress_interval: config.watch_progress_interval(),
            max_request_bytes: limits.max_request_bytes,
            seed: random()?,
        },
        data_dir: match place {
            DataLocation::Disk { data_dir, .. } => Some(data_dir.clone()),
            DataLocation::Memory => None,
        },
        sled_limit: sled_limit(config),
        resident_bytes: cache_bytes(config.value_cache_bytes, memory::limit_bytes(), NEWEST_VALUES),
        full_retry: FULL_RETRY,
    })
}

/// Values in sled stay in memory, so they get no more than the newest values get of `--value-cache-bytes`.
fn sled_limit(config: &Config) -> SledLimit {
    match config.value_cache_bytes {
        _ if config.in_memory => SledLimit::of_bytes(0),
        0 => SledLimit::default(),
        bytes => SledLimit::default().at_most(bytes / 2),
    }
}

/// The memory for values that are read repeatedly.
pub(super) fn read_cache_bytes(config: &Config) -> usize {
    cache_bytes(config.value_cache_bytes, memory::limit_bytes(), READ_VALUES)
}

/// The memory for one part of the value cache: half of the flag's value, or a fraction of the memory.
fn cache_bytes(
    wanted: u64,
    memory_bytes: Option<u64>,
    (part, limits): (u64, RangeInclusive<u64>),
) -> usize {
    let spare_bytes = memory_bytes.unwrap_or(0).saturating_sub(NEEDED_BYTES);
    let default = (spare_bytes / part).clamp(*limits.start(), *limits.end());
    usize::try_from(if wanted == 0 { default } else { wanted / 2 }).unwrap_or(usize::MAX)
}

/// A random number from the operating system.
pub(in crate::server) fn random() -> Result<u64, StartError> {
    getrandom::u64().map_err(StartError::Random)
}

/// `None` unless distributed tracing is enabled.
pub(super) fn tracing_settings(config: &Config) -> Option<trace::Settings> {
    config.enable_distributed_tracing.then(|| trace::Settings {
        address: config.distributed_tracing_address.clone(),
        service_name: config.distributed_tracing_service_name.clone(),
        instance_id: config.distributed_tracing_instance_id.clone(),
        samples_per_million: config.distributed_tracing_sampling_rate,
    })
}

/// Sets the metrics that report settings.
pub(super) fn tell_settings(metrics: &Metrics, config: &Config, limits: &Limits) {
    let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    metrics.server_quota_backend_bytes.set(limits.quota_bytes);
    metrics.kvorum_server_heartbeat_interval_seconds.set(limits.heartbeat.as_secs_f64());
    metrics.kvorum_server_election_timeout_seconds.set(limits.election_timeout.as_secs_f64());
    metrics.kvorum_server_snapshot_count.set(signed(config.snapshot_entries()));
    metrics.kvorum_server_snapshot_catchup_entries.set(signed(config.snapshot_catchup()));
    for gate in Gate::ALL {
        let labels = [gate.name(), gate.stage().as_str()];
        let enabled = config.feature_gates.enabled(*gate);
        metrics.server_feature_enabled.with_label_values(&labels).set(enabled.into());
    }
}

pub(super) fn retention(config: &Config) -> Option<Retention> {
    // The configuration check has already rejected invalid values.
    match config.auto_compaction().ok().flatten()? {
        AutoCompaction::Periodic(period) => Some(Retention::Period(period)),
        AutoCompaction::Revision(kept) => Some(Retention::Revisions(kept)),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_value_cache_follows_the_flag_or_the_memory() {
        let mib = |wanted: u64, memory: u64| {
            [NEWEST_VALUES, READ_VALUES]
                .map(|part| cache_bytes(wanted << 20, Some(memory << 20), part) >> 20)
        };
        assert_eq!([mib(0, 512), mib(0, 2048), mib(0, 1 << 20)], [[4, 4], [4, 96], [255, 2048]]);
        assert_eq!(mib(100, 512), [50, 50]);
    }

    #[test]
    fn no_time_after_which_a_request_is_slow_means_the_usual_one() {
        let config = Config { warning_unary_request_duration: Duration::ZERO, ..Config::default() };
        let slow = limits(&config).warning_unary_request_duration;
        assert_eq!(slow, Duration::from_millis(300));
    }
}
