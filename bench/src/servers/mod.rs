//! Starts etcd and kvorum in the same way: a single [`server`], or a [`cluster`].
//!
//! They do not use `kvorum::testing`, because its clusters of processes put a proxy between the members,
//! set their own flags, poll each member's status, and give no access to process IDs.

pub mod cgroup;
pub mod cluster;
pub mod command;
pub mod control_plane;
pub mod counter;
pub mod disk;
pub mod empty;
pub mod lines;
pub mod server;
