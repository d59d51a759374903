//! Decides whether a failed request of a download is retried, and when.

use std::thread;
use std::time::{Duration, SystemTime};

use kvorum_member::os::backoff::Backoff;
use ureq::http::HeaderMap;
use ureq::http::header::{DATE, RETRY_AFTER};

use crate::program::terminal::say;

/// Progress resets the backoff.
const BACKOFF: Backoff = Backoff { first: Duration::from_secs(1), max: Duration::from_secs(8) };
/// The longest wait that a server can ask for with `Retry-After`.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(120);
/// A file is given up after this many failures without progress, or after this many in all.
const FAILURES_IN_A_ROW_MAX: u32 = 5;
const FAILURES_MAX: u32 = 100;

/// Why a request has failed.
pub(super) enum DownloadError {
    /// A retry may succeed. `advice` is shown only after the last attempt. `retry_after` is the wait that the server
    /// has asked for, or zero.
    Transient { cause: String, advice: String, retry_after: Duration },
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
        let (cause, advice, retry_after) = match error {
            DownloadError::Transient { cause, advice, retry_after } => (cause, advice, retry_after),
            DownloadError::Permanent(text) => return Err(text),
        };
        let Some(backoff) = self.next_backoff(received_bytes) else {
            return Err(format!("{cause} ({} attempts); {advice}", self.failures));
        };
        let pause = backoff.max(retry_after);
        say(&format!("{cause}; retrying in {pause:?}"));
        thread::sleep(pause);
        Ok(())
    }

    fn next_backoff(&mut self, received_bytes: u64) -> Option<Duration> {
        if received_bytes > self.received_bytes {
            self.received_bytes = received_bytes;
            self.failures_in_a_row = 0;
        }
        let backoff = BACKOFF.delay(self.failures_in_a_row);
        self.failures += 1;
        self.failures_in_a_row += 1;
        if self.failures_in_a_row == FAILURES_IN_A_ROW_MAX || self.failures == FAILURES_MAX {
            return None;
        }
        Some(backoff)
    }
}

/// The wait that a response asks for, up to [`RETRY_AFTER_MAX`]. `Retry-After` has either seconds or a date.
pub(super) fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?;
    let wait = match value.parse() {
        Ok(secs) => Duration::from_secs(secs),
        Err(_) => {
            let until = httpdate::parse_http_date(value).ok()?;
            // The server's clock can differ from that of this machine.
            let now = date(headers).unwrap_or_else(SystemTime::now);
            let wait = until.duration_since(now).ok()?;
            Duration::from_secs(wait.as_secs() + u64::from(wait.subsec_nanos() > 0))
        }
    };
    Some(wait.min(RETRY_AFTER_MAX))
}

fn date(headers: &HeaderMap) -> Option<SystemTime> {
    httpdate::parse_http_date(headers.get(DATE)?.to_str().ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_has_seconds_or_a_date_and_a_limit() {
        let date = Some("Sun, 06 Nov 1994 08:49:00 GMT");
        for (value, date, secs) in [
            ("20", None, Some(20)),
            ("86400", None, Some(120)),
            ("Sun, 06 Nov 1994 08:49:37 GMT", date, Some(37)),
            ("Sun, 06 Nov 1994 08:48:37 GMT", date, None),
            ("Sun, 06 Nov 1994 08:49:37 GMT", None, None),
            ("Fri, 31 Dec 9999 23:59:59 GMT", None, Some(120)),
            ("-1", None, None),
            ("soon", date, None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(RETRY_AFTER, value.parse().unwrap());
            headers.extend(date.map(|date| (DATE, date.parse().unwrap())));
            assert_eq!(retry_after(&headers), secs.map(Duration::from_secs), "{value}");
        }
    }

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
