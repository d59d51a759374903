//! Records for the next start that a member with `auto` was stopped while its cluster worked.

use std::path::PathBuf;

use super::advertised::{is_only_voter, listed_urls};
use crate::config::Config;
use crate::engine::Engine;
use crate::os::task;
use crate::startup::stopped_with_leader;

/// Where [`stopped_with_leader`] writes its file.
pub(super) struct StopRecord {
    member_dir: PathBuf,
    fsync: bool,
}

/// Removes the record of the last stop. A member calls this when it is ready, and not at its start, so that
/// a run that ends while it waits for its network does not count as a crash.
pub(super) async fn remove(config: &Config) {
    if config.in_memory {
        return;
    }
    let (member_dir, fsync) = (config.member_dir(), !config.unsafe_no_fsync);
    // An error means that the runtime has ended.
    let _ = task::spawn_blocking(move || stopped_with_leader::remove(&member_dir, fsync)).await;
}

impl StopRecord {
    /// `None` if no start with these flags would read the file.
    pub(super) fn of(config: &Config) -> Option<StopRecord> {
        if config.in_memory || listed_urls(config).is_empty() {
            return None;
        }
        Some(StopRecord { member_dir: config.member_dir(), fsync: !config.unsafe_no_fsync })
    }

    /// Writes the file if the member has a leader now, and if other voters can continue without it.
    pub(super) async fn write(self, engine: &Engine) {
        if engine.has_leader() && !is_only_voter(engine) && !engine.has_stopped() {
            let write = move || stopped_with_leader::write(&self.member_dir, self.fsync);
            // An error means that the runtime has ended.
            let _ = task::spawn_blocking(write).await;
        }
    }
}
