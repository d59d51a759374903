//! The command line of the benchmarks. `cargo bench` checks it with this crate before it builds anything, and
//! kvorum-bench then reads it with the same code.
//!
//! A module uses only modules after it in this order:
//!
//! help → options → {args, groups, programs}

pub mod args;
pub mod groups;
pub mod help;
pub mod options;
pub mod programs;
