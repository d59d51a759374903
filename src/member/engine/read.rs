//! Reads of the state: when a read may run, and how a long one is divided.
//!
//! A linearizable read waits in [`Engine::linearizable_barrier`], which uses raft's ReadIndex. Reads that wait at
//! the same time share one ReadIndex request.
//!
//! A long read runs in steps. Each step holds the state's lock for a few thousand keys, and other
//! requests run between the steps. All steps read the same revision. It is pinned until the last
//! step, so that a compaction does not remove it.
//!
//! The lock is not held while values are read from disk: a read finds the keys and the locations of their values
//! under the lock, and reads the values afterwards. So does a write that returns previous values. Only a compared
//! value is needed under the lock, so [`Engine::prefetch`] loads it into the page cache first.
//!
//! A *record* (`Kv`) is one version of a key, as an encoded `KeyValue` in memory or on disk. The *read cache* is the
//! member's own cache of data from disk, as opposed to the kernel's page cache.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::sync::Semaphore;

use super::Engine;
use super::caller::check_auth_revision;
use crate::error::Error;
use crate::mvcc::Store;
use crate::os::memory::{self, Priority, Reservation};
use crate::os::task;
use crate::pb::etcdserverpb::TxnRequest;
use crate::state::Access;
use crate::state::allowance::Allowance;
use crate::state::answer::Answer;
use crate::state::txn::{NeededValues, ScanProgress};
use crate::values::{self, Kv, ReadCache};

/// Keys read per hold of the state's lock; takes well under a millisecond.
pub(super) const KEYS_PER_STEP: usize = 4096;
/// A response with more records is built on a thread that may block.
const RECORDS_IN_TASK_MAX: usize = 4 * KEYS_PER_STEP;
/// The time between two calls of [`ReadCache::free_unread`].
const READ_CACHE_PERIOD: Duration = Duration::from_secs(60);
/// One thread at a time may build a large response for each this many bytes of the memory limit.
const LIMIT_BYTES_PER_READER: u64 = 64 << 20;
/// The bounds for the number of these threads. The upper one is tokio's limit of threads that may block.
const READERS_MIN: u64 = 4;
const READERS_MAX: u64 = 512;

/// Limits the threads of this process that build large responses. Each has a stack and freed memory of its own, which
/// no reservation counts.
static READERS: LazyLock<Semaphore> = LazyLock::new(|| {
    let readers = memory::limit_bytes().unwrap_or(u64::MAX) / LIMIT_BYTES_PER_READER;
    Semaphore::new(readers.clamp(READERS_MIN, READERS_MAX) as usize)
});

impl Engine {
    /// Waits until a read may run.
    pub(super) async fn before_read(&self, serializable: bool) -> Result<(), Error> {
        if serializable { self.serializable_check() } else { self.linearizable_barrier().await }
    }

    /// Waits until this member has applied every write that was acknowledged before the call.
    ///
    /// # Errors
    /// No response from the cluster.
    pub async fn linearizable_barrier(&self) -> Result<(), Error> {
        self.jump_if_restored().await?;
        let proposer = &self.parts.proposer;
        // `read_barrier` gets the commit index with ReadIndex, and waits until it is applied. `self.call` is set if the
        // client's call is subject to `--drain-after-leader-loss`, with which a member that cannot serve sends
        // its clients to other members.
        match &self.call {
            None => proposer.read_barrier().await,
            // Such a drain ends the wait with `NoLeader`, unless the call has already proposed a command. This rare
            // path is boxed to keep the caller's future small.
            Some(call) => Box::pin(call.unless_refused(proposer.read_barrier())).await,
        }
    }

    /// Like [`Engine::linearizable_barrier`], for a health check. It also succeeds if the member is nearly up to date
    /// and is applying one long write, unless that write is stuck.
    #[doc(hidden)]
    pub async fn health_barrier(&self) -> Result<(), Error> {
        self.parts.proposer.health_barrier(&self.parts.shared.state).await
    }

    /// Checks that this member can serve serializable reads.
    ///
    /// # Errors
    /// [`Error::Stopped`] after a shutdown or a fatal error.
    pub fn serializable_check(&self) -> Result<(), Error> {
        let has_stopped = *self.parts.shared.published.stopped.borrow()
            || self.parts.shared.fatal.get().is_some();
        if has_stopped { Err(Error::Stopped) } else { Ok(()) }
    }

