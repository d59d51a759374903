//! Finds the members of a new cluster: in DNS, or at a discovery service.

pub(super) mod registry;
#[cfg(feature = "discovery")]
pub(super) mod srv;
