//! Decides which calls a member that drains may refuse. `src/member/engine/drain` decides when a member drains.
//!
//! Invariant: a call is refused only if it has proposed nothing, and a refused call proposes nothing afterwards. So
//! the client can safely retry the call on another member, even if it is a write. `src/server/api/intercept/drain.rs`
//! selects the calls, and `src/server/transport/listener/drain.rs` signals the refusal to the client.

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::error::Error;

/// Why a member sends its clients to the others, if it does.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Draining {
    /// It refuses all calls that need a leader.
    pub lacks_leader: bool,
    /// It refuses the writes that need disk space.
    pub(crate) lacks_space: bool,
}

impl Draining {
    pub(crate) fn is_on(self) -> bool {
        self.lacks_leader || self.lacks_space
    }
}

/// Publishes the drain.
#[derive(Debug, Clone, Default)]
pub struct DrainSignals {
    /// For calls.
    pub causes: watch::Sender<Draining>,
    /// For connections, which all causes affect alike.
    pub is_on: watch::Sender<bool>,
}

/// Waits until the member drains for lack of a working leader. Never returns if the member stops first.
pub async fn drained(mut draining: watch::Receiver<Draining>) {
    let has_stopped = draining.wait_for(|draining| draining.lacks_leader).await.is_err();
    if has_stopped {
        // The stop ends the calls, with its own error.
        std::future::pending::<()>().await;
    }
}

/// A client call that a drain may refuse. Used only with `--drain-after-leader-loss`.
#[derive(Debug)]
pub struct RefusableCall {
    draining: watch::Receiver<Draining>,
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
    pub fn new(draining: watch::Receiver<Draining>) -> RefusableCall {
        RefusableCall { draining, state: Mutex::new(CallState::Unprocessed) }
    }

    /// Whether the client may send the call to another member.
    pub fn is_refused(&self) -> bool {
        *self.state.lock() == CallState::Refused
    }

    /// Marks an unprocessed call as proposed, so that no drain can refuse it, or as refused if the member drains for
    /// lack of a leader. Must be called before a command of the call is handed to raft or to the leader.
    ///
    /// # Errors
    /// [`Error::NoLeader`]: the call is refused, and must not propose the command.
    pub(crate) fn begin_proposal(&self) -> Result<(), Error> {
        let lacks_leader = self.draining.borrow().lacks_leader;
        let wanted = if lacks_leader { CallState::Refused } else { CallState::Proposed };
        match self.decide(wanted) {
            CallState::Refused => Err(Error::NoLeader),
            CallState::Unprocessed | CallState::Proposed => Ok(()),
        }
    }

    /// Refuses an unprocessed call if the member drains. The call must have failed without an effect, for a reason
    /// that other members need not have.
    pub(crate) fn refuse_if_draining(&self) {
        if self.draining.borrow().is_on() {
            self.decide(CallState::Refused);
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

    use super::*;

    #[test]
    fn a_call_is_either_refused_or_proposed() {
        let (draining, receiver) = watch::channel(Draining::default());
        let [waiting, proposed, late] = [(); 3].map(|()| RefusableCall::new(receiver.clone()));
        let mut wait = Box::pin(waiting.unless_refused(pending::<Result<(), Error>>()));
        assert_eq!((&mut wait).now_or_never(), None);
        assert_eq!(proposed.begin_proposal(), Ok(()));

        draining.send_replace(Draining { lacks_leader: true, lacks_space: false });
        assert_eq!(wait.now_or_never(), Some(Err(Error::NoLeader)));
        assert_eq!(late.begin_proposal(), Err(Error::NoLeader));
        assert_eq!(proposed.unless_refused(pending::<Result<(), Error>>()).now_or_never(), None);
        assert_eq!(proposed.begin_proposal(), Ok(()));
        assert_eq!(
            [&waiting, &proposed, &late].map(RefusableCall::is_refused),
            [true, false, true]
        );

        draining.send_replace(Draining::default());
        assert_eq!(waiting.begin_proposal(), Err(Error::NoLeader));
    }
}
