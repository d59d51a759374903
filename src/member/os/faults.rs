//! Faults that a test causes in one member: a pause, an end without a shutdown, a slow or failing
//! disk.
//!
//! A test cluster starts members with these handles. Other members have none, so faults
//! cost them nothing.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio_stream::Stream;
use tokio_stream::wrappers::WatchStream;

/// Whether a member works.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Passage {
    /// It works.
    Open,
    /// It is paused, as with SIGSTOP.
    Held,
    /// It was killed. This is final.
    Closed,
}

/// What the threads and connections of a member pass. Clones are the same gate.
#[derive(Debug, Clone)]
pub struct Gate {
    threads: Arc<(Mutex<Passage>, Condvar)>,
    tasks: watch::Sender<Passage>,
    /// The number of threads that are blocked in [`Gate::wait`] or [`Gate::sleep`].
    blocked: watch::Sender<usize>,
    /// When it was last opened after it was held.
    resumed: Arc<Mutex<Option<Instant>>>,
}

impl Default for Gate {
    fn default() -> Gate {
        let threads = Arc::new((Mutex::new(Passage::Open), Condvar::new()));
        Gate {
            threads,
            tasks: watch::Sender::new(Passage::Open),
            blocked: watch::Sender::new(0),
            resumed: Arc::default(),
        }
    }
}

impl Gate {
    /// Opens, holds or closes the gate. A closed gate stays closed.
    pub fn set(&self, to: Passage) {
        let (passage, changed) = &*self.threads;
        let mut passage = passage.lock();
        if *passage != Passage::Closed {
            if (*passage, to) == (Passage::Held, Passage::Open) {
                *self.resumed.lock() = Some(Instant::now());
            }
            *passage = to;
            self.tasks.send_replace(to);
            changed.notify_all();
        }
    }

    /// Blocks the thread while the gate is held.
    pub(crate) fn wait(&self) {
        let (passage, changed) = &*self.threads;
        let mut passage = passage.lock();
        while *passage == Passage::Held {
            self.block(|| changed.wait(&mut passage));
        }
    }

    /// Blocks the thread for this time, or until the gate is closed. Returns how long it was blocked.
    /// The time may change meanwhile; call [`Gate::wake`] then.
    pub(crate) fn sleep(&self, time: impl Fn() -> Duration) -> Duration {
        let began = Instant::now();
        let (passage, changed) = &*self.threads;
        let mut passage = passage.lock();
        while *passage != Passage::Closed {
            let left = time().saturating_sub(began.elapsed());
            if left.is_zero() {
                break;
            }
            self.block(|| _ = changed.wait_for(&mut passage, left));
        }
        began.elapsed()
    }

    fn block(&self, wait: impl FnOnce()) {
        self.blocked.send_modify(|count| *count += 1);
        wait();
        self.blocked.send_modify(|count| *count -= 1);
    }

    /// Waits until a thread is blocked here while `condition` holds.
    pub async fn blocks_a_thread(&self, condition: impl Fn() -> bool) {
        // The sender lives as long as `self`, so this does not fail.
        let _ = self.blocked.subscribe().wait_for(|count| *count > 0 && condition()).await;
    }

    /// Lets threads in [`Gate::sleep`] look at their time again.
    pub fn wake(&self) {
        let (passage, changed) = &*self.threads;
        // A thread that has read its old time waits before this lock is free.
        let _passage = passage.lock();
        changed.notify_all();
    }

    /// Whether a pause goes on, or has ended within this time.
    pub fn was_held(&self, within: Duration) -> bool {
        let passage = self.threads.0.lock();
        *passage == Passage::Held || self.resumed.lock().is_some_and(|at| at.elapsed() < within)
    }

    /// Whether the gate is closed.
    pub(crate) fn is_closed(&self) -> bool {
        *self.threads.0.lock() == Passage::Closed
    }

    /// Waits while the gate is held.
    pub async fn pass(&self) {
        // The sender lives as long as `self`, so this does not fail.
        let _ = self.tasks.subscribe().wait_for(|passage| *passage != Passage::Held).await;
    }

    /// Waits until the gate is closed.
    pub async fn closed(&self) {
        // The sender lives as long as `self`, so this does not fail.
        let _ = self.tasks.subscribe().wait_for(|passage| *passage == Passage::Closed).await;
    }
}

/// The disk of a member. Clones are the same disk.
#[derive(Debug, Clone, Default)]
pub struct Disk(Arc<DiskState>);

#[derive(Debug, Default)]
struct DiskState {
    sync_delay_micros: AtomicU64,
    fails: AtomicBool,
    is_full: AtomicBool,
}

impl Disk {
    /// Sets the time by which each sync of the log takes longer.
    pub fn set_sync_delay(&self, delay: Duration) {
        let micros = u64::try_from(delay.as_micros()).unwrap_or(u64::MAX);
        self.0.sync_delay_micros.store(micros, Ordering::Relaxed);
    }

