//! The lock of the state. One write can hold it for seconds, for example the deletion of a large range.
//!
//! | Caller | Uses |
//! |---|---|
//! | Needs no key and no lease | `StateLock::outline`, which never waits for a write |
//! | An async task | `StateLock::read`: during a long write, its thread runs other tasks |
//! | A thread that may block | [`StateLock::blocking_read`], [`StateLock::write`] |
//!
//! A task that waits has no place in the queue of the lock. So a future that is not polled cannot stop
//! the writer.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::watch;

use super::outline::Outline;
use crate::error::Error;
use crate::invariant::{self, Violation};
use crate::state::StateMachine;

/// How long the thread of a task waits for the lock, once for each write. Most writes end sooner, and
/// suspending the task would cost more than this wait.
const THREAD_WAIT_MAX: Duration = Duration::from_millis(2);
/// After a long write, the next one waits at most this long until the suspended tasks have read.
/// Otherwise a series of long writes would keep them waiting.
const READERS_TURN_MAX: Duration = Duration::from_millis(10);
/// The writer checks at this interval whether they have.
const READERS_TURN_POLL: Duration = Duration::from_micros(50);

/// See the module documentation.
pub struct StateLock {
    state: RwLock<StateMachine>,
    outline: Mutex<Arc<Outline>>,
    /// When the current write got the lock.
    written_since: Mutex<Option<Instant>>,
    /// Whether a task has found that the current write is long.
    is_long: AtomicBool,
    /// When the last long write ended. Each suspended task has a receiver.
    released: watch::Sender<Instant>,
    /// See [`StateLock::guard`]. `None` outside of a member.
    stop: Option<Box<dyn Fn(Violation) -> Error + Send + Sync>>,
}

/// The state, for a change. Dropping this publishes the new `Outline`.
pub struct WriteGuard<'a> {
    state: RwLockWriteGuard<'a, StateMachine>,
    /// Dropped after `state`.
    release: Release<'a>,
}

/// Wakes the suspended tasks when it is dropped.
struct Release<'a>(&'a StateLock);

impl StateLock {
    /// Puts `state` under a lock.
    pub fn new(state: StateMachine) -> StateLock {
        StateLock {
            outline: Mutex::new(Arc::new(Outline::of(&state, None))),
            state: RwLock::new(state),
            written_since: Mutex::default(),
            is_long: AtomicBool::new(false),
            released: watch::Sender::new(Instant::now()),
            stop: None,
        }
    }

    /// Like [`StateLock::new`], for a member that `stop` stops.
    pub(crate) fn of_member(
        state: StateMachine,
        stop: impl Fn(Violation) -> Error + Send + Sync + 'static,
    ) -> StateLock {
        StateLock { stop: Some(Box::new(stop)), ..StateLock::new(state) }
    }

    /// Runs work that reads keys, values or leases in a task. A violated invariant stops the member, and is
    /// an error for the task.
    pub(crate) fn guard<T>(&self, work: impl FnOnce() -> T) -> Result<T, Error> {
        match &self.stop {
            Some(stop) => invariant::catch(work).map_err(stop),
            None => Ok(work()),
        }
    }

    /// The outline as of the last write that has ended.
    pub fn outline(&self) -> Arc<Outline> {
        Arc::clone(&self.outline.lock())
    }

    /// Calls `read` with the state. It must be short and must not read from disk.
    pub(crate) async fn read<T>(&self, read: impl FnOnce(&StateMachine) -> T) -> T {
        let mut released = None;
        loop {
            if !self.is_long.load(Ordering::Relaxed)
                && let Some(state) = self.state.try_read_for(THREAD_WAIT_MAX)
            {
                return read(&state);
            }
            let released = released.get_or_insert_with(|| self.released.subscribe());
            // Either the end of the write sees this flag, or the next attempt sees that end.
            self.is_long.swap(true, Ordering::AcqRel);
            if let Some(state) = self.state.try_read() {
                return read(&state);
            }
            // The sender lives as long as `self`, so this does not fail.
            let _ = released.changed().await;
        }
    }

    /// The state, unless a writer has the lock or waits for it.
    pub(crate) fn try_read(&self) -> Option<RwLockReadGuard<'_, StateMachine>> {
        self.state.try_read()
    }

    /// The state. Blocks during a write, so async tasks and the raft thread must not call this.
    pub fn blocking_read(&self) -> RwLockReadGuard<'_, StateMachine> {
        self.state.read()
    }

    /// The state for a change. Blocks.
    pub fn write(&self) -> WriteGuard<'_> {
        while self.released.receiver_count() > 0
            && self.released.borrow().elapsed() < READERS_TURN_MAX
        {
            thread::sleep(READERS_TURN_POLL);
        }
        let state = self.state.write();
        *self.written_since.lock() = Some(Instant::now());
        WriteGuard { state, release: Release(self) }
    }

    /// How long the current [`StateLock::write`] has had the lock.
    pub(crate) fn written_for(&self) -> Option<Duration> {
        self.written_since.lock().map(|since| since.elapsed())
    }

    /// The state for a change, unless somebody has the lock.
    pub(crate) fn try_write(&self) -> Option<WriteGuard<'_>> {
        self.state.try_write().map(|state| WriteGuard { state, release: Release(self) })
    }
}

impl WriteGuard<'_> {
    /// Publishes the outline before the write ends.
    pub(crate) fn publish(&self) {
        let lock = self.release.0;
        let before = lock.outline();
        let outline = Arc::new(Outline::of(&self.state, Some(&before)));
        *lock.outline.lock() = outline;
    }
}

impl Deref for WriteGuard<'_> {
    type Target = StateMachine;

    fn deref(&self) -> &StateMachine {
        &self.state
    }
}

impl DerefMut for WriteGuard<'_> {
    fn deref_mut(&mut self) -> &mut StateMachine {
        &mut self.state
    }
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        *self.release.0.written_since.lock() = None;
        if self.state.is_whole() {
            self.publish();
        }
    }
}

impl Drop for Release<'_> {
    fn drop(&mut self) {
        if self.0.is_long.swap(false, Ordering::AcqRel) {
            self.0.released.send_replace(Instant::now());
        }
    }
}
