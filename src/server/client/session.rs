//! Sessions: leases that renew themselves.
//!
//! The leader counts a lease's TTL from the arrival of the last renewal, and a new leader never counts
//! less. A session counts from the moment at which it *sent* that renewal, so its time ends earlier. To
//! notice this, it needs no answer from anyone. A session that is lost stays lost.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use kvorum_member::error::Error;
use kvorum_member::os::boot_clock::BootClock;
use kvorum_member::os::task;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Mutex as AsyncMutex, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::late_put::remove_orphans;
use super::lease::Lease;
use super::{Client, RETRY_BACKOFF};

/// Renewals per TTL, as in etcd's client.
const RENEWALS: u32 = 3;
/// Attempts per TTL while no renewal is answered.
const ATTEMPTS: u32 = 10;
/// A session ends by this part of its TTL before its lease can, so that its holder has time to stop.
const MARGIN_PART: u32 = 10;
/// Timers stand still while the machine is suspended. So no wait for the deadline is longer than this.
const SLEEP_MAX: Duration = Duration::from_millis(100);

/// A lease that renews itself, for [locks](super::Mutex), [elections](super::Election) and keys that
/// must not outlive the program. [`Client::session`] creates it.
///
/// Clones are the same session. When all clones and [guards](super::Guard) are dropped, a task revokes the
/// lease. Before the program ends, call [`Session::close`] instead: otherwise others may wait for the TTL.
#[derive(Debug, Clone)]
pub struct Session {
    lease: Lease,
    deadline: Deadline,
    /// The task renews the lease while there is a receiver.
    _in_use: watch::Receiver<Duration>,
    turns: Arc<Mutex<BTreeMap<Bytes, Weak<AsyncMutex<()>>>>>,
    late_puts: Arc<Mutex<LatePuts>>,
    /// Runs the renewals. The tasks that delete its keys must run for as long.
    pub(super) runtime: Handle,
    pub(super) usage: Use,
}

/// The keys whose put has timed out, each with a task of [`remove_orphans`]. The tasks end with the last clone of the
/// session.
#[derive(Debug, Default)]
struct LatePuts {
    keys: BTreeSet<Bytes>,
    tasks: JoinSet<()>,
}

/// How often a session enters the queue of a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Use {
    /// Its lease is revoked after its only lock. That also removes a key that a late put has created.
    Once,
    Repeated,
}

impl Session {
    pub(super) async fn open(client: &Client, ttl_secs: i64) -> Result<Session, Error> {
        let sent = now();
        let lease = client.lease_grant(ttl_secs).await?;
        Session::keep_from(lease, sent, Use::Repeated)
    }

    /// Starts a session with an existing lease, for a command that takes one lock and then revokes the lease.
    ///
    /// # Errors
    /// Those of [`Lease::keep_alive`]; [`Error::SessionLost`] if the renewal took as long as the TTL.
    #[doc(hidden)]
    pub async fn for_one_lock(mut lease: Lease) -> Result<Session, Error> {
        let sent = now();
        lease.ttl_secs = lease.keep_alive().await?;
        Session::keep_from(lease, sent, Use::Once)
    }

    /// `sent` is the time of the request that has granted or renewed the lease.
    fn keep_from(lease: Lease, sent: Duration, usage: Use) -> Result<Session, Error> {
        let (deadline, in_use) = watch::channel(sent + lifetime(&lease));
        let deadline = Deadline(deadline);
        task::spawn(keep(lease.clone(), deadline.clone(), sent));
        let (turns, runtime) = (Arc::default(), Handle::current());
        let late_puts = Arc::default();
        let session =
            Session { lease, deadline, _in_use: in_use, turns, late_puts, runtime, usage };
        if session.is_lost() { Err(Error::SessionLost) } else { Ok(session) }
    }

    /// The ID of its lease, for [`Put::lease`](super::Put::lease).
    pub fn lease_id(&self) -> i64 {
        self.lease.id
    }

    /// The granted TTL in seconds.
    pub fn ttl_secs(&self) -> i64 {
        self.lease.ttl_secs
    }

    /// Whether the session is [lost](Session::lost). This reads the clock, so it is also correct
    /// directly after a pause of the process.
    pub fn is_lost(&self) -> bool {
        self.deadline.left().is_zero()
    }

    /// Waits until the session is lost. It is then no longer renewed: create a new one. Cancel-safe.
    ///
    /// If renewals fail, for example on an isolated member, this returns a tenth of the TTL before the
    /// lease can expire. If the server stops, it returns at once. If somebody else revokes the lease, it
    /// returns with the next renewal; [`Guard::lost`](super::Guard::lost) notices that sooner.
    pub async fn lost(&self) {
        self.deadline.reached().await;
    }

