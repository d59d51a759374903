//! Nodes with `--initial-cluster-state=auto`, which are killed and lose their directories in any round. The rules:
//!
//! - No second cluster begins while a directory has data of the first.
//! - If a majority of the voters has kept its directories, all nodes serve again without the operator, and have all
//!   acknowledged writes. Otherwise they do so after one start with `--force-new-cluster`.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use super::super::{Failure, Planted};
use super::host::{Directory, Run, flags, urls};
use super::site::{host_of, require};
use super::splits::has_leader;
use super::{Operator, ROUNDS_MAX, has};
use crate::pb::etcdserverpb::PutRequest;
use crate::pb::kvorumpb::command::Request;
use crate::pb::kvorumpb::member_change::Change;
use crate::pb::kvorumpb::{JoinRequest, MemberChange, MemberRecord};
use crate::startup::auto::{Answer, Decision, Founder};
use crate::startup::recover;
use crate::state::reconfig::join::{Step, next_step, obstacle};
use crate::state::reconfig::quorum;

/// The faults of a seed end after at most so many rounds.
const FAULTY_ROUNDS_MAX: u64 = 400;
/// A node stays down for less than one of these numbers of rounds.
const DOWN_ROUNDS_MAX: [u64; 3] = [1, 20, 150];

/// What the process of a node without a directory does.
#[derive(Default)]
enum Empty {
    /// It does not run, or it has a directory.
    #[default]
    Down,
    /// It asks one node in each step, so its first answers can be outdated when it decides.
    Asking(Vec<Option<Answer>>),
    /// It asks the cluster to add it with this ID.
    Joining(u64),
}

pub(super) struct Auto<'a> {
    operator: &'a mut Operator,
    planted: Planted,
    nodes: Vec<Empty>,
    /// For how many more rounds each node stays down.
    down_for: Vec<u64>,
    /// The key of the last write, until it is acknowledged.
    pending_key: Option<String>,
}

