//! Linearizable reads, which wait for an index that a quorum confirms.
//!
//! All reads that wait when a ReadIndex round starts share that round. No read joins a round later,
//! because the round's index may be older than a write that the read must see. A change of leader
//! or term discards the round's response and starts a new round with a context that was never used
//! before (etcd's stale reads of 2026 were caused by reused contexts).

use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use crate::os::boot_clock::BootClock;
use crate::peer::Timeouts;
use crate::raft::Node;

/// Minimum timeout after which a ReadIndex round is retried. etcd waits 500 ms. A new leader drops requests that
/// arrive before its first commit, and reads need not wait half a second for that. Responses take longer between
/// distant members, so each failed round doubles the timeout, up to an election timeout. A change of leader or term
/// resets the timeout.
const READ_INDEX_TIMEOUT_MIN: Duration = Duration::from_millis(100);

#[cfg(test)]
thread_local! {
    /// A deliberate bug for the simulator to find: a retried round reuses the previous round's
    /// context.
    pub(crate) static REUSES_CONTEXTS: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// A ReadIndex round in flight.
struct Round {
    context: [u8; 24],
    waiting: Vec<oneshot::Sender<u64>>,
    started_at: Instant,
    /// The same time on the clock that keeps running while the machine is suspended.
    started_at_boot_clock: Duration,
}

/// The pending reads, and the indexes that a single member must apply before its reads can skip ReadIndex.
pub(crate) struct Reads {
    /// While this member leads: the index of a committed entry of its own term.
    pub(super) term_index: Option<u64>,
    /// While this member leads and is the only member: the commit index when it became the only
    /// member. Other members may have told their clients about entries up to there that this member
    /// has not applied yet.
    pub(super) alone_index: Option<u64>,
    /// Reads that are not part of a round yet.
    pub(super) queue: Vec<oneshot::Sender<u64>>,
    round: Option<Round>,
    member: u64,
    boot: u64,
    /// The timeout after which the round in flight is retried.
    timeout: Duration,
    initial_timeout: Duration,
    timeout_max: Duration,
    /// Number of rounds so far. Together with member and boot it makes a context that is never
    /// reused.
    rounds: u64,
}

impl Reads {
    /// Starts without pending reads. `boot` differs for each start of the member, which keeps contexts unique.
    /// `timeout_max` is the election timeout.
    pub(super) fn new(member: u64, boot: u64, timeout_max: Duration) -> Reads {
        // Until a round has been measured, allow at least two round trips of the network that the election timeout is
        // tuned for. `extra` is the amount by which the election timeout exceeds its default.
        let initial_timeout = READ_INDEX_TIMEOUT_MIN + Timeouts::of(timeout_max).extra / 2;
        Reads {
            term_index: None,
            alone_index: None,
            queue: Vec::new(),
            round: None,
            timeout: initial_timeout,
            initial_timeout,
            timeout_max: timeout_max.max(READ_INDEX_TIMEOUT_MIN),
            member,
            boot,
            rounds: 0,
        }
    }

    /// Starts a round for all queued reads, unless a round is in flight and within its timeout. Returns whether the
    /// previous round timed out.
    pub(super) fn start_round(
        &mut self,
        node: &mut Node,
        now: Instant,
        boot_clock: &BootClock,
    ) -> bool {
        let is_late = |round: &Round| now - round.started_at >= self.timeout;
        let timed_out = self.round.as_ref().is_some_and(is_late);
        if timed_out {
            self.timeout = (2 * self.timeout).min(self.timeout_max);
            self.abort_round();
        }
        if self.round.is_some() {
            return timed_out;
        }
        // A closed channel means that the caller has given up.
        self.queue.retain(|reply| !reply.is_closed());
        if self.queue.is_empty() {
            return timed_out;
        }
        self.rounds += 1;
        let context = context(self.member, self.boot, self.rounds);
        // A successful round confirms the leadership as of this time. The boot clock also runs while the machine is
        // suspended, so an old confirmation cannot look recent.
        let started_at_boot_clock = boot_clock.now();
        // Raft drops the request if there is no leader, or if this leader has yet to commit an entry of its term. The
        // reads then stay queued for the next call.
        if node.read_index(context) {
            let waiting = std::mem::take(&mut self.queue);
            self.round = Some(Round { context, waiting, started_at: now, started_at_boot_clock });
        }
        timed_out
    }

    /// Resets the state that belongs to the previous leader or term.
    pub(super) fn role_changed(&mut self) {
        self.term_index = None;
        self.timeout = self.initial_timeout;
        self.abort_round();
    }

    /// Discards the round in flight, and queues its reads again. A late response to that round is ignored.
    fn abort_round(&mut self) {
        if let Some(round) = self.round.take() {
            self.queue.extend(round.waiting);
            #[cfg(test)]
            if REUSES_CONTEXTS.get() {
                self.rounds -= 1;
            }
        }
    }

    /// Completes the round with this context, and sends `index` to its reads. Returns the round's start time on the
    /// [`BootClock`], or `None` for a stale response.
    pub(super) fn confirm(
        &mut self,
        context: [u8; 24],
        index: u64,
        now: Instant,
    ) -> Option<Duration> {
        if self.round.as_ref()?.context != context {
            return None;
        }
        let round = self.round.take()?;
        // Adapt the timeout to the measured round trip.
        let took = now.saturating_duration_since(round.started_at);
        self.timeout = (2 * took).clamp(READ_INDEX_TIMEOUT_MIN, self.timeout_max);
        for reply in round.waiting {
            let _ = reply.send(index);
        }
        Some(round.started_at_boot_clock)
    }
}

/// Encodes a ReadIndex context that is unique across members, restarts and rounds.
fn context(member: u64, boot: u64, round: u64) -> [u8; 24] {
    let mut context = [0; 24];
    let numbers = [member, boot, round];
    for (bytes, number) in context.chunks_exact_mut(8).zip(numbers) {
        bytes.copy_from_slice(&number.to_be_bytes());
    }
    context
}
