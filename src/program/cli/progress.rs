//! Shows the progress of a long command, if standard error is a terminal.

use std::io::{self, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::program::terminal::{self, CLEAR_LINE};

/// Time between two updates. A command that ends sooner shows nothing.
const INTERVAL: Duration = Duration::from_millis(250);
/// The percentage until [`Progress::set`] is called.
const UNKNOWN: u64 = u64::MAX;

/// A line with the time that has passed, and the part that is done. Dropping it removes the line.
pub(crate) struct Progress {
    percent: Arc<AtomicU64>,
    /// The thread ends when the sender is dropped.
    painter: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl Progress {
    pub(crate) fn begin(what: &'static str) -> Progress {
        let percent = Arc::new(AtomicU64::new(UNKNOWN));
        let (shown, (sender, ended), began) =
            (Arc::clone(&percent), mpsc::channel(), Instant::now());
        let paint = move || {
            let mut has_line = false;
            while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let line = match (shown.load(Ordering::Relaxed), began.elapsed().as_secs()) {
                    (UNKNOWN, secs) => format!("{what}: {secs} s"),
                    (percent, secs) => format!("{what}: {percent:3} %, {secs} s"),
                };
                let _ = write!(io::stderr(), "{CLEAR_LINE}{line}");
                has_line = true;
            }
            if has_line {
                let _ = write!(io::stderr(), "{CLEAR_LINE}");
            }
        };
        if terminal::columns(io::stderr()).is_none() {
            return Progress { percent, painter: None };
        }
        // Without the thread, the command works too.
        let painter = thread::Builder::new().spawn(paint).ok();
        Progress { percent, painter: painter.map(|painter| (sender, painter)) }
    }

    pub(crate) fn set(&self, done: u64, of: u64) {
        self.percent.store((done.saturating_mul(100) / of.max(1)).min(100), Ordering::Relaxed);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some((sender, painter)) = self.painter.take() {
            drop(sender);
            let _ = painter.join();
        }
    }
}
