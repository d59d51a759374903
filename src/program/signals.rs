//! The signals that stop the program.
//!
//! ```text
//! SIGTERM, SIGINT   an orderly shutdown
//! SIGHUP            the same, unless the program was started with it ignored, as `nohup` does
//! a repeat          within a second of the first signal: ignored, the same request
//! ```
//!
//! One request to stop often arrives as several signals. `timeout` signals the child and the
//! process group. Ctrl-C reaches the server and a wrapper script, which passes it on. systemd's
//! `SendSIGHUP=` sends SIGHUP after SIGTERM. Only a signal after that second means that the user
//! does not want to wait for the shutdown.
//!
//! etcd ignores the signals in [`IGNORED`], as Go programs do, and so does this one. Other signals keep their default
//! action. Rust ignores SIGPIPE, so a closed log pipe does not
//! stop the program.

use std::future::pending;
use std::io;
use std::time::{Duration, Instant};

use rustix::process::Signal as Raw;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The name of SIGINT.
pub(crate) const INTERRUPT: &str = "interrupt";

/// Their default action ends the process. Log rotation sends the first two, and resource limits the last two.
const IGNORED: [Raw; 8] =
    [Raw::USR1, Raw::USR2, Raw::ALARM, Raw::VTALARM, Raw::PROF, Raw::IO, Raw::XCPU, Raw::XFSZ];

/// Signals within this time after the first one count as the same request.
const REPEATS: Duration = Duration::from_secs(1);

/// Receives the signals above, from the call of [`Signals::listen`] on.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    /// `None` if SIGHUP keeps its current action.
    hang_up: Option<Signal>,
    requests: Requests,
}

impl Signals {
    /// Must be called within a tokio runtime.
    pub(crate) fn listen() -> io::Result<Signals> {
        for ignored in IGNORED {
            // tokio never removes its handler.
            drop(signal(SignalKind::from_raw(ignored.as_raw()))?);
        }
        // Without /proc it is unknown whether SIGHUP is ignored. Then SIGHUP ends the process at
        // once, as it ends etcd.
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let hang_up = (ignores_hang_up(&status) == Some(false))
            .then(|| signal(SignalKind::hangup()))
            .transpose()?;
        Ok(Signals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hang_up,
            requests: Requests::default(),
        })
    }

    /// Waits for the next request to stop and returns the signal's name. Cancel safe: dropping the
    /// future loses no signal.
    pub(crate) async fn next(&mut self) -> &'static str {
        loop {
            let name = tokio::select! {
                _ = self.terminate.recv() => "terminated",
                _ = self.interrupt.recv() => INTERRUPT,
                () = received(self.hang_up.as_mut()) => "hangup",
            };
            if self.requests.is_another(Instant::now()) {
                return name;
            }
        }
    }
}

async fn received(signal: Option<&mut Signal>) {
    match signal {
        Some(signal) => drop(signal.recv().await),
        None => pending().await,
    }
}

/// Separates new requests to stop from repeated signals of the last one.
#[derive(Default)]
struct Requests {
    last: Option<Instant>,
}

impl Requests {
    fn is_another(&mut self, now: Instant) -> bool {
        let repeats = self.last.is_some_and(|last| now.saturating_duration_since(last) < REPEATS);
        if !repeats {
            self.last = Some(now);
        }
        !repeats
    }
}

/// Returns whether the process ignores SIGHUP. `status` is the text of Linux's `/proc/self/status`.
fn ignores_hang_up(status: &str) -> Option<bool> {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    let mask = u64::from_str_radix(mask.trim(), 16).ok()?;
    // Signal n is bit n - 1, and SIGHUP is 1.
    Some(mask & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_within_a_second_of_the_first_are_one_request() {
        let start = Instant::now();
        let mut requests = Requests::default();
        // Holding Ctrl-C down for more than a second counts as a new request.
        let counted = [0, 0, 1, 500, 999, 1000, 1001, 1999, 5000]
            .map(|millis| requests.is_another(start + Duration::from_millis(millis)));
        assert_eq!(counted, [true, false, false, false, false, true, false, false, true]);
    }

    #[test]
    fn an_ignored_hang_up_is_seen() {
        let status = |mask: &str| format!("Name:\tkvorum\nSigBlk:\t0000000000000000\n{mask}\n");
        assert_eq!(ignores_hang_up(&status("SigIgn:\t0000000000001001")), Some(true));
        assert_eq!(ignores_hang_up(&status("SigIgn:\t0000000000001000")), Some(false));
        assert_eq!(ignores_hang_up(&status("")), None);
        assert_eq!(ignores_hang_up(&status("SigIgn:\tnone")), None);
    }
}
