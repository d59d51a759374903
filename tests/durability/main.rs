//! Acknowledged data is never lost: crashes, damaged files, full disks, backups and restores.

#![allow(clippy::indexing_slicing, clippy::string_slice, reason = "this is test code")]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is test code")]
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "this is test code")]
#![allow(clippy::panic, clippy::unreachable, reason = "this is test code")]

mod crash;
mod data_dir;
mod log_crash;
mod restore;
mod snapshots;
mod value_cache;
