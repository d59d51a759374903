//! Decides when a node campaigns.

use std::collections::BTreeSet;

use raft::StateRole;

use super::{Node, RaftError};
use crate::invariant::invariant;
use crate::random::Rng;

/// A member that lost the connection to its leader waits this fraction of an election timeout before it
/// campaigns, and [`TURN_TICKS`] more for each voter before it.
const SHORT_TIMEOUT_PART: usize = 5;
/// Members tick at different times. With one tick less, two could still campaign at the same moment.
const TURN_TICKS: usize = 2;

/// How long a node waits for a leader before it campaigns. raft-rs draws a random number each time;
/// here a seed determines the numbers.
#[derive(Debug)]
pub(super) struct ElectionTimeout {
    seed: u64,
    /// Number of campaigns so far.
    pub(super) round: u64,
    election_ticks: usize,
}

impl ElectionTimeout {
    pub(super) fn new(seed: u64, election_ticks: usize) -> ElectionTimeout {
        ElectionTimeout { seed: mix(seed), round: 0, election_ticks }
    }

    /// Number of ticks to wait in this term.
    fn ticks(&self, term: u64) -> usize {
        spread(self.election_ticks, self.random(term))
    }

    /// Number of ticks to wait after the connection to the leader broke, if `before` other voters campaign first.
    /// Random numbers from such a small range would often be equal, and split the vote.
    fn short_ticks(&self, before: usize) -> usize {
        (self.election_ticks / SHORT_TIMEOUT_PART).max(1) + TURN_TICKS * before
    }

    /// A pseudo-random number that depends only on the seed, the term and the number of campaigns so far.
    fn random(&self, term: u64) -> u64 {
        mix(self.seed ^ mix(term ^ mix(self.round)))
    }
}

/// A number from `from` up to, but not including, twice `from`.
fn spread(from: usize, random: u64) -> usize {
    from + usize::try_from(random % from.max(1) as u64).unwrap_or(0)
}

/// Hashes a number: returns the first output of a random generator that has it as the seed.
pub(super) fn mix(number: u64) -> u64 {
    Rng::new(number).next()
}

impl Node {
    /// The election timeout in ticks.
    pub(super) fn election_ticks(&self) -> u64 {
        self.election_timeout.election_ticks as u64
    }

    /// [`Node::tick`], but it neither begins an election nor makes the leader step down. Only a leader's clock
    /// advances. Test clusters use this to keep their leader on a busy machine.
    pub(crate) fn tick_and_keep_leader(&mut self) {
        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Leader {
            // The quorum check passes if all members count as active.
            let ids: Vec<u64> = raft.prs().iter().map(|(id, _)| *id).collect();
            for id in ids {
                if let Some(progress) = raft.mut_prs().get_mut(id) {
                    progress.recent_active = true;
                }
            }
            // Unlike `tick`, this omits `tick_stall`, which could make the leader step down.
            self.ticks += 1;
            self.tick_raft();
        }
    }

    /// Reports a new connection to a member. When this member first reaches a quorum after its start and knows no
    /// leader, the voter with the lowest ID campaigns at once. The others campaign soon, in case that voter is down.
    /// If there is a leader, its followers reject the pre-vote, as in [`Node::peer_disconnected`].
    ///
    /// # Errors
    /// Those of [`Node::campaign`].
    pub(crate) fn peer_connected(&mut self, id: u64) -> Result<(), RaftError> {
        // `connected` collects the members reached since the start, and is `None` once they have been a quorum.
        let Some(connected) = &mut self.connected else { return Ok(()) };
        let raft = &self.raw.raft;
        connected.extend([raft.id, id]);
        let voters: BTreeSet<u64> = raft.prs().conf().voters().ids().iter().collect();
        if voters.intersection(connected).count() <= voters.len() / 2 {
            return Ok(());
        }
        self.connected = None;
        // Only a voter (`promotable`) that is a follower without a leader campaigns early.
        if raft.state != StateRole::Follower || raft.leader_id != 0 || !raft.promotable() {
            return Ok(());
        }
        if voters.first() == Some(&raft.id) {
            self.campaign()?;
        }
        // The other voters wait for their turn. So does the first one if it could not campaign, for example because it
        // has yet to apply a configuration change.
        if self.raw.raft.state == StateRole::Follower {
            // 0 means that there is no former leader to skip when the voters take turns.
            self.campaign_soon(0);
        }
        Ok(())
    }

    /// Reports that the connection to a member broke. If that member is the leader, this member
    /// campaigns soon instead of waiting for the whole election timeout. Members that still hear
    /// from the leader refuse their vote, and with `pre_vote` the campaign then has no effect.
    pub(crate) fn peer_disconnected(&mut self, id: u64) {
        self.report_unreachable(id);
        let raft = &mut self.raw.raft;
        if raft.state == StateRole::Follower && raft.leader_id == id && raft.promotable() {
            let (term, vote) = (raft.term, raft.vote);
            // Forgetting the leader (0) also lets this member grant votes before its election timeout has passed.
            raft.become_follower(term, 0);
            invariant!(raft.vote == vote, "the vote does not change within term {term}");
            self.campaign_soon(id);
        }
    }

    /// Advances the election timer so that it expires soon. The voters take turns by ID. `lost` is the former leader,
    /// which gets no turn, or 0.
    fn campaign_soon(&mut self, lost: u64) {
        self.reset_election_timeout();
        let raft = &mut self.raw.raft;
        let voters = raft.prs().conf().voters().ids();
        let earlier_voters = voters.iter().filter(|id| *id < raft.id && *id != lost).count();
        let ticks = self.election_timeout.short_ticks(earlier_voters);
        // The timer counts up to the timeout, so this leaves `ticks` until it expires.
        raft.election_elapsed = raft.randomized_election_timeout().saturating_sub(ticks);
    }

    /// Replaces the random timeout of raft-rs with the one derived from the seed.
    pub(super) fn reset_election_timeout(&mut self) {
        let ticks = self.election_timeout.ticks(self.raw.raft.term);
        self.raw.raft.set_randomized_election_timeout(ticks);
    }

    /// Campaigns at once instead of waiting for the election timeout, unless the log is not on disk
    /// yet. The only voter of a cluster calls this at startup.
    ///
    /// # Errors
    /// Raft refuses, for example because this node is not part of the configuration.
    pub fn campaign(&mut self) -> Result<(), RaftError> {
        if self.may_campaign() {
            self.raw.campaign()?;
            self.reset_election_timeout();
        }
        Ok(())
    }

    /// Whether this node's term, vote and log are on disk, including entries not yet returned as
    /// effects. Every campaign requires this: the only voter becomes leader at once, and raft-rs
    /// panics if the log of a new leader is not on disk.
    pub(super) fn may_campaign(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        self.writes.last_pending_write == 0 && log.persisted == log.last_index()
    }

    /// Makes this leader a follower if it is no longer a voter.
    ///
    /// raft-rs does not make a removed leader step down. It then panics when it looks up its own
    /// progress. And if one voter is left, the removed leader answers reads at once as if it were
    /// that voter, although another leader may have committed entries since.
    pub(super) fn step_down_if_removed(&mut self) {
        let raft = &self.raw.raft;
        let votes = raft.prs().conf().voters().contains(raft.id);
        if raft.state == StateRole::Leader && !votes {
            self.step_down();
        }
    }

    /// Makes this leader a follower without a leader, in the same term.
    pub(super) fn step_down(&mut self) {
        let raft = &mut self.raw.raft;
        raft.become_follower(raft.term, 0);
        self.reset_election_timeout();
    }
}
