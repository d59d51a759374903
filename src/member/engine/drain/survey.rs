//! Concludes from the answers of the other voters whether any of them may have what this member lacks.

use std::collections::BTreeMap;

use super::Need;
use crate::peer::Ability;
use crate::state::reconfig::quorum;

#[derive(Debug)]
pub(super) struct Survey {
    need: Need,
    /// The result of the last question to each member.
    answers: BTreeMap<u64, Ability>,
}

impl Survey {
    pub(super) fn of(need: Need) -> Survey {
        Survey { need, answers: BTreeMap::new() }
    }

    pub(super) fn record(&mut self, member: u64, answer: Ability) {
        self.answers.insert(member, answer);
    }

    /// Whether another voter may serve. `this` member follows `leader`, or none if that is 0.
    pub(super) fn others_may_serve(&self, voters: &[u64], this: u64, leader: u64) -> bool {
        let mut silent = Vec::new();
        let mut leaders = vec![leader];
        for voter in voters.iter().filter(|voter| **voter != this) {
            match self.answers.get(voter) {
                Some(Ability::Told(told)) => {
                    let has_space = told.has_space || self.need != Need::DiskSpace;
                    if told.has_working_leader && has_space {
                        return true;
                    }
                    leaders.push(told.leader);
                }
                Some(Ability::NotRunning) => {}
                Some(Ability::Silent) => silent.push(*voter),
                // Without a leader, a partition is likely. With one, all members may be slow or full alike.
                None => {
                    if leader == 0 {
                        silent.push(*voter);
                    }
                }
            }
        }
        // A silent voter can serve only if the silent ones have a quorum, or if a voter that has answered follows one
        // of them. Otherwise one lost machine would make the others drain in each election.
        silent.len() >= quorum(voters.len()) || silent.iter().any(|voter| leaders.contains(voter))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::kvorumpb::CanServeResponse;
    use crate::peer::Ability::{NotRunning, Silent, Told};

    const ABLE: Ability =
        Told(CanServeResponse { has_working_leader: true, has_space: true, leader: 2 });
    const FULL: Ability =
        Told(CanServeResponse { has_working_leader: true, has_space: false, leader: 2 });

    fn unable(leader: u64) -> Ability {
        Told(CanServeResponse { has_working_leader: false, has_space: true, leader })
    }

    /// The conclusion of member 1, with this leader and the answers of the members from 2 on.
    fn others_may_serve(need: Need, leader: u64, answers: &[Ability]) -> bool {
        let mut survey = Survey::of(need);
        let mut voters = vec![1];
        for (voter, answer) in (2..).zip(answers) {
            survey.record(voter, *answer);
            voters.push(voter);
        }
        survey.others_may_serve(&voters, 1, leader)
    }

    #[test]
    fn silent_voters_may_serve_if_they_can_have_a_leader() {
        let cases: [(u64, &[Ability], bool); 14] = [
            (0, &[], false),
            (0, &[Silent], false),
            (2, &[Silent], true),
            (0, &[Silent, Silent], true),
            (0, &[ABLE, Silent], true),
            (2, &[unable(2), ABLE], true),
            (0, &[NotRunning, NotRunning], false),
            (0, &[NotRunning, Silent], false),
            (0, &[unable(0), Silent], false),
            (0, &[unable(3), Silent], true),
            (3, &[unable(0), Silent], true),
            (2, &[unable(2), Silent], false),
            (0, &[unable(0), unable(0), Silent, Silent], false),
            (0, &[unable(0), Silent, Silent, Silent], true),
        ];
        for (leader, answers, expected) in cases {
            let found = others_may_serve(Need::WorkingLeader, leader, answers);
            assert_eq!(found, expected, "{leader} {answers:?}");
        }
    }

    #[test]
    fn a_full_disk_of_another_voter_matters_only_to_a_member_that_lacks_space() {
        assert!(others_may_serve(Need::WorkingLeader, 0, &[FULL, FULL]));
        assert!(others_may_serve(Need::DiskSpace, 2, &[FULL, ABLE]));
        assert!(!others_may_serve(Need::DiskSpace, 2, &[FULL, FULL]));
        assert!(!others_may_serve(Need::DiskSpace, 2, &[FULL, Silent]));
    }

    #[test]
    fn only_a_member_without_a_leader_counts_a_missing_first_answer_as_silence() {
        let mut survey = Survey::of(Need::WorkingLeader);
        // A former voter does not count.
        survey.record(4, ABLE);
        assert!(survey.others_may_serve(&[1, 2, 3], 1, 0));
        assert!(!survey.others_may_serve(&[1, 2, 3], 1, 2));
    }
}
