//! Shows the progress of a long command, if standard error is a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressState, ProgressStyle};

/// Time between two updates.
const INTERVAL: Duration = Duration::from_millis(250);

/// A line with the time that has passed, and the part that is done. Dropping it removes the line.
pub(crate) struct Progress(ProgressBar);

impl Progress {
    pub(crate) fn begin(what: &'static str) -> Progress {
        let text = move |state: &ProgressState, line: &mut dyn std::fmt::Write| {
            let _ = match (state.pos(), state.elapsed().as_secs()) {
                // A short command shows nothing.
                _ if state.elapsed() < INTERVAL => Ok(()),
                (0, secs) => write!(line, "{what}: {secs} s"),
                (percent, secs) => write!(line, "{what}: {percent:3} %, {secs} s"),
            };
        };
        let style = ProgressStyle::with_template("{text}")
            .unwrap_or_else(|_| ProgressStyle::default_spinner());
        let bar = ProgressBar::new(100).with_style(style.with_key("text", text));
        if !bar.is_hidden() {
            bar.enable_steady_tick(INTERVAL);
        }
        Progress(bar.with_finish(ProgressFinish::AndClear))
    }

    pub(crate) fn set(&self, done: u64, of: u64) {
        self.0.set_position((done.saturating_mul(100) / of.max(1)).min(100));
    }
}
