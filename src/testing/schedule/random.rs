//! Chooses the members and delays of the faults in a `random` step.

use std::time::Duration;

use kvorum_member::random::Rng;

use crate::actions::{Action, Target};

/// Creates an action with random members.
pub(super) type Fault = fn(&mut Random) -> Action;

/// What `random` accepts without a member.
pub(super) const FAULTS: &[(&str, Fault)] = &[
    ("kill", |random| Action::Kill(random.member())),
    ("stop", |random| Action::Stop(random.member())),
    ("pause", |random| Action::Pause(random.member())),
    ("isolate", |random| Action::Isolate(random.member())),
    ("partition", Random::partition),
    ("cut", |random| {
        let (from, to) = random.two_members();
        Action::Cut { from, to }
    }),
    ("delay-network", |random| Action::DelayNetwork(random.member(), random.delay())),
    ("delay-disk", |random| Action::DelayDisk(random.member(), random.delay())),
    ("fail-disk", |random| Action::FailDisk(random.member())),
    ("fill-disk", |random| Action::FillDisk(random.member())),
    ("move-leader", |random| Action::MoveLeader(random.member())),
];

/// Random choices that depend on the seed only.
pub(super) struct Random {
    pub(super) numbers: Rng,
    pub(super) members: usize,
}

impl Random {
    fn member(&mut self) -> Target {
        Target::Member(self.numbers.below(self.members))
    }

    /// Two members. They differ if the cluster has two.
    fn two_members(&mut self) -> (Target, Target) {
        let from = self.numbers.below(self.members);
        let distance = 1 + self.numbers.below(self.members - 1);
        (Target::Member(from), Target::Member((from + distance) % self.members))
    }

    /// Cuts off a minority: one member of three, up to two of five.
    pub(super) fn partition(&mut self) -> Action {
        let (first, size) =
            (self.numbers.below(self.members), 1 + self.numbers.below((self.members - 1) / 2));
        let is_cut_off = |index: &usize| (index + self.members - first) % self.members < size;
        let (minority, majority): (Vec<usize>, Vec<usize>) =
            (0..self.members).partition(is_cut_off);
        let groups = [majority, minority].into_iter().filter(|group| !group.is_empty());
        let group = |group: Vec<usize>| group.into_iter().map(Target::Member).collect();
        Action::Partition(groups.map(group).collect())
    }

    fn delay(&mut self) -> Duration {
        Duration::from_millis(10 * (1 + self.numbers.below(20) as u64))
    }
}
