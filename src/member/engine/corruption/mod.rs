//! Compares the members' data, and stops a member that differs from a majority.

mod divergence;
mod hash_checks;
mod vote;

pub use self::hash_checks::Inconsistent;
