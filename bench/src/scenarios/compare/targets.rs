//! The groups of `compare`, and what kvorum must reach in each.

use crate::report::figures::Aspect::{self, Amount, Cpu, P50, P99, Rate};
use crate::scenarios::compare::{
    beyond_memory, kubernetes, lists, million, one_client, physical, single, slow_disk,
};
use crate::scenarios::throughput;

/// A p99 counts as unchanged up to this multiple of its normal value, because equal runs differ
/// too.
const UNCHANGED_TIMES: f64 = 1.25;
/// The largest ratios of kvorum's memory and start time to etcd's.
const MEMORY_PART: f64 = 0.5;
const START_PART: f64 = 0.3;

/// Measurements that share a server.
#[derive(Clone, Copy, PartialEq)]
pub enum Group {
    Physical,
    OneClient,
    Put,
    Small,
    Lists,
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
    pub const ALL: [Group; 11] = [
        Group::Physical,
        Group::OneClient,
        Group::Put,
        Group::Small,
        Group::Lists,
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
            Group::OneClient => "one-client",
            Group::Put => "put",
            Group::Small => "small",
            Group::Lists => "lists",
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
            Group::OneClient => {
                let without_fsync = [one_client::NO_FSYNC, one_client::IN_MEMORY];
                let like_get = |[get, put, update]: one_client::Names| {
                    [put, update].map(|write| (write, P50, Within(1.4, self, get)))
                };
                let durable = (one_client::DURABLE[1], P50, Within(1.5, self, one_client::FLOOR));
                without_fsync.into_iter().flat_map(like_get).chain([durable]).collect()
            }
            Group::Put => single::PUT_100.map(|(name, _)| (name, Cpu, AtMost(0.33))).into(),
            Group::Small => vec![
                (single::GET_100, Cpu, Within(1.25, Group::Physical, physical::EMPTY_100)),
                (single::MIX, Rate, AtLeast(3.0)),
                (single::WATCHED, Rate, AtLeast(2.0)),
            ],
            Group::Lists => {
                let of = |size: &lists::Size| {
                    [
                        (size.list, Rate, AtLeast(3.3)),
                        (size.first, Rate, AtLeast(1.5)),
                        (size.memory, Amount, AtMost(1.0)),
                    ]
                };
                let compressed =
                    [lists::COMPRESSED, lists::REWRITTEN].map(|name| (name, Rate, AtLeast(1.5)));
                lists::SIZES.iter().flat_map(of).chain(compressed).collect()
            }
            Group::Watch => vec![(single::EVENTS, P99, AtMost(0.7))],
            Group::Cluster => vec![
                (throughput::PUT_1, Rate, AtLeast(1.3)),
                (throughput::PUT_1_LEADER, Rate, AtLeast(1.3)),
                (throughput::MEMORY_FIXED, Amount, AtMost(1.0)),
            ],
            Group::Million => vec![
                (million::LOADING, Amount, AtLeast(1.0)),
                (million::GETS, Rate, AtLeast(1.0)),
                (million::MEMORY_LOADED, Amount, AtMost(MEMORY_PART)),
                (million::MEMORY_STARTED, Amount, AtMost(MEMORY_PART)),
                (million::START, Amount, AtMost(START_PART)),
                (million::START_AFTER_KILL, Amount, AtMost(START_PART)),
            ],
            Group::Kubernetes => vec![
                (kubernetes::REQUESTS, Rate, AtLeast(1.0)),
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
