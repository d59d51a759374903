//! The benchmarks. Each public module is one command, with its measurements and its targets.

pub mod authenticate;
pub mod catchup;
pub mod compare;
pub mod count;
pub mod failover;
pub mod idle;
mod options;
mod plan;
pub mod rolling;
pub mod running;
pub mod test_clusters;
pub mod throughput;
pub mod window;
