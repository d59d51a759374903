//! Tests authentication and authorization from a client's view: who may call what, and the
//! security advisories that etcd had.

#![allow(clippy::indexing_slicing, clippy::print_stderr, reason = "this is test code")]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "this is test code")]

mod advisories;
mod audit;
mod cluster;
mod commands;
#[path = "../common/mod.rs"]
mod common;
mod levels;
#[path = "../cluster/rig.rs"]
#[allow(dead_code, unused_imports, reason = "a part of it is enough here")]
mod members;
mod moved;
mod peers;
mod permissions;
mod rig;
mod stand_in;
mod streams;
mod users;
