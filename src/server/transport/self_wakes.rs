//! Polls a task again at once when it wakes itself.
//!
//! A connection and its calls share one task and wake each other several times per request. tokio
//! queues a task that wakes itself, and wakes an idle worker thread to take it. That costs
//! context switches, and the other worker has nothing else to do.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;

use super::spin::ConnectionSpin;

/// Polls in a row, after which the other tasks get their turn.
const POLLS_MAX: usize = 4;

/// The task waits for its waker.
const WAITING: u8 = 0;
/// The task is being polled.
const POLLING: u8 = 1;
/// Another poll follows.
const WOKEN: u8 = 2;

#[derive(Default)]
struct Task {
    /// Each change also reads it, so a poll sees the writes of everyone who woke the task before.
    state: AtomicU8,
    waker: AtomicWaker,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, Ordering::AcqRel) == WAITING {
            self.waker.wake();
        }
    }
}

/// Like [`std::future::poll_fn`]. A wake-up during a poll causes another poll without the scheduler, and so
/// does one for which `spin` has waited.
pub(super) async fn absorb_self_wakes<T>(
    spin: Option<&ConnectionSpin>,
    mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
) -> T {
    let task = Arc::new(Task::default());
    let waker = Waker::from(Arc::clone(&task));
    std::future::poll_fn(|cx| {
        task.waker.register(cx.waker());
        let is_woken = || task.state.load(Ordering::Acquire) == WOKEN;
        // The task spins at most once before the scheduler gets its turn.
        let mut may_spin = true;
        let mut polls_left = POLLS_MAX;
        while polls_left > 0 {
            polls_left -= 1;
            task.state.swap(POLLING, Ordering::AcqRel);
            let result = poll(&mut Context::from_waker(&waker));
            if result.is_ready() {
                return result;
            }
            if let Some(spin) = spin
                && may_spin
                && !is_woken()
            {
                may_spin = false;
                if spin.wait_for_write(is_woken) {
                    // Sending the response takes several polls of its own.
                    polls_left = POLLS_MAX;
                }
            }
            let waits =
                task.state.compare_exchange(POLLING, WAITING, Ordering::AcqRel, Ordering::Acquire);
            if waits.is_ok() {
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;

    use parking_lot::Mutex;

    use super::*;
    use crate::transport::spin::Spin;

    /// Counts the wake-ups that reach it.
    #[derive(Default)]
    struct Scheduler(AtomicUsize);

    impl Wake for Scheduler {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn only_other_tasks_and_a_busy_task_reach_the_scheduler() {
        let scheduler = Arc::new(Scheduler::default());
        let waker = Waker::from(Arc::clone(&scheduler));
        let (self_wakes, polls, kept) = (Cell::new(0), Cell::new(0), RefCell::new(None));
        let mut task = pin!(absorb_self_wakes(None, |cx| {
            kept.replace(Some(cx.waker().clone()));
            if polls.replace(polls.get() + 1) < self_wakes.get() {
                cx.waker().wake_by_ref();
            }
            Poll::<()>::Pending
        }));
        let wakes = || scheduler.0.swap(0, Ordering::Relaxed);
        let mut poll = |times| {
            self_wakes.set(times);
            assert!(task.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
            (polls.take(), wakes())
        };
        assert_eq!(poll(2), (3, 0));
        kept.take().unwrap().wake();
        assert_eq!(wakes(), 1);
        assert_eq!(poll(usize::MAX), (POLLS_MAX, 1));
        assert_eq!(poll(0), (1, 0));
        kept.take().unwrap().wake();
        assert_eq!(wakes(), 1);
    }

    #[test]
    fn an_answer_during_a_spin_does_not_reach_the_scheduler() {
        let scheduler = Arc::new(Scheduler::default());
        let waker = Waker::from(Arc::clone(&scheduler));
        let kept: Arc<Mutex<Option<Waker>>> = Arc::default();
        let answered = Arc::clone(&kept);
        // The write is answered just when the spin begins.
        let spin = ConnectionSpin::new(Arc::new(Spin::new(Box::new(move || {
            answered.lock().as_ref().unwrap().wake_by_ref();
            true
        }))));
        let _write = spin.begin_write();
        let task = pin!(absorb_self_wakes(Some(&spin), |cx| {
            let is_first_poll = kept.lock().replace(cx.waker().clone()).is_none();
            if is_first_poll { Poll::Pending } else { Poll::Ready(()) }
        }));
        assert!(task.poll(&mut Context::from_waker(&waker)).is_ready());
        assert_eq!(scheduler.0.load(Ordering::Relaxed), 0);
    }

    /// A lost wake-up would end the exchange.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn wake_ups_from_another_thread_are_not_lost() {
        const MESSAGES: usize = 20_000;
        const WAIT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);
        let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
        let thread = std::thread::spawn(move || {
            (0..MESSAGES).for_each(|_| sender.blocking_send(()).unwrap());
        });
        let received = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&received);
        let mut receiving = tokio::spawn(absorb_self_wakes(None, move |cx| {
            while std::task::ready!(receiver.poll_recv(cx)).is_some() {
                counter.fetch_add(1, Ordering::Relaxed);
            }
            Poll::Ready(())
        }));
        // A busy machine delays each wake-up, so only a time without any progress is a failure.
        let mut received_before = 0;
        while tokio::time::timeout(WAIT_TIMEOUT, &mut receiving).await.is_err() {
            let received_now = received.load(Ordering::Relaxed);
            assert!(received_now > received_before, "no wake-up after {received_now} messages");
            received_before = received_now;
        }
        thread.join().unwrap();
        assert_eq!(received.load(Ordering::Relaxed), MESSAGES);
    }
}
