//! Draws schedules: one fault, or two that overlap and are repaired together.
//!
//! A schedule names members by their roles before its first fault. So it causes the same situation
//! in each cluster, whichever member has won the election there.

use std::fmt::{self, Display};
use std::time::Duration;

use crate::faults::Fault;
use crate::rng::Rng;

/// The bandwidths of thin links.
const MBIT_PER_SEC: [u64; 4] = [2, 5, 10, 20];
/// The times between the two faults of a pair.
const GAPS_MS: [u64; 3] = [0, 300, 1_500];
/// How often a fault for any member affects the leader.
const LEADER_PERCENT: u64 = 40;
/// How often the second fault is a hung disk. Such a member responds but cannot help to commit, which
/// matters only if a second fault makes the quorum depend on it.
const HUNG_DISK_PERCENT: u64 = 30;
/// Maximum number of draws for a second fault that fits the first one.
const DRAWS_MAX: usize = 20;

/// What schedules are drawn from.
#[derive(Debug, Clone)]
pub struct Mix {
    /// The kinds of faults.
    pub faults: Vec<Fault>,
    /// How many schedules have two faults.
    pub pair_percent: u64,
}

/// The leader (0), or a follower (from 1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Role(pub usize);

impl Role {
    /// The leader.
    pub const LEADER: Role = Role(0);

    /// The role that is some steps further in the circle of all members.
    pub fn next(self, steps: usize, members: usize) -> Role {
        Role((self.0 + steps) % members)
    }
}

impl Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Role::LEADER => write!(f, "leader"),
            Role(follower) => write!(f, "follower {follower}"),
        }
    }
}

/// One fault with its parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Injection {
    /// Its kind.
    pub fault: Fault,
    /// The member that it affects. For `move-leader` it is the next leader.
    pub target: Role,
    /// The time since the previous fault of the schedule.
    pub gap: Duration,
    /// The bandwidth, if it makes links thin.
    pub mbit_per_sec: u64,
    /// Decides its other details.
    pub seed: u64,
}

impl Injection {
    fn draw(fault: Fault, members: usize, rng: &mut Rng) -> Injection {
        let follower = Role::LEADER.next(1 + rng.below(members - 1), members);
        let target = match fault {
            Fault::KillLeader | Fault::StopLeader | Fault::IsolateLeader => Role::LEADER,
            Fault::MoveLeader => follower,
            _ if rng.chance(LEADER_PERCENT) => Role::LEADER,
            _ => follower,
        };
        let mbit_per_sec = rng.pick(&MBIT_PER_SEC);
        Injection { fault, target, gap: Duration::ZERO, mbit_per_sec, seed: rng.next() }
    }

    /// Whether both can be active at once.
    fn fits(&self, other: &Injection) -> bool {
        let faults = [self.fault, other.fault];
        // The first leaves nothing to break, and the second needs a cluster that writes.
        if faults.contains(&Fault::KillAll) || faults.contains(&Fault::Snapshot) {
            return false;
        }
        // Together they could remove a majority.
        if faults.iter().all(|fault| fault.changes_membership()) {
            return false;
        }
        if self.target != other.target {
            return true;
        }
        // A process or a disk has only one state.
        let is_local = |fault: &Fault| fault.is_signal() || fault.needs_disk();
        self.fault != other.fault && !faults.iter().all(is_local)
    }
}

impl Display for Injection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.fault.name())?;
        match self.fault {
            Fault::KillAll | Fault::ThinNetwork => {}
            Fault::KillLeader | Fault::StopLeader | Fault::IsolateLeader => {}
            Fault::MoveLeader => write!(f, " to {}", self.target)?,
            _ => write!(f, " of {}", self.target)?,
        }
        if self.fault.is_thin() {
            write!(f, " at {} Mbit/s", self.mbit_per_sec)?;
        }
        Ok(())
    }
}

/// Faults that are repaired together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule {
    /// One or two faults, in the order in which they begin.
    pub injections: Vec<Injection>,
    /// Whether the repair of a cut link resets its connections.
    pub resets: bool,
}

impl Schedule {
    /// Draws a schedule that contains `fault`, which is one of the mix.
    pub fn draw(fault: Fault, mix: &Mix, members: usize, rng: &mut Rng) -> Schedule {
        let first = Injection::draw(fault, members, rng);
        let resets = rng.chance(50);
        let second = match rng.chance(mix.pair_percent) {
            true => draw_second(&first, mix, members, rng),
            false => None,
        };
        let Some(second) = second else { return Schedule { injections: vec![first], resets } };
        let mut injections = vec![first, second];
        if rng.chance(50) {
            injections.reverse();
        }
        injections[1].gap = Duration::from_millis(rng.pick(&GAPS_MS));
        Schedule { injections, resets }
    }

    /// The kinds of its faults.
    pub fn faults(&self) -> impl Iterator<Item = Fault> {
        self.injections.iter().map(|injection| injection.fault)
    }
}

fn draw_second(first: &Injection, mix: &Mix, members: usize, rng: &mut Rng) -> Option<Injection> {
    for _ in 0..DRAWS_MAX {
        let mut fault = rng.pick(&mix.faults);
        if mix.faults.contains(&Fault::HungDisk) && rng.chance(HUNG_DISK_PERCENT) {
            fault = Fault::HungDisk;
        }
        let second = Injection::draw(fault, members, rng);
        if first.fits(&second) {
            return Some(second);
        }
    }
    None
}

impl Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, injection) in self.injections.iter().enumerate() {
            if index > 0 {
                write!(f, ", and after {} ms ", injection.gap.as_millis())?;
            }
            write!(f, "{injection}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn schedules(faults: &[Fault], pair_percent: u64, members: usize) -> Vec<Schedule> {
        let mix = Mix { faults: faults.to_vec(), pair_percent };
        let mut rng = Rng::new(1);
        let firsts = faults.iter().cycle().take(2_000);
        firsts.map(|fault| Schedule::draw(*fault, &mix, members, &mut rng)).collect()
    }

    #[test]
    fn a_schedule_has_only_the_chosen_faults_and_existing_roles() {
        let faults = [Fault::Kill, Fault::MoveLeader, Fault::Split];
        for members in [1, 3, 5] {
            for injection in schedules(&faults, 50, members).iter().flat_map(|s| &s.injections) {
                assert!(faults.contains(&injection.fault), "{injection}");
                assert!(injection.target.0 < members, "{injection}");
            }
        }
    }

    #[test]
    fn pairs_are_drawn_as_often_as_asked_if_the_faults_fit() {
        let pairs = |faults: &[Fault], percent| {
            schedules(faults, percent, 3).iter().filter(|s| s.injections.len() == 2).count()
        };
        assert_eq!(pairs(&Fault::ALL, 0), 0);
        assert_eq!(pairs(&[Fault::Kill, Fault::Mute], 100), 2_000);
        assert_eq!(pairs(&[Fault::KillAll, Fault::Snapshot, Fault::KillLeader], 100), 0);
        assert_eq!(pairs(&[Fault::Replace, Fault::ParallelChanges], 100), 0);
    }

    #[test]
    fn a_member_with_a_hung_disk_is_not_killed() {
        for schedule in schedules(&[Fault::HungDisk, Fault::Kill], 100, 3) {
            assert_ne!(schedule.injections[0].target, schedule.injections[1].target, "{schedule}");
        }
    }
}
