//! The groups of `compare`, and what kvorum must reach in each.

use crate::report::figures::Aspect::{self, Amount, Cpu, P50, P99, Rate};
use crate::scenarios::compare::{beyond_memory, kubernetes, million, physical, single, slow_disk};
use crate::scenarios::throughput;

/// A p99 counts as unchanged up to this multiple of its normal value, because equal runs differ
/// too.
const UNCHANGED_TIMES: f64 = 1.25;
/// The largest ratios of kvorum's memory and start time to etcd's.
const MEMORY_PART: f64 = 0.5;
const START_PART: f64 = 0.3;
/// How many times its normal value the p99 of puts may be during a compaction.
const COMPACTION_TIMES: f64 = 1.5;

/// Measurements that share a server.
#[derive(Clone, Copy, PartialEq)]
pub enum Group {
    Physical,
    Put,
    Small,
    Large,
    Watch,
    Cluster,
    Million,
    Kubernetes,
    SlowDisk,
    BeyondMemory,
}

/// What must hold of one of kvorum's figures.
#[derive(Clone, Copy)]
pub enum Goal {
    /// A multiple of etcd's figure.
    AtLeast(f64),
    AtMost(f64),
    /// At most this multiple of a figure of kvorum or of the machine, given by its group and name.
    Within(f64, Group, &'static str),
    /// It could be measured.
    Works,
}

/// The name of a figure, which of its numbers is meant, and the goal for that.
pub type Target = (&'static str, Aspect, Goal);

impl Group {
    pub const ALL: [Group; 10] = [
        Group::Physical,
        Group::Put,
        Group::Small,
        Group::Large,
        Group::Watch,
        Group::Cluster,
        Group::Million,
        Group::Kubernetes,
        Group::SlowDisk,
        Group::BeyondMemory,
    ];

    /// What `--only` calls it.
    pub fn name(self) -> &'static str {
        match self {
            Group::Physical => "physical",
            Group::Put => "put",
            Group::Small => "small",
            Group::Large => "large",
            Group::Watch => "watch",
            Group::Cluster => "cluster",
            Group::Million => "million",
            Group::Kubernetes => "kubernetes",
            Group::SlowDisk => "slow-disk",
            Group::BeyondMemory => "beyond-memory",
        }
    }

    /// Its rows in the table of targets.
    pub fn targets(self) -> Vec<Target> {
        use Goal::{AtLeast, AtMost, Within, Works};
        let unchanged = |name| Within(UNCHANGED_TIMES, self, name);
        match self {
            Group::Physical => Vec::new(),
            Group::Put => vec![
                (single::PUT_1, Rate, AtLeast(2.2)),
                (single::PUT_1, P50, Within(1.3, Group::Physical, physical::FLOOR)),
                (single::PUT_10, Rate, AtLeast(3.0)),
                (single::PUT_10, Cpu, AtMost(0.3)),
                (single::PUT_10, P99, AtMost(0.25)),
                (single::PUT_100, Rate, AtLeast(3.0)),
                (single::PUT_100, Cpu, AtMost(0.3)),
                (single::PUT_100, P99, AtMost(0.25)),
                (single::PUT_1000, Rate, AtLeast(3.0)),
                (single::PUT_1000, Cpu, AtMost(0.3)),
            ],
            Group::Small => vec![
                (single::GET_100, Rate, AtLeast(3.0)),
                (single::GET_100, Cpu, AtMost(0.3)),
                (single::GET_1000, Rate, AtLeast(3.0)),
                (single::GET_1000, Cpu, AtMost(0.3)),
            ],
            Group::Large => vec![(single::MEMORY, Amount, AtMost(MEMORY_PART))],
            Group::Watch => vec![(single::EVENTS, P99, AtMost(0.7))],
            Group::Cluster => vec![
                (throughput::PUT_1, Rate, AtLeast(1.5)),
                (throughput::PUT_100, Rate, AtLeast(3.0)),
                (throughput::MEMORY, Amount, AtMost(MEMORY_PART)),
                (throughput::MEMORY_FIXED, Amount, AtMost(MEMORY_PART)),
            ],
            Group::Million => vec![
                (million::LOADING, Amount, AtLeast(1.0)),
                (million::GETS, Rate, AtLeast(1.0)),
                (million::MEMORY_LOADED, Amount, AtMost(MEMORY_PART)),
                (million::MEMORY_STARTED, Amount, AtMost(MEMORY_PART)),
                (million::START, Amount, AtMost(START_PART)),
                (million::START_AFTER_KILL, Amount, AtMost(START_PART)),
                (million::MEANWHILE, P99, Within(COMPACTION_TIMES, self, million::USUAL)),
            ],
            Group::Kubernetes => vec![
                (kubernetes::REQUESTS, Rate, AtLeast(3.0)),
                (kubernetes::REQUESTS, P99, AtMost(0.3)),
                (kubernetes::MEMORY, Amount, AtMost(MEMORY_PART)),
            ],
            Group::SlowDisk => vec![
                (slow_disk::DELAYED[0], P99, unchanged(slow_disk::USUAL[0])),
                (slow_disk::DELAYED[1], P99, unchanged(slow_disk::USUAL[1])),
                (slow_disk::MOVED, Amount, Works),
            ],
            Group::BeyondMemory => vec![
                (beyond_memory::MEMORY, Amount, Works),
                (beyond_memory::LOADING, Amount, AtLeast(1.0)),
                (beyond_memory::PUT, Rate, AtLeast(1.0)),
                (beyond_memory::GET, Rate, AtLeast(1.0)),
                (beyond_memory::HOT_AFTER, P99, unchanged(beyond_memory::HOT_BEFORE)),
            ],
        }
    }
}
