//! Nodes that join with `--join`, and members that leave.

use super::super::Failure;
use super::Operator;
use super::host::{Defect, Directory, flags, urls};
use super::site::{HOSTS, host_of, require};
use crate::pb::kvorumpb::member_change::Change;
use crate::pb::kvorumpb::{JoinRequest, MemberRecord, Obstacle};
use crate::startup::decision::Decision;
use crate::state::reconfig::join::{JoinStep, is_gone, next_step, obstacle};

/// A node is added or refused after so many calls.
const CALLS_MAX: usize = 8;

impl Operator {
    /// Lets a host join with an empty directory. It can have had a member.
    pub(super) fn join(&mut self, host: usize) -> Result<(), Failure> {
        self.done.push(format!("join m{host}"));
        let max_learners =
            1 + self.members.iter().filter(|member| member.is_learner).count() as u64;
        let other = (0..HOSTS).find(|other| *other != host && !self.hosts().contains(other));
        let mut abandoned = None;
        if let Some(other) = other.filter(|_| self.site.random.chance(400)) {
            let running = self.hosts()[0];
            require(
                self.be_added(other, running, max_learners)?.is_none(),
                "the name of a member that runs is refused",
            )?;
            if !self.members.iter().any(|member| member.is_learner) {
                // This join is never continued.
                abandoned = self.be_added(other, other, max_learners)?.map(|id| (other, id));
                self.stop(other);
            }
        }
        loop {
            let id = self.be_added(host, host, max_learners)?;
            let id = id.ok_or_else(|| Failure::Violation("a join is refused".to_owned()))?;
            if self.site.random.chance(400) {
                let defect = [None, Some(Defect::WrongAddress), Some(Defect::SmallVolume)]
                    [self.site.random.index(3)];
                self.fail_start(host, defect)?;
                self.stop(host);
                self.write()?;
                continue;
            }
            self.pass(30)?;
            self.site.kill(host);
            self.wait("an interrupted join continues", |this| this.serving(host).is_some())?;
            self.change(Change::Promote(id))?;
            return abandoned.map_or(Ok(()), |(other, id)| self.check_abandoned(other, id));
        }
    }

    /// Checks what the node of an abandoned join would do with its learner `id` at a start.
    fn check_abandoned(&mut self, host: usize, id: u64) -> Result<(), Failure> {
        let is_member = self.members.iter().any(|member| member.id == id);
        let expected = if is_member { Decision::Restart } else { Decision::Discard };
        require(self.site.decide(host)? == Some(expected), "only a removed learner is discarded")
    }

    /// Makes the calls of a node with the name of the host `name`, and creates its directory. `None` if it is refused.
    fn be_added(
        &mut self,
        host: usize,
        name: usize,
        max_learners: u64,
    ) -> Result<Option<u64>, Failure> {
        self.empty(host);
        self.stop(host);
        self.site.hosts[host].join = self.hosts().into_iter().flat_map(urls).collect();
        let decision = self.site.decide(host)?;
        require(
            matches!(decision, Some(Decision::Join { .. })),
            "an empty node with --join joins",
        )?;
        let mut node = JoinRequest {
            name: format!("m{name}"),
            has_own_name: true,
            peer_urls: urls(host),
            ..Default::default()
        };
        for _ in 0..CALLS_MAX {
            self.write()?;
            let is_gone = obstacle(&self.members, &node, max_learners)
                .is_some_and(|member| self.is_gone(member));
            match next_step(&self.members, &node, max_learners, is_gone) {
                JoinStep::Refuse(_) => return Ok(None),
                JoinStep::WaitFor(id) => node.overdue = Some(Obstacle { id, is_gone }),
                JoinStep::Remove(id) => {
                    require(
                        (0..HOSTS).all(|host| self.serving(host).is_none_or(|run| run.id != id)),
                        "a join removes no member that runs",
                    )?;
                    self.change(Change::Remove(id))?;
                }
                JoinStep::Add(_) => return self.add_learner(host).map(Some),
            }
        }
        require(false, "a node is added or refused").map(|()| None)
    }

    pub(super) fn is_gone(&self, member: &MemberRecord) -> bool {
        let voters = self.members.iter().filter(|voter| !voter.is_learner && voter.id != member.id);
        let listens =
            self.site.hosts[host_of(&member.peer_urls)].run.iter().any(|run| run.id == member.id);
        let asked =
            voters.filter_map(|voter| self.site.hosts[host_of(&voter.peer_urls)].run.as_ref());
        is_gone(
            &self.members,
            &Vec::from_iter(asked.map(|run| listens || run.links.contains_key(&member.id))),
        )
    }

    fn add_learner(&mut self, host: usize) -> Result<u64, Failure> {
        let id = self.site.random.next();
        self.change(Change::Add(MemberRecord {
            id,
            peer_urls: urls(host),
            is_learner: true,
            ..Default::default()
        }))?;
        let mut answers = (0..HOSTS).filter_map(|host| self.site.answer(host));
        let cluster = answers.find(|answer| answer.members == self.members).expect("the leader's");
        let flags = flags(host, &self.hosts(), true);
        let directory =
            Directory::create(&flags.as_added(id, cluster), false, &mut self.site.random);
        let host = &mut self.site.hosts[host];
        (host.flags, host.directory, host.is_enabled) =
            (flags, Some(directory.expect("a learner")), true);
        Ok(id)
    }

    pub(super) fn leave(&mut self, host: usize) -> Result<(), Failure> {
        self.done.push(format!("m{host} leaves"));
        let id = self.site.run(host).id;
        self.change(Change::Remove(id))?;
        self.pass(30)?;
        self.stop(host);
        Ok(())
    }
}
