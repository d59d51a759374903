//! Membership changes during the phase with faults.
//!
//! ```text
//!   operator  ── add ──▶ committed ── starts it ──▶ a machine with an empty disk ◀── snapshot
//!             ── promote, update ──▶
//!             ── remove ──▶ committed ─▶ applied there, or told by others ── a while ──▶ gone
//! ```
//!
//! An operator sends requests to any member. The checks of `engine/members.rs` run before the
//! proposal. That code itself is not used, because it uses the real clock and derives IDs from the
//! time of day. Every added member is started, even if the operator got no answer, because the
//! member list shows it. Its first state is created as the server does for a joining member, from
//! the information of a majority.
//!
//! A removed member continues until it has applied its removal or is told about it, and for a while
//! after that. Members that have applied the removal refuse its messages, as `server/peer_port` does. In
//! some seeds raft receives them nevertheless and has to tolerate them.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::super::judge::Asked;
use super::event::{Event, Packet};
use super::machine::{Machine, bootstrap};
use super::{MS, SECOND, World};
use crate::error::Error;
use crate::pb::kvorumpb::{
    MemberChange, MemberPublish, MemberRecord, MembersResponse, command::Request,
    member_change::Change,
};
use crate::startup::recover::{self, Bootstrap};
use crate::state::StateMachine;
use crate::state::members::{Members, member_id};
use crate::state::reconfig::{self, HEALTHY_AFTER, View};

/// Maximum number of machines per seed, including removed ones. No members are added after that.
const MACHINES_MAX: usize = 12;
/// Maximum number of voters in a simulated cluster.
const VOTERS_MAX: usize = 5;
/// `--max-learners` of every member.
const LEARNERS_MAX: u64 = 2;
/// Maximum number of election timeouts for which a member continues after it learned of its removal.
const FAREWELL_TIMEOUTS_MAX: u64 = 2;

impl World {
    /// The machines of the current members.
    pub(super) fn members(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().filter(|machine| self.is_member(machine))
    }

    pub(super) fn is_member(&self, machine: &Machine) -> bool {
        self.judge.roll.last().get(machine.id).is_some()
    }

    /// Makes a random membership change, and schedules the next one.
    pub(super) fn change(&mut self) {
        let Some(change_us) = self.nature.change_us.filter(|_| !self.calm) else { return };
        let next = self.random.below(change_us * 2);
        self.schedule(next, Event::Change);
        if self.random.chance(700) {
            self.start_the_added();
        }
        let member = self.random.index(self.machines.len());
        let Some(life) = &self.machines[member].life else { return };
        let members = life.shared.state.blocking_read().members().clone();
        let leader = self.member_of(life.role().leader);
        let voters = members.voters().count();
        let records = members.records();
        let Some(any) = records.get(self.random.index(records.len().max(1))) else { return };
        let learner = members.learners().next().map(|learner| learner.id);
        let kind = self.random.below(100);
        match (kind, learner) {
            // Promoting a member that is a voter already must fail.
            (0..=4, _) => self.make(member, Change::Promote(any.id)),
            (5..=34, Some(id)) => self.promote(leader.unwrap_or(member), id),
            (72..=75, _) => {
                let peer_urls = self.urls(&members);
                let record = MemberRecord { id: any.id, peer_urls, ..MemberRecord::default() };
                self.make(member, Change::Update(record));
            }
            (5..=71, _) if voters < VOTERS_MAX && self.named < MACHINES_MAX => {
                self.add(member, &members);
            }
            (76..=99, _) => {
                let id = match leader.map(|leader| self.machines[leader].id) {
                    Some(id) if self.random.chance(300) => id,
                    _ => any.id,
                };
                if self.is_safe(member, &members, |view| view.may_remove(id)) {
                    self.make(member, Change::Remove(id));
                }
            }
            _ => {}
        }
    }

    /// New URLs, or sometimes URLs that are in use.
    fn urls(&mut self, members: &Members) -> Vec<String> {
        self.named += 1;
        let taken = members.records().pop().filter(|_| self.random.chance(100));
        taken.map_or_else(
            || vec![format!("http://10.0.0.{}:2380", self.named)],
            |member| member.peer_urls,
        )
    }

