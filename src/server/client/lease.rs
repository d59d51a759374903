//! Leases.

use bytes::Bytes;
use kvorum_member::error::Error;
use kvorum_member::pb::etcdserverpb::{LeaseRevokeRequest, LeaseTimeToLiveRequest};

use super::connection::Connection;
use super::revision;

/// A lease: keys that are attached to it ([`Put::lease`](super::Put::lease)) are deleted when it
/// ends.
///
/// The lease ends when its TTL expires or by [`Lease::revoke`]. Dropping this handle does not end
/// it.
#[derive(Debug, Clone)]
pub struct Lease {
    pub(super) connection: Connection,
    pub(super) id: i64,
    pub(super) ttl_secs: i64,
}

/// The remaining time and the keys of a lease.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct LeaseTimeToLive {
    /// Seconds until the lease ends if it is not renewed.
    pub ttl_secs: i64,
    /// The granted TTL in seconds.
    pub granted_ttl_secs: i64,
    /// The keys that are attached to the lease, in order.
    pub keys: Vec<Bytes>,
}

impl Lease {
    /// The lease's id.
    pub fn id(&self) -> i64 {
        self.id
    }

    /// The granted TTL in seconds; 0 if the handle came from
    /// [`Client::lease`](super::Client::lease).
    pub fn ttl_secs(&self) -> i64 {
        self.ttl_secs
    }

    /// Renews the lease and returns its TTL in seconds. Renewing it after every third of the TTL is
    /// often enough.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`] if the lease has ended, [`Error::NoLeader`].
    pub async fn keep_alive(&self) -> Result<i64, Error> {
        match self.connection.lease_keep_alive(self.id).await?.ttl {
            0 => Err(Error::LeaseNotFound),
            ttl => Ok(ttl),
        }
    }

    /// Returns the remaining time and the keys of the lease.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`] if the lease has ended, [`Error::LeaderChanged`].
    pub async fn time_to_live(&self) -> Result<LeaseTimeToLive, Error> {
        let request = LeaseTimeToLiveRequest { id: self.id, keys: true };
        let response = self.connection.lease_time_to_live(request).await?;
        if response.ttl < 0 {
            return Err(Error::LeaseNotFound);
        }
        Ok(LeaseTimeToLive {
            ttl_secs: response.ttl,
            granted_ttl_secs: response.granted_ttl,
            keys: response.keys,
        })
    }

    /// Ends the lease and deletes its keys in one revision. Returns this revision, or the newest
    /// one if the lease had no keys.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`] if the lease has ended.
    pub async fn revoke(&self) -> Result<i64, Error> {
        let request = LeaseRevokeRequest { id: self.id };
        Ok(revision(self.connection.lease_revoke(request).await?.header))
    }
}