    /// Fails if the member has stopped, or if the tokio runtime that ran its tasks has ended. Watches and leases need
    /// those tasks. The watch hub is one of them, so its end without a shutdown shows that the runtime is gone.
    pub(super) fn check_tasks_running(&self) -> Result<(), Error> {
        // A shutdown or a fatal error also ends the watch hub, but is published first. Checking the hub first
        // therefore keeps them from being mistaken for the end of the runtime.
        let has_ended = self.parts.hub.has_ended();
        self.serializable_check()?;
        if has_ended && !*self.parts.stopping.borrow() {
            return Err(Error::RuntimeEnded(crate::error::advice::LASTING_RUNTIME));
        }
        Ok(())
    }

    /// Builds the client's response from an [`Answer`] by reading its records from disk. To avoid delaying other
    /// requests, uses a thread that may block, unless the records are few and in the page cache.
    pub(super) fn read_records<A>(
        &self,
        answer: A,
    ) -> impl Future<Output = Result<A::Response, Error>>
    where
        A: Answer + Send + 'static,
        A::Response: Send + 'static,
    {
        self.read_records_within(answer, Allowance::default())
    }

    /// Builds the client's response by loading the records of `answer`, on a thread that may block if that can take
    /// long. Their memory is charged to `allowance`, which may hold a reservation already. An unreadable record stops
    /// the member, and so does a violated invariant inside `state.guard`.
    pub(super) async fn read_records_within<A>(
        &self,
        mut answer: A,
        mut allowance: Allowance,
    ) -> Result<A::Response, Error>
    where
        A: Answer + Send + 'static,
        A::Response: Send + 'static,
    {
        let (cache, state) = (&self.parts.read_cache, &self.parts.shared.state);
        // First, load the records that the read cache has. `on_disk` and `bytes` measure what is left to read. At most
        // `KEYS_PER_STEP` lookups run in this task, and further records count as being on disk.
        let mut records = 0;
        let mut len = 0;
        let mut looked_up = 0;
        let mut on_disk = 0;
        let mut bytes = 0;
        answer.visit(&mut |kv| {
            records += 1;
            len += kv.len();
            if kv.in_memory().is_none() {
                looked_up += 1;
                if looked_up > KEYS_PER_STEP || !cache.load(kv) {
                    on_disk += 1;
                    bytes += kv.read_bytes();
                }
            }
        });
        allowance.reserve(Allowance::least_cost(records, len))?;
        let mut may_block = records > RECORDS_IN_TASK_MAX || !values::is_short_read(on_disk, bytes);
        // Next, try a short read in this task. A record that is not in the page cache makes a blocking thread
        // necessary.
        if on_disk > 0 && !may_block {
            state.guard(|| answer.visit(&mut |kv| may_block |= !load_now(cache, kv)))?;
        }
        let read = if may_block {
            let (cache, state) = (Arc::clone(cache), Arc::clone(state));
            let is_large = Priority::of(len) == Priority::Large;
            // Boxed, so that the usual read stays small. The semaphore is never closed.
            let reader = if is_large { Box::pin(READERS.acquire()).await.ok() } else { None };
            let reading = task::spawn_blocking(move || {
                let _reader = reader;
                // Do the cache lookups that were skipped above.
                if looked_up > KEYS_PER_STEP {
                    answer.visit(&mut |kv| _ = cache.load(kv));
                }
                // With this, the records that are read from disk are offered to the read cache.
                allowance.cache = Some(cache);
                // The reservation must also cover the time for which the response waits for its task.
                (state.guard(|| answer.response(&mut allowance)), allowance)
            });
            let (read, _allowance) = reading.await.map_err(|_| Error::Stopped)?;
            read?
        } else {
            state.guard(|| answer.response(&mut allowance))?
        };
        read.inspect_err(|error| self.stop_if_unreadable(error))
    }

    /// Periodically evicts cached values that are no longer read. Never returns.
    #[doc(hidden)]
    pub async fn free_unread_values(self) {
        loop {
            tokio::time::sleep(READ_CACHE_PERIOD).await;
            let cache = Arc::clone(&self.parts.read_cache);
            // An error means that the runtime stops.
            let _ = task::spawn_blocking(move || cache.free_unread()).await;
        }
    }

