//! What stands between clients and members, and between members: it holds, delays and fails their traffic.

pub(super) mod layer;
pub(super) mod named_clients;
pub(super) mod network;
