//! A summary of each lease's keys, so that a renewal can be authorized while a large write holds the state's lock.
//!
//! Summaries are kept only while authentication is enabled. A summary may cover more keys than the lease has, so it
//! can allow a renewal, but only the state can reject one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::lease::Lease;
use crate::pb::etcdserverpb::DeleteRangeRequest;
use crate::pb::kvorumpb::Identity;
use crate::snapshot::outline::Outline;
use crate::state::{Access, Effects, LeaseChange, StateMachine};

/// A lease with more keys than this is summarized as one range, from its first key to its last.
const KEYS_MAX: usize = 16;

/// Keys, each with its range end.
type Ranges = Vec<(Bytes, Bytes)>;

/// See the module documentation. The apply thread updates it before it publishes the [`Outline`].
#[derive(Default)]
pub struct LeaseKeys(Mutex<Option<BTreeMap<i64, Ranges>>>);

impl LeaseKeys {
    /// Rebuilds all summaries from `state`, or replaces them with `None` if authentication is disabled.
    pub(super) fn replace(&self, state: &StateMachine) {
        let new = if state.auth().is_enabled() {
            Some(state.lessor().iter().map(|lease| (lease.id(), ranges(lease))).collect())
        } else {
            None
        };
        // The old summaries are freed after the lock is released.
        let _old = std::mem::replace(&mut *self.0.lock(), new);
    }

    /// Updates the summaries of the leases that `effects` granted, revoked or attached a key to.
    pub(super) fn note(&self, state: &StateMachine, effects: &Effects) {
        let is_tracking = self.0.lock().is_some();
        // Authentication was just enabled or disabled, so all summaries must be built or dropped.
        if is_tracking != state.auth().is_enabled() {
            return self.replace(state);
        }
        if !is_tracking {
            return;
        }
        // Deletes need no update, because a summary may cover too many keys. The lease ID 0 means no lease.
        let puts = effects.changes.iter().filter(|change| !change.deleted);
        let ids = puts.map(|change| change.lease).filter(|id| *id != 0);
        let granted_or_revoked = effects.leases.iter().map(|change| match *change {
            LeaseChange::Granted(id) | LeaseChange::Revoked(id) => id,
        });
        for id in ids.chain(granted_or_revoked).collect::<BTreeSet<_>>() {
            let ranges = state.lessor().get(id).map(ranges);
            if let Some(leases) = &mut *self.0.lock() {
                match ranges {
                    Some(ranges) => leases.insert(id, ranges),
                    None => leases.remove(&id),
                };
            }
        }
    }

    /// Whether the summary proves that `identity` may write all keys of lease `id` ([`Access::WriteLease`]). After
    /// `false`, the state must decide. `outline` has the users and roles, and needs no lock on the state.
    pub(crate) fn may_write(&self, outline: &Outline, identity: &Identity, id: i64) -> bool {
        // The outer `None` means that no summaries are kept. The inner one is an unknown lease, which has no keys.
        let ranges = self.0.lock().as_ref().map(|leases| leases.get(&id).cloned());
        let Some(ranges) = ranges else { return false };
        let is_authorized = |access: Access<'_>| outline.authorize(Some(identity), access).is_ok();
        // Nothing is deleted: a delete request only serves to check the write permission for a range.
        is_authorized(Access::User)
            && ranges.into_iter().flatten().all(|(key, range_end)| {
                is_authorized(Access::DeleteRange(&DeleteRangeRequest {
                    key,
                    range_end,
                    prev_kv: false,
                }))
            })
    }
}

/// Returns ranges that cover all keys of the lease.
fn ranges(lease: &Lease) -> Ranges {
    // As in etcd, a range end is exclusive, so the appended zero byte includes `last`. An empty end means a single key.
    match lease.keys().next().zip(lease.keys().next_back()) {
        Some((first, last)) if lease.key_count() > KEYS_MAX => {
            vec![(first.clone(), [last.as_ref(), b"\0"].concat().into())]
        }
        _ => lease.keys().map(|key| (key.clone(), Bytes::new())).collect(),
    }
}