    fn add(&mut self, member: usize, members: &Members) {
        let peer_urls = self.urls(members);
        let is_learner = self.random.chance(600);
        let id = member_id(&peer_urls, &(self.now / SECOND).to_string());
        let change = Change::Add(MemberRecord { id, peer_urls, is_learner, ..Default::default() });
        if !self.is_safe(member, members, |view| view.may_add(is_learner)) {
            return;
        }
        if !is_learner {
            return self.make(member, change);
        }
        let Some(life) = &self.machines[member].life else { return };
        let (proposer, state) = (Arc::clone(&life.proposer), Arc::clone(&life.shared.state));
        self.ask(member, Asked::Change(change.clone()), async move {
            proposer.read_barrier().await?;
            {
                let state = state.blocking_read();
                state.members().check(&change)?;
                reconfig::check_learner_limit(state.members(), LEARNERS_MAX)?;
            }
            proposer.propose(request(change)).await
        });
    }

    /// Promotes a learner through the leader, which knows the learner's progress. The progress is
    /// checked only with `--strict-reconfig-check`.
    fn promote(&mut self, leader: usize, id: u64) {
        let Some(life) = &self.machines[leader].life else { return };
        let members = life.shared.state.blocking_read().members().clone();
        let (proposer, published) =
            (Arc::clone(&life.proposer), Arc::clone(&life.shared.published));
        if !self.is_safe(leader, &members, |view| view.may_promote()) {
            return;
        }
        let (is_strict, this) = (self.nature.strict, self.machines[leader].id);
        let change = Change::Promote(id);
        self.ask(leader, Asked::Change(change.clone()), async move {
            let progress = published.progress.borrow().clone();
            let matched = |id| progress.iter().find(|of| of.id == id).map(|of| of.matched);
            let both = matched(id).zip(matched(this));
            let is_in_sync = both.is_some_and(|(id, leader)| reconfig::is_in_sync(id, leader));
            if is_strict && !is_in_sync {
                return Err(Error::LearnerNotReady);
            }
            proposer.propose(request(change)).await
        });
    }

    fn make(&mut self, member: usize, change: Change) {
        self.propose(member, Asked::Change(change.clone()), request(change));
    }

    /// Checks a change as `--strict-reconfig-check` does, if that is set. A member counts as
    /// connected if it is running and not cut off.
    fn is_safe(
        &self,
        member: usize,
        members: &Members,
        may: impl FnOnce(&View) -> Result<(), Error>,
    ) -> bool {
        let connected = |id| {
            let other = self.member_of(id)?;
            let is_connected = self.machines[other].life.is_some()
                && !self.cut[member][other]
                && !self.cut[other][member];
            is_connected.then_some(HEALTHY_AFTER + Duration::from_secs(1))
        };
        let view = View { members, this: self.machines[member].id, connected: &connected };
        !self.nature.strict || may(&view).is_ok()
    }

    /// Starts every member that has no machine yet.
    pub(super) fn start_the_added(&mut self) {
        for record in self.judge.roll.last().records() {
            if self.member_of(record.id).is_some() {
                continue;
            }
            let machine = Machine::new(self.joining(record.id), &mut self.random);
            self.machines.push(machine);
            let machines = self.machines.len();
            for (row, lag) in self.cut.iter_mut().zip(&mut self.lag) {
                row.push(false);
                lag.push(0);
            }
            self.cut.push(vec![false; machines]);
            self.lag.push(vec![0; machines]);
            let after = self.random.below(200 * MS);
            self.schedule(after, Event::Start(machines - 1));
        }
    }

