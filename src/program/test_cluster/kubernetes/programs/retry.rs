//! Decides whether a failed request of a download is retried, and when.

use std::thread;
use std::time::Duration;

use crate::program::terminal::say;

/// The first backoff. It doubles with each failure in a row.
const BACKOFF: Duration = Duration::from_secs(1);
/// A file is given up after this many failures without progress, or after this many in all.
const FAILURES_IN_A_ROW_MAX: u32 = 5;
const FAILURES_MAX: u32 = 100;

/// Why a request has failed.
pub(super) enum DownloadError {
    /// A retry may succeed. `advice` is shown only after the last attempt.
    Transient { cause: String, advice: String },
    /// The text has the cause and the next step.
    Permanent(String),
}

/// The failed attempts to get one file.
#[derive(Default)]
pub(super) struct Retries {
    failures: u32,
    failures_in_a_row: u32,
    /// The most bytes of the file that were here after an attempt.
    received_bytes: u64,
}

impl Retries {
    /// Sleeps until the next attempt, or returns the final error. `received_bytes` of the file are here.
    pub(super) fn wait(&mut self, error: DownloadError, received_bytes: u64) -> Result<(), String> {
        let (cause, advice) = match error {
            DownloadError::Transient { cause, advice } => (cause, advice),
            DownloadError::Permanent(text) => return Err(text),
        };
        let Some(backoff) = self.next_backoff(received_bytes) else {
            return Err(format!("{cause} ({} attempts); {advice}", self.failures));
        };
        say(&format!("{cause}; retrying in {backoff:?}"));
        thread::sleep(backoff);
        Ok(())
    }

    fn next_backoff(&mut self, received_bytes: u64) -> Option<Duration> {
        if received_bytes > self.received_bytes {
            self.received_bytes = received_bytes;
            self.failures_in_a_row = 0;
        }
        let backoff = BACKOFF * 2_u32.pow(self.failures_in_a_row);
        self.failures += 1;
        self.failures_in_a_row += 1;
        if self.failures_in_a_row == FAILURES_IN_A_ROW_MAX || self.failures == FAILURES_MAX {
            return None;
        }
        Some(backoff)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn progress_resets_the_backoff_but_the_attempts_still_end() {
        let mut retries = super::Retries::default();
        let backoffs =
            [0, 0, 9, 5, 9, 9, 9, 9].into_iter().map_while(|bytes| retries.next_backoff(bytes));
        assert_eq!(Vec::from_iter(backoffs.map(|time| time.as_secs())), [1, 2, 1, 2, 4, 8]);
        let mut retries = super::Retries::default();
        assert_eq!((1..1000).map_while(|bytes| retries.next_backoff(bytes)).count(), 99);
    }
}
