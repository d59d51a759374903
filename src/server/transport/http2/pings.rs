//! Detects clients that ping too often, with the rules of grpc-go and `--grpc-keepalive-min-time`.
//!
//! Clients ping to check whether a connection still works. A ping that follows the previous one too
//! soon is a strike. The third strike closes the connection with `too_many_pings`. If headers or
//! data were sent to the client since its last ping, the next ping is allowed and the strikes are
//! reset, because Go's client also pings to measure the bandwidth while it receives data. Without
//! an active call there is nothing to keep alive, so two pings must be at least two hours apart.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Number of strikes that are allowed before the connection is closed.
const STRIKES_MAX: u8 = 2;
/// Minimum time between two pings without an active call.
const IDLE_INTERVAL: Duration = Duration::from_secs(2 * 60 * 60);

/// The pings of one client.
pub(in crate::transport) struct Pings {
    min_interval: Duration,
    client: Option<SocketAddr>,
    last: Option<Instant>,
    strikes: u8,
    is_reset: bool,
}

impl Pings {
    /// `min_interval` is the minimum time between two pings during a call.
    pub(in crate::transport) fn new(min_interval: Duration, client: Option<SocketAddr>) -> Pings {
        Pings { min_interval, client, last: None, strikes: 0, is_reset: false }
    }

    /// Records that headers or data were sent to the client.
    pub(in crate::transport) fn reset(&mut self) {
        self.is_reset = true;
    }

    /// Counts a ping. Returns true if there were too many.
    pub(in crate::transport) fn is_one_too_many(&mut self, now: Instant, has_calls: bool) -> bool {
        let last = self.last.replace(now);
        if std::mem::take(&mut self.is_reset) {
            self.strikes = 0;
            return false;
        }
        let interval = if has_calls { self.min_interval } else { IDLE_INTERVAL };
        if last.is_some_and(|last| now.saturating_duration_since(last) < interval) {
            self.strikes = self.strikes.saturating_add(1);
        }
        let is_one_too_many = self.strikes > STRIKES_MAX;
        if is_one_too_many {
            tracing::info!(
                client = self.client.map(tracing::field::display),
                min_interval = ?interval,
                "closing the connection of a client that pings too often: set a longer keepalive \
                 interval in the client, or a lower --grpc-keepalive-min-time"
            );
        }
        is_one_too_many
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns for each ping whether it is one too many. `times` contains the time of each ping in
    /// seconds and whether there is an active call.
    fn judged(pings: &mut Pings, times: &[(u64, bool)]) -> Vec<bool> {
        let began = Instant::now();
        let judge = |&(at, has_calls): &(u64, bool)| {
            pings.is_one_too_many(began + Duration::from_secs(at), has_calls)
        };
        times.iter().map(judge).collect()
    }

    fn pings() -> Pings {
        Pings::new(Duration::from_secs(5), None)
    }

    #[test]
    fn the_third_strike_is_too_many() {
        let times = [(0, true), (4, true), (8, true), (12, true)];
        assert_eq!(judged(&mut pings(), &times), [false, false, false, true]);
        // A ping that is not too early is no strike, but does not reset the strikes.
        let times = [(0, true), (4, true), (8, true), (13, true), (17, true)];
        assert_eq!(judged(&mut pings(), &times), [false, false, false, false, true]);
        let times: Vec<_> = (0..100).map(|at| (at * 5, true)).collect();
        assert!(!judged(&mut pings(), &times).contains(&true));
    }

    #[test]
    fn without_calls_two_hours_have_to_pass() {
        let times = [(0, false), (7199, false), (14398, false), (21597, false)];
        assert_eq!(judged(&mut pings(), &times), [false, false, false, true]);
        let times: Vec<_> = (0..10).map(|at| (at * 7200, false)).collect();
        assert!(!judged(&mut pings(), &times).contains(&true));
    }

    #[test]
    fn sent_data_resets_the_strikes() {
        let mut pings = pings();
        for _ in 0..100 {
            pings.reset();
            assert_eq!(judged(&mut pings, &[(0, true), (0, true), (0, true)]), [false; 3]);
        }
        assert_eq!(judged(&mut pings, &[(0, true)]), [true]);
    }
}
