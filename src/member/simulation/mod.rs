//! Deterministic simulation of a cluster: one thread, no real clock, no files, and many faults.
//!
//! It runs the same raft, log, apply, checkpoint, lease and watch code as a server, turn by turn.
//! One number, the seed, determines the order and the times:
//!
//! ```text
//!             ┌─ raft turn ─ log turn ─ apply turn ─ checkpoint turn ─ tasks ─┐
//!   queue ──▶ │                     one member of 3 or 5                       │ ──▶ judge
//!  of events  └────────────────────────────────────────────────────────────────┘
//!      ▲   messages (lost, late, twice, out of order) · turns · clients · faults      │
//!      └──────────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! * [`member`] is one run of a member, from start to crash: the threads' work without threads.
//!   The seed decides whether its inputs wait in the mailboxes, or their senders do quick turns.
//! * [`disk`] survives a crash, except for data that was not synced. It has a real version file, with
//!   compression and an index, from which most members read most values.
//! * [`world`] has the event queue, the network, the faults and the clients.
//! * [`judge`] checks the rules that must always hold. [`roll`] records the cluster's members.
//! * [`operator`] runs the same members and disks through failed joins, lost directories and restores.
//!
//! First there is a phase with faults, in which some seeds also change the members. Then all faults
//! end, and the cluster has to reach a final state: a write succeeds through each member, all
//! members have the same state, and every watcher has received all events. The clients and faults are random,
//! or aimed at leases or at progress during a lasting fault ([`Focus`]).
//!
//! A failed seed is printed and can be replayed exactly: `KVORUM_SEEDS=17 cargo test
//! --release -p kvorum-member simulation`. For a longer campaign use a wider range, or
//! `KVORUM_SIM_SECONDS=3600`. Deliberate bugs ([`Planted`]) show that the judge finds what it
//! should ([`planted_tests`]).

mod disk;
mod judge;
mod member;
mod operator;
mod planted_tests;
mod random;
mod roll;
mod world;

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use self::judge::Counts;
use self::world::{Focus, LASTING_FAULT_COUNT, World};
use crate::mvcc::watch::PROGRESS_AT_ONCE;
use crate::runtime::lease_duty::EXPIRES_WITHOUT_READ_BARRIER;
use crate::runtime::leases::{self, Bug};
use crate::runtime::mailbox::OVERTAKES;
use crate::runtime::raft_thread::reads::REUSES_CONTEXTS;
use crate::runtime::shared::REUSES_BOOT;
use crate::runtime::space::{FLOOR_BYTES, REWRITE_FLOOR_BYTES};
use crate::snapshot::records::HEAD_APART;
use crate::state::TRUSTS_STALE_LEADERS;
use crate::storage::{APPENDS_TO_LEFTOVERS, COUNTS_LEFTOVERS, FORGETS_READERS};

/// The defaults for `KVORUM_SEEDS`: with each [`Focus`], and for the operator.
const SEEDS: Range<u64> = 0..120;
const LEASE_SEEDS: Range<u64> = 0..12;
const PROGRESS_SEEDS: Range<u64> = 0..2 * LASTING_FAULT_COUNT;
const OPERATOR_SEEDS: Range<u64> = 0..8;
/// The seeds that `just test-long` adds.
const MORE_LEASE_SEEDS: Range<u64> = LEASE_SEEDS.end..60;
const MORE_PROGRESS_SEEDS: Range<u64> = PROGRESS_SEEDS.end..7 * LASTING_FAULT_COUNT;
const MORE_OPERATOR_SEEDS: Range<u64> = OPERATOR_SEEDS.end..120;

/// In every other seed, a checkpoint can be rewritten when it is larger than this: a few records.
const SMALL_FLOOR_BYTES: u64 = 1 << 10;

/// Seeds that found a bug once. They may not find it again: any change to the code that draws
/// random numbers changes what happens in a seed.
const FAILED_ONCE: [u64; 12] =
    [55, 600, 3578, 4408, 4552, 12_409, 22_099, 24_840, 31_911, 34_329, 55_110, 55_913];

