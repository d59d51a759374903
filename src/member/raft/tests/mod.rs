//! Tests of [`Node`], without threads, clocks or files.
//!
//! Begin with the files in `scripts`, which show the messages of each departure from raft-rs. The Rust tests cover
//! sizes, variants and random schedules.

mod cluster;
mod fixtures;
mod notation;
mod one_behind;

mod cache_tests;
mod election_tests;
mod flow_control_tests;
mod from_disk_tests;
mod last_voter_tests;
mod leader_transfer_tests;
mod link_tests;
mod membership_tests;
mod script_tests;
mod single_node_tests;
mod slow_disk_tests;
mod snapshot_tests;
mod validation_tests;
mod walks;

use std::collections::VecDeque;

use bytes::Bytes;
use raft::eraftpb::{EntryType, MessageType};

use super::cache::applied_bytes_max;
use super::*;
use crate::log::LogId;
use cluster::Cluster;
use fixtures::*;
use one_behind::OneBehind;
