//! Callers that wait for their commands to be applied.
//!
//! A proposal is registered here before it is proposed, and removed exactly once: when the apply
//! thread answers it, a leader refuses it, a later term overtakes it, or it is considered lost. The
//! caller waits on a [`oneshot`]. If the caller drops its future, the command may still be carried
//! out, and it keeps its entry here.
//!
//! **Overtaken.** A command is proposed for one term: only the leader of that term appends it.
//! Terms in the log never decrease. So once an entry of a later term is applied, an earlier command
//! that was not applied before it never will be. The caller may retry the command, which is still applied at most
//! once.
//!
//! **Lost.** A command may have been on a connection that broke. Then it may never be answered, and
//! there may never be a later term. Its entry is removed when its deadline has passed and the space
//! is needed.
//!
//! This module also limits the amount of work in flight, because every proposal enters and leaves
//! here exactly once. The limits are [`PENDING_MAX`] commands and [`PENDING_BYTES_MAX`] bytes.
//! Beyond them, callers get etcd's "too many requests".

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::oneshot;
// The same as std's, except in tests that control time.
use tokio::time::Instant;

use crate::error::Error;
use crate::pb::kvorumpb::CommandHeader;
use crate::peer::PEER_MESSAGE_BYTES_MAX;
use crate::raft::Refused;
use crate::state::Outcome;
use crate::trace::Trace;

/// Maximum commands that this member has proposed and that are not answered yet.
pub(crate) const PENDING_MAX: usize = 100_000;
/// Maximum total size of these commands, in bytes. A single larger command is refused, whatever the
/// value of `--max-request-bytes`.
pub(crate) const PENDING_BYTES_MAX: usize = 128 * 1024 * 1024;
/// A proposal must fit into a message to other members.
const _: () = assert!(PENDING_BYTES_MAX < PEER_MESSAGE_BYTES_MAX / 2);

/// The answer to a proposer.
#[derive(Debug)]
pub enum Answer {
    /// The command was applied, with this result.
    Applied(Outcome),
    /// A leader refused the command; it is in no log.
    Refused(Refused),
    /// The command is in no log, or only in a log that was discarded: it was not and never will be
    /// applied.
    Overtaken,
    /// The result of the command will never be known.
    Lost(Error),
}

/// Proposals of this member that are not answered yet.
pub struct Waiters {
    member: u64,
    /// Random for each start, so that commands from an earlier run of this member do not match the
    /// callers of this run.
    boot: u64,
    sequence: AtomicU64,
    in_flight: Mutex<InFlight>,
}

#[derive(Default)]
struct InFlight {
    waiters: BTreeMap<u64, Waiter>,
    bytes: usize,
    /// Commands registered before this sequence number may be lost.
    maybe_lost_below: u64,
    /// The highest term with an applied entry.
    applied_term: u64,
}

/// A caller that waits for its command.
pub struct Waiter {
    sender: oneshot::Sender<Answer>,
    /// The trace of its command, if it is sampled.
    pub(super) trace: Option<Trace>,
    /// The caller's deadline.
    deadline: Instant,
    bytes: usize,
    /// The term for which the command is proposed.
    term: u64,
}

impl InFlight {
    fn has_room(&self, bytes: usize) -> bool {
        self.waiters.len() < PENDING_MAX && self.bytes + bytes <= PENDING_BYTES_MAX
    }

    /// Removes the oldest entries while they may be lost and their deadlines have passed. A command may be lost if it
    /// got its sequence number before a peer connection last broke, which `maybe_lost_below` records.
    fn evict_lost(&mut self) {
        let now = Instant::now();
        while let Some((&sequence, oldest)) = self.waiters.first_key_value()
            && sequence < self.maybe_lost_below
            && oldest.deadline <= now
        {
            self.remove(sequence);
        }
    }

    fn remove(&mut self, sequence: u64) -> Option<Waiter> {
        let waiter = self.waiters.remove(&sequence)?;
        self.bytes -= waiter.bytes;
        Some(waiter)
    }
}

impl Waiter {
    /// Answers the caller, who may have gone.
    pub(crate) fn answer(self, answer: Answer) {
        let _ = self.sender.send(answer);
    }
}

impl Waiters {
    /// Starts without waiting callers. `boot` must be different for every start.
    pub(crate) fn new(member: u64, boot: u64) -> Waiters {
        Waiters { member, boot, sequence: AtomicU64::new(1), in_flight: Mutex::default() }
    }

    /// A header for the next command of this member.
    pub fn next_header(&self) -> CommandHeader {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        CommandHeader { member: self.member, boot: self.boot, sequence, gap: None }
    }