/// A deliberate bug that the simulator has to find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Planted {
    Nothing,
    SendsBeforeFsync,
    ReusesReadContexts,
    ProgressAheadOfEvents,
    AppliedIndexApart,
    LeasesOfStaleLeaders,
    Lease(Bug),
    VersionsWithoutBatch,
    VersionsAfterLeftovers,
    TwoOwnersOfAFile,
    LearnersVote,
    RefusedChangesCount,
    CommandsOfEarlierRuns,
    AcceptsOtherDirectories,
    ServesSecondCluster,
    ServesBesideForced,
    NoReverseConnections,
    UsedAtFirstContact,
    PublishesWithoutData,
    CreatesBesideSilentNodes,
    TakesAnswersByAddress,
    ServesRestoredBesideSilentNodes,
    QuickTurnsOvertake,
}

/// Why a member's run, or the whole simulation, ends.
#[derive(Debug)]
enum Failure {
    /// A planned disk failure occurred: the member is down until it starts again.
    Crash,
    /// A rule was violated.
    Violation(String),
}

impl Failure {
    fn of_disk(may_fail: bool, error: &dyn std::fmt::Display) -> Failure {
        if may_fail { Failure::Crash } else { Failure::Violation(format!("disk failed: {error}")) }
    }
}

/// The result of a seed.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Summary {
    /// A hash of all events.
    trace: u64,
    events: u64,
    entries: u64,
    terms: u64,
    crashes: u64,
    /// Number of stores that were reopened after their disk was full.
    reopened: u64,
    /// Number of reads of a log on disk for a member that was behind.
    log_reads: u64,
    /// Number of messages that arrived at a member with a full backlog.
    backlogged_messages: u64,
    /// Number of clusters that ended with a voter that needs `--force-new-cluster`.
    stranded: u64,
    checked: Counts,
}

/// Runs a seed.
fn live(seed: u64, focus: Focus, planted: Planted) -> Result<Summary, String> {
    let floor_bytes = if seed % 2 == 1 { SMALL_FLOOR_BYTES } else { REWRITE_FLOOR_BYTES };
    live_with(floor_bytes, seed, focus, planted)
}

/// Runs a seed; checkpoints can be rewritten when they are larger than `floor_bytes`.
fn live_with(
    floor_bytes: u64,
    seed: u64,
    focus: Focus,
    planted: Planted,
) -> Result<Summary, String> {
    FLOOR_BYTES.set(floor_bytes);
    let plant = |mistake| planted == mistake;
    REUSES_BOOT.set(plant(Planted::CommandsOfEarlierRuns));
    OVERTAKES.set(plant(Planted::QuickTurnsOvertake));
    REUSES_CONTEXTS.set(plant(Planted::ReusesReadContexts));
    PROGRESS_AT_ONCE.set(plant(Planted::ProgressAheadOfEvents));
    HEAD_APART.set(plant(Planted::AppliedIndexApart));
    TRUSTS_STALE_LEADERS.set(plant(Planted::LeasesOfStaleLeaders));
    EXPIRES_WITHOUT_READ_BARRIER.set(plant(Planted::LeasesOfStaleLeaders));
    leases::PLANTED.set(if let Planted::Lease(bug) = planted { Some(bug) } else { None });
    COUNTS_LEFTOVERS.set(plant(Planted::VersionsWithoutBatch));
    APPENDS_TO_LEFTOVERS.set(plant(Planted::VersionsAfterLeftovers));
    FORGETS_READERS.set(plant(Planted::TwoOwnersOfAFile));
    let lived = catch_unwind(AssertUnwindSafe(|| World::new(seed, focus, planted).live()));
    match lived {
        Ok(Ok(summary)) => Ok(summary),
        Ok(Err(violation)) => Err(violation),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            Err(format!("panicked: {}", text.unwrap_or("no message")))
        }
    }
}

