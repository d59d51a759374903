//! The program `kvorum`: its flags, commands, log and signals.

#![allow(clippy::indexing_slicing, clippy::string_slice, reason = "this is test code")]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is test code")]
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "this is test code")]
#![allow(clippy::panic, clippy::unreachable, reason = "this is test code")]

mod completion;
mod config_cli;
mod etcdctl;
#[cfg(target_os = "linux")]
mod limits;
mod log_output;
mod log_rotation;
mod memory_lock;
mod operations;
mod shell;
mod signals;
#[cfg(target_os = "linux")]
mod slow_clients;
mod state;
mod test_cluster;
