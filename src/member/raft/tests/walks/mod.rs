//! Random walks: real nodes take turns in an order that a seed decides, while faults come and go.
//!
//! | File | Job |
//! |---|---|
//! | `settings` | What differs between walks: the size of the cluster, its options, and how often each thing happens |
//! | `state`, `disk`, `member`, `network` | Models of what surrounds a node |
//! | `walk` | The members of a walk, their starts and stops, and the effects of their nodes |
//! | `turns`, `requests`, `faults` | The random steps |
//! | `safety` | The checks during a walk. The node and raft-rs also check themselves, and panic |
//! | `progress` | The checks after the faults have ended |
//!
//! `KVORUM_SEEDS=0..1000` runs other seeds than [`SEEDS`]. A single seed, such as `7..8`, prints its steps.

mod disk;
mod faults;
mod member;
mod network;
mod progress;
mod requests;
mod safety;
mod settings;
mod state;
mod turns;
mod walk;

use std::collections::BTreeSet;
use std::ops::Range;

use test_support::seeds;

use walk::{Situation, Walk};

/// The seeds to run if `KVORUM_SEEDS` is not set.
const SEEDS: Range<u64> = 0..200;
/// The seeds that `just test-long` adds.
const MORE_SEEDS: Range<u64> = SEEDS.end..2000;
/// Number of turns with faults and requests.
const TURNS: usize = 1200;

#[test]
fn raft_is_safe_under_faults_and_makes_progress_after_them() {
    if let Some(seeds) = seeds::chosen() {
        check_seeds(seeds);
        return;
    }
    let reached = check_seeds(SEEDS);
    for situation in Situation::ALL {
        assert!(reached.contains(&situation), "no default seed reaches {situation:?}");
    }
}

#[test]
#[ignore = "takes long: just test-long"]
fn raft_is_safe_and_makes_progress_with_more_seeds() {
    check_seeds(MORE_SEEDS);
}

/// Runs a walk for each seed. Returns the situations that they have reached.
fn check_seeds(seeds: Range<u64>) -> BTreeSet<Situation> {
    let prints_steps = seeds.end - seeds.start == 1;
    let mut reached = BTreeSet::new();
    let mut failed = Vec::new();
    for seed in seeds {
        match std::panic::catch_unwind(|| run(seed, prints_steps)) {
            Ok(situations) => reached.extend(situations),
            Err(_) => {
                eprintln!("seed {seed} has failed");
                failed.push(seed);
            }
        }
    }
    assert!(failed.is_empty(), "replay with KVORUM_SEEDS=<seed>: {failed:?}");
    reached
}

fn run(seed: u64, prints_steps: bool) -> BTreeSet<Situation> {
    let mut walk = Walk::new(seed, prints_steps);
    for _ in 0..TURNS {
        walk.take_random_turn();
    }
    walk.end_faults();
    walk.check_progress();
    walk.reached
}
