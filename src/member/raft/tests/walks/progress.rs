//! The checks of progress. They run after the faults have ended, when all work is done between two ticks.

use super::walk::Walk;

/// The cluster must be steady after this many ticks. The longest backoff of a former leader takes 80 of them.
const RECOVERY_TICKS_MAX: usize = 180;
/// A cluster is steady once it has kept its leader and its log for this many election timeouts.
const STEADY_TIMEOUTS: usize = 2;
/// Without ticks, the members must run out of work within this many turns each.
const SETTLE_ROUNDS_MAX: usize = 1000;

impl Walk {
    /// The cluster recovers without the help of new requests, and then serves a write and a read on each member.
    pub(super) fn check_progress(&mut self) {
        let leader = self.wait_until_steady();
        self.node(leader).propose("last".into()).unwrap();
        let index = self.node(leader).last_index();
        self.settle();
        // A follower can learn of the commit with the next heartbeat.
        self.tick_all();
        for id in self.membership.members() {
            let member = &self.running[&id];
            member.check_configuration();
            assert_eq!(
                member.state.applied.index,
                index,
                "{id} lacks a write: {}",
                self.describe()
            );
            let context = self.begin_read(id);
            self.settle();
            assert!(self.history.is_confirmed(&context), "{id} cannot read: {}", self.describe());
        }
    }

    /// Returns the leader.
    fn wait_until_steady(&mut self) -> u64 {
        let mut steady_ticks = 0;
        for _ in 0..RECOVERY_TICKS_MAX {
            let before = self.agreed_leader();
            self.tick_all();
            match self.agreed_leader() {
                Some((leader, term)) if before == Some((leader, term)) => {
                    steady_ticks += 1;
                    if steady_ticks == STEADY_TIMEOUTS * self.settings.election_ticks {
                        return leader;
                    }
                }
                _ => steady_ticks = 0,
            }
        }
        panic!("the cluster does not recover: {}", self.describe());
    }

    /// The leader and its term, if all members follow it and have applied its whole log, with all that was committed.
    fn agreed_leader(&self) -> Option<(u64, u64)> {
        let role = self.running.get(self.membership.voters.first()?)?.node.role;
        let last_index = self.running.get(&role.leader)?.node.last_index();
        for id in self.membership.members() {
            let member = self.running.get(&id)?;
            let follows = member.node.role.leader == role.leader && member.node.term() == role.term;
            if !follows || member.state.applied.index != last_index {
                return None;
            }
        }
        (last_index >= self.history.commit_index()).then_some((role.leader, role.term))
    }

    /// Ticks the members one after the other, like clocks that started at different times.
    fn tick_all(&mut self) {
        for id in self.running_ids() {
            if let Some(member) = self.running.get_mut(&id) {
                member.node.tick();
                self.finish_work(id);
            }
        }
        self.settle();
    }

    /// Runs all members until nothing is left to do.
    fn settle(&mut self) {
        for _ in 0..SETTLE_ROUNDS_MAX {
            self.advance();
            let mut is_busy = !self.down.is_empty();
            for id in self.running_ids() {
                // An earlier turn of this round can stop a removed member.
                if self.running.contains_key(&id) {
                    is_busy |= self.finish_work(id);
                }
            }
            if !is_busy {
                return;
            }
        }
        panic!("the members never run out of work: {}", self.describe());
    }

    /// A turn with all inputs that wait. Returns whether there was anything to do.
    fn finish_work(&mut self, id: u64) -> bool {
        let mut is_busy = false;
        while self.receive(id) {
            is_busy = true;
        }
        is_busy |= self.sync(id, usize::MAX);
        is_busy |= self.apply(id, usize::MAX);
        self.report_results(id);
        is_busy |= self.carry_out_effects(id);
        if self.running[&id].state.is_removed(id) {
            self.stop_removed(id, id);
        }
        is_busy
    }

    fn describe(&self) -> String {
        let mut text = format!("{:?}", self.membership);
        for (id, member) in &self.running {
            text += &format!("\n{id}: {:?}, {}", member.node.role, member.node.describe());
        }
        text
    }
}
