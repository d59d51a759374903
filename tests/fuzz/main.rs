//! Damaged input for everything that decodes data from a disk, a peer or a client.
//!
//! ```text
//! valid sample ──▶ damaged by seed ──▶ checksums corrected ──▶ decoded ──▶ value or error
//! ```
//!
//! A decoder must not panic, loop without end, or allocate more than [`BYTES_MAX`]. Correct
//! checksums let the damage through to the code behind them: a checksum proves only that the writer
//! wrote these bytes.
//!
//! ```text
//! cargo test --test fuzz                                    a few seconds
//! KVORUM_SEEDS=0..100000 cargo test --test fuzz        a long run
//! KVORUM_SEEDS=7 cargo test --test fuzz log_seg     a failed case again
//! ```
//!
//! If the process is killed by a signal, for example because a stack is exhausted, halve the range
//! of seeds until one is left.
//!
//! Decoders that cannot be called from here have such a test beside their code:
//! `src/server/config/tests/fuzz_tests.rs` and `src/server/transport/http2/frames/tests/fuzz_tests.rs`.

#![allow(clippy::indexing_slicing, clippy::print_stderr, reason = "this is test code")]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "this is test code")]

mod disk;
mod etcd;
mod gateway;
mod in_sled;
mod memory;
mod peers;
mod raft;
mod sample;
mod tokens;

use kvorum_member::random::Rng;
use test_support::fuzz;
use test_support::scratch::scratch;

/// The most memory that a case may hold, in bytes. Samples have less than 200 KiB, and readers have
/// buffers of up to 1 MiB.
const BYTES_MAX: usize = 16 << 20;

/// Runs a case for each seed, and checks how much memory it takes.
fn run(test: &str, short: u64, case: impl FnMut(&mut Rng)) {
    run_within(BYTES_MAX, test, short, case);
}

/// Like [`run`], with another limit of the memory.
fn run_within(bytes_max: usize, test: &str, short: u64, mut case: impl FnMut(&mut Rng)) {
    fuzz::run("--test fuzz", test, short, |seed| {
        let bytes = memory::most_during(|| case(&mut Rng::new(seed)));
        assert!(bytes <= bytes_max, "it held {bytes} bytes");
    });
}