/// The seeds to run and the time limit: `KVORUM_SEEDS` and `KVORUM_SIM_SECONDS`. Panics on
/// invalid values, because a default would turn a campaign of hours into one of seconds.
fn campaign(default: Range<u64>) -> (Range<u64>, Option<Duration>) {
    let read = |name: &str| match std::env::var(name) {
        Ok(text) => Some(text),
        Err(std::env::VarError::NotPresent) => None,
        Err(error) => panic!("{name}: {error}"),
    };
    campaign_of(default, read("KVORUM_SEEDS"), read("KVORUM_SIM_SECONDS"))
}

fn campaign_of(
    default: Range<u64>,
    seeds: Option<String>,
    seconds: Option<String>,
) -> (Range<u64>, Option<Duration>) {
    let seconds = seconds.map(|text| {
        let seconds = text.trim().parse().ok();
        seconds.unwrap_or_else(|| panic!("KVORUM_SIM_SECONDS is {text:?}, not a number like 3600"))
    });
    let seeds = seeds.map(|text| test_support::seeds::parse(&text));
    let endless = if seconds.is_some() { 0..u64::MAX } else { default };
    (seeds.unwrap_or(endless), seconds.map(Duration::from_secs))
}

#[test]
fn a_campaign_that_cannot_be_read_is_none() {
    let text = |text: &str| Some(text.to_owned());
    assert_eq!(campaign_of(SEEDS, None, None), (SEEDS, None));
    assert_eq!(campaign_of(SEEDS, text("7..9"), None), (7..9, None));
    assert_eq!(campaign_of(SEEDS, text("7"), None), (7..8, None));
    assert_eq!(campaign_of(SEEDS, None, text("60")), (0..u64::MAX, Some(Duration::from_secs(60))));
    for (seeds, seconds) in [
        (text("0-100"), None),
        (text("0..many"), None),
        (text("9..7"), None),
        (text(""), None),
        (None, text("an hour")),
    ] {
        let told =
            catch_unwind(|| campaign_of(SEEDS, seeds.clone(), seconds.clone())).expect_err("read");
        let told = told.downcast_ref::<String>().expect("a text");
        assert!(told.contains("KVORUM_S") && told.contains(" like "), "{told}");
    }
}

// etcd #12762: a new leader drops the ReadIndex request, and the read hangs.
// etcd #9566: a read waits until its timeout when the leader changes.
// etcd-io/raft#159 (a question): a membership change is on two of four members, and each half
// refuses to vote for the other.
// tikv/raft-rs#83: votes of an earlier election round count in the next; fixed in 0.3.1.
#[test]
fn no_seed_violates_what_must_be_true() {
    let (seeds, limit) = campaign(SEEDS);
    let (lived, all) = check_seeds(seeds, Focus::Everything, limit);
    // A single seed may lack some kinds of operations.
    assert!(
        lived < 50 || all.checked.all_above(lived / 2),
        "too few operations were checked: {all:?}"
    );
    assert!(lived < 100 || all.reopened > 0, "no full disk was simulated: {all:?}");
    assert!(lived < 100 || all.log_reads > 0, "no entry was sent from disk: {all:?}");
    assert!(lived < 100 || all.backlogged_messages > 0, "no backlog was full: {all:?}");
    assert!(lived < 100 || all.stranded <= lived / 50, "too many voters were stranded: {all:?}");
}

#[test]
fn no_seed_ends_a_lease_before_its_ttl() {
    let (seeds, limit) = campaign(LEASE_SEEDS);
    let (lived, all) = check_seeds(seeds, Focus::Leases, limit);
    assert!(
        lived < 10 || all.checked.leases_above(10 * lived),
        "too few leases were checked: {all:?}"
    );
}

#[test]
#[ignore = "takes long: just test-long"]
fn none_of_more_seeds_ends_a_lease_before_its_ttl() {
    check_seeds(MORE_LEASE_SEEDS, Focus::Leases, None);
}