    /// Ends the session and revokes its lease, which releases its locks and deletes its keys.
    ///
    /// # Errors
    /// The cluster did not confirm the revocation. The lease then expires after its TTL.
    pub async fn close(self) -> Result<(), Error> {
        self.end();
        match self.lease.revoke().await {
            Ok(_) | Err(Error::LeaseNotFound) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Stops the renewals.
    pub(super) fn end(&self) {
        self.deadline.end();
    }

    pub(super) fn ttl(&self) -> Duration {
        ttl(&self.lease)
    }

    /// Notes that a put of this key of a queue may still be applied.
    pub(super) fn expect_late_put(&self, client: &Client, key: &Bytes) {
        let mut late_puts = self.late_puts.lock();
        if !late_puts.keys.insert(key.clone()) {
            return;
        }
        let removal = remove_orphans(client.clone(), key.clone(), self.turn(key));
        let deadline = self.deadline.clone();
        let task = async move {
            let error = removal.await;
            tracing::warn!(%error, "cannot remove an unused key of a lock, so its session ends; check the user's permissions");
            deadline.end();
        };
        late_puts.tasks.spawn_on(task::boxed(task), &self.runtime);
    }

    /// A session has one key in each queue. Its tasks use that key one after the other, in the order of
    /// this lock.
    pub(super) fn turn(&self, key: &Bytes) -> Arc<AsyncMutex<()>> {
        let mut turns = self.turns.lock();
        turns.retain(|_, turn| turn.strong_count() > 0);
        let turn = turns.get(key).and_then(Weak::upgrade).unwrap_or_default();
        turns.insert(key.clone(), Arc::downgrade(&turn));
        turn
    }
}

/// When the session is lost, by [`now`].
#[derive(Debug, Clone)]
struct Deadline(watch::Sender<Duration>);

impl Deadline {
    fn left(&self) -> Duration {
        // The clock is read under the lock, so that `extend` cannot undo a result of zero.
        let deadline = self.0.borrow();
        deadline.saturating_sub(now())
    }

    fn extend(&self, until: Duration) {
        self.0.send_modify(|deadline| {
            if *deadline > now() {
                *deadline = until;
            }
        });
    }

    fn end(&self) {
        self.0.send_replace(Duration::ZERO);
    }

    async fn reached(&self) {
        tokio::task::coop::consume_budget().await;
        let mut changes = self.0.subscribe();
        while let Some(left) = Some(self.left()).filter(|left| !left.is_zero()) {
            // After a timeout and after a change, look again. Without a timer, the task of the session tells the end.
            match Error::check_runtime() {
                Ok(()) => _ = timeout(left.min(SLEEP_MAX), changes.changed()).await,
                Err(_) => _ = changes.changed().await,
            }
        }
    }
}

struct EndOnDrop<'a>(&'a Deadline);

impl Drop for EndOnDrop<'_> {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// The task of a session. `sent` is the time of its grant.
async fn keep(lease: Lease, deadline: Deadline, sent: Duration) {
    let _also_with_its_runtime = EndOnDrop(&deadline);
    tokio::select! {
        () = renew(&lease, &deadline, sent) => {}
        () = lease.connection.stopped() => {}
        () = deadline.0.closed() => {}
    }
    deadline.end();
    // While a handle exists, its holder may still be stopping its work.
    deadline.0.closed().await;
    // After an error, the lease expires.
    let _ = lease.revoke().await;
}

/// Renews the lease until the session is lost.
async fn renew(lease: &Lease, deadline: &Deadline, mut sent: Duration) {
    loop {
        sleep((sent + ttl(lease) / RENEWALS).saturating_sub(now())).await;
        let left = deadline.left();
        if left.is_zero() {
            return;
        }
        let Ok(Ok(renewed)) = timeout(left, renew_once(lease)).await else { return };
        sent = renewed;
        deadline.extend(sent + lifetime(lease));
    }
}

/// Renews the lease, also after temporary errors. Returns when the renewal that has succeeded was sent.
async fn renew_once(lease: &Lease) -> Result<Duration, Error> {
    loop {
        let renewed = if lease.connection.repeats_renewals() {
            // On the stream that all sessions share, further attempts would only wait behind this one.
            attempt(lease.keep_alive()).await
        } else {
            overlapping_attempts(lease).await
        };
        match renewed {
            Err(error) if error.is_temporary() || error.is_ambiguous() => {
                sleep(RETRY_BACKOFF).await
            }
            // The lease lasts for its TTL nevertheless, and an operator may restore the user meanwhile.
            Err(error @ (Error::AuthFailed | Error::PermissionDenied)) => {
                tracing::warn!(%error, lease = lease.id, "cannot renew the lease of a session; restore its user or permissions before it expires");
                sleep(ttl(lease) / RENEWALS).await;
            }
            renewed => return renewed,
        }
    }
}

/// A renewal that etcd has passed to a leader that hangs gets no answer for seconds. So more follow, and the slow
/// ones still count. The TTL limits their number.
async fn overlapping_attempts(lease: &Lease) -> Result<Duration, Error> {
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.push(attempt(lease.keep_alive()));
        if let Ok(Some(renewed)) = timeout(ttl(lease) / ATTEMPTS, attempts.next()).await {
            return renewed;
        }
    }
}

/// Returns when the renewal was sent. The server may have renewed the lease long before its answer arrives.
async fn attempt<T>(renewal: impl Future<Output = Result<T, Error>>) -> Result<Duration, Error> {
    let sent = now();
    renewal.await.map(|_| sent)
}

fn now() -> Duration {
    BootClock::System.now()
}

fn ttl(lease: &Lease) -> Duration {
    Duration::from_secs(lease.ttl_secs.unsigned_abs())
}

fn lifetime(lease: &Lease) -> Duration {
    ttl(lease) - ttl(lease) / MARGIN_PART
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_renewal_counts_from_before_the_server_has_seen_it() {
        let mut arrived = Duration::ZERO;
        let renewal = async {
            arrived = now();
            sleep(Duration::from_millis(20)).await;
            Ok(())
        };
        let counted_from = attempt(renewal).await.unwrap();
        assert!(counted_from <= arrived);
    }

    #[test]
    fn a_late_answer_does_not_bring_a_lost_session_back() {
        let minute = Duration::from_secs(60);
        let running = Deadline(watch::Sender::new(now() + minute));
        running.extend(now() + 3 * minute);
        assert!(running.left() > minute);
        let over = Deadline(watch::Sender::new(now()));
        over.extend(now() + minute);
        assert_eq!(over.left(), Duration::ZERO);
    }
}
