//! Limits the number of servers of a pool, and keeps the idle ones.
//!
//! The lock is held only to count and to move a server. No server starts or ends under it, and no test runs under it.
//! A thread that already has a slot of any pool never waits, so tests cannot wait for each other in a circle.

use std::env;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

thread_local! {
    /// Each slot that this thread has taken holds a clone. Unlike a counter, this stays right if another thread
    /// drops the slot.
    static HOLDER: Arc<()> = Arc::new(());
}

pub(crate) struct Slots<T> {
    pub(crate) limit: usize,
    state: Mutex<State<T>>,
    returned: Condvar,
}

struct State<T> {
    taken: usize,
    idle: Vec<T>,
}

/// The right to run one server. Dropping it lets the next test continue, also during a panic.
pub(crate) struct Slot<'a, T> {
    slots: &'a Slots<T>,
    /// The next test gets what is here when the slot is dropped.
    pub(crate) server: Option<T>,
    _holder: Arc<()>,
}

impl<T> Slots<T> {
    pub(crate) const fn new(limit: usize) -> Slots<T> {
        let state = Mutex::new(State { taken: 0, idle: Vec::new() });
        Slots { limit, state, returned: Condvar::new() }
    }

    /// Waits for a slot. Returns `None` if no test has returned one for the time `timeout`.
    pub(crate) fn take(&self, timeout: Duration) -> Option<Slot<'_, T>> {
        let has_slot = HOLDER.with(|holder| Arc::strong_count(holder) > 1);
        let is_reused = env::var_os("KVORUM_REUSE").is_some_and(|directory| !directory.is_empty());
        let limit = if is_reused { 1 } else { self.limit };
        let mut state = self.lock();
        while state.taken >= limit && !has_slot {
            let waited = self.returned.wait_timeout(state, timeout);
            let (locked, wait) = waited.unwrap_or_else(PoisonError::into_inner);
            state = locked;
            if wait.timed_out() && state.taken >= limit {
                return None;
            }
        }
        state.taken += 1;
        Some(Slot { slots: self, server: state.idle.pop(), _holder: HOLDER.with(Arc::clone) })
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Drop for Slot<'_, T> {
    fn drop(&mut self) {
        let mut state = self.slots.lock();
        state.taken -= 1;
        // A server above the limit stays in the slot, and ends with it after the lock is released.
        if state.taken + state.idle.len() < self.slots.limit {
            state.idle.extend(self.server.take());
        }
        // All waiting tests begin their timeout again.
        self.slots.returned.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::thread;

    use super::*;

    const LONG: Duration = Duration::from_secs(120);
    const SHORT: Duration = Duration::from_millis(10);

    fn another_test_gets_one(slots: &Slots<u8>) -> bool {
        thread::scope(|scope| scope.spawn(|| slots.take(SHORT).is_some()).join().unwrap())
    }

    #[test]
    fn a_test_waits_at_the_limit_and_gets_the_server_of_the_last_one() {
        let slots = Slots::new(1);
        let mut first = slots.take(LONG).unwrap();
        first.server = Some(7);
        assert!(!another_test_gets_one(&slots));
        thread::scope(|scope| {
            let second = scope.spawn(|| slots.take(LONG).unwrap().server);
            drop(first);
            assert_eq!(second.join().unwrap(), Some(7));
        });
    }

    #[test]
    fn a_panic_returns_the_slot() {
        let slots = Slots::new(1);
        thread::scope(|scope| {
            let test = scope.spawn(|| {
                let _slot = slots.take(LONG);
                panic!("this test fails on purpose");
            });
            assert!(test.join().is_err());
        });
        assert!(another_test_gets_one(&slots));
    }

    #[test]
    fn tests_that_take_from_two_pools_in_opposite_order_both_continue() {
        let (one, other, both_have_one) = (Slots::new(1), Slots::new(1), Barrier::new(2));
        let test = |first: &Slots<u8>, second: &Slots<u8>| {
            let _first = first.take(LONG).unwrap();
            both_have_one.wait();
            let second = second.take(SHORT);
            both_have_one.wait();
            assert!(second.is_some());
        };
        thread::scope(|scope| {
            scope.spawn(|| test(&one, &other));
            scope.spawn(|| test(&other, &one));
        });
    }

    #[test]
    fn a_server_above_the_limit_is_not_kept() {
        let slots = Slots::new(1);
        let mut taken = [slots.take(LONG).unwrap(), slots.take(SHORT).unwrap()];
        for slot in &mut taken {
            slot.server = Some(7);
        }
        drop(taken);
        assert_eq!(slots.lock().idle, [7]);
    }

    #[test]
    fn a_thread_waits_again_after_another_one_has_dropped_its_slot() {
        let slots = Slots::<u8>::new(1);
        let first = slots.take(LONG).unwrap();
        let replace = || {
            drop(first);
            slots.take(LONG).unwrap()
        };
        let _of_other = thread::scope(|scope| scope.spawn(replace).join().unwrap());
        assert!(slots.take(SHORT).is_none());
    }
}
