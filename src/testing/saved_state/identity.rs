//! Tells the saved store from all others.
//!
//! etcd's API has nothing that does: the cluster ID is the same for all servers with the default flags. So the first
//! save marks a store with a lease, whose TTL is random and lasts for decades. Unlike a key, a lease without keys changes
//! no revision and causes no event. Its ID is fixed, so a store never has more than one.

use kvorum_member::error::Error;
use kvorum_member::pb::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest};

use super::store::Store;

/// The ID of the lease: "kvorum" in ASCII.
pub(crate) const IDENTITY_LEASE: i64 = 0x6b76_6f72_756d;
/// The random part is added to this. The sum is below etcd's limit of 9,000,000,000.
const TTL_SECS_MIN: i64 = 1_000_000_000;

/// The identity of a store, if it has one.
pub(super) async fn read(store: &impl Store) -> Result<Option<i64>, Error> {
    let request = LeaseTimeToLiveRequest { id: IDENTITY_LEASE, keys: false };
    let ttl_secs = store.lease_time_to_live(request).await?.granted_ttl;
    Ok(Some(ttl_secs).filter(|ttl_secs| *ttl_secs > 0))
}

/// Gives the store an identity, unless it has one or is full.
pub(super) async fn read_or_create(store: &impl Store) -> Result<Option<i64>, Error> {
    if let Some(identity) = read(store).await? {
        return Ok(Some(identity));
    }
    let random = getrandom::u32()
        .map_err(|error| Error::Other(format!("cannot get a random number: {error}")))?;
    let request = LeaseGrantRequest { id: IDENTITY_LEASE, ttl: TTL_SECS_MIN + i64::from(random) };
    match store.lease_grant(request).await {
        Ok(_) | Err(Error::LeaseExists) => read(store).await,
        Err(Error::NoSpace) => Ok(None),
        Err(error) => Err(error),
    }
}
