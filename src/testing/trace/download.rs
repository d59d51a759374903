//! The downloads of Kubernetes by the program under test. Their time is not part of its start.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// What a control plane reports about its download.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum DownloadEvent {
    /// It has begun, or waits for that of another process.
    Started,
    /// All programs are in the cache.
    Done,
    /// The control plane has given up.
    Failed,
}

/// The downloads of all control planes of one run.
#[derive(Debug, Clone, Copy, Default)]
pub struct Downloads {
    running: usize,
    /// Whether the last one that has ended has failed.
    pub has_failed: bool,
}

impl Downloads {
    /// The longest wait for a download. A process that is killed does not report the end of its download.
    pub const WAIT_MAX: Duration = Duration::from_secs(30 * 60);

    /// Counts the start or the end of a download.
    pub fn record(&mut self, event: DownloadEvent) {
        if event == DownloadEvent::Started {
            self.running += 1;
        } else {
            self.running = self.running.saturating_sub(1);
            self.has_failed = event == DownloadEvent::Failed;
        }
    }

    /// Whether a download has started and not ended.
    pub fn is_running(&self) -> bool {
        self.running > 0
    }
}
