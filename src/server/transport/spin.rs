//! Lets a connection wait for a lone, quick write without sleeping.
//!
//! Without fsync, the raft thread of a single member answers a write within microseconds. If the thread of
//! the connection sleeps meanwhile, tokio wakes it and one more worker, which takes longer than the write. So that
//! thread spins for a short time. It does not do the write itself, because a disk can block it.
//!
//! A request that arrives meanwhile may wait for the end of the spin, also on another connection. So spinning
//! pauses while writes overlap, and after a write has outlasted it, which a busy machine or a slow disk causes. An
//! idle server never spins.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The longest spin. It includes the wake-up of the raft thread, which is slow in a virtual machine.
const SPIN_MAX: Duration = Duration::from_micros(300);
/// The pause after two writes have overlapped. The threads then work in batches, and need the processors.
const PAUSE_AFTER_OVERLAP: Duration = Duration::from_millis(20);
/// A spin that has lasted too long is followed by a pause of this many times its length.
const PAUSE_PER_MISS: u32 = 10;
/// The pause at least doubles with each such spin in a row. This is its limit.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Decides when the connections of one server may spin.
pub struct Spin {
    is_write_quick: Box<dyn Fn() -> bool + Send + Sync>,
    /// The writes in progress on all connections.
    writes: AtomicUsize,
    pause: Mutex<Pause>,
}

/// One connection's use of a [`Spin`].
pub(super) struct ConnectionSpin {
    server: Arc<Spin>,
    /// The writes in progress on this connection.
    writes: AtomicUsize,
}

/// Counts a write as in progress until it is dropped.
pub(super) struct WriteInProgress(Arc<ConnectionSpin>);

/// The time without spinning.
struct Pause {
    until: Instant,
    /// The length of the pause after the last spin; zero if that was short.
    backoff: Duration,
}

impl Spin {
    /// `is_write_quick` says whether the server has a write that it usually answers within microseconds.
    pub(crate) fn new(is_write_quick: Box<dyn Fn() -> bool + Send + Sync>) -> Spin {
        let pause = Mutex::new(Pause { until: Instant::now(), backoff: Duration::ZERO });
        Spin { is_write_quick, writes: AtomicUsize::new(0), pause }
    }
}

impl ConnectionSpin {
    pub(super) fn new(server: Arc<Spin>) -> Arc<ConnectionSpin> {
        Arc::new(ConnectionSpin { server, writes: AtomicUsize::new(0) })
    }

    /// Notes that a write has arrived on this connection.
    pub(super) fn begin_write(self: &Arc<Self>) -> WriteInProgress {
        self.writes.fetch_add(1, Ordering::Relaxed);
        if self.server.writes.fetch_add(1, Ordering::Relaxed) > 0 {
            self.server.pause.lock().extend(Instant::now() + PAUSE_AFTER_OVERLAP);
        }
        WriteInProgress(Arc::clone(self))
    }

    /// Spins until `is_woken`, if this connection has the server's only write. Returns whether it was woken.
    pub(super) fn wait_for_write(&self, is_woken: impl Fn() -> bool) -> bool {
        let server = &self.server;
        if self.writes.load(Ordering::Relaxed) != 1 || server.writes.load(Ordering::Relaxed) != 1 {
            return false;
        }
        let began = Instant::now();
        if began < server.pause.lock().until || !(server.is_write_quick)() {
            return false;
        }
        while !is_woken() && began.elapsed() < SPIN_MAX {
            // The kernel may have queued the raft thread on this processor.
            thread::yield_now();
        }
        server.pause.lock().note_spin(began, Instant::now());
        is_woken()
    }
}

impl Drop for WriteInProgress {
    fn drop(&mut self) {
        self.0.writes.fetch_sub(1, Ordering::Relaxed);
        self.0.server.writes.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Pause {
    fn extend(&mut self, until: Instant) {
        self.until = self.until.max(until);
    }

    fn note_spin(&mut self, began: Instant, ended: Instant) {
        let took = ended.saturating_duration_since(began);
        if took < SPIN_MAX {
            self.backoff = Duration::ZERO;
            return;
        }
        // On a busy machine, one yield can take milliseconds. So the pause depends on the real length.
        self.backoff = (PAUSE_PER_MISS * took).max(2 * self.backoff).min(PAUSE_MAX);
        self.extend(ended + self.backoff);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn server(is_write_quick: bool) -> Arc<Spin> {
        Arc::new(Spin::new(Box::new(move || is_write_quick)))
    }

    /// Whether the connection would spin now.
    fn spins(connection: &ConnectionSpin) -> bool {
        let has_checked = Cell::new(false);
        connection.wait_for_write(|| {
            has_checked.set(true);
            true
        });
        has_checked.get()
    }

    #[test]
    fn only_the_connection_with_a_lone_quick_write_spins() {
        let server = server(true);
        let (writer, other) =
            (ConnectionSpin::new(Arc::clone(&server)), ConnectionSpin::new(server));
        assert!(!spins(&writer));
        drop(other.begin_write());
        let _write = writer.begin_write();
        assert!(!spins(&other));
        assert!(spins(&writer));

        let slow = ConnectionSpin::new(self::server(false));
        let _write = slow.begin_write();
        assert!(!spins(&slow));
    }

    #[test]
    fn writes_that_overlap_cause_a_pause() {
        let connection = ConnectionSpin::new(server(true));
        let before = Instant::now();
        let _writes = [connection.begin_write(), connection.begin_write()];
        assert!(!spins(&connection));
        assert!(connection.server.pause.lock().until >= before + PAUSE_AFTER_OVERLAP);
    }

    #[test]
    fn a_write_that_hangs_ends_the_spin_and_causes_a_pause() {
        let connection = ConnectionSpin::new(server(true));
        let _write = connection.begin_write();
        let before = Instant::now();
        assert!(!connection.wait_for_write(|| false));
        assert!(connection.server.pause.lock().until >= before + PAUSE_PER_MISS * SPIN_MAX);

        connection.server.pause.lock().extend(before + Duration::from_secs(3_600));
        assert!(!spins(&connection));
    }

    #[test]
    fn the_pause_grows_with_each_long_spin_and_is_reset_by_a_short_one() {
        let mut pause = Pause { until: Instant::now(), backoff: Duration::ZERO };
        let mut pause_ms_after = |spin_us| {
            let began = pause.until;
            let ended = began + Duration::from_micros(spin_us);
            pause.note_spin(began, ended);
            pause.until.saturating_duration_since(ended).as_millis()
        };
        let spins_us = [300, 300, 4_000, 300, 60_000, 300, 50, 300];
        assert_eq!(spins_us.map(&mut pause_ms_after), [3, 6, 40, 80, 600, 1_000, 0, 3]);
    }
}
