//! The groups of `compare`, and the limits that kvorum must keep in each.
//!
//! A limit is not a goal. It is about a quarter worse than the worst result on the machines that were
//! tried, so that noise does not miss it. Make it stricter when kvorum becomes faster.

use crate::report::figures::Aspect::{self, Amount, Cpu, P50, P99, Rate};
use crate::scenarios::compare::{
    beyond_memory, kubernetes, lists, million, one_client, single, slow_disk,
};
use crate::scenarios::throughput;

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
    /// A limit in the figure's unit, where there is no etcd to compare with.
    Below(f64),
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
        use Goal::{AtLeast, AtMost, Below, Works};
        // The least rate, and the most processor time per operation.
        let runs = |limits: &[(&'static str, f64, f64)]| -> Vec<Target> {
            let both = |&(name, rate, cpu)| [(name, Rate, AtLeast(rate)), (name, Cpu, AtMost(cpu))];
            limits.iter().flat_map(both).collect()
        };
        match self {
            Group::Physical => Vec::new(),
            Group::OneClient => {
                let ([get, put, update], no_fsync) = (one_client::DURABLE, one_client::NO_FSYNC);
                runs(&[
                    (get, 1.8, 0.45),
                    (put, 0.9, 0.85),
                    (update, 1.2, 0.65),
                    (no_fsync[1], 1.3, 0.7),
                    (no_fsync[2], 1.5, 0.55),
                ])
            }
            Group::Put => runs(&single::PUT_100.map(|(name, _)| (name, 1.1, 0.65))),
            Group::Small => runs(&[
                (single::GET_100, 1.3, 0.55),
                (single::MIX, 2.0, 0.45),
                (single::RENEWALS, 0.85, 1.25),
                (single::WATCHED, 2.0, 0.45),
            ]),
            Group::Lists => {
                let of = |size: &lists::Size| {
                    [
                        (size.list, Rate, AtLeast(2.5)),
                        (size.first, Rate, AtLeast(1.2)),
                        (size.memory, Amount, AtMost(1.0)),
                    ]
                };
                let compressed = [
                    (lists::COMPRESSED, Rate, AtLeast(0.85)),
                    (lists::REWRITTEN, Rate, AtLeast(1.3)),
                ];
                lists::SIZES.iter().flat_map(of).chain(compressed).collect()
            }
            Group::Watch => vec![
                (single::EVENTS, P99, AtMost(0.8)),
                (single::EVENTS, Cpu, AtMost(0.5)),
                (single::EVENTS_UNKNOWN, P50, AtMost(1.0)),
                (single::WATCHED_UNKNOWN, Rate, AtLeast(1.35)),
            ],
            Group::Cluster => {
                let mut targets = runs(&[
                    (throughput::PUT_1, 0.9, 0.85),
                    (throughput::PUT_1_LEADER, 0.8, 1.0),
                    (throughput::PUT_100, 1.5, 0.55),
                ]);
                targets.push((throughput::MEMORY_FIXED, Amount, AtMost(1.25)));
                targets
            }
            Group::Million => vec![
                (million::LOADING, Amount, AtLeast(0.95)),
                (million::GETS, Rate, AtLeast(1.1)),
                (million::MEMORY_LOADED, Amount, AtMost(0.65)),
                (million::MEMORY_STARTED, Amount, AtMost(0.3)),
                (million::START, Amount, AtMost(0.5)),
                (million::START_AFTER_KILL, Amount, AtMost(0.5)),
            ],
            Group::Kubernetes => vec![
                (kubernetes::REQUESTS, Rate, AtLeast(1.4)),
                (kubernetes::MEMORY, Amount, AtMost(0.3)),
            ],
            // A put that waits for the slow disk takes 250 ms. One that waits for a heartbeat takes up to 100 ms.
            Group::SlowDisk => vec![
                (slow_disk::DELAYED[0], P99, Below(100.0)),
                (slow_disk::DELAYED[1], P99, Below(100.0)),
                (slow_disk::FOLLOWER, P99, Below(50.0)),
                (slow_disk::MOVED, Amount, Works),
            ],
            Group::BeyondMemory => vec![
                (beyond_memory::MEMORY, Amount, Works),
                (beyond_memory::LOADING, Amount, AtLeast(1.0)),
                (beyond_memory::PUT, Rate, AtLeast(1.0)),
                (beyond_memory::GET, Rate, AtLeast(1.5)),
                (beyond_memory::HOT_AFTER, Rate, AtLeast(1.5)),
            ],
        }
    }
}
