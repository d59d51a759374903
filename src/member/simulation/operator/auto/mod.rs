//! Nodes with `--initial-cluster-state=auto`, as in a StatefulSet. They are killed and lose their directories in any
//! round, and can return with the address of another node, or before DNS knows them. Then the operator may restore
//! one of them. The rules:
//!
//! - No second cluster begins while a directory has data of the first.
//! - If a majority of the voters has kept its directories, all nodes serve again without the operator, and have all
//!   acknowledged writes. Otherwise they do so after one start with `--force-new-cluster`.

mod node;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use self::node::Starting;
use super::super::{Failure, Planted};
use super::host::{Directory, Run, flags};
use super::site::{host_of, require};
use super::splits::has_leader;
use super::{Operator, ROUNDS_MAX, has};
use crate::pb::etcdserverpb::PutRequest;
use crate::pb::kvorumpb::command::Request;
use crate::pb::kvorumpb::member_change::Change;
use crate::pb::kvorumpb::{MemberChange, MemberRecord};
use crate::state::reconfig::quorum;

/// The maximum number of rounds in which a seed injects faults.
const FAULTY_ROUNDS_MAX: u64 = 400;
/// A node stays down, or DNS stays wrong, for less than one of these numbers of rounds.
const DELAYS_MAX: [u64; 3] = [1, 20, 150];

pub(super) struct Auto<'a> {
    operator: &'a mut Operator,
    planted: Planted,
    /// For each node, its process until the member runs.
    starting: Vec<Option<Starting>>,
    /// For how many more rounds each node stays down.
    down_for: Vec<u64>,
    /// For how many more rounds DNS is wrong about each node.
    stale_for: Vec<u64>,
    /// The key of the last write, until it is acknowledged.
    pending_key: Option<String>,
}

