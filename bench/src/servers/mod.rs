//! Starts etcd and kvorum in the same way: a single [`server`], a [`cluster`], or a test [`harness`].
//!
//! Only [`in_process`] uses `kvorum::testing`: its clusters of processes put a proxy between the members,
//! set their own flags, poll each member's status, and give no access to process IDs.

pub mod cgroup;
pub mod cluster;
pub mod command;
pub mod counter;
pub mod disk;
pub mod empty;
pub mod harness;
pub mod in_process;
pub mod lines;
pub mod server;
