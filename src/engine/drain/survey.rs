//! Concludes from the answers of the other voters whether any of them may serve clients.

use std::collections::BTreeMap;

use crate::peer::Ability;
use crate::state::reconfig::quorum;

/// The last answer of each member.
#[derive(Debug, Default)]
pub(super) struct Survey {
    answers: BTreeMap<u64, Ability>,
}

impl Survey {
    pub(super) fn record(&mut self, member: u64, ability: Ability) {
        self.answers.insert(member, ability);
    }

    /// False only if it is known that no other voter can serve. `this` member follows `leader`, or none if that is 0.
    pub(super) fn others_may_serve(&self, voters: &[u64], this: u64, leader: u64) -> bool {
        let mut silent = Vec::new();
        let mut leaders = vec![leader];
        for voter in voters.iter().filter(|voter| **voter != this) {
            match self.answers.get(voter) {
                Some(Ability::Able) => return true,
                Some(Ability::Unable { leader }) => leaders.push(*leader),
                Some(Ability::Unknown) | None => silent.push(*voter),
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
    use crate::peer::Ability::{Able, Unknown};

    #[test]
    fn silent_voters_may_serve_if_they_can_have_a_leader() {
        let follows = |leader| Ability::Unable { leader };
        // The leader of member 1, the answers of the members from 2 on, and the result.
        let cases: [(u64, &[Ability], bool); 13] = [
            (0, &[], false),
            (0, &[Unknown], false),
            (2, &[Unknown], true),
            (0, &[Unknown, Unknown], true),
            (0, &[Able, Unknown], true),
            (1, &[follows(1), Able], true),
            (0, &[follows(0), follows(0)], false),
            (0, &[follows(0), Unknown], false),
            (0, &[follows(3), Unknown], true),
            (3, &[follows(0), Unknown], true),
            (2, &[follows(2), Unknown], false),
            (0, &[follows(0), follows(0), Unknown, Unknown], false),
            (0, &[follows(0), Unknown, Unknown, Unknown], true),
        ];
        for (leader, answers, expected) in cases {
            let mut survey = Survey::default();
            let mut voters = vec![1];
            for (voter, answer) in (2..).zip(answers) {
                survey.record(voter, *answer);
                voters.push(voter);
            }
            assert_eq!(
                survey.others_may_serve(&voters, 1, leader),
                expected,
                "{leader} {answers:?}"
            );
        }
    }

    #[test]
    fn a_voter_that_has_not_answered_is_silent_and_a_former_one_does_not_count() {
        let mut survey = Survey::default();
        assert!(survey.others_may_serve(&[1, 2, 3], 1, 0));
        survey.record(2, Ability::Unable { leader: 0 });
        survey.record(4, Able);
        assert!(!survey.others_may_serve(&[1, 2, 3], 1, 0));
    }
}
