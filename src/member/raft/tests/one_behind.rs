//! A cluster in which one follower needs a snapshot.

use super::*;

/// Three members. One needs entries that the leader has already dropped.
pub(super) struct OneBehind {
    pub(super) three: Cluster,
    pub(super) leader: u64,
    pub(super) behind: u64,
    /// The last entry of the snapshot offered to that member.
    pub(super) snapshot_id: LogId,
}

impl OneBehind {
    pub(super) fn new() -> OneBehind {
        let mut three = Cluster::new();
        let leader = three.elect();
        let behind = 1 + leader % 3;
        let mut all = OneBehind { three, leader, behind, snapshot_id: LogId::default() };
        all.three.isolated = vec![behind];
        all.write(20);
        all.three.isolated.clear();
        let leader = all.leader();
        let (index, term) = (leader.committed(), leader.term());
        all.snapshot_id = LogId { index, term };
        all
    }

    pub(super) fn leader(&mut self) -> &mut Node {
        self.three.node(self.leader)
    }

    /// Twenty of these entries exceed the size of a message and of the cached log.
    pub(super) fn write(&mut self, times: usize) {
        for _ in 0..times {
            self.leader().propose(vec![0; 100 * 1024].into()).unwrap();
            self.three.settle();
        }
    }

    /// Makes another member the leader. The member that is behind learns this, but gets no
    /// snapshot.
    pub(super) fn change_leader(&mut self) {
        let next = 6 - self.leader - self.behind;
        self.leader().transfer_leadership_to(next);
        self.three.settle();
        self.leader = next;
        assert!(self.leader().role.is_leader);
        self.write(1);
        let leader = self.leader();
        let (index, term) = (leader.committed(), leader.term());
        self.snapshot_id = LogId { index, term };
    }

    /// Raft requests a snapshot, gets an offer as of `snapshot_id`, and sends it.
    pub(super) fn send_snapshot(&mut self) {
        self.ask_for_snapshot();
        self.offer_snapshot();
    }

    pub(super) fn ask_for_snapshot(&mut self) {
        self.three.wanted.clear();
        for _ in 0..3 {
            self.three.tick();
        }
        assert!(self.three.wanted.contains(&self.behind));
    }

    pub(super) fn offer_snapshot(&mut self) {
        self.three.wanted.clear();
        let configuration = Configuration { voters: vec![1, 2, 3], learners: vec![] };
        let (behind, snapshot_id) = (self.behind, self.snapshot_id);
        self.leader().offer_snapshot(behind, snapshot_id, &configuration);
        self.three.tick();
    }

    /// Installs the received snapshot. No other member knows this yet.
    pub(super) fn install_snapshot(&mut self) {
        let (id, install) = self.three.installs.pop().unwrap();
        assert_eq!(
            (id, install.log_id),
            (self.behind, self.snapshot_id),
            "nothing newer is needed"
        );
        let (behind, index) = (self.behind, self.snapshot_id.index);
        self.three.node(behind).persisted(install.number);
        self.three.node(behind).applied(index);
    }

    /// Delivers the messages of the member that is behind to the leader. Its later messages are
    /// lost.
    pub(super) fn deliver(&mut self) {
        let (behind, leader) = (self.behind, self.leader);
        while let Some(effects) = self.three.node(behind).effects().unwrap() {
            for message in effects.messages.iter().filter(|message| message.to == leader) {
                self.leader().step(&message.bytes).unwrap();
            }
        }
        self.three.isolated = vec![behind];
    }

    pub(super) fn report(&mut self, is_installed: bool) {
        let (behind, index) = (self.behind, self.snapshot_id.index);
        self.leader().report_snapshot(behind, index, is_installed);
    }

    /// Reconnects all members. The one that is behind must catch up without another snapshot.
    #[track_caller]
    pub(super) fn assert_catches_up(&mut self) {
        self.three.isolated.clear();
        self.three.tick();
        self.three.tick();
        assert!(self.three.wanted.is_empty(), "a second snapshot");
        let last = self.three.committed[&self.behind].last().unwrap().index;
        assert_eq!(last, self.leader().committed());
    }

    /// The log after the snapshot must be kept for this number of ticks, and then dropped.
    #[track_caller]
    pub(super) fn assert_log_is_kept_for(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.three.tick();
        }
        self.write(1);
        let begins = self.snapshot_id.index;
        assert_eq!(self.leader().log_start(), begins, "as long as it is waited for");
        self.three.tick();
        self.write(1);
        let last = self.leader().committed();
        assert_eq!(self.leader().log_start(), last - 5, "and not longer");
    }
}
