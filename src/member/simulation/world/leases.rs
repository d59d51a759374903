//! Clients and faults for [`Focus::Leases`](super::Focus::Leases).
//!
//! A lease ends too early only if its last renewal is lost, because the next one repairs the damage. Random
//! faults rarely meet a last renewal, so these clients time it:
//!
//! ```text
//!   leader    ────────┤ partitioned or paused ├── leads again ─────────────────
//!   another           ╰── leads, commits remaining TTLs ──╯
//!   a client  ─ renew ─ renew ─ … at most one more renewal, at the first leader ─ expiry
//! ```

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::super::judge::{Asked, Ended};
use super::event::{Event, Turn};
use super::lease_event::{Lease, LeaseEvent, Timing};
use super::{MS, SECOND, World};
use crate::pb::etcdserverpb::LeaseGrantRequest;
use crate::pb::kvorumpb::command::Request;
use crate::runtime::messages::RaftInput;

impl World {
    pub(super) fn begin_leases(&mut self) {
        self.schedule(100 * MS, Event::Lease(LeaseEvent::Grant));
        let first_fault = self.random.between(1500, 3000) * MS;
        self.schedule(first_fault, Event::Lease(LeaseEvent::LoseLeader));
        if self.nature.long_election_ticks.is_some() {
            // The member with the long election timeout would never win an election.
            self.schedule(first_fault - 500 * MS, Event::Lease(LeaseEvent::Return(0)));
        }
    }

    pub(super) fn lease_event(&mut self, event: LeaseEvent) {
        // After the faults, nobody renews a lease. The judge then sees when each one ends.
        if self.calm {
            return;
        }
        match event {
            LeaseEvent::Grant => self.grant(),
            LeaseEvent::Renew(lease) => self.renew(lease),
            LeaseEvent::LastRenewal { lease, member, timing } => {
                self.send_keepalive(member, lease, timing);
            }
            LeaseEvent::LoseLeader => self.lose_leader(),
            LeaseEvent::Return(member) => self.transfer_to(member),
        }
    }

    /// The machine that leads in the highest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let terms = self.machines.iter().enumerate().filter_map(|(member, machine)| {
            Some((machine.life.as_ref()?.shared.published.leading_term()?, member))
        });
        terms.max().map(|(_, member)| member)
    }

    fn grant(&mut self) {
        let next = self.random.below(200 * MS);
        self.schedule(next, Event::Lease(LeaseEvent::Grant));
        let Some(leader) = self.leader() else { return };
        let id = self.next_tag as i64;
        // Nobody renews the short leases. So the leader is often revoking one when a fault begins.
        let is_renewed = self.random.chance(500);
        let ttl = if is_renewed { self.random.between(3, 9) as i64 } else { 1 };
        let request = Request::LeaseGrant(LeaseGrantRequest { ttl, id });
        self.propose(leader, Asked::Grant { id, ttl }, request);
        if is_renewed {
            let lease = Lease { id, ttl };
            self.renewed.push(lease);
            self.renew_later(lease);
        }
    }

    fn renew(&mut self, lease: Lease) {
        if !self.renewed.contains(&lease) {
            return;
        }
        self.renew_later(lease);
        if let Some(leader) = self.leader() {
            self.send_keepalive(leader, lease, Timing::AtOnce);
        }
    }

    /// etcd's client renews a lease after a third of its TTL.
    fn renew_later(&mut self, lease: Lease) {
        let after = lease.ttl.unsigned_abs() * SECOND / 3;
        self.schedule(after, Event::Lease(LeaseEvent::Renew(lease)));
    }

    /// Partitions or pauses the leader, and lets most clients stop renewing.
    fn lose_leader(&mut self) {
        let length = self.random.between(1500, 4500) * MS;
        let next = length + self.random.between(2000, 6000) * MS;
        self.schedule(next, Event::Lease(LeaseEvent::LoseLeader));
        let Some(leader) = self.leader() else { return };
        self.cut_for(length, |a, b| a == leader || b == leader);
        if self.random.chance(500)
            && let Some(wake) = self.fall_asleep(leader)
        {
            // The member resumes before the partition ends, so it still takes itself for the leader.
            let pause = self.random.below(length);
            self.schedule(pause, wake);
        }
        if self.random.chance(700) {
            // The transfer is cancelled after an election timeout, so it begins shortly before the member
            // is reachable.
            let ahead = self.random.between(0, 200) * MS;
            self.schedule(length - ahead, Event::Lease(LeaseEvent::Return(leader)));
        }
        for lease in mem::take(&mut self.renewed) {
            if self.random.chance(200) {
                self.renewed.push(lease);
            } else {
                self.plan_last_renewal(lease, leader, length);
            }
        }
    }

    /// Plans at most one more renewal, at a leader that is unreachable for `length` microseconds from now.
    fn plan_last_renewal(&mut self, lease: Lease, member: usize, length: u64) {
        let during = self.random.below(length);
        let (after, timing) = match self.random.below(4) {
            0 => return,
            1 => (during, Timing::AtOnce),
            2 => (length - self.random.below(200 * MS), Timing::WhenLeading),
            _ => {
                let pause = length - during + self.random.below(500 * MS);
                (during, Timing::PausedFor(Duration::from_micros(pause)))
            }
        };
        self.schedule(after, Event::Lease(LeaseEvent::LastRenewal { lease, member, timing }));
    }

    /// Lets the leader do the same as for `Engine::move_leader`.
    fn transfer_to(&mut self, member: usize) {
        let Some(leader) = self.leader() else { return };
        let to = self.machines[member].id;
        let Some(life) = &mut self.machines[leader].life else { return };
        let (proposer, leases) = (Arc::clone(&life.proposer), Arc::clone(&life.shared.leases));
        let to_raft = life.to_raft.clone();
        life.spawn(async move {
            leases.checkpoint_before_transfer(&proposer).await;
            let _ = to_raft.send(RaftInput::Transfer(to));
        });
        self.turn_later(leader, Turn::Tasks, 0);
    }

    /// Sends a keepalive, which the member handles as `Engine::lease_keep_alive` does on a leader.
    pub(super) fn send_keepalive(&mut self, member: usize, lease: Lease, timing: Timing) {
        let Some(life) = &self.machines[member].life else { return };
        let (proposer, leases) = (Arc::clone(&life.proposer), Arc::clone(&life.shared.leases));
        let mut role = life.shared.published.role.subscribe();
        let Lease { id, ttl } = lease;
        let answer = async move {
            match timing {
                Timing::AtOnce => match leases.keep_alive_at_once(id, Duration::ZERO, &proposer) {
                    Some(ttl) => Ok(ttl),
                    None => leases.keep_alive(id, Duration::ZERO, &proposer).await,
                },
                Timing::WhenLeading => {
                    role.wait_for(|role| role.is_leader).await.expect("the member runs");
                    leases.keep_alive(id, Duration::ZERO, &proposer).await
                }
                Timing::PausedFor(pause) => {
                    let unconfirmed = leases.renew(id, &proposer).await?;
                    tokio::time::sleep(pause).await;
                    unconfirmed.confirm(Duration::ZERO, &proposer).await
                }
            }
        };
        self.begin(member, Asked::KeepAlive { id, ttl }, async move {
            answer.await.map_or(Ended::GaveUp, |ttl| Ended::KeptAlive(ttl > 0))
        });
    }
}
