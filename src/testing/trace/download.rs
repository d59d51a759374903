//! The downloads of Kubernetes by the program under test. Their time is not part of its start.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The most that downloads add to a timeout.
pub const DOWNLOAD_WAIT_MAX: Duration = Duration::from_secs(30 * 60);

/// What a control plane reports about its download.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum DownloadEvent {
    /// It has begun, or waits for that of another process.
    Started,
    /// All programs are in the cache.
    Done,
    /// The control plane has given up, or was killed.
    Failed,
}