impl Auto<'_> {
    pub(super) fn live(operator: &mut Operator, planted: Planted) -> Result<(), Failure> {
        let hosts = Vec::from_iter(0..[2, 3, 3, 5][operator.site.random.index(4)]);
        for &host in &hosts {
            operator.site.hosts[host].flags = flags(host, &hosts, false);
        }
        let starting = hosts.iter().map(|_| None).collect();
        let (down_for, stale_for) = (vec![0; hosts.len()], vec![0; hosts.len()]);
        let mut auto = Auto { operator, planted, starting, down_for, stale_for, pending_key: None };
        let random = &mut auto.operator.site.random;
        let (rounds, faults_per_1000) = (random.below(FAULTY_ROUNDS_MAX), 5 + random.below(80));
        for _ in 0..rounds {
            if auto.operator.site.random.below(1000) < faults_per_1000 {
                auto.fault();
            }
            auto.write();
            auto.round()?;
        }
        auto.heal()?;
        match auto.operator.site.random.below(4) {
            0 => auto.restore_one()?,
            1 | 2 => auto.reschedule_all()?,
            _ => return Ok(()),
        }
        auto.heal()
    }

    fn hosts(&self) -> Range<usize> {
        0..self.starting.len()
    }

    fn any_host(&mut self) -> usize {
        self.operator.site.random.index(self.starting.len())
    }

    fn any_delay(&mut self) -> u64 {
        let random = &mut self.operator.site.random;
        let rounds_max = DELAYS_MAX[random.index(DELAYS_MAX.len())];
        random.below(rounds_max)
    }

    fn fault(&mut self) {
        let host = self.any_host();
        self.reschedule(host);
        if self.operator.site.random.chance(500) {
            self.lose_directory(host);
        }
    }

    fn kill(&mut self, host: usize) {
        self.operator.stop(host);
        self.starting[host] = None;
    }

    /// Kills a node. It returns after a while with a new address, which can be that of another node that is down.
    fn reschedule(&mut self, host: usize) {
        self.kill(host);
        self.down_for[host] = self.any_delay();
        if self.operator.site.random.chance(300) {
            self.operator.site.dns[host] = None;
            self.stale_for[host] = self.down_for[host] + self.any_delay();
        }
        let other = self.any_host();
        if other != host && self.down_for[other] > self.down_for[host] {
            self.operator.done.push(format!("m{host} gets the address of m{other}"));
            self.operator.site.dns[other] = Some(host);
            self.stale_for[other] = self.down_for[other] + self.any_delay();
        }
    }

    fn lose_directory(&mut self, host: usize) {
        self.operator.done.push(format!("empty m{host}"));
        self.operator.empty(host);
        self.kill(host);
    }

    fn lose_directories_except(&mut self, kept: usize) {
        for host in self.hosts().filter(|host| *host != kept) {
            self.lose_directory(host);
        }
    }

    /// All nodes move to other machines, and only one keeps its volume. That one is late.
    fn reschedule_all(&mut self) -> Result<(), Failure> {
        let survivor = self.any_host();
        self.lose_directories_except(survivor);
        self.kill(survivor);
        self.down_for[survivor] = 150;
        for host in self.hosts().filter(|host| *host != survivor) {
            self.reschedule(host);
        }
        self.pass(150)
    }

    /// Stops all nodes, and restores a snapshot on one as a cluster of its own. After a while, the operator follows
    /// the advice of that node, and gives up either side.
    fn restore_one(&mut self) -> Result<(), Failure> {
        let restored = self.any_host();
        self.operator.done.push(format!("restore m{restored}"));
        self.hosts().for_each(|host| self.reschedule(host));
        if self.operator.site.random.chance(500) {
            // The restored node starts first.
            self.down_for.iter_mut().for_each(|rounds| *rounds += 20);
            self.down_for[restored] = 0;
        }
        let site = &mut self.operator.site;
        let alone = flags(restored, &[restored], false);
        let directory = Directory::create(&alone, true, &mut site.random).expect("valid flags");
        site.hosts[restored].directory = Some(directory);
        self.pass(200)?;
        if self.operator.site.random.chance(500) {
            self.lose_directory(restored);
        } else {
            self.lose_directories_except(restored);
        }
        Ok(())
    }

    /// Waits until the member of a node runs, or until it has read an empty directory.
    fn wait_until_started(&mut self, host: usize) -> Result<(), Failure> {
        for _ in 0..ROUNDS_MAX {
            let node = &self.operator.site.hosts[host];
            if node.run.is_some() || node.directory.is_none() && self.starting[host].is_some() {
                return Ok(());
            }
            self.round()?;
        }
        require(false, "a forced member starts")
    }

    fn pass(&mut self, rounds: u64) -> Result<(), Failure> {
        for _ in 0..rounds {
            self.write();
            self.round()?;
        }
        Ok(())
    }

    fn round(&mut self) -> Result<(), Failure> {
        for host in self.hosts() {
            self.stale_for[host] = self.stale_for[host].saturating_sub(1);
            if self.stale_for[host] == 0 {
                self.operator.site.dns[host] = Some(host);
            }
            if self.down_for[host] > 0 {
                self.down_for[host] -= 1;
                continue;
            }
            if !self.operator.site.random.chance(400) {
                continue;
            }
            if self.operator.site.hosts[host].run.is_none() {
                self.step(host)?;
            } else {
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
        self.hosts().find(leads)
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
        let runs = self.hosts().filter_map(|host| Some((host, hosts[host].run.as_ref()?)));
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

        self.lose_directories_except(newest);
        self.kill(newest);
        self.operator.site.hosts[newest].flags.force_new_cluster = true;
        self.wait_until_started(newest)?;
        self.operator.site.hosts[newest].flags.force_new_cluster = false;
        require(self.heals()?, "all nodes join a forced member")
    }

    fn heals(&mut self) -> Result<bool, Failure> {
        for _ in 0..ROUNDS_MAX {
            let operator = &*self.operator;
            let is_healed =
                |run: &Run| is_voter(run) && operator.keys.iter().all(|key| has(run, key));
            if self.hosts().all(|host| operator.serving(host).is_some_and(is_healed)) {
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
