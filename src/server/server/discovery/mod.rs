//! Finds the members of a cluster: in DNS, at a discovery service, or by asking peers.

pub(crate) mod peers;
pub(super) mod registry;
#[cfg(feature = "discovery")]
pub mod srv;
