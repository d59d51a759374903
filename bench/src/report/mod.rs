//! Collects results, and prints them as tables.

pub mod figures;
pub mod numbers;
pub mod outcome;
pub mod tables;

/// The positions of the two programs in every pair. The baseline is etcd, or another build of kvorum.
pub const BASELINE: usize = 0;
pub const KVORUM: usize = 1;