    /// Distinguishes the ReadIndex contexts of this run from all others.
    pub(crate) fn boot(&self) -> u64 {
        self.boot
    }

    /// The total size of the commands in flight, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.in_flight.lock().bytes
    }

    /// Registers a command of `bytes` bytes that will be proposed for `term`, with the caller's
    /// `deadline`, and its trace if it is sampled. Returns the receiver for its answer.
    ///
    /// # Errors
    /// [`Error::TooManyRequests`] when too much is in flight already.
    pub fn register(
        &self,
        header: &CommandHeader,
        bytes: usize,
        term: u64,
        deadline: Instant,
        trace: Option<Trace>,
    ) -> Result<oneshot::Receiver<Answer>, Error> {
        let (sender, receiver) = oneshot::channel();
        let mut in_flight = self.in_flight.lock();
        if !in_flight.has_room(bytes) {
            in_flight.evict_lost();
        }
        if !in_flight.has_room(bytes) {
            return Err(Error::TooManyRequests);
        }
        // `overtake` has already run for a later term, and will not run for that term again.
        if term < in_flight.applied_term {
            let _ = sender.send(Answer::Overtaken);
            return Ok(receiver);
        }
        in_flight.bytes += bytes;
        in_flight.waiters.insert(header.sequence, Waiter { sender, trace, deadline, bytes, term });
        Ok(receiver)
    }

    /// Removes and returns the waiting caller of the command with this header.
    pub fn take(&self, header: &CommandHeader) -> Option<Waiter> {
        // A command of another member, or of an earlier run (`boot`) of this one, can have the same sequence number.
        if header.member != self.member || header.boot != self.boot {
            return None;
        }
        self.in_flight.lock().remove(header.sequence)
    }

    /// Marks all commands in flight as possibly lost, because a connection to another member broke.
    pub fn connection_broke(&self) {
        self.in_flight.lock().maybe_lost_below = self.sequence.load(Ordering::Relaxed);
    }

    /// Reports that the proposal was refused and will never be applied.
    pub fn refuse(&self, sequence: u64, refused: Refused) {
        let waiter = self.in_flight.lock().remove(sequence);
        if let Some(waiter) = waiter {
            waiter.answer(Answer::Refused(refused));
        }
    }

    /// Answers all pending commands of earlier terms with [`Answer::Overtaken`]. Called when an entry of `term`, and
    /// everything before it, is applied.
    pub(crate) fn overtake(&self, term: u64) {
        let mut in_flight = self.in_flight.lock();
        if term <= in_flight.applied_term {
            return;
        }
        in_flight.applied_term = term;
        let overtaken: Vec<u64> = in_flight
            .waiters
            .iter()
            .filter(|(_, waiter)| waiter.term < term)
            .map(|(sequence, _)| *sequence)
            .collect();
        for sequence in overtaken {
            if let Some(waiter) = in_flight.remove(sequence) {
                waiter.answer(Answer::Overtaken);
            }
        }
    }

    /// Answers all callers with `error`, because the member stops, or has skipped the entries that
    /// they wait for.
    pub fn fail_all(&self, error: &Error) {
        let mut in_flight = self.in_flight.lock();
        in_flight.bytes = 0;
        let waiters = std::mem::take(&mut in_flight.waiters);
        drop(in_flight);
        for waiter in waiters.into_values() {
            waiter.answer(Answer::Lost(error.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(7);

    /// Registers commands until the limit is reached.
    fn fill(waiters: &Waiters) -> Vec<oneshot::Receiver<Answer>> {
        let register = || {
            let (header, deadline) = (waiters.next_header(), Instant::now() + TIMEOUT);
            waiters.register(&header, PENDING_BYTES_MAX / 4, 1, deadline, None).ok()
        };
        std::iter::from_fn(register).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_lost_with_a_connection_keeps_its_place_while_it_is_waited_for() {
        let waiters = Waiters::new(1, 1);
        assert_eq!(fill(&waiters).len(), 4);
        waiters.connection_broke();
        assert_eq!(fill(&waiters).len(), 0);
        tokio::time::advance(TIMEOUT).await;
        assert_eq!(fill(&waiters).len(), 4);
    }

    /// These commands wait for a slow leader. Removing them would allow unlimited memory use.
    #[tokio::test(start_paused = true)]
    async fn what_takes_long_is_not_taken_for_lost() {
        let waiters = Waiters::new(1, 1);
        waiters.connection_broke();
        assert_eq!(fill(&waiters).len(), 4);
        tokio::time::advance(2 * TIMEOUT).await;
        assert_eq!(fill(&waiters).len(), 0);
    }
}