#[test]
fn a_connected_majority_commits_in_each_seed() {
    let (seeds, limit) = campaign(PROGRESS_SEEDS);
    check_seeds(seeds, Focus::Progress, limit);
}

#[test]
#[ignore = "takes long: just test-long"]
fn a_connected_majority_commits_in_more_seeds() {
    check_seeds(MORE_PROGRESS_SEEDS, Focus::Progress, None);
}

/// Runs these seeds until the time limit. Returns how many have run, and the sum of their results.
fn check_seeds(seeds: Range<u64>, focus: Focus, limit: Option<Duration>) -> (u64, Summary) {
    let began = Instant::now();
    let mut all = Summary::default();
    let mut lived = 0;
    let mut failures = Vec::new();
    for seed in seeds {
        if limit.is_some_and(|limit| began.elapsed() >= limit) {
            break;
        }
        match live(seed, focus, Planted::Nothing) {
            Ok(summary) => {
                all.events += summary.events;
                all.entries += summary.entries;
                all.terms += summary.terms;
                all.crashes += summary.crashes;
                all.reopened += summary.reopened;
                all.log_reads += summary.log_reads;
                all.backlogged_messages += summary.backlogged_messages;
                all.stranded += summary.stranded;
                all.checked.add(&summary.checked);
            }
            Err(violation) => {
                eprintln!("seed {seed}: {violation}");
                failures.push(seed);
            }
        }
        lived += 1;
        if failures.len() >= 20 {
            break;
        }
    }
    eprintln!("{lived} seeds in {:?}: {all:?}", began.elapsed());
    assert!(failures.is_empty(), "replay with KVORUM_SEEDS=<seed>: {failures:?}");
    (lived, all)
}

#[test]
#[ignore = "takes long: just test-long"]
fn seeds_that_failed_once_do_not_fail_again() {
    for seed in FAILED_ONCE {
        for floor_bytes in [SMALL_FLOOR_BYTES, REWRITE_FLOOR_BYTES] {
            let lived = live_with(floor_bytes, seed, Focus::Everything, Planted::Nothing);
            assert_eq!(lived.err(), None, "seed {seed}, {floor_bytes}");
        }
    }
}

#[test]
fn small_checkpoints_are_written_anew() {
    let is_told_by = |seed| {
        let live = |floor_bytes| live_with(floor_bytes, seed, Focus::Everything, Planted::Nothing);
        live(SMALL_FLOOR_BYTES) != live(REWRITE_FLOOR_BYTES)
    };
    assert!((0..100).any(is_told_by), "the floor makes no difference");
}

#[test]
fn a_seed_replays_exactly() {
    replay(0..2);
}

#[test]
#[ignore = "takes long: just test-long"]
fn more_seeds_replay_exactly() {
    replay(2..8);
}

fn replay(seeds: Range<u64>) {
    for seed in seeds {
        for focus in [Focus::Everything, Focus::Leases] {
            let first = live(seed, focus, Planted::Nothing);
            assert_eq!(first, live(seed, focus, Planted::Nothing), "seed {seed}, {focus:?}");
        }
    }
}

#[test]
fn the_cluster_works_again_after_any_steps_of_an_operator() {
    let (seeds, limit) = campaign(OPERATOR_SEEDS);
    operate(seeds, limit);
}

#[test]
#[ignore = "takes long: just test-long"]
fn the_cluster_works_again_after_the_operators_of_more_seeds() {
    operate(MORE_OPERATOR_SEEDS, None);
}

/// Runs the operator with these seeds until the time limit.
fn operate(seeds: Range<u64>, limit: Option<Duration>) {
    let began = Instant::now();
    for seed in seeds.take_while(|_| limit.is_none_or(|limit| began.elapsed() < limit)) {
        eprintln!("KVORUM_SEEDS={seed}");
        for live in [operator::live, operator::live_with_auto] {
            live(seed, Planted::Nothing).unwrap_or_else(|failure| panic!("{failure}"));
        }
    }
}
