//! Runs a case for each seed, and names the seeds of the cases that fail.
//!
//! A case fails if it panics, also in a task whose panic the runtime catches. If a case takes
//! longer than `CASE_TIME_MAX`, the process ends, because a loop cannot be stopped.

use std::cell::Cell;
use std::io::Write as _;
use std::panic::{self, AssertUnwindSafe, catch_unwind};
use std::sync::Once;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use super::seeds;

/// A case takes milliseconds. This allows for a machine that does other work.
const CASE_TIME_MAX: Duration = Duration::from_secs(60);
/// After so many failed cases, a run ends.
const FAILED_MAX: usize = 5;

thread_local! {
    /// Number of panics in this thread.
    static PANICS: Cell<usize> = const { Cell::new(0) };
}

/// Runs `case` with each seed. `target` and `test` are the arguments of
/// `cargo test` that run it again.
pub fn run(target: &str, test: &str, short: u64, mut case: impl FnMut(u64)) {
    count_panics();
    let again = format!("cargo test {target} {test}");
    let (begin, begun) = mpsc::channel();
    let watched = again.clone();
    thread::spawn(move || watch(&begun, &watched));
    let mut failed = Vec::new();
    for seed in seeds::chosen().unwrap_or(0..short) {
        begin.send(seed).expect("the thread that watches the time runs");
        let before = PANICS.get();
        let ended = catch_unwind(AssertUnwindSafe(|| case(seed)));
        if ended.is_err() || PANICS.get() != before {
            eprintln!("failed: KVORUM_SEEDS={seed} {again}");
            failed.push(seed);
        }
        if failed.len() == FAILED_MAX {
            break;
        }
    }
    assert!(failed.is_empty(), "KVORUM_SEEDS=<seed> {again}: seeds {failed:?}");
}

fn count_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            PANICS.set(PANICS.get() + 1);
            before(info);
        }));
    });
}

/// Ends the process if a case takes too long.
fn watch(begun: &Receiver<u64>, again: &str) {
    let mut seed = 0;
    loop {
        match begun.recv_timeout(CASE_TIME_MAX) {
            Ok(next) => seed = next,
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {
                // The test's own output would be lost.
                let _ = writeln!(
                    std::io::stderr(),
                    "no end after {CASE_TIME_MAX:?}: KVORUM_SEEDS={seed} {again}"
                );
                std::process::exit(1);
            }
        }
    }
}
