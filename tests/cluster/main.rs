//! Tests a cluster from its users' view: three members as processes, etcdctl, clients of every
//! member, and the operations and failures of a cluster.
//!
//! Each test has its own cluster on free ports, and waits for conditions. Some tests run the same
//! steps on a cluster of etcd and compare the answers; their names say so.

#![allow(clippy::indexing_slicing, clippy::print_stderr, reason = "this is test code")]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "this is test code")]

mod behind;
#[path = "../common/mod.rs"]
mod common;
mod every_member;
mod faults;
mod forwarded;
mod hand_over;
mod large;
mod membership;
mod peer_log;
mod repair;
mod restarts;
mod restored;
mod rig;
mod upgrade;
mod watched;
