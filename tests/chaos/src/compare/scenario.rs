//! What a seed of a comparison stands for: a cluster, a schedule and the clients.

use std::fmt::{self, Display};

use crate::faults::Fault;
use crate::rng::Rng;
use crate::schedule::{Mix, Role, Schedule};

/// The sizes of large values.
const LARGE_BYTES: [usize; 2] = [300_000, 1_000_000];

/// All that is the same for both programs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Scenario {
    pub(super) seed: u64,
    pub(super) members: usize,
    pub(super) schedule: Schedule,
    /// The member that the clients use first.
    pub(super) first_endpoint: Role,
    /// The size of the large values, which are written only if a link is thin or a disk is full.
    pub(super) large_bytes: Option<usize>,
}

impl Scenario {
    /// Consecutive seeds go through the faults of the mix, which has at least one.
    pub(super) fn draw(seed: u64, mix: &Mix, members: Option<usize>) -> Scenario {
        let mut rng = Rng::new(seed).fork(1);
        let members = members.unwrap_or(rng.pick(&[3, 5]));
        let fault = mix.faults[(seed % mix.faults.len() as u64) as usize];
        let schedule = Schedule::draw(fault, mix, members, &mut rng);
        let first_endpoint = Role(rng.below(members));
        let mut large_bytes = None;
        // Small writes fit into the space that the servers have allocated ahead.
        if schedule.faults().any(|fault| fault.is_thin() || fault == Fault::FullDisk) {
            large_bytes = Some(rng.pick(&LARGE_BYTES));
        }
        Scenario { seed, members, schedule, first_endpoint, large_bytes }
    }

    /// The clients write little, so only a low count makes an isolated member need a snapshot.
    pub(super) fn snapshot_count(&self) -> u64 {
        if self.schedule.faults().any(|fault| fault == Fault::Snapshot) { 20 } else { 10_000 }
    }
}

impl Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Scenario { seed, members, schedule, first_endpoint, .. } = self;
        write!(f, "seed {seed}: {members} members, {schedule}; clients begin at {first_endpoint}")?;
        if let Some(bytes) = self.large_bytes {
            write!(f, "; values of {} kB", bytes / 1_000)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scenarios() -> Vec<Scenario> {
        let mix = Mix { faults: Fault::ALL.to_vec(), pair_percent: 40 };
        (0..200).map(|seed| Scenario::draw(seed, &mix, None)).collect()
    }

    #[test]
    fn a_seed_always_gives_the_same_scenario() {
        assert_eq!(scenarios(), scenarios());
    }

    #[test]
    fn two_hundred_seeds_have_each_fault_with_three_and_with_five_members() {
        let scenarios = scenarios();
        for fault in Fault::ALL {
            for members in [3, 5] {
                let mut of_size = scenarios.iter().filter(|scenario| scenario.members == members);
                let is_there =
                    of_size.any(|scenario| scenario.schedule.faults().any(|f| f == fault));
                assert!(is_there, "{fault:?} with {members} members");
            }
        }
    }
}
