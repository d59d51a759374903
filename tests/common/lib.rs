//! What the test programs share beyond `tests/support`: clusters of processes, clients, and the etcd that kvorum is
//! compared with.
//!
//! A test that needs more than Rust and a C compiler is ignored, and its reason names the command that
//! runs it (`tests/run.sh`). It fails if something is missing.

#![allow(clippy::indexing_slicing, clippy::string_slice, reason = "this is test code")]
#![allow(clippy::print_stdout, clippy::print_stderr, missing_docs, reason = "this is test code")]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "this is test code")]
#![allow(clippy::new_without_default, reason = "this is test code")]

pub mod accepted;
pub mod again;
pub mod balancer;
pub mod ca;
pub mod cluster;
pub mod disk;
pub mod frozen_clock;
pub mod grpc;
pub mod json_call;
pub mod judge;
pub mod mask;
pub mod namespaces;
pub mod scrape;
pub mod slow_link;

/// The position of the last byte that is not zero. Log segments end with megabytes of zeros, which a
/// debug build skips much faster in pages.
pub fn last_used(bytes: &[u8]) -> Option<usize> {
    const PAGE: [u8; 4096] = [0; 4096];
    let page = bytes.chunks(PAGE.len()).rposition(|page| *page != PAGE[..page.len()])?;
    bytes[..bytes.len().min((page + 1) * PAGE.len())].iter().rposition(|byte| *byte != 0)
}
