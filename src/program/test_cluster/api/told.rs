//! What the command of a run has told its cluster through the API, and the requests that wait for the run's answer.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use kvorum_testing::trace::download::DownloadEvent;
use kvorum_testing::trace::journal::Journal;
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use serde_json::Value;
use time::OffsetDateTime;
use tokio::sync::{Notify, mpsc, oneshot, watch};

use crate::program::test_cluster::process::INTERVAL;

/// What the command of `run` has sent.
#[derive(Default)]
pub(crate) struct Told {
    pub(crate) start: Notify,
    pub(crate) planes: watch::Sender<Planes>,
    /// Whether the test has passed, after `POST /end`.
    pub(crate) has_passed: watch::Sender<Option<bool>>,
    /// The response to this request waits.
    pub(crate) held: watch::Sender<Option<Turn>>,
    /// See [`Control::plane_requests`](super::Control::plane_requests).
    pub(super) plane: OnceLock<mpsc::Sender<PlaneRequest>>,
}

/// What a test asks of the control plane that owns this cluster.
pub(crate) struct PlaneRequest {
    pub(crate) operation: PlaneOperation,
    pub(crate) answer: oneshot::Sender<Result<Value, String>>,
}

pub(crate) enum PlaneOperation {
    Save,
    Reset,
    /// Describes and saves the writes of a test.
    Failure {
        name: String,
        began: OffsetDateTime,
    },
    /// Begins a suite on the running control plane with this directory.
    Attach {
        directory: String,
        manifests: Vec<String>,
        /// The directory for the files of its failures, if not the default one.
        failures: Option<PathBuf>,
    },
}

/// Reads a time in microseconds since 1970.
pub(crate) fn time_of(micros: &str) -> Result<OffsetDateTime, String> {
    let nanos = micros.parse::<i64>().ok().map(|micros| i128::from(micros) * 1000);
    let time = nanos.and_then(|nanos| OffsetDateTime::from_unix_timestamp_nanos(nanos).ok());
    time.ok_or_else(|| format!("{micros:?} is no time; give the microseconds since 1970"))
}

/// What the command has said about its start.
#[derive(Default)]
pub(crate) struct Planes {
    /// Whether there was a `POST /starting`, and a `POST /ready`.
    pub(crate) has_begun: bool,
    pub(crate) is_ready: bool,
    /// Whether one of them came from a control plane of Kubernetes.
    pub(crate) is_kubernetes: bool,
    /// The processes of the control planes that have sent only the first. They may have ended since.
    pub(crate) starting: HashSet<Pid>,
    /// The processes that download Kubernetes, and whether the last download has failed.
    pub(crate) downloading: HashSet<Pid>,
    pub(crate) has_failed_download: bool,
}

/// A request with which a test leaves its set-up, begins its clean-up, or starts a control plane.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Turn {
    Start,
    End,
    Starting,
}

impl Told {
    pub(super) fn note_download(&self, journal: &Journal, plane: Pid, event: DownloadEvent) {
        self.planes.send_modify(|planes| {
            let is_news = match event {
                DownloadEvent::Started => planes.downloading.insert(plane),
                DownloadEvent::Done | DownloadEvent::Failed => planes.downloading.remove(&plane),
            };
            if is_news {
                planes.has_failed_download = event == DownloadEvent::Failed;
                journal.download(event);
            }
        });
    }

    /// Ends the download of a process that is killed, which cannot report that itself.
    pub(super) async fn watch_download(self: Arc<Told>, journal: Journal, plane: Pid) {
        while self.planes.borrow().downloading.contains(&plane) {
            tokio::time::sleep(INTERVAL).await;
            // A process of another user causes a different error.
            if test_kill_process(plane) == Err(Errno::SRCH) {
                self.note_download(&journal, plane, DownloadEvent::Failed);
            }
        }
    }

    pub(super) async fn wait(&self, turn: Turn) {
        // The sender exists, so this does not fail.
        let _ = self.held.subscribe().wait_for(|held| *held != Some(turn)).await;
    }
}
