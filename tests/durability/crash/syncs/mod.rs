//! Checks that the program syncs files and directories in the right order, without a power cut. SIGKILL loses no
//! unsynced data, and ext4 hides a missing sync of a directory, so the other tests notice few missing syncs.
//!
//! The program runs with `interrupted.c`, which records its file operations. The tests replay them on a model of a
//! disk that keeps only what POSIX promises: a write is durable after a sync of its file, and a new or removed
//! name after a sync of its directory. The model lasts across kills, as the page cache does.
//!
//! * [`journal`]: reads the recorded operations.
//! * [`disk`]: the model.
//! * [`formats`]: what a write to the raft log or to sled means.
//! * [`rules`]: what must be durable before each operation.
//! * [`exceptions`]: what the program deliberately does not sync.
//! * [`rig`]: runs the program, and applies the rules.
//! * [`member`], [`cluster`], [`commands`], [`after_a_kill`]: the tests.
//!
//! A failure prints the last operations.

#![cfg(all(target_os = "linux", target_env = "gnu"))]

mod after_a_kill;
mod cluster;
mod commands;
mod disk;
mod exceptions;
mod formats;
mod journal;
mod member;
mod rig;
mod rules;
