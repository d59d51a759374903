//! Begins faults. Each ends by itself after a random number of turns.

use super::network::LinkFault;
use super::settings::{FAULT_TURNS_MAX, Fault};
use super::walk::{Situation, Walk};

/// The chance of a fault right after a node has returned a change of membership as committed. Such moments are
/// short, and bugs gather there.
const AFTER_CHANGE_PERCENT: u64 = 50;
/// Likewise, after a member has changed its role or begun to install a snapshot.
const AFTER_ROLE_OR_SNAPSHOT_PERCENT: u64 = 10;

const LINK_FAULTS: [LinkFault; 4] =
    [LinkFault::LosesAll, LinkFault::LosesAll, LinkFault::LosesEntries, LinkFault::Delays];

impl Walk {
    /// Called after the turn of a member.
    pub(super) fn perhaps_begin_fault(&mut self, id: u64) {
        let is_due = if self.last_change_at == self.now {
            self.random.chance(AFTER_CHANGE_PERCENT)
        } else if self.last_role_or_snapshot_at == self.now {
            self.random.chance(AFTER_ROLE_OR_SNAPSHOT_PERCENT)
        } else {
            self.random.one_in(self.settings.turns_per_fault)
        };
        if !is_due {
            return;
        }
        let fault = self.random.pick(&self.settings.faults);
        let turns_max = self.settings.fault_turns_max / self.random.pick(&[1, 4]);
        let until = self.now + self.random.below(turns_max) as u64;
        let peer = self.random.pick(&self.running_ids());
        self.print(id, format_args!("{fault:?} until turn {until}, perhaps with {peer}"));
        match fault {
            Fault::Crash => self.crash(id, until),
            Fault::Pause => self.member(id).paused_until = until,
            Fault::HangingDisk => self.member(id).disk_hangs_until = until,
            Fault::BlockedStateMachine => self.member(id).blocked_until = until,
            Fault::Disconnect | Fault::BadLink if peer == id => {}
            Fault::Disconnect => {
                self.network.disconnect(id, peer);
                self.node(id).peer_disconnected(peer);
                self.node(peer).peer_disconnected(id);
            }
            Fault::BadLink => {
                let fault = self.random.pick(&LINK_FAULTS);
                if fault == LinkFault::Delays {
                    self.node(id).peer_receiving(peer);
                }
                self.network.set_fault(id, peer, fault, until);
            }
            Fault::Partition => self.partition(id, until),
        }
    }

    fn crash(&mut self, id: u64, until: u64) {
        // Some writes may have reached the disk without the node's knowledge.
        let unsynced = self.running[&id].unsynced.len();
        let kept = self.random.below(unsynced + 1);
        for _ in 0..kept {
            self.write_to_disk(id);
        }
        if kept < unsynced {
            self.reached.insert(Situation::CrashLosesWrites);
        }
        self.stop(id);
        self.down.insert(id, until);
        // The peers notice the end of a process, but not that of a machine.
        if self.random.one_in(2) {
            for peer in self.running.values_mut() {
                peer.node.peer_disconnected(id);
            }
        }
    }

    fn partition(&mut self, id: u64, until: u64) {
        let fault = self.random.pick(&LINK_FAULTS);
        let all = self.disks.keys().copied();
        let (inside, outside): (Vec<u64>, Vec<u64>) =
            all.partition(|other| *other == id || self.random.one_in(4));
        self.print(id, format_args!("{fault:?} between {inside:?} and {outside:?}"));
        for one in &inside {
            for other in &outside {
                self.network.set_fault(*one, *other, fault, until);
                self.network.set_fault(*other, *one, fault, until);
            }
        }
    }

    pub(super) fn end_faults(&mut self) {
        self.now += FAULT_TURNS_MAX as u64;
        self.settings.disorder_percent = 0;
        self.print(0, format_args!("the faults have ended"));
    }
}