    /// The time by which each sync of the log takes longer.
    pub(crate) fn sync_delay(&self) -> Duration {
        Duration::from_micros(self.0.sync_delay_micros.load(Ordering::Relaxed))
    }

    /// Sets whether the next sync of the log fails.
    pub fn set_fails(&self, fails: bool) {
        self.0.fails.store(fails, Ordering::Relaxed);
    }

    /// Whether this sync fails. The next one does not.
    pub(crate) fn takes_failure(&self) -> bool {
        self.0.fails.load(Ordering::Relaxed) && self.0.fails.swap(false, Ordering::Relaxed)
    }

    /// Sets whether the disk counts as full.
    pub fn set_full(&self, is_full: bool) {
        self.0.is_full.store(is_full, Ordering::Relaxed);
    }

    /// Whether the disk counts as full.
    pub fn is_full(&self) -> bool {
        self.0.is_full.load(Ordering::Relaxed)
    }
}

/// The faults of one run of a member.
#[derive(Debug, Clone, Default)]
pub struct Faults {
    /// New for each run.
    pub gate: Gate,
    /// The same in each run.
    pub disk: Disk,
}

/// A connection through a [`Gate`]: silent while it is held, and broken once it is closed.
pub struct Gated<S> {
    stream: S,
    reads: Side,
    writes: Side,
    reads_while_held: bool,
}

/// The gate as one direction of a connection sees it. Each direction may have its own task.
struct Side {
    changes: WatchStream<Passage>,
    passage: Passage,
}

impl Side {
    fn new(gate: &Gate) -> Side {
        Side { changes: WatchStream::new(gate.tasks.subscribe()), passage: Passage::Open }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Poll::Ready(change) = Pin::new(&mut self.changes).poll_next(context) {
            self.passage = change.unwrap_or(Passage::Closed);
            if self.passage == Passage::Closed {
                break;
            }
        }
        match self.passage {
            Passage::Open => Poll::Ready(Ok(())),
            Passage::Held => Poll::Pending,
            Passage::Closed => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
        }
    }
}

impl<S> Gated<S> {
    /// Leads `stream` through the gate.
    pub fn new(stream: S, gate: &Gate) -> Gated<S> {
        Gated { stream, reads: Side::new(gate), writes: Side::new(gate), reads_while_held: false }
    }

    /// Lets the member read during a pause, so that a test cluster sees the requests that wait. To the client this
    /// is the same, because the system would accept its data too.
    pub fn reading(self) -> Gated<S> {
        Gated { reads_while_held: true, ..self }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Gated<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.reads.poll(context)?.is_pending() && !self.reads_while_held {
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Gated<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.writes.poll(context))?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.writes.poll(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.writes.poll(context))?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[test]
    fn a_thread_waits_while_the_gate_is_held() {
        let gate = Gate::default();
        gate.wait();
        gate.set(Passage::Held);
        let thread = std::thread::spawn({
            let gate = gate.clone();
            move || gate.wait()
        });
        assert!(!thread.is_finished());
        gate.set(Passage::Open);
        thread.join().unwrap();
        gate.set(Passage::Closed);
        gate.set(Passage::Held);
        assert!(gate.is_closed(), "this is final");
        gate.sleep(|| Duration::MAX);
    }

    #[test]
    fn a_sleep_ends_when_its_time_is_shortened() {
        let (gate, disk) = (Gate::default(), Disk::default());
        disk.set_sync_delay(Duration::MAX);
        let (asked, is_asleep) = std::sync::mpsc::channel();
        let thread = std::thread::spawn({
            let (gate, disk) = (gate.clone(), disk.clone());
            move || {
                gate.sleep(|| {
                    asked.send(()).unwrap();
                    disk.sync_delay()
                })
            }
        });
        is_asleep.recv().unwrap();
        disk.set_sync_delay(Duration::ZERO);
        gate.wake();
        thread.join().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_silent_and_then_goes_on_or_breaks() {
        let gate = Gate::default();
        let (mut near, far) = duplex(64);
        let mut far = Gated::new(far, &gate);
        near.write_all(b"a").await.unwrap();
        assert_eq!(far.read_u8().await.unwrap(), b'a');
        gate.set(Passage::Held);
        near.write_all(b"b").await.unwrap();
        tokio::time::timeout(Duration::from_secs(60), far.read_u8()).await.unwrap_err();
        gate.set(Passage::Open);
        assert_eq!(far.read_u8().await.unwrap(), b'b');
        gate.set(Passage::Closed);
        let error = far.read_u8().await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
        assert!(far.write_all(b"c").await.is_err());
    }

    #[test]
    fn a_disk_fails_once() {
        let disk = Disk::default();
        assert!(!disk.takes_failure());
        disk.set_fails(true);
        assert!(disk.takes_failure());
        assert!(!disk.takes_failure());
    }
}
