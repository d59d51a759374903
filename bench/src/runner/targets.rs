//! The limits that kvorum must keep in each group.
//!
//! A limit is not a goal. A multiple of etcd's rate, processor time or memory is about a quarter worse than the
//! worst result on the machines that were tried, but it never accepts a result that is worse than etcd's. Make it
//! stricter when kvorum becomes faster.

use kvorum_bench_cli::groups::{COUNT_ROWS, Group};
use kvorum_bench_cli::options::Options;

use self::Limit::{AtLeast, AtMost, Below, Works};
use crate::report::figures::Aspect::{self, Amount, Cpu, P50, P99, Rate};
use crate::report::figures::cpu_of;
use crate::scenarios::{
    beyond_memory, catchup, ceiling, churn, control_plane, count, failover, headline, kubernetes,
    lists, maintenance, million, one_client, operations, single, sled, sleeps, throughput, window,
};
use crate::servers::counter::INSTRUCTIONS;

/// What must hold of one of kvorum's figures.
#[derive(Clone, Copy)]
pub enum Limit {
    /// A multiple of the baseline's figure.
    AtLeast(f64),
    AtMost(f64),
    /// A limit in the figure's unit.
    Below(f64),
    /// It could be measured.
    Works,
}

/// A limit for one number of a figure.
pub struct Target {
    pub name: String,
    pub aspect: Aspect,
    pub limit: Limit,
}

impl Target {
    pub fn new(name: &str, aspect: Aspect, limit: Limit) -> Target {
        Target { name: name.to_owned(), aspect, limit }
    }
}

/// The least rate and the most processor time per operation, as multiples of etcd's.
type RunLimits = (f64, f64);

// The limits that `headline` shares with the longer groups.
const GET_1: RunLimits = (1.8, 0.45);
const GET_100: RunLimits = (1.3, 0.55);
const PUT_1: RunLimits = (1.0, 0.85);
const PUT_1_NO_FSYNC: RunLimits = (1.3, 0.7);
const PUT_100: RunLimits = (1.1, 0.65);
const CLUSTER_PUT_100: RunLimits = (1.5, 0.55);
const CLUSTER_MEMORY: Limit = AtMost(1.0);

/// A peak at the end of a long run, as a multiple of an earlier one.
const NO_GROWTH: Limit = Below(1.15);

/// The targets of a group.
pub fn of(group: Group, options: &Options) -> Vec<Target> {
    let mut targets = Vec::new();
    for (name, (rate, cpu)) in of_runs(group) {
        targets.push(Target::new(name, Rate, AtLeast(rate)));
        targets.push(Target::new(name, Cpu, AtMost(cpu)));
    }
    for (name, aspect, limit) in of_figures(group) {
        targets.push(Target::new(name, aspect, limit));
    }
    match group {
        Group::Sled => targets.extend(of_stores()),
        // The system calls depend on the sizes of batches, so they have no limit.
        Group::Count => {
            for row in COUNT_ROWS.iter().filter(|row| options.selects_row(row)) {
                targets.push(Target::new(&count::figure(row, INSTRUCTIONS), Amount, AtMost(1.05)));
            }
            for row in sleeps::ROWS.iter().filter(|row| options.selects_row(row.name)) {
                targets.push(Target::new(&row.figure(), Amount, Below(row.sleeps_max)));
            }
        }
        Group::Operations => {
            let [lists, defragment] = [operations::FIRST_LISTS, operations::DEFRAGMENT]
                .map(|name| operations::LARGE.operation(name));
            targets.push(Target::new(&cpu_of(&lists), Amount, AtMost(1.0)));
            targets.push(Target::new(&defragment, Amount, AtMost(1.0)));
        }
        Group::Maintenance => {
            for name in maintenance::PHASES.iter().flat_map(|phase| phase.figures()) {
                targets.push(Target::new(&name, P99, AtMost(1.0)));
            }
        }
        _ => {}
    }
    targets
}

/// The runs that have a limit for both their rate and their processor time.
fn of_runs(group: Group) -> Vec<(&'static str, RunLimits)> {
    match group {
        Group::Headline => vec![
            (headline::PUT_1_NO_FSYNC, PUT_1_NO_FSYNC),
            (headline::PUT_1, PUT_1),
            (headline::GET_1, GET_1),
            (headline::GET_100, GET_100),
            (headline::PUT_100, PUT_100),
            (throughput::PUT_FIXED, CLUSTER_PUT_100),
        ],
        Group::OneClient => {
            let [get, put, update] = one_client::DURABLE;
            let [_, put_no_fsync, update_no_fsync] = one_client::NO_FSYNC;
            vec![
                (get, GET_1),
                (put, PUT_1),
                (update, (1.2, 0.65)),
                (put_no_fsync, PUT_1_NO_FSYNC),
                (update_no_fsync, (1.5, 0.55)),
                (one_client::WATCHED[0].0, (1.2, 0.75)),
            ]
        }
        Group::ManyClients => single::PUT_100.map(|(name, _)| (name, PUT_100)).into(),
        Group::Requests => vec![
            (single::GET_100, GET_100),
            (single::MIX, (2.0, 0.45)),
            (single::RENEWALS, (1.0, 1.0)),
            (single::WATCHED, (2.0, 0.45)),
        ],
        Group::Cluster => {
            let mut runs = vec![
                (throughput::PUT_1, (1.0, 0.85)),
                (throughput::PUT_1_LEADER, (1.0, 1.0)),
                (throughput::PUT_100, CLUSTER_PUT_100),
            ];
            runs.extend(throughput::OTHER_PUTS.map(|name| (name, (1.0, 1.0))));
            runs
        }
        _ => Vec::new(),
    }
}