impl Auto<'_> {
    pub(super) fn live(operator: &mut Operator, planted: Planted) -> Result<(), Failure> {
        let hosts = Vec::from_iter(0..[2, 3, 3, 5][operator.site.random.index(4)]);
        for &host in &hosts {
            operator.site.hosts[host].flags = flags(host, &hosts, false);
        }
        let nodes = hosts.iter().map(|_| Empty::Down).collect();
        let down_for = vec![0; hosts.len()];
        let mut auto = Auto { operator, planted, nodes, down_for, pending_key: None };
        let random = &mut auto.operator.site.random;
        let (rounds, faults_per_1000) = (random.below(FAULTY_ROUNDS_MAX), 5 + random.below(80));
        for _ in 0..rounds {
            if auto.operator.site.random.below(1000) < faults_per_1000 {
                auto.fault();
            }
            auto.write();
            auto.round()?;
        }
        auto.heal()
    }

    fn fault(&mut self) {
        let host = self.operator.site.random.index(self.nodes.len());
        self.operator.stop(host);
        self.nodes[host] = Empty::Down;
        let random = &mut self.operator.site.random;
        let rounds_max = DOWN_ROUNDS_MAX[random.index(DOWN_ROUNDS_MAX.len())];
        self.down_for[host] = random.below(rounds_max);
        if self.operator.site.random.chance(500) {
            self.lose_directory(host);
        }
    }

    fn lose_directory(&mut self, host: usize) {
        self.operator.done.push(format!("empty m{host}"));
        self.operator.empty(host);
        self.operator.stop(host);
    }

    fn round(&mut self) -> Result<(), Failure> {
        for host in 0..self.nodes.len() {
            if self.down_for[host] > 0 {
                self.down_for[host] -= 1;
                continue;
            }
            if !self.operator.site.random.chance(400) {
                continue;
            }
            if self.operator.site.hosts[host].directory.is_none() {
                self.nodes[host] = self.step(host)?;
            } else {
                self.operator.site.hosts[host].is_enabled = true;
                self.promote(host);
            }
        }
        self.operator.site.round()?;
        let hosts = &self.operator.site.hosts;
        let clusters = BTreeSet::from_iter(hosts.iter().filter_map(|host| host.cluster()));
        require(clusters.len() <= 1, "no second cluster begins beside the data of the first")?;
        if clusters.first() != self.operator.cluster.as_ref() {
            // All directories of the earlier cluster are lost.
            self.operator.cluster = clusters.first().copied();
            self.operator.keys.clear();
        }
        Ok(())
    }

    /// Lets a node without a directory make one call, and returns its next state.
    fn step(&mut self, host: usize) -> Result<Empty, Failure> {
        let mut answers = match std::mem::take(&mut self.nodes[host]) {
            Empty::Down => return Ok(Empty::Asking(Vec::new())),
            Empty::Joining(id) => return self.join(host, id),
            Empty::Asking(answers) => answers,
        };
        let mut others = (0..self.nodes.len()).filter(|other| *other != host);
        if let Some(next) = others.nth(answers.len()) {
            answers.push(self.answer(next));
            return Ok(Empty::Asking(answers));
        }
        if self.planted == Planted::CreatesBesideSilentNodes {
            answers.retain(Option::is_some);
        }
        match self.founder(host).decide(&answers) {
            Decision::Wait(_) => Ok(Empty::Asking(Vec::new())),
            Decision::Join(_) => Ok(Empty::Joining(self.operator.site.random.next())),
            Decision::Create => {
                self.operator.done.push(format!("create m{host}"));
                let flags = self.operator.site.hosts[host].flags.clone();
                self.create_directory(host, &flags);
                Ok(Empty::Down)
            }
        }
    }

    fn create_directory(&mut self, host: usize, flags: &recover::Bootstrap) {
        let site = &mut self.operator.site;
        let directory = Directory::create(flags, false, &mut site.random).expect("valid flags");
        site.hosts[host].directory = Some(directory);
    }

    fn founder(&self, host: usize) -> Founder {
        let flags = &self.operator.site.hosts[host].flags;
        let first = recover::first_state(flags, Path::new("(none)")).expect("valid flags");
        Founder { identity: recover::identity(&first), first_index: first.applied().index }
    }

    fn answer(&self, host: usize) -> Option<Answer> {
        let site = &self.operator.site;
        if let Some(run) = &site.hosts[host].run {
            return Some(Answer { cluster: site.answer(host)?, directories: run.known.told() });
        }
        match self.nodes[host] {
            Empty::Down => None,
            Empty::Asking(_) | Empty::Joining(_) => {
                Some(Answer { cluster: self.founder(host).answer(), ..Answer::default() })
            }
        }
    }

    /// Makes one call of a join.
    fn join(&mut self, host: usize, id: u64) -> Result<Empty, Failure> {
        // A join that stalls begins again with the questions.
        let Some(leader) = self.leader() else { return Ok(Empty::Asking(Vec::new())) };
        let cluster = self.operator.site.answer(leader).expect("the leader runs");
        self.operator.members.clone_from(&cluster.members);
        if cluster.members.iter().any(|member| member.id == id) {
            self.operator.done.push(format!("join m{host}"));
            let flags = self.operator.site.hosts[host].flags.clone();
            self.create_directory(host, &flags.as_added(id, cluster));
            return Ok(Empty::Down);
        }
        let (name, peer_urls) = (format!("m{host}"), urls(host));
        let node = JoinRequest { name, has_own_name: true, peer_urls, ..JoinRequest::default() };
        let max_learners = self.nodes.len() as u64;
        let is_gone = obstacle(&cluster.members, &node, max_learners)
            .is_some_and(|member| self.operator.is_gone(member));
        match next_step(&cluster.members, &node, max_learners, is_gone) {
            Step::WaitFor(_) => {}
            Step::Refuse(reason) => require(false, &format!("no node is refused: {reason}"))?,
            Step::Remove(earlier) => self.change(leader, Change::Remove(earlier)),
            Step::Add(_) => {
                let peer_urls = node.peer_urls;
                let learner =
                    MemberRecord { id, peer_urls, is_learner: true, ..Default::default() };
                self.change(leader, Change::Add(learner));
            }
        }
        Ok(Empty::Joining(id))
    }

    fn promote(&mut self, host: usize) {
        let learner = self.operator.serving(host).filter(|run| !is_voter(run));
        if let Some((id, leader)) = learner.map(|run| run.id).zip(self.leader()) {
            self.change(leader, Change::Promote(id));
        }
    }

    /// The host of a leader that reaches a majority.
    fn leader(&self) -> Option<usize> {
        let leads = |host: &usize| {
            self.operator.serving(*host).is_some_and(|run| run.life.role().is_leader)
                && has_leader(&self.operator.site.hosts, *host)
        };
        (0..self.nodes.len()).find(leads)
    }

    fn change(&mut self, leader: usize, change: Change) {
        let request = MemberChange { change: Some(change), ..MemberChange::default() };
        self.propose(leader, Request::MemberChange(request));
    }

    fn propose(&mut self, leader: usize, request: Request) {
        let life = &mut self.operator.site.run(leader).life;
        let proposer = Arc::clone(&life.proposer);
        life.spawn(async move { drop(proposer.propose(request).await) });
    }

    /// Notes whether the last write was acknowledged, and sometimes sends another one.
    fn write(&mut self) {
        let Some(leader) = self.leader() else { return };
        let run = self.operator.site.run(leader);
        let acknowledged = self.pending_key.take_if(|key| has(run, key));
        self.operator.keys.extend(acknowledged);
        if self.operator.site.random.chance(200) {
            let key = self.operator.site.random.next().to_string();
            let put = PutRequest { key: key.clone().into(), ..PutRequest::default() };
            self.propose(leader, Request::Put(put));
            self.pending_key = Some(key);
        }
    }

    /// Waits without further faults until all nodes are voters with all acknowledged writes.
    fn heal(&mut self) -> Result<(), Failure> {
        if self.heals()? {
            return Ok(());
        }
        let hosts = &self.operator.site.hosts;
        let runs = (0..self.nodes.len()).filter_map(|host| Some((host, hosts[host].run.as_ref()?)));
        let newest = runs.max_by_key(|(_, run)| run.applied());
        let Some((newest, run)) = newest else {
            return require(false, "empty nodes create a cluster");
        };
        let mut voters = run.members();
        voters.retain(|member| !member.is_learner);
        let has_directory = |voter: &&MemberRecord| {
            hosts[host_of(&voter.peer_urls)]
                .run
                .iter()
                .any(|run| run.id == voter.id && run.applied() > 0)
        };
        let has_majority = voters.iter().filter(has_directory).count() >= quorum(voters.len());
        require(!has_majority, "a cluster with a majority heals without the operator")?;

        for host in (0..self.nodes.len()).filter(|host| *host != newest) {
            self.lose_directory(host);
        }
        self.operator.start_forced(newest)?;
        require(self.heals()?, "all nodes join a forced member")
    }

    fn heals(&mut self) -> Result<bool, Failure> {
        for _ in 0..ROUNDS_MAX {
            let operator = &*self.operator;
            let is_healed =
                |run: &Run| is_voter(run) && operator.keys.iter().all(|key| has(run, key));
            if (0..self.nodes.len()).all(|host| operator.serving(host).is_some_and(is_healed)) {
                return Ok(true);
            }
            self.round()?;
        }
        Ok(false)
    }
}

fn is_voter(run: &Run) -> bool {
    run.members().iter().any(|member| member.id == run.id && !member.is_learner)
}
