//! Injects faults into a cluster of real processes, and checks whether it keeps its guarantees.
//!
//! The server is any program that accepts etcd's flags: kvorum, or etcd itself, which shows that
//! the checks are right. `tests/chaos/README.md` describes how to use it.

pub mod breaker;
pub mod campaign;
pub mod check;
pub mod client;
pub mod cluster;
pub mod compare;
pub mod disk;
pub mod faults;
pub mod history;
pub mod membership;
pub mod observe;
mod owner;
pub mod proxy;
pub mod report;
pub mod rng;
pub mod schedule;
pub mod status;
pub mod throttle;
pub mod traffic;
