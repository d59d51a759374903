//! Checks the free space of the disks periodically, so that [`super::space`] can refuse writes before a disk is full.
//!
//! New writes cannot use the *reserve*, which stays free for the log, deletes and compactions, or the space that is
//! *owed* to writes that are applied but not yet in the checkpoint.

use std::path::PathBuf;

use super::shared::MemberHandles;
use super::space::{INTERVAL, on_disk_bytes, reserve_bytes};
use crate::os::disk_space::DiskSpace;
use crate::os::task;

/// Checks the disks of `directories` until the future is dropped.
pub async fn run(directories: Vec<PathBuf>, shared: MemberHandles) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let directories = directories.clone();
        let shared = shared.clone();
        // An error means that the runtime stops.
        let _ = task::spawn_blocking(move || check_disks(&directories, &shared)).await;
    }
}

/// Measures the free space of each disk, and updates the write budget and the metrics. Blocks.
fn check_disks(directories: &[PathBuf], shared: &MemberHandles) {
    // Read the writes in flight first, then the applied ones: a write applied in between is
    // counted twice rather than missed.
    let in_flight_bytes = on_disk_bytes(shared.waiters.bytes() as u64);
    let owed_bytes = shared.shortage.owed_bytes();
    let data_bytes = shared.published.size_bytes();
    let disks = directories.iter().filter_map(|directory| {
        // A test can simulate a full disk here. Otherwise a disk that does not report its size is skipped.
        let space = shared.shortage.apply_simulation(DiskSpace::of(directory))?;
        let name = directory.display().to_string();
        let free = i64::try_from(space.free_bytes).unwrap_or(i64::MAX);
        shared.metrics.kvorum_disk_free_bytes.with_label_values(&[&name]).set(free);
        Some((space, directory))
    });
    let fullest_disk = disks.min_by_key(|(space, _)| {
        space.free_bytes.saturating_sub(reserve_bytes(space.total_bytes, data_bytes))
    });
    shared.shortage.record_check(fullest_disk, data_bytes, owed_bytes, in_flight_bytes);
    let is_refused = shared.shortage.is_present();
    shared.metrics.kvorum_disk_writes_refused.set(is_refused.into());
}
