//! A thread's input queue, with a fast path that handles small inputs on the sender's thread.
//!
//! A *turn* is one iteration of a thread's loop. Waking a thread takes longer than proposing or applying one write.
//! So a sleeping thread parks its [`Worker`] in the mailbox, and [`Mailbox::handle`] runs a *quick turn* on the
//! sender's thread. A quick turn never waits for a disk, because that would block the sender's other calls.
//!
//! ```text
//! send ───────────────────────────────────────────────▶ queue ──▶ thread: Worker::turn
//! handle ── thread is awake, or the work is not quick ──▶ queue
//!        └─ otherwise ──▶ sender: Worker::quick_turn
//! ```
//!
//! Inputs are handled in the order in which they were passed, and by one thread at a time. If a quick turn
//! stops the worker or panics, the worker's thread ends in the same way.

use std::collections::VecDeque;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;
use std::sync::mpsc::SendError;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::messages::Flow;

/// A quick turn handles at most this many messages or entries. More of them mean that the server is busy,
/// and the threads then work in batches.
pub(super) const QUICK_ITEMS_MAX: usize = 4;
/// Maximum total size of the inputs of a quick turn, in bytes.
pub(crate) const QUICK_BYTES_MAX: usize = 64 << 10;

#[cfg(test)]
thread_local! {
    /// A deliberate bug for the simulator to find: a quick turn overtakes the inputs that wait.
    pub(crate) static OVERTAKES: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// The state and logic of a thread that handles the inputs of a mailbox.
pub(crate) trait Worker<T>: Send {
    /// Handles inputs from the [`Inbox`], and work that is due. May block.
    fn turn(&mut self) -> Flow;

    /// Handles `inputs` on the sender's thread. Must not block.
    ///
    /// # Errors
    /// Returns the inputs unhandled if they could take long.
    fn quick_turn(&mut self, inputs: Vec<T>) -> Result<Flow, Vec<T>>;

    /// The time at which the worker needs a turn even without input.
    fn due_at(&self) -> Option<Instant>;
}

/// Passes inputs to a thread.
pub struct Mailbox<T>(Arc<MailboxState<T>>);

/// The thread's end of a [`Mailbox`]. Dropping it drops the waiting inputs.
pub struct Inbox<T>(Arc<MailboxState<T>>);

struct MailboxState<T> {
    queue: Mutex<Queue<T>>,
    changed: Condvar,
    /// `None` while the thread is awake. Locked during a quick turn.
    asleep: Mutex<Option<ParkedWorker<T>>>,
}

struct Queue<T> {
    /// Unbounded here; the senders limit how much they have in flight.
    inputs: VecDeque<T>,
    /// Whether the thread must wake up although there is no input.
    must_wake: bool,
    is_closed: bool,
}

struct ParkedWorker<T> {
    worker: Box<dyn Worker<T>>,
    /// When the thread wakes up by itself.
    until: Option<Instant>,
    /// The result of the last quick turn.
    flow: thread::Result<Flow>,
}

/// Creates both ends of a mailbox.
pub fn mailbox<T>() -> (Mailbox<T>, Inbox<T>) {
    let queue = Mutex::new(Queue { inputs: VecDeque::new(), must_wake: false, is_closed: false });
    let shared =
        Arc::new(MailboxState { queue, changed: Condvar::new(), asleep: Mutex::new(None) });
    (Mailbox(Arc::clone(&shared)), Inbox(shared))
}

impl<T> Clone for Mailbox<T> {
    fn clone(&self) -> Mailbox<T> {
        Mailbox(Arc::clone(&self.0))
    }
}

impl<T> Mailbox<T> {
    /// Queues an input for the thread.
    ///
    /// # Errors
    /// The thread has ended.
    pub fn send(&self, input: T) -> Result<(), SendError<()>> {
        self.0.update_queue(|queue| queue.inputs.push_back(input))
    }

    /// Handles the inputs at once if the thread sleeps and that is quick. Otherwise queues them. The caller
    /// must not hold a lock that the worker takes.
    ///
    /// # Errors
    /// The thread has ended.
    pub fn handle(&self, inputs: Vec<T>) -> Result<(), SendError<()>> {
        let Some(inputs) = self.try_quick_turn(inputs) else { return Ok(()) };
        self.0.update_queue(|queue| queue.inputs.extend(inputs))
    }

    /// Tries to handle the inputs on the calling thread. Returns them if they must be queued instead.
    fn try_quick_turn(&self, inputs: Vec<T>) -> Option<Vec<T>> {
        // The worker must be parked, not in use by another sender, and not stopped by an earlier quick turn.
        let mut asleep = self.0.asleep.try_lock();
        let Some(Some(ParkedWorker { worker, until, flow: flow @ Ok(Flow::Continue) })) =
            asleep.as_deref_mut()
        else {
            return Some(inputs);
        };
        // A quick turn must not overtake queued inputs.
        let is_queue_empty = self.0.queue.lock().inputs.is_empty();
        #[cfg(test)]
        let is_queue_empty = is_queue_empty || OVERTAKES.get();
        if inputs.len() > QUICK_ITEMS_MAX || !is_queue_empty {
            return Some(inputs);
        }
        // A panic is stored in `flow`, and `wake_up` resumes it on the worker's thread, which reports it.
        // `without_hook` keeps a violated invariant from also running the panic hook on this thread.
        let turn = || crate::invariant::without_hook(|| worker.quick_turn(inputs));
        *flow = match panic::catch_unwind(AssertUnwindSafe(turn)) {
            // The worker has declined the inputs, because they could take long.
            Ok(Err(inputs)) => return Some(inputs),
            Ok(Ok(flow)) => Ok(flow),
            Err(panic) => Err(panic),
        };
        // Wake the thread if it must end, or if work is now due before the thread would wake by itself.
        let is_sooner = |due| until.is_none_or(|until| due < until);
        if !matches!(flow, Ok(Flow::Continue)) || worker.due_at().is_some_and(is_sooner) {
            drop(asleep);
            // An error means that the thread has ended meanwhile.
            let _ = self.0.update_queue(|queue| queue.must_wake = true);
        }
        None
    }

    /// Parks the worker, so that senders can run quick turns. Does not block. Returns the time at which the thread must
    /// wake up by itself, if there is one.
    pub(crate) fn fall_asleep(&self, worker: Box<dyn Worker<T>>) -> Option<Instant> {
        let until = worker.due_at();
        *self.0.asleep.lock() = Some(ParkedWorker { worker, until, flow: Ok(Flow::Continue) });
        until
    }

    /// Takes the worker back, unless a quick turn has stopped it. Resumes the panic of a quick turn.
    pub(crate) fn wake_up(&self) -> Option<Box<dyn Worker<T>>> {
        let ParkedWorker { worker, flow, .. } = self.0.asleep.lock().take()?;
        // The thread is about to run a turn, which satisfies any pending request to wake up.
        self.0.queue.lock().must_wake = false;
        match flow {
            Ok(Flow::Continue) => Some(worker),
            Ok(Flow::Stop) => None,
            Err(panic) => panic::resume_unwind(panic),
        }
    }

    /// Whether the thread would wake up.
    #[cfg(test)]
    pub(crate) fn has_work(&self) -> bool {
        !self.0.queue.lock().is_idle()
    }

    /// Calls `visit` for each queued input.
    #[cfg(test)]
    pub(crate) fn inspect(&self, visit: impl FnMut(&T)) {
        self.0.queue.lock().inputs.iter().for_each(visit);
    }
}

impl<T> Queue<T> {
    fn is_idle(&self) -> bool {
        self.inputs.is_empty() && !self.must_wake
    }
}

impl<T> MailboxState<T> {
    /// Updates the queue and wakes the thread. Fails if the thread has ended.
    fn update_queue(&self, update: impl FnOnce(&mut Queue<T>)) -> Result<(), SendError<()>> {
        let mut queue = self.queue.lock();
        if queue.is_closed {
            return Err(SendError(()));
        }
        update(&mut queue);
        drop(queue);
        self.changed.notify_one();
        Ok(())
    }

    /// Blocks until an input is queued, a wake-up is requested, or the deadline passes.
    fn wait(&self, until: Option<Instant>) {
        let mut queue = self.queue.lock();
        let is_idle = |queue: &mut Queue<T>| queue.is_idle();
        match until {
            Some(until) => _ = self.changed.wait_while_until(&mut queue, is_idle, until),
            None => self.changed.wait_while(&mut queue, is_idle),
        }
    }
}

impl<T> Inbox<T> {
    /// Removes and returns the next queued input.
    pub(crate) fn next(&self) -> Option<T> {
        self.0.queue.lock().inputs.pop_front()
    }

    /// The next input, if one arrives in time. Blocks.
    pub(crate) fn next_within(&self, timeout: Duration) -> Option<T> {
        self.0.wait(Instant::now().checked_add(timeout));
        self.next()
    }

    /// Drains the queued inputs.
    #[cfg(test)]
    pub(crate) fn try_iter(&self) -> impl Iterator<Item = T> {
        std::iter::from_fn(|| self.next())
    }

    /// Returns a sender for this inbox.
    pub(crate) fn mailbox(&self) -> Mailbox<T> {
        Mailbox(Arc::clone(&self.0))
    }
}

impl<T> Drop for Inbox<T> {
    /// Closes the mailbox, so that later sends fail. The queued inputs are dropped outside the lock, which closes their
    /// reply channels.
    fn drop(&mut self) {
        let mut queue = self.0.queue.lock();
        queue.is_closed = true;
        let inputs = std::mem::take(&mut queue.inputs);
        drop(queue);
        drop(inputs);
    }
}

/// The thread's loop: runs `worker` until it stops, and then drops it. The worker must own the [`Inbox`] of
/// `mailbox`.
pub(super) fn run<T>(mailbox: &Mailbox<T>, mut worker: Box<dyn Worker<T>>) {
    while worker.turn() == Flow::Continue {
        let until = mailbox.fall_asleep(worker);
        mailbox.0.wait(until);
        let Some(woken) = mailbox.wake_up() else { return };
        worker = woken;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{self, Receiver, Sender};
    use std::thread::{JoinHandle, ThreadId};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    #[derive(Debug, PartialEq)]
    enum Input {
        Quick(usize),
        Slow(usize),
        SetTimer,
        Timer,
        Stop,
        Panic,
    }

    /// Reports each input with the thread that handles it.
    struct Reporter {
        inbox: Inbox<Input>,
        handled: Sender<(Input, ThreadId)>,
        has_timer: bool,
    }

    impl Reporter {
        fn take(&mut self, input: Input) -> Flow {
            assert_ne!(input, Input::Panic, "on purpose");
            self.has_timer |= input == Input::SetTimer;
            let flow = if input == Input::Stop { Flow::Stop } else { Flow::Continue };
            self.handled.send((input, thread::current().id())).unwrap();
            flow
        }
    }

    impl Worker<Input> for Reporter {
        fn turn(&mut self) -> Flow {
            let timer = std::mem::take(&mut self.has_timer).then_some(Input::Timer);
            timer.or_else(|| self.inbox.next()).map_or(Flow::Continue, |input| self.take(input))
        }

        fn quick_turn(&mut self, mut inputs: Vec<Input>) -> Result<Flow, Vec<Input>> {
            let input = inputs.pop_if(|input| !matches!(input, Input::Slow(_)));
            input.map(|input| self.take(input)).ok_or(inputs)
        }

        fn due_at(&self) -> Option<Instant> {
            self.has_timer.then(Instant::now)
        }
    }

    /// A thread that sleeps.
    fn start() -> (Mailbox<Input>, Receiver<(Input, ThreadId)>, JoinHandle<()>) {
        let ((mailbox, inbox), (handled, reports)) = (mailbox(), mpsc::channel());
        let thread = thread::spawn(move || {
            run(&inbox.mailbox(), Box::new(Reporter { inbox, handled, has_timer: false }));
        });
        let began = Instant::now();
        while mailbox.0.asleep.lock().is_none() {
            assert!(began.elapsed() < TIMEOUT);
            thread::yield_now();
        }
        (mailbox, reports, thread)
    }

    #[test]
    fn a_sender_does_quick_work_and_the_thread_does_what_becomes_due() {
        let (mailbox, reports, thread) = start();
        mailbox.handle(vec![Input::SetTimer]).unwrap();
        assert_eq!(reports.try_recv(), Ok((Input::SetTimer, thread::current().id())));
        assert_eq!(reports.recv_timeout(TIMEOUT), Ok((Input::Timer, thread.thread().id())));
        mailbox.handle(vec![Input::Slow(0)]).unwrap();
        assert_eq!(reports.recv_timeout(TIMEOUT), Ok((Input::Slow(0), thread.thread().id())));
        mailbox.send(Input::Stop).unwrap();
        thread.join().unwrap();
    }

    #[test]
    fn quick_inputs_do_not_overtake_others() {
        const INPUTS: usize = 5_000;
        let (mailbox, reports, thread) = start();
        let input =
            |number| if number % 3 == 0 { Input::Slow(number) } else { Input::Quick(number) };
        for number in 0..INPUTS {
            mailbox.handle(vec![input(number)]).unwrap();
            (0..number % 200).for_each(|_| std::hint::spin_loop());
        }
        mailbox.send(Input::Stop).unwrap();
        thread.join().unwrap();
        let handled = reports.iter().map(|(input, _)| input);
        assert!(handled.eq((0..INPUTS).map(input).chain([Input::Stop])));
    }

    #[test]
    fn the_end_of_a_quick_turn_is_the_end_of_the_thread() {
        for (last, panics) in [(Input::Stop, false), (Input::Panic, true)] {
            let (mailbox, reports, thread) = start();
            mailbox.handle(vec![last]).unwrap();
            let _ = mailbox.handle(vec![Input::Quick(0)]);
            assert_eq!(thread.join().is_err(), panics);
            assert!(mailbox.handle(vec![Input::Quick(1)]).is_err());
            assert!(reports.iter().all(|(input, _)| input == Input::Stop));
        }
    }
}
