//! What all tests and the benchmarks share. It must not depend on kvorum, or an edit of one crate would compile the others
//! before its unit tests run.
//!
//! Nothing here sleeps for a fixed time. Everything polls a condition, and names the condition if it does not become true.

#![allow(clippy::indexing_slicing, clippy::string_slice, reason = "this is test code")]
#![allow(clippy::print_stdout, clippy::print_stderr, missing_docs, reason = "this is test code")]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "this is test code")]

pub mod damage;
pub mod fuzz;
pub mod http;
pub mod log;
pub mod member;
pub mod ports;
pub mod process;
pub mod scratch;
pub mod seeds;
pub mod server;
pub mod wait;

use std::path::Path;

/// The directory of the checkout.
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this is tests/support")
}
