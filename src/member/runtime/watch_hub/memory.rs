//! What the hub remembers for the memory budget: the streams that wait for memory, and the events that it counted last.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::mvcc::watch::StreamId;
use crate::os::memory::{Priority, Reservation, SMALL_BYTES};

/// The interval at which the hub checks whether memory is free again.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The streams whose events were held back because the memory was low.
///
/// A resumed stream reads the history, perhaps only to be refused again. So one is resumed first, and then twice as many
/// each time, as long as none is refused.
#[derive(Debug, Default)]
pub(super) struct Starved {
    /// Each with its place in the order of refusals, and the priority of its events.
    streams: BTreeMap<StreamId, (u64, Priority)>,
    refusals: u64,
    /// How many streams were resumed last time; 0 after a refusal.
    resumed: usize,
    retry_at: Option<Instant>,
}

impl Starved {
    pub(super) fn add(&mut self, stream: StreamId, priority: Priority) {
        self.refusals += 1;
        let (_, highest) = self.streams.entry(stream).or_insert((self.refusals, priority));
        *highest = priority.max(*highest);
        self.resumed = 0;
        self.retry_at.get_or_insert_with(|| Instant::now() + RETRY_INTERVAL);
    }

    pub(super) fn forget(&mut self, stream: StreamId) {
        self.streams.remove(&stream);
    }

    /// When [`Starved::take_due`] must be called.
    pub(super) fn retry_at(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Removes and returns the streams to resume now: those that have waited longest, of those whose events would pass.
    pub(super) fn take_due(&mut self, is_low: impl Fn(Priority) -> bool) -> Vec<StreamId> {
        if self.retry_at.is_none_or(|at| Instant::now() < at) {
            return Vec::new();
        }
        let mut passes = BTreeMap::new();
        let mut due = Vec::new();
        for (&stream, &(place, priority)) in &self.streams {
            if *passes.entry(priority).or_insert_with(|| !is_low(priority)) {
                due.push((place, stream));
            }
        }
        due.sort_unstable();
        due.truncate((2 * self.resumed).max(1));
        for (_, stream) in &due {
            self.streams.remove(stream);
        }
        self.resumed = due.len();
        self.retry_at =
            if self.streams.is_empty() { None } else { Some(Instant::now() + RETRY_INTERVAL) };
        due.into_iter().map(|(_, stream)| stream).collect()
    }
}

/// The events of the last response that is not small. The watchers of a change get their responses one after the
/// other and share its event, so they share a reservation too.
#[derive(Debug, Default)]
pub(super) struct LastEvents {
    /// The address of the last event, and the size of the response.
    identity: (usize, usize),
    reservation: Weak<Reservation>,
}

impl LastEvents {
    /// Returns the reservation for a response with these events and this size.
    pub(super) fn reserve(&mut self, events: &[Bytes], bytes: usize) -> Arc<Reservation> {
        // Each response has its own list of the events, which is not worth a reservation if it is short.
        let is_shareable = size_of_val(events) < SMALL_BYTES;
        let identity = (events.last().map_or(0, |event| event.as_ptr().addr()), bytes);
        if is_shareable
            && identity == self.identity
            && let Some(reservation) = self.reservation.upgrade()
        {
            return reservation;
        }
        let reservation = Arc::new(Reservation::allocated(bytes));
        *self = LastEvents { identity, reservation: Arc::downgrade(&reservation) };
        reservation
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn next(starved: &mut Starved, lowest: Priority) -> Vec<u64> {
        assert_eq!(starved.take_due(|_| false), [], "it is too early");
        tokio::time::sleep_until(starved.retry_at().unwrap()).await;
        starved.take_due(|priority| priority < lowest).into_iter().map(|stream| stream.0).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn streams_are_resumed_in_order_and_faster_until_one_is_refused() {
        let mut starved = Starved::default();
        for stream in (1..=6).rev() {
            starved.add(StreamId(stream), Priority::Large);
        }
        starved.add(StreamId(7), Priority::Medium);
        assert!(next(&mut starved, Priority::Small).await.is_empty());
        assert_eq!(next(&mut starved, Priority::Medium).await, [7]);
        assert_eq!(next(&mut starved, Priority::Large).await, [6, 5]);
        starved.add(StreamId(6), Priority::Large);
        starved.forget(StreamId(2));
        assert_eq!(next(&mut starved, Priority::Large).await, [4]);
        assert_eq!(next(&mut starved, Priority::Large).await, [3, 1]);
        assert_eq!(next(&mut starved, Priority::Large).await, [6]);
        assert_eq!(starved.retry_at(), None);
    }

    #[test]
    fn an_event_is_counted_once_for_all_its_watchers() {
        let [one, other] = [1, 2].map(|byte| [Bytes::from(vec![byte; 5000])]);
        let mut last = LastEvents::default();
        let first = last.reserve(&one, 5000);
        assert!(Arc::ptr_eq(&first, &last.reserve(&one.clone(), 5000)));
        assert!(!Arc::ptr_eq(&first, &last.reserve(&other, 5000)));
    }
}
