//! The replicated part: the leases and the keys attached to them.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::MAX_TTL_SECS;
use super::keys::Keys;
use crate::error::Error;
use crate::invariant::{Must as _, invariant};
use crate::pb::leasepb;

/// A lease, identical on all members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lease {
    record: leasepb::Lease,
    keys: Keys,
}

impl Lease {
    /// The lease id, never 0.
    pub(crate) fn id(&self) -> i64 {
        self.record.id
    }

    /// The TTL granted, in seconds.
    pub(crate) fn ttl_secs(&self) -> i64 {
        self.record.ttl
    }

    /// The last committed remaining TTL, in seconds. 0 if none was committed, or if a renewal has
    /// been committed since.
    pub(crate) fn remaining_ttl_secs(&self) -> i64 {
        self.record.remaining_ttl
    }

    /// The keys that will be deleted with the lease, ascending.
    pub(crate) fn keys(&self) -> impl DoubleEndedIterator<Item = &Bytes> {
        self.keys.iter()
    }

    /// The number of its keys.
    pub(crate) fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// The first of its keys that is not below `start`.
    pub(crate) fn first_key_from(&self, start: &Bytes) -> Option<&Bytes> {
        self.keys.first_from(start)
    }

    /// The stored form of the lease. It does not contain the keys: each key's record contains its
    /// lease id.
    pub fn to_record(&self) -> leasepb::Lease {
        self.record
    }
}

/// All leases by id, and the lease of every key that has one.
///
/// Invariant: `owner[key] == id` exactly when `leases[id].keys` contains `key`. A key has at most
/// one lease.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lessor {
    leases: BTreeMap<i64, Lease>,
    owner: BTreeMap<Bytes, i64>,
}

impl Lessor {
    /// Restores leases from storage. The caller then attaches their keys with [`Lessor::attach`].
    pub(crate) fn restore(records: impl IntoIterator<Item = leasepb::Lease>) -> Lessor {
        let leases =
            records.into_iter().map(|record| (record.id, Lease { record, keys: Keys::default() }));
        Lessor { leases: leases.collect(), owner: BTreeMap::new() }
    }

    /// Creates a lease with a TTL of `ttl_secs`, which the proposer has already raised to the
    /// minimum. Id 0 means "no lease" everywhere; it fails with "not found", as in etcd.
    pub(crate) fn grant(&mut self, id: i64, ttl_secs: i64) -> Result<(), Error> {
        if id == 0 {
            return Err(Error::LeaseNotFound);
        }
        if ttl_secs > MAX_TTL_SECS {
            return Err(Error::LeaseTtlTooLarge);
        }
        if self.leases.contains_key(&id) {
            return Err(Error::LeaseExists);
        }
        let record = leasepb::Lease { id, ttl: ttl_secs, remaining_ttl: 0 };
        self.leases.insert(id, Lease { record, keys: Keys::default() });
        Ok(())
    }

    /// Removes a lease and returns its keys in ascending order. The caller deletes them in one
    /// revision.
    pub(crate) fn revoke(&mut self, id: i64) -> Result<Vec<Bytes>, Error> {
        let lease = self.leases.remove(&id).ok_or(Error::LeaseNotFound)?;
        for key in lease.keys() {
            let owner = self.owner.remove(key);
            invariant!(owner == Some(id), "the keys of lease {id:x} refer to it");
        }
        Ok(lease.keys().cloned().collect())
    }

    /// Attaches a key to a lease and detaches it from its previous lease. Lease 0 only detaches it.
    /// If the lease does not exist, nothing changes.
    pub(crate) fn attach(&mut self, key: &[u8], id: i64) -> Result<(), Error> {
        if id == 0 {
            self.detach(key);
            return Ok(());
        }
        if !self.leases.contains_key(&id) {
            return Err(Error::LeaseNotFound);
        }
        if self.lease_of(key) == id {
            return Ok(());
        }
        self.detach(key);
        // The caller's key is a slice of its version, and would keep the value in memory.
        let key = Bytes::copy_from_slice(key);
        self.leases.get_mut(&id).must("the lease was found").keys.insert(key.clone());
        self.owner.insert(key, id);
        Ok(())
    }

    /// Detaches a key from its lease, if it has one.
    pub(crate) fn detach(&mut self, key: &[u8]) {
        if let Some(id) = self.owner.remove(key) {
            let had_key = self.leases.get_mut(&id).is_some_and(|lease| lease.keys.remove(key));
            invariant!(had_key, "lease {id:x} has each key that refers to it");
        }
    }

    /// The lease of a key; 0 for none.
    pub(crate) fn lease_of(&self, key: &[u8]) -> i64 {
        self.owner.get(key).copied().unwrap_or(0)
    }

    /// Whether the lease exists.
    pub fn exists(&self, id: i64) -> bool {
        self.leases.contains_key(&id)
    }

    /// Returns a lease by id.
    pub(crate) fn get(&self, id: i64) -> Option<&Lease> {
        self.leases.get(&id)
    }

    /// Sets the remaining TTL of a lease, in seconds. 0 means the whole TTL, as after a renewal.
    /// Returns the lease, or `None` if it was removed in the meantime, which is not an error.
    pub(crate) fn set_remaining(&mut self, id: i64, remaining_secs: i64) -> Option<&Lease> {
        let lease = self.leases.get_mut(&id)?;
        lease.record.remaining_ttl = remaining_secs.max(0);
        Some(lease)
    }

    /// All leases, ascending by id.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Lease> {
        self.leases.values()
    }

    /// The leases with ids above `after`, ascending. Use it to iterate over all leases in steps,
    /// starting with `None`.
    pub(crate) fn iter_after(&self, after: Option<i64>) -> impl Iterator<Item = &Lease> {
        use std::ops::Bound::{Excluded, Unbounded};
        self.leases.range((after.map_or(Unbounded, Excluded), Unbounded)).map(|(_, lease)| lease)
    }
}