/// The limits of single numbers.
fn of_figures(group: Group) -> Vec<(&'static str, Aspect, Limit)> {
    match group {
        Group::Headline => vec![(throughput::MEMORY_FIXED, Amount, CLUSTER_MEMORY)],
        Group::Lists => {
            let mut figures = Vec::new();
            for size in &lists::SIZES {
                figures.push((size.list, Rate, AtLeast(2.5)));
                figures.push((size.first, Rate, AtLeast(1.2)));
                figures.push((size.memory, Amount, AtMost(1.0)));
            }
            figures.push((lists::COMPRESSED, Rate, AtLeast(1.0)));
            figures.push((lists::REWRITTEN, Rate, AtLeast(1.3)));
            figures
        }
        Group::Watch => vec![
            (single::EVENTS, P99, AtMost(0.8)),
            (single::EVENTS, Cpu, AtMost(0.5)),
            (single::STOP, Amount, Below(5_000.0)),
            (single::EVENTS_UNKNOWN, P50, AtMost(1.0)),
            (single::WATCHED_UNKNOWN, Rate, AtLeast(1.35)),
        ],
        Group::Cluster => vec![
            (throughput::GET_100, Cpu, AtMost(1.0)),
            (throughput::MEMORY_FIXED, Amount, CLUSTER_MEMORY),
        ],
        Group::Kubernetes => vec![
            (kubernetes::REQUESTS, Rate, AtLeast(1.4)),
            (kubernetes::MEMORY, Amount, AtMost(0.3)),
        ],
        Group::ControlPlane => vec![
            (control_plane::READY, Amount, AtMost(1.0)),
            (control_plane::FIRST_OBJECT, Amount, AtMost(0.66)),
            (control_plane::WRITE_AND_LIST, Rate, AtLeast(2.0)),
        ],
        Group::Million => vec![
            (million::LOADING, Amount, AtLeast(1.0)),
            (million::GETS, Rate, AtLeast(1.1)),
            (million::MEMORY_LOADED, Amount, AtMost(0.65)),
            (million::MEMORY_STARTED, Amount, AtMost(0.3)),
            (million::START, Amount, AtMost(0.5)),
            (million::START_AFTER_KILL, Amount, AtMost(0.5)),
        ],
        Group::BeyondMemory => vec![
            (beyond_memory::MEMORY, Amount, Works),
            (beyond_memory::LOADING, Amount, AtLeast(1.0)),
            (beyond_memory::PUT, Rate, AtLeast(1.0)),
            (beyond_memory::GET, Rate, AtLeast(1.5)),
            (beyond_memory::HOT_AFTER, Rate, AtLeast(1.5)),
        ],
        Group::Churn => vec![
            (churn::PEAK_MEMORY, Amount, AtMost(1.0)),
            (ceiling::MEMORY_GROWTH, Amount, NO_GROWTH),
            (ceiling::DISK_GROWTH, Amount, NO_GROWTH),
        ],
        Group::SlidingWindow => vec![
            (window::DISK_MOST, Amount, Below(4.0)),
            (ceiling::MEMORY_GROWTH, Amount, NO_GROWTH),
        ],
        Group::Failover => vec![
            (failover::MEDIAN, Amount, AtMost(1.0)),
            (failover::P90, Amount, AtMost(1.0)),
            (failover::HALVED, Amount, Below(1.0)),
        ],
        Group::SnapshotCatchup => vec![
            (catchup::KILLS_MISSED, Amount, Below(1.0)),
            (catchup::EXTRA_MEMORY, Amount, Below(64.0)),
        ],
        _ => Vec::new(),
    }
}

/// Disk space has no limit, because sled needs more than etcd.
fn of_stores() -> Vec<Target> {
    let mut targets = Vec::new();
    for (stores, memory) in [(&sled::IN_SLED, 1.0), (&sled::MOVED, 0.75)] {
        let limits = [
            (sled::LOAD_RATE, AtLeast(1.2)),
            (sled::LOAD_CPU, AtMost(0.8)),
            // Every store begins in sled, so the peak of a small one is that of a store that fills sled.
            (sled::PEAK_MEMORY, AtMost(1.0)),
            (sled::MEMORY, AtMost(memory)),
            (sled::MEMORY_STARTED, AtMost(memory)),
            (sled::ONE_CLIENT, AtLeast(1.0)),
        ];
        for store in stores {
            for (what, limit) in limits {
                targets.push(Target::new(&store.figure(what), Amount, limit));
            }
        }
    }
    targets
}
