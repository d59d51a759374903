//! Leases in the state machine: grants, revocations, remaining times, and which keys have a lease.
//!
//! The `record_` methods add a change to the next checkpoint, and to the rolling hash that members compare. `effects`
//! collects what the apply thread must act on: events for watchers, and leases whose deadlines start or end.

use super::{StateMachine, header};
use crate::error::Error;
use crate::lease::{Lease, Lessor};
use crate::mvcc::KeyRange;
use crate::pb::etcdserverpb::{LeaseCheckpoint, LeaseGrantRequest, LeaseGrantResponse};
use crate::state::response::{Effects, LeaseChange, Outcome, Response};

impl StateMachine {
    /// Creates a lease. The state has no clock, so the leader sets the deadline when it sees the grant in `effects`.
    pub(super) fn grant(&mut self, request: LeaseGrantRequest, effects: &mut Effects) -> Outcome {
        let LeaseGrantRequest { id, ttl } = request;
        self.lessor.grant(id, ttl)?;
        self.record_lease(id);
        self.dirty.rest = true;
        effects.leases.push(LeaseChange::Granted(id));
        Ok(Response::LeaseGrant(LeaseGrantResponse {
            header: header(self.store.revision()),
            id,
            ttl,
            error: String::new(),
        }))
    }

    /// Removes a lease and deletes its keys in one revision.
    pub(super) fn revoke(&mut self, id: i64, effects: &mut Effects) -> Result<(), Error> {
        let keys = self.lessor.revoke(id)?;
        let mut write = self.store.write();
        for key in keys {
            write.delete_range(&KeyRange::single(key));
        }
        let (_, changes) = write.commit();
        self.record_changes(changes, effects);
        self.record_lease(id);
        self.dirty.rest = true;
        effects.leases.push(LeaseChange::Revoked(id));
        Ok(())
    }

    /// Stores the remaining TTLs of a lease checkpoint. Skips leases that no longer exist.
    pub(super) fn set_remaining(&mut self, checkpoints: Vec<LeaseCheckpoint>) {
        for lease in checkpoints {
            if self.lessor.set_remaining(lease.id, lease.remaining_ttl).is_some() {
                self.record_lease(lease.id);
            }
        }
    }

    /// Records a changed or revoked lease in the rolling hash and for the checkpoint.
    fn record_lease(&mut self, id: i64) {
        let lease = self.lessor.get(id).map(Lease::to_record);
        self.rolling.lease(id, lease.as_ref());
        self.dirty.leases.insert(id, lease);
    }
}

/// Updates the lease of `key` to that of its newest version. A `lease` of 0 means none.
pub(super) fn attach_lease(lessor: &mut Lessor, key: &[u8], lease: i64) {
    // Puts with an unknown lease are refused. If a stored record has an unknown lease, the key is
    // treated as having none.
    if lessor.attach(key, lease).is_err() {
        lessor.detach(key);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn a_key_has_the_lease_of_its_newest_version() {
        let mut lessor = Lessor::default();
        for id in [7, 8] {
            lessor.grant(id, 60).unwrap();
        }
        let mut leases_after = |versions: &[(&'static str, i64)]| {
            for &(key, lease) in versions {
                let key = Bytes::from_static(key.as_bytes());
                attach_lease(&mut lessor, &key, lease);
            }
            ["a", "b", "c"].map(|key| lessor.lease_of(key.as_bytes()))
        };
        assert_eq!(leases_after(&[("a", 7), ("b", 7)]), [7, 7, 0]);
        assert_eq!(leases_after(&[("a", 8), ("c", 8)]), [8, 7, 8]);
        // Lease 9 does not exist.
        assert_eq!(leases_after(&[("a", 0), ("b", 0), ("c", 9)]), [0, 0, 0]);
    }
}
