//! Tests authentication and authorization from a client's view: who may call what, and the
//! security advisories that etcd had.

mod advisories;
mod audit;
mod cluster;
mod commands;
mod levels;
mod moved;
mod peers;
mod permissions;
mod revoked;
pub(crate) mod rig;
mod root_password;
mod stand_in;
mod streams;
mod users;