    /// The first state of a joining member.
    fn joining(&self, id: u64) -> StateMachine {
        let members = self.judge.roll.last();
        let named = |member: &MemberRecord| (format!("{:x}", member.id), member.peer_urls.clone());
        let running = MembersResponse {
            cluster_id: members.cluster_id(),
            members: members.records(),
            ..MembersResponse::default()
        };
        let bootstrap = Bootstrap {
            initial_cluster: members.records().iter().map(named).collect(),
            name: format!("{id:x}"),
            joins: true,
            running: Some(running),
            max_learners: MACHINES_MAX as u64,
            ..bootstrap(0, 0)
        };
        recover::first_state(&bootstrap).expect("it was added")
    }

    /// Publishes the name of a joined member each time it starts.
    pub(super) fn publish(&mut self, member: usize) {
        let id = self.machines[member].id;
        let is_nameless = |members: &Members| members.get(id).is_some_and(|of| of.name.is_empty());
        if self.nature.change_us.is_some() && is_nameless(self.judge.roll.last()) {
            let name = format!("{id:x}");
            let publish = MemberPublish { id, name, client_urls: Vec::new() };
            self.propose(member, Asked::Untagged, Request::MemberPublish(publish));
        }
    }

    /// Whether a member refuses another one because it knows that it was removed.
    pub(super) fn refuses(&mut self, member: usize, from: usize, is_raft: bool) -> bool {
        let id = self.machines[from].id;
        let Some(life) = &self.machines[member].life else { return false };
        if !life.shared.published.is_removed(id) || is_raft && self.hears_removed() {
            return false;
        }
        if let Some(life) = &self.machines[from].life
            && self.random.chance(300)
        {
            let packet = Packet::Removed { to: from, boot: life.boot };
            self.send(packet);
        }
        true
    }

    fn hears_removed(&self) -> bool {
        self.nature.hears_removed && !self.calm
    }

    /// Whether all voters know that a member was removed, and refuse it.
    pub(super) fn is_unheard(&self, member: usize) -> bool {
        let (members, id) = (self.judge.roll.last(), self.machines[member].id);
        let knows = |voter: &MemberRecord| {
            let life = self.member_of(voter.id).and_then(|of| self.machines[of].life.as_ref());
            life.is_some_and(|life| life.shared.published.is_removed(id))
        };
        members.is_removed(id) && !self.hears_removed() && members.voters().all(knows)
    }

    /// Often crashes the member that has just committed a removal. Random crashes would seldom meet the moment in
    /// which that commit may not be on its disk.
    pub(super) fn crash_after_removal(&mut self, member: usize) {
        let removals = self.judge.roll.changes.removed;
        if mem::replace(&mut self.removals, removals) == removals || self.calm {
            return;
        }
        if self.random.chance(500) {
            let after = self.random.below(self.nature.fsync_us / 2);
            self.schedule(after, Event::Crash(member));
        }
    }

    /// Schedules the stop of a member that knows that it was removed.
    pub(super) fn say_farewell(&mut self, member: usize) {
        let machine = &mut self.machines[member];
        let Some(life) = &machine.life else { return };
        if life.shared.published.is_removed(machine.id) && !mem::replace(&mut machine.leaves, true)
        {
            let boot = life.boot;
            let after = self.random.below(FAREWELL_TIMEOUTS_MAX * self.nature.election_us());
            self.schedule(after, Event::Farewell { member, boot });
        }
    }

    /// Stops a run of a removed member for good.
    pub(super) fn leave(&mut self, member: usize, boot: u64) {
        let machine = &mut self.machines[member];
        if machine.life.as_ref().is_some_and(|life| life.boot == boot) {
            machine.gone = true;
            self.crash(member);
        }
    }

    /// Whether the last of two voters has missed that the other one has committed its own removal. As in etcd, it
    /// then needs `--force-new-cluster`. `src/member/raft/README.md` describes this limit.
    pub(super) fn is_last_voter_stranded(&self) -> bool {
        let Some(last) = self.judge.roll.voter_left_by_its_leader() else { return false };
        let life = self.member_of(last).and_then(|member| self.machines[member].life.as_ref());
        life.is_some_and(|life| !life.raft.lock().node().is_only_voter())
    }
}

fn request(change: Change) -> Request {
    Request::MemberChange(MemberChange { change: Some(change), ..MemberChange::default() })
}
