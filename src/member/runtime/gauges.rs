//! Metrics that are read from the server when they are scraped.
//!
//! Values such as a size, a revision or a number of watchers are always available. Updating a gauge
//! at every change would slow down the threads that serve requests. Instead, [`Gauges::refresh`]
//! updates all these metrics. Call it before rendering the metrics.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use super::shared::MemberHandles;
use super::watch_hub::HubHandle;
use crate::os::disk_space::used_bytes;
use crate::pb::etcdserverpb::{AlarmMember, AlarmType};
use crate::values::ReadCache;

/// See the module documentation.
pub struct Gauges {
    /// Provides the values, and the metrics to update.
    pub shared: MemberHandles,
    /// Provides the watch statistics.
    pub hub: HubHandle,
    /// The cache whose size is reported.
    pub read_cache: Arc<ReadCache>,
    /// `--data-dir` and `--wal-dir`.
    pub directories: Vec<PathBuf>,
    /// Series that have to be set to zero when the counted object is gone. The lock also ensures
    /// that only one scrape at a time updates the metrics.
    pub seen: Mutex<SeenLabels>,
}

/// The members and alarms of earlier scrapes. Limited by the number of members that ever existed.
#[derive(Debug, Default)]
pub struct SeenLabels {
    members: BTreeSet<u64>,
    alarms: BTreeSet<(u64, i32)>,
}

impl Gauges {
    /// Updates the metrics. Blocks while it measures the directories.
    pub(crate) fn refresh(&self) {
        let mut seen = self.seen.lock();
        self.measure_directories();
        let metrics = &self.shared.metrics;
        metrics.kvorum_read_cache_bytes.set(self.read_cache.size_bytes() as i64);
        // The outline is a copy of the state without keys and leases, so a scrape does not wait for the state's lock.
        let state = self.shared.state.outline();
        metrics.debugging_mvcc_keys_total.set(state.keys_total as i64);
        metrics.debugging_mvcc_current_revision.set(state.revision);
        metrics.debugging_mvcc_compact_revision.set(state.reported_compact_revision);
        let in_use = state.size_in_use_bytes;
        metrics.mvcc_db_total_size_in_use_in_bytes.set(in_use as i64);
        // The checkpoint lags behind the state, so the total is raised to at least the size in use.
        let total = in_use.max(*self.shared.published.checkpoint_bytes.borrow());
        metrics.mvcc_db_total_size_in_bytes.set(total as i64);

        metrics.debugging_auth_revision.set(state.auth.revision() as i64);
        metrics.set_cluster_version(&state.cluster_version);
        let members = state.members.records();
        let is_learner = members
            .iter()
            .any(|member| member.id == self.shared.identity.member_id && member.is_learner);
        metrics.server_is_learner.set(i64::from(is_learner));
        let members = members.iter().map(|member| member.id).collect();
        self.set_members(&mut seen, &members);
        self.set_alarms(&mut seen, &state.alarms);
        metrics.mvcc_db_open_read_transactions.set(self.shared.pins.readers() as i64);

        let watches = self.hub.stats();
        let load = |gauge: &std::sync::atomic::AtomicUsize| {
            i64::try_from(gauge.load(Ordering::Relaxed)).unwrap_or(i64::MAX)
        };
        metrics.debugging_mvcc_watcher_total.set(load(&watches.watchers));
        metrics.debugging_mvcc_watch_stream_total.set(load(&watches.streams));
        metrics.debugging_mvcc_slow_watcher_total.set(load(&watches.slow_watchers));
        metrics.debugging_mvcc_pending_events_total.set(load(&watches.pending_events));
        let events = &metrics.debugging_mvcc_events_total;
        let sent = watches.events_total.load(Ordering::Relaxed);
        // A counter cannot be set, so it is raised by its difference from the hub's total.
        events.inc_by(sent.saturating_sub(events.get()));
    }

    /// Updates the sizes of the directories, and returns their sum.
    pub(crate) fn measure_directories(&self) -> u64 {
        let measure = |directory: &PathBuf| {
            // The second argument lists subdirectories to skip, so a `--wal-dir` inside `--data-dir` counts only once.
            let bytes = used_bytes(directory, &self.directories);
            let gauges = &self.shared.metrics.kvorum_disk_used_bytes;
            gauges.with_label_values(&[directory.display().to_string()]).set(bytes as i64);
            bytes
        };
        self.directories.iter().map(measure).sum()
    }

    /// Sets the known-peers gauge to 1 for current members, and to 0 for former ones.
    fn set_members(&self, seen: &mut SeenLabels, members: &BTreeSet<u64>) {
        seen.members.extend(members);
        for member in &seen.members {
            let labels = [format!("{:x}", self.shared.identity.member_id), format!("{member:x}")];
            let known = i64::from(members.contains(member));
            self.shared.metrics.network_known_peers.with_label_values(&labels).set(known);
        }
    }

    /// Sets the alarm gauge to 1 for active alarms, and to 0 for disarmed ones.
    fn set_alarms(&self, seen: &mut SeenLabels, alarms: &[AlarmMember]) {
        seen.alarms.extend(alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm)));
        for &(member_id, alarm) in &seen.alarms {
            let active = alarms.contains(&AlarmMember { member_id, alarm });
            let name = AlarmType::try_from(alarm).map_or("NONE", |alarm| alarm.as_str_name());
            let labels = [format!("{member_id:x}"), name.to_owned()];
            self.shared
                .metrics
                .debugging_server_alarms
                .with_label_values(&labels)
                .set(active.into());
        }
    }
}