    /// Reads the values that a transaction compares ([`NeededValues`]) into the page cache, so that the compares do not
    /// wait for the disk under the state's lock. Errors are ignored, because the transaction itself reports them.
    pub(super) async fn prefetch(&self, request: &TxnRequest) {
        let mut needed = NeededValues::default();
        needed.add_txn(request);
        if needed.is_empty() {
            return;
        }
        // Permissions are checked first, so that a client that will be refused causes no disk reads. An invalid token
        // counts as no user here. The transaction itself reports and logs it.
        let identity =
            self.client.as_ref().map(|client| self.verify_credentials(client).unwrap_or_default());
        let found = self.parts.shared.read(|state| {
            state.authorize(identity.as_ref(), Access::Txn(request))?;
            Ok(needed.on_disk(state.store()))
        });
        let Ok(mut kvs) = found.await else { return };
        let is_short = values::is_short_read(kvs.len(), kvs.iter().map(Kv::read_bytes).sum());
        // This thread tries a short read itself, because `load_now` fails instead of waiting for the disk.
        let is_loaded = is_short && kvs.iter_mut().all(Kv::load_now);
        if !is_loaded {
            // An error means that the runtime stops.
            let _ = task::spawn_blocking(move || values::prefetch(&kvs)).await;
        }
    }

    /// Stops the member if this error means that a version cannot be read from its disk.
    pub(super) fn stop_if_unreadable(&self, error: &Error) {
        if let Error::Unreadable(error) = error {
            self.parts.shared.fatal.raise("read", error);
        }
    }

    /// Checks that the client has `access`, creates a scan with `begin`, and calls `step` until the scan is done.
    /// Returns the finished scan. Each step holds the state's lock, and writes continue between the steps. `at` returns
    /// the revision that the scan reads, which is pinned against compaction meanwhile. `size_bytes` returns the memory
    /// that the scan has taken so far.
    pub(super) async fn run_scan<S>(
        &self,
        access: Access<'_>,
        begin: impl FnOnce(&Store) -> Result<S, Error>,
        at: fn(&S) -> i64,
        step: fn(&mut S, &Store, usize) -> ScanProgress,
        size_bytes: fn(&S) -> usize,
    ) -> Result<S, Error> {
        let identity = self.identity()?;
        let shared = &self.parts.shared;
        // A denial is only noted under the lock, and is logged after the lock is released.
        let mut is_denied = false;
        let begun = shared.read(|state| {
            state.authorize(identity.as_ref(), access).inspect_err(|_| is_denied = true)?;
            check_auth_revision(state.auth(), identity.as_ref())?;
            let store = state.store();
            let mut scan = begin(store).inspect_err(|error| self.stop_if_unreadable(error))?;
            let has_more = step(&mut scan, store, KEYS_PER_STEP) == ScanProgress::More;
            // A scan that ends in its first step needs no pin.
            let pin = if has_more { Some(shared.pins.pin(at(&scan))) } else { None };
            Ok((scan, pin))
        });
        let (mut scan, pin) = begun.await.inspect_err(|error| {
            if is_denied {
                self.log_denied(error, identity.as_ref());
            }
        })?;
        let Some(pin) = pin else { return Ok(scan) };
        loop {
            // Many scans can grow at the same time. The list of rows doubles when it is full.
            let _rows = Reservation::new(size_bytes(&scan))?;
            // Let other tasks on this thread run first.
            tokio::task::yield_now().await;
            let next = shared.read(|state| {
                check_auth_revision(state.auth(), identity.as_ref())?;
                // A pin holds back compaction, but an installed snapshot may lack the pinned revision.
                if pin.is_lost() {
                    return Err(Error::Compacted);
                }
                Ok(step(&mut scan, state.store(), KEYS_PER_STEP))
            });
            if next.await? == ScanProgress::Done {
                return Ok(scan);
            }
        }
    }
}

/// Reads a record if it is in the page cache. Returns whether it is in memory now. A record that is read replaces its
/// location in `kv`, and is offered to the read cache.
fn load_now(cache: &ReadCache, kv: &mut Kv) -> bool {
    let Kv::Disk(place) = &*kv else { return true };
    let Some(record) = place.read_now() else { return false };
    cache.offer(place, &record);
    *kv = Kv::Memory(record);
    true
}
