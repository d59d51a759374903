//! `--drain-after-leader-loss`: decides when a member sends its clients to the others, and which calls it may refuse.
//!
//! ```text
//!              no leader                 the flag's time has passed
//!   serving ──────────────▶ waiting ─────────────────────────────────▶ draining
//!      ▲                       │                                           │
//!      └───────────────────────┴───── a leader has delivered its entries ──┘
//! ```
//!
//! A leader that appears for a moment and delivers no entries does not end the wait. A long apply does not prolong it,
//! because all members would otherwise drain at once.
//!
//! Invariant: a call is refused only if it has proposed nothing, and a refused call proposes nothing afterwards. So
//! the client can safely retry the call on another member, even if it is a write. `src/api/intercept/drain.rs`
//! selects the calls, and `src/transport/listener/drain.rs` signals the refusal to the client.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::published::Published;
use crate::error::Error;

/// Sets `draining` while the member has had no working leader for longer than `after`. Returns when the member stops.
///
/// A leader works if `delivery_barrier` succeeds, which waits until this member has received all committed entries.
/// A leader ID of 0 means that there is no leader.
pub(crate) async fn run<Barrier: Future<Output = Result<(), Error>>>(
    published: Arc<Published>,
    delivery_barrier: impl Fn() -> Barrier,
    after: Duration,
    draining: watch::Sender<bool>,
) {
    let mut role = published.role.subscribe();
    // A member that starts serves no clients before it has a leader. The sender lives as long as `published`.
    let _ = role.wait_for(|role| role.leader != 0).await;
    while role.wait_for(|role| role.leader == 0).await.is_ok() {
        let mut recovery = std::pin::pin!(wait_for_working_leader(&published, &delivery_barrier));
        match tokio::time::timeout(after, &mut recovery).await {
            Ok(Ok(())) => continue,
            Ok(Err(_stopped)) => return,
            Err(_elapsed) => {}
        }
        draining.send_replace(true);
        tracing::warn!(
            ?after,
            "no working leader, sending clients to the other members; check the network between \
             the members, and that a majority of them runs"
        );
        if recovery.await.is_err() {
            return;
        }
        draining.send_replace(false);
        tracing::info!("the leader works again, serving all clients");
    }
}

/// Waits until the member has a leader and has received its committed entries. Fails only if the member stops.
async fn wait_for_working_leader<Barrier: Future<Output = Result<(), Error>>>(
    published: &Published,
    delivery_barrier: impl Fn() -> Barrier,
) -> Result<(), Error> {
    let mut role = published.role.subscribe();
    loop {
        // Without a leader the read would only time out, and count as a failure in the metrics.
        let _ = role.wait_for(|role| role.leader != 0).await;
        match delivery_barrier().await {
            Err(Error::Timeout | Error::LeaderChanged) => {}
            result => return result,
        }
    }
}

/// Waits until the member drains. Never returns if the member stops first.
pub(crate) async fn drained(mut draining: watch::Receiver<bool>) {
    let has_stopped = draining.wait_for(|is_draining| *is_draining).await.is_err();
    if has_stopped {
        // The stop ends the calls, with its own error.
        std::future::pending::<()>().await;
    }
}

/// A client call that a drain may refuse. Used only with `--drain-after-leader-loss`.
#[derive(Debug)]
pub(crate) struct RefusableCall {
    draining: watch::Receiver<bool>,
    state: Mutex<CallState>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CallState {
    /// The call has had no effect so far.
    Unprocessed,
    /// A command of the call may reach the log.
    Proposed,
    /// The call has had no effect, and will have none.
    Refused,
}

impl RefusableCall {
    pub(crate) fn new(draining: watch::Receiver<bool>) -> RefusableCall {
        RefusableCall { draining, state: Mutex::new(CallState::Unprocessed) }
    }

    /// Whether the client may send the call to another member.
    pub(crate) fn is_refused(&self) -> bool {
        *self.state.lock() == CallState::Refused
    }

