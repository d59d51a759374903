//! Several members: elections, membership, snapshots, discovery, upgrades and test clusters.
//!
//! Each test has its own cluster on free ports, and waits for conditions. Some tests run the same
//! steps on a cluster of etcd and compare the answers; their names say so.

#![allow(clippy::indexing_slicing, clippy::string_slice, reason = "this is test code")]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is test code")]
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "this is test code")]
#![allow(clippy::panic, clippy::unreachable, reason = "this is test code")]

mod auto;
mod behind;
mod discovery;
mod downgrade;
mod every_member;
mod faults;
mod forwarded;
mod join_checks;
mod joining;
mod large;
mod leader_transfer;
mod library;
mod lost_directory;
mod membership;
mod no_leader;
mod one_holder;
mod one_store;
mod peer_log;
mod peer_urls;
mod ports;
mod repair;
mod restarts;
mod restored;
mod slow_network;
mod snapshot_transfer;
mod survivor;
mod testing;
mod thin_link;
mod upgrade;
mod watched;
