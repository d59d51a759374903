//! The handles that most parts of a member use.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::fatal::FatalCell;
use super::lease_keys::LeaseKeys;
use super::leases::LeaseClock;
use super::policies::Policies;
use super::published::Published;
use super::space::Shortage;
use super::waiters::Waiters;
use crate::error::Error;
use crate::log::Identity;
use crate::metrics::Metrics;
use crate::os::boot_clock::BootClock;
use crate::snapshot::pins::Pins;
use crate::snapshot::rolling_hashes::{At, RollingHashes};
use crate::snapshot::state_lock::StateLock;
use crate::snapshot::transfer::OutgoingSnapshots;
use crate::state::StateMachine;

#[cfg(test)]
thread_local! {
    /// A deliberate bug for the simulator to find: commands of an earlier run are taken for
    /// commands of this run.
    pub(crate) static REUSES_BOOT: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Every nth snapshot announces the lower bound of its size. Otherwise an estimate that is too high could make a
/// receiver reject it forever. The number is prime, because several members can ask in turns.
const LOWEST_ESTIMATE_EVERY: u64 = 7;

/// One member's shared data. Clones are handles to the same data.
#[derive(Clone)]
pub struct MemberHandles {
    /// The IDs of this member and its cluster.
    pub identity: Identity,
    /// The behaviours that are turned on.
    pub policies: Arc<Policies>,
    /// The state machine. Other threads read it under a shared lock; only the apply thread writes.
    pub state: Arc<StateLock>,
    /// The progress of the raft, apply and checkpoint threads.
    pub published: Arc<Published>,
    /// Callers waiting for the result of a command.
    pub waiters: Arc<Waiters>,
    /// Lease deadlines.
    pub leases: Arc<LeaseClock>,
    /// The keys of leases, for the permission to renew one.
    pub lease_keys: Arc<LeaseKeys>,
    /// Revisions that readers still need.
    pub pins: Arc<Pins>,
    /// Whether a disk is low on space.
    pub shortage: Arc<Shortage>,
    /// Hashes after the latest entries, for comparing members.
    pub rolling_hashes: Arc<RollingHashes>,
    /// Counters and gauges.
    pub metrics: Arc<Metrics>,
    /// Where a thread reports a fatal error.
    pub fatal: FatalCell,
    /// The directory for a [`StopFile`](super::stop_file::StopFile). `None` for a member in memory.
    pub member_dir: Option<PathBuf>,
}

impl MemberHandles {
    /// The handles of a member that starts with `state`. `boot` is different for every start and
    /// distinguishes this run's commands from those of earlier runs.
    pub fn new(
        state: StateMachine,
        boot: u64,
        clock: BootClock,
        metrics: Arc<Metrics>,
    ) -> MemberHandles {
        #[cfg(test)]
        let boot = if REUSES_BOOT.get() { 0 } else { boot };
        let applied = state.applied();
        let identity =
            Identity { cluster_id: state.members().cluster_id(), member_id: state.member_id() };
        let published = Arc::new(Published::new(applied.index, applied.term, clock));
        published.set_size(state.size_in_use_bytes());
        published.set_auth_enabled(state.auth().is_enabled());
        published.set_members(&state);
        let last = At { index: applied.index, hash: state.rolling_hash() };
        let lease_keys = Arc::<LeaseKeys>::default();
        lease_keys.replace(&state);
        let fatal = FatalCell::default();
        // The state's lock calls this to stop the member when a reader finds a violated invariant.
        let stop = {
            let fatal = fatal.clone();
            move |violation| fatal.raise_violation("read", violation)
        };
        MemberHandles {
            identity,
            policies: Arc::default(),
            lease_keys,
            state: Arc::new(StateLock::of_member(state, stop)),
            waiters: Arc::new(Waiters::new(identity.member_id, boot)),
            leases: Arc::new(LeaseClock::new(Arc::clone(&published))),
            published,
            pins: Arc::default(),
            shortage: Arc::default(),
            rolling_hashes: Arc::new(RollingHashes::new(last)),
            metrics,
            fatal,
            member_dir: None,
        }
    }

    /// Calls `read` under the state's shared lock. During a long write, the task is suspended instead of blocking its
    /// thread. `read` must be short and must not use the disk. If it violates an invariant, the member stops.
    pub async fn read<T>(
        &self,
        read: impl FnOnce(&StateMachine) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.state.read(|state| self.state.guard(|| read(state))?).await
    }

    /// Returns the factory for the snapshots that this member sends to others.
    pub fn outgoing_snapshots(&self) -> OutgoingSnapshots {
        let published = Arc::clone(&self.published);
        let count = AtomicU64::new(1);
        // A snapshot announces its estimated size on disk, and a receiver without that much space rejects it. Every few
        // snapshots announce the lower bound instead, so that an overestimate cannot block a receiver forever.
        let stored_bytes = Box::new(move || {
            let number = count.fetch_add(1, Ordering::Relaxed);
            published.snapshot_stored_bytes(number.is_multiple_of(LOWEST_ESTIMATE_EVERY))
        });
        OutgoingSnapshots::new(Arc::clone(&self.state), Arc::clone(&self.pins), stored_bytes)
    }

    /// The only member of a new cluster, without threads.
    #[cfg(test)]
    pub(crate) fn of_new_member() -> MemberHandles {
        let metrics = Metrics::new().expect("metrics");
        MemberHandles::new(StateMachine::of_new_member(), 1, BootClock::System, metrics)
    }
}