    /// Marks an unprocessed call as proposed, so that no drain can refuse it, or as refused if the member drains now.
    /// Must be called before a command of the call is handed to raft or to the leader.
    ///
    /// # Errors
    /// [`Error::NoLeader`]: the call is refused, and must not propose the command.
    pub(crate) fn begin_proposal(&self) -> Result<(), Error> {
        let is_draining = *self.draining.borrow();
        let wanted = if is_draining { CallState::Refused } else { CallState::Proposed };
        match self.decide(wanted) {
            CallState::Refused => Err(Error::NoLeader),
            CallState::Unprocessed | CallState::Proposed => Ok(()),
        }
    }

    /// Awaits `wait`, which must have no side effects. Gives up if the call is refused before or during the wait.
    ///
    /// # Errors
    /// [`Error::NoLeader`] if the call is refused, or the error of `wait`.
    pub(crate) async fn unless_refused<T>(
        &self,
        wait: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let refusal = async {
            drained(self.draining.clone()).await;
            self.decide(CallState::Refused)
        };
        tokio::select! {
            biased;
            // A call that has proposed a command does not match, and goes on waiting.
            CallState::Refused = refusal => Err(Error::NoLeader),
            result = wait => result,
        }
    }

    /// Moves an unprocessed call to the state `wanted`, and returns the call's state. The first decision is final.
    fn decide(&self, wanted: CallState) -> CallState {
        let mut state = self.state.lock();
        if *state == CallState::Unprocessed {
            *state = wanted;
        }
        *state
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures_util::FutureExt as _;
    use tokio::time::sleep;

    use super::*;
    use crate::os::boot_clock::BootClock;
    use crate::raft::Role;

    #[test]
    fn a_call_is_either_refused_or_proposed() {
        let (draining, receiver) = watch::channel(false);
        let [waiting, proposed, late] = [(); 3].map(|()| RefusableCall::new(receiver.clone()));
        let mut wait = Box::pin(waiting.unless_refused(pending::<Result<(), Error>>()));
        assert_eq!((&mut wait).now_or_never(), None);
        assert_eq!(proposed.begin_proposal(), Ok(()));

        draining.send_replace(true);
        assert_eq!(wait.now_or_never(), Some(Err(Error::NoLeader)));
        assert_eq!(late.begin_proposal(), Err(Error::NoLeader));
        assert_eq!(proposed.unless_refused(pending::<Result<(), Error>>()).now_or_never(), None);
        assert_eq!(proposed.begin_proposal(), Ok(()));
        assert_eq!(
            [&waiting, &proposed, &late].map(RefusableCall::is_refused),
            [true, false, true]
        );

        draining.send_replace(false);
        assert_eq!(waiting.begin_proposal(), Err(Error::NoLeader));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_leader_that_delivers_entries_prevents_and_ends_a_drain() {
        let published = Arc::new(Published::new(0, 0, BootClock::System));
        let follow = |leader| published.role.send_replace(Role { leader, ..Role::default() });
        let (delivers, is_delivering) = watch::channel(true);
        let delivery_barrier = move || {
            let mut is_delivering = is_delivering.clone();
            async move { is_delivering.wait_for(|is| *is).await.map(drop).map_err(|_| Error::Stopped) }
        };
        let (sender, draining) = watch::channel(false);
        tokio::spawn(run(Arc::clone(&published), delivery_barrier, Duration::from_secs(2), sender));
        // The leader, whether it delivers entries, the time for which that lasts, and the result.
        for (step, (leader, is_delivering, millis, expected)) in [
            (0, true, 5000, false),
            (1, true, 100, false),
            (0, true, 1900, false),
            (2, true, 100, false),
            (0, false, 1000, false),
            (2, false, 100, false),
            (0, false, 1000, true),
            (2, false, 1000, true),
            (2, true, 1, false),
        ]
        .into_iter()
        .enumerate()
        {
            follow(leader);
            delivers.send_replace(is_delivering);
            sleep(Duration::from_millis(millis)).await;
            assert_eq!(*draining.borrow(), expected, "step {step}");
        }
    }
}
