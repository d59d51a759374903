//! The properties of a cluster and its network. They are drawn from the seed and never change.

use std::time::Duration;

use super::super::member::Timing;
use super::super::random::Random;
use super::{MS, SECOND, lasting};

/// An election timeout that is several times as long as the usual ones.
const LONG_ELECTION_TICKS: usize = 60;
/// In each fourth seed, a node keeps only a few entries in memory. It then sends older ones from its disk, and drops
/// appends while it is busy.
const SMALL_MEMORY_BYTES: usize = 1000;

/// What the clients and the faults of a simulation are chosen for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::simulation) enum Focus {
    /// All operations and faults, at random.
    Everything,
    /// Leases that end too early: see [`super::leases`].
    Leases,
    /// A majority that does not commit although it is connected: see [`super::lasting`].
    Progress,
}

/// The properties of a seed. Chances are per mille.
#[derive(Debug)]
pub(super) struct Nature {
    pub(super) focus: Focus,
    pub(super) lasting_fault: Option<lasting::Fault>,
    pub(super) members: usize,
    pub(super) timing: Timing,
    /// The election timeout of the first member in ticks, if it differs from that of the others.
    pub(super) long_election_ticks: Option<usize>,
    pub(super) chaos_us: u64,
    pub(super) loss: u64,
    pub(super) duplicates: u64,
    pub(super) min_delay_us: u64,
    pub(super) delay_us: u64,
    /// The chance that an operation is a linearizable read.
    pub(super) reads: u64,
    /// The chance that a message is delayed for very long.
    pub(super) strays: u64,
    pub(super) fsync_us: u64,
    pub(super) apply_us: u64,
    pub(super) fault_us: u64,
    pub(super) op_us: u64,
    pub(super) keys: u64,
    /// Whether the simulation ends only when all leases have expired.
    pub(super) outlives_leases: bool,
    /// Average interval of membership changes, if there are any.
    pub(super) change_us: Option<u64>,
    /// Whether to check first that a change is safe: `--strict-reconfig-check`.
    pub(super) strict: bool,
    /// Whether raft receives messages from removed members, as if no member refused them.
    pub(super) hears_removed: bool,
}

impl Nature {
    pub(super) fn draw(seed: u64, focus: Focus, random: &mut Random) -> Nature {
        let nature = Nature::draw_any(random);
        match focus {
            Focus::Everything if seed % 4 == 3 => Nature {
                timing: Timing { memory_bytes_max: Some(SMALL_MEMORY_BYTES), ..nature.timing },
                ..nature
            },
            Focus::Everything => nature,
            Focus::Leases => Nature {
                focus,
                // A majority must remain without the leader.
                members: nature.members.max(3),
                chaos_us: random.between(8, 14) * SECOND,
                long_election_ticks: random.chance(300).then_some(LONG_ELECTION_TICKS),
                // Each further election would extend the leases, and hide one that is too short.
                fault_us: 10 * SECOND,
                op_us: 500 * MS,
                outlives_leases: true,
                change_us: None,
                ..nature
            },
            Focus::Progress => Nature {
                focus,
                lasting_fault: Some(lasting::Fault::of_seed(seed)),
                members: nature.members.max(lasting::Fault::of_seed(seed).members_min()),
                timing: Timing {
                    // Without pre-vote, a member that hears no leader disrupts each one, as in etcd.
                    pre_vote: true,
                    // Snapshots take a way of their own, which the faults do not affect.
                    snapshot_entries: 1 << 40,
                    entries_kept: 1 << 40,
                    ..nature.timing
                },
                chaos_us: lasting::FAULT_UNTIL * nature.election_us(),
                // Nothing but the fault may lose a write.
                loss: 0,
                strays: 0,
                op_us: nature.election_us() / 8,
                outlives_leases: false,
                change_us: None,
                ..nature
            },
        }
    }

    /// The settings of the member on this machine.
    pub(super) fn timing_of(&self, member: usize) -> Timing {
        match self.long_election_ticks {
            Some(election_ticks) if member == 0 => Timing { election_ticks, ..self.timing.clone() },
            _ => self.timing.clone(),
        }
    }

    /// The usual election timeout.
    pub(super) fn election_us(&self) -> u64 {
        self.timing.tick.as_micros() as u64 * self.timing.election_ticks as u64
    }

    fn draw_any(random: &mut Random) -> Nature {
        // Some clusters never truncate their log, others do so all the time.
        let (snapshot_entries, entries_kept) = if random.chance(400) {
            (1 << 40, 1 << 40)
        } else {
            (random.between(3, 40), random.below(30))
        };
        // Members on different continents.
        let is_far = random.chance(100);
        let tick_ms = if is_far { 100 } else { random.between(20, 100) };
        // With two members, one may be removed, and the other has to continue alone.
        let members = match random.below(1000) {
            0..100 => 2,
            100..700 => 3,
            _ => 5,
        };
        Nature {
            focus: Focus::Everything,
            lasting_fault: None,
            members,
            timing: Timing {
                tick: Duration::from_millis(tick_ms),
                election_ticks: if is_far { 20 } else { random.between(5, 11) as usize },
                pre_vote: random.chance(800),
                snapshot_entries,
                entries_kept,
                // Not drawn at random, because another draw would change every seed from here on.
                resume_ticks: snapshot_entries,
                memory_bytes_max: None,
            },
            long_election_ticks: None,
            chaos_us: random.between(3, 9) * SECOND,
            loss: if random.chance(500) { random.below(100) } else { 0 },
            duplicates: if random.chance(500) { random.below(100) } else { 0 },
            min_delay_us: if is_far { random.between(50, 120) * MS } else { 100 },
            delay_us: random.between(1, 10) * MS,
            strays: if random.chance(500) { random.below(100) } else { 0 },
            fsync_us: random.between(1, 20) * MS,
            apply_us: random.between(1, 10) * MS,
            fault_us: random.between(100, 1500) * MS,
            op_us: random.between(5, 60) * MS,
            keys: random.between(1, 8),
            reads: if random.chance(300) { 700 } else { 200 },
            outlives_leases: random.chance(150),
            change_us: (random.chance(300) || members == 2).then(|| random.between(50, 600) * MS),
            strict: random.chance(300),
            hears_removed: random.chance(300),
        }
    }
}
