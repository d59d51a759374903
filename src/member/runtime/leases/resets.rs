//! Commits the lease checkpoints that reset leases to their full TTL, many in one log entry.
//!
//! After a restart, the first keepalive of each lease needs one. A keepalive that finds no entry in flight commits the
//! resets of those that have waited longest, and wakes them.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{CHECKPOINTS_PER_ENTRY, LeaseClock};
use crate::error::Error;
use crate::pb::etcdserverpb::{LeaseCheckpoint, LeaseCheckpointRequest};
use crate::pb::kvorumpb::command::Request;
use crate::runtime::proposer::Proposer;

/// The reset of one checkpoint, which the leader of `term` has identified by `token`.
#[derive(Clone, Copy)]
pub(super) struct Reset {
    pub(super) term: u64,
    pub(super) id: i64,
    pub(super) token: u64,
}

/// The resets for which keepalives wait.
#[derive(Default)]
pub(super) struct WaitingResets {
    next_number: u64,
    /// In the order of arrival. Dropping a sender wakes its keepalive.
    by_number: BTreeMap<u64, (Reset, oneshot::Sender<()>)>,
}

/// Takes a reset back when its keepalive ends, so that it cannot extend a lease that nobody renews.
struct Waiting<'a> {
    resets: &'a Mutex<WaitingResets>,
    number: u64,
}

impl Waiting<'_> {
    fn begin(
        resets: &Mutex<WaitingResets>,
        reset: Reset,
        wake: oneshot::Sender<()>,
    ) -> Waiting<'_> {
        let mut waiting = resets.lock();
        let number = waiting.next_number;
        waiting.next_number += 1;
        waiting.by_number.insert(number, (reset, wake));
        Waiting { resets, number }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.resets.lock().by_number.remove(&self.number);
    }
}

impl LeaseClock {
    /// Resets a lease to its full TTL. An earlier checkpoint, committed or in flight, gives the lease less time, and a
    /// later leader must not use that value after a keepalive is acknowledged. A newer checkpoint stays active.
    ///
    /// The caller must then check again whether the lease needs a reset.
    pub(super) async fn reset_remaining_ttl(
        &self,
        own: Reset,
        proposer: &Proposer,
    ) -> Result<(), Error> {
        let (wake, woken) = oneshot::channel();
        let _waiting = Waiting::begin(&self.resets, own, wake);
        // Wait for checkpoints in flight, so that the resets follow them in the log.
        let turn = tokio::time::timeout(proposer.request_timeout(), self.checkpoint_lock.lock());
        let _checkpoint_guard = tokio::select! {
            biased;
            _ = woken => return Ok(()),
            guard = turn => guard.map_err(|_| Error::Timeout)?,
        };
        // Few keepalives get here, so the others need no room for this future.
        Box::pin(self.commit_oldest_resets(own.term, proposer)).await
    }

    async fn commit_oldest_resets(&self, term: u64, proposer: &Proposer) -> Result<(), Error> {
        let (numbers, mut batch): (Vec<u64>, Vec<Reset>) = {
            let waiting = self.resets.lock();
            let oldest = waiting.by_number.iter().take(CHECKPOINTS_PER_ENTRY);
            oldest.map(|(number, (reset, _))| (*number, *reset)).unzip()
        };
        match self.deadlines.of_term(term) {
            Some(deadlines) => batch.retain(|reset| {
                reset.term == term && deadlines.expiry.needs_reset(reset.id, reset.token)
            }),
            None => return Ok(()),
        }
        if !batch.is_empty() {
            let full_ttl = |reset: &Reset| LeaseCheckpoint { id: reset.id, remaining_ttl: 0 };
            let checkpoints = batch.iter().map(full_ttl).collect();
            proposer
                .propose(Request::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints }))
                .await?;
        }
        if let Some(mut deadlines) = self.deadlines.of_term(term) {
            for Reset { id, token, .. } in batch {
                deadlines.expiry.renewal_committed(id, token);
            }
        }
        let mut waiting = self.resets.lock();
        for number in numbers {
            waiting.by_number.remove(&number);
        }
        Ok(())
    }
}
