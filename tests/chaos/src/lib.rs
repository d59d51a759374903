//! Injects faults into a cluster of real processes, and checks whether it keeps its guarantees.
//!
//! The server is any program that accepts etcd's flags: kvorum, or etcd itself, which shows that
//! the checks are right. `tests/chaos/README.md` describes how to use it.

pub mod campaign;
pub mod check;
pub mod client;
pub mod cluster;
pub mod disk;
pub mod faults;
pub mod history;
pub mod observe;
pub mod proxy;
pub mod report;
pub mod rng;
pub mod traffic;
