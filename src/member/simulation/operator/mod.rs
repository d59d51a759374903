//! An operator who changes a cluster at random, makes mistakes, and then follows the advice of its members.
//!
//! Unlike in `world`, several clusters can exist at once, with the same IDs. Members that the operator has
//! given up stay under their supervisor until their host is needed. The rules:
//!
//! - No message passes between two clusters, and a term has one leader.
//! - Members that reach each other do not go on as two clusters that acknowledge writes (`splits`).
//! - An empty directory is refused only if the old one has taken part.
//! - Only a forced member stops the members of a cluster that has a majority, and only while it runs.
//! - The cluster takes writes between a change of URLs and the restarts.
//! - A join removes no member that runs, and the cluster takes writes after one has failed (`join`).
//! - After the advice was followed, all members serve, and have all acknowledged writes.
//!
//! `auto` has seeds of its own, in which the nodes create and repair the cluster themselves.

mod auto;
mod host;
mod join;
mod site;
mod splits;

use std::sync::Arc;

use self::auto::Auto;
use self::host::{Advice, Defect, Directory, Host, Run, flags, other_urls, urls};
use self::site::{HOSTS, Site, host_of, require};
use super::{Failure, Planted};
use crate::pb::etcdserverpb::PutRequest;
use crate::pb::kvorumpb::{MemberChange, MemberRecord, command::Request, member_change::Change};
use crate::state::reconfig::quorum;

/// The number of steps in a seed.
const STEPS: usize = 6;
/// The number of rounds after which the operator gives up waiting.
const ROUNDS_MAX: usize = 1000;

struct Operator {
    site: Site,
    /// The number of the cluster that the operator wants to keep, and its members.
    cluster: Option<u64>,
    members: Vec<MemberRecord>,
    /// The keys whose writes it has acknowledged.
    keys: Vec<String>,
    /// What was done, for the report.
    done: Vec<String>,
}

/// Runs a seed.
pub(super) fn live(seed: u64, planted: Planted) -> Result<(), String> {
    run(seed, planted, |operator| {
        operator.create(false)?;
        (0..STEPS).try_for_each(|_| operator.step())
    })
}

/// Runs a seed with `--initial-cluster-state=auto`.
pub(super) fn live_with_auto(seed: u64, planted: Planted) -> Result<(), String> {
    run(seed, planted, |operator| Auto::live(operator, planted))
}

fn run(
    seed: u64,
    planted: Planted,
    steps: impl FnOnce(&mut Operator) -> Result<(), Failure>,
) -> Result<(), String> {
    let (cluster, members, keys, done) = Default::default();
    let mut operator = Operator { site: Site::new(seed, planted), cluster, members, keys, done };
    steps(&mut operator).map_err(|failure| {
        let state = |host: &Host| {
            let run = host.run.as_ref().map(|run| (run.id, run.life.role(), run.applied()));
            format!("{:x?}", (host.cluster() == operator.cluster, host.advice, run))
        };
        let hosts = operator.site.hosts.each_ref().map(state);
        format!("{failure:?} after {:?}; hosts {hosts:#?}", operator.done)
    })
}

impl Operator {
    fn step(&mut self) -> Result<(), Failure> {
        let hosts = self.hosts();
        let any = hosts[self.site.random.index(hosts.len())];
        let free = (0..HOSTS).find(|host| !hosts.contains(host));
        let learner = self.members.iter().find(|member| member.is_learner).map(|of| of.id);
        match (self.site.random.below(17), free, learner) {
            (0, ..) => self.create(true)?,
            (1..=3, ..) if hosts.len() > 1 => self.lose_directories(any)?,
            (4..=5, ..) if hosts.len() > 1 => self.force_by_mistake(any)?,
            (6, ..) => self.force(any)?,
            (7..=8, _, Some(id)) => self.change(Change::Promote(id))?,
            (14, Some(host), _) => self.join(host)?,
            (15, ..) if self.has_majority_without(&[any]) => self.join(any)?,
            (16, ..) if self.has_majority_without(&[any]) => self.leave(any)?,
            (12..=13, ..) if hosts.len() > 1 => self.update_urls(any)?,
            (_, Some(host), _) => {
                // A member that is down meanwhile may not know the next leader.
                if self.has_majority_without(&[any]) && self.site.random.chance(300) {
                    self.stop(any);
                }
                self.add(host)?;
            }
            _ => hosts.into_iter().for_each(|host| self.site.kill(host)),
        }
        self.repair()
    }

    fn hosts(&self) -> Vec<usize> {
        self.members.iter().map(|member| host_of(&member.peer_urls)).collect()
    }

    fn has_majority_without(&self, lost: &[usize]) -> bool {
        let voters = self.members.iter().filter(|member| !member.is_learner);
        let left = voters.clone().filter(|voter| !lost.contains(&host_of(&voter.peer_urls)));
        left.count() >= quorum(voters.count())
    }

    fn stop(&mut self, host: usize) {
        self.site.kill(host);
        self.site.hosts[host].is_enabled = false;
    }

    /// Gives a host an empty directory, and lets its supervisor start it.
    fn empty(&mut self, host: usize) {
        self.site.kill(host);
        let flags = self.site.hosts[host].flags.clone();
        self.site.hosts[host] = Host { flags, is_enabled: true, ..Host::default() };
    }

    fn pass(&mut self, rounds_max: u64) -> Result<(), Failure> {
        (0..self.site.random.below(rounds_max)).try_for_each(|_| self.site.round())
    }

    fn wait(&mut self, what: &str, mut is: impl FnMut(&mut Self) -> bool) -> Result<(), Failure> {
        for _ in 0..ROUNDS_MAX {
            if is(self) {
                return Ok(());
            }
            self.site.round()?;
        }
        require(false, what)
    }

    /// The member on a host, if it belongs to the operator's cluster and serves.
    fn serving(&self, host: usize) -> Option<&Run> {
        let host = &self.site.hosts[host];
        host.run.as_ref().filter(|run| run.serves() && host.cluster() == self.cluster)
    }

    /// Sends a request to the leader until its state shows the result.
    fn request(&mut self, request: Request, is_done: impl Fn(&Run) -> bool) -> Result<(), Failure> {
        self.wait(&format!("the cluster answers {request:?}"), |this| {
            let leads =
                |host: &usize| this.serving(*host).is_some_and(|run| run.life.role().is_leader);
            let Some(leader) = (0..HOSTS).find(leads) else { return false };
            let sends = this.site.random.chance(300);
            let run = this.site.run(leader);
            if is_done(run) {
                this.members = run.members();
                return true;
            }
            if sends {
                let (proposer, request) = (Arc::clone(&run.life.proposer), request.clone());
                run.life.spawn(async move { drop(proposer.propose(request).await) });
            }
            false
        })
    }

    fn change(&mut self, change: Change) -> Result<(), Failure> {
        let request = MemberChange { change: Some(change.clone()), ..MemberChange::default() };
        self.request(Request::MemberChange(request), |run| {
            let members = &run.life.shared.state.outline().members;
            match &change {
                Change::Remove(id) => members.is_removed(*id),
                Change::Promote(id) => members.get(*id).is_some_and(|of| !of.is_learner),
                Change::Add(new) | Change::Update(new) => {
                    members.get(new.id).is_some_and(|stored| stored.peer_urls == new.peer_urls)
                }
            }
        })
    }

    fn write(&mut self) -> Result<(), Failure> {
        let key = self.site.random.next().to_string();
        let put = PutRequest { key: key.clone().into(), ..PutRequest::default() };
        self.request(Request::Put(put), |run| has(run, &key))?;
        self.keys.push(key);
        Ok(())
    }

    /// Creates a cluster, or restores a snapshot without keys. Old members on other hosts continue.
    fn create(&mut self, is_restored: bool) -> Result<(), Failure> {
        let hosts: Vec<usize> = (0..[1, 1, 2, 3][self.site.random.index(4)]).collect();
        self.done.push(format!("create {hosts:?}, restored: {is_restored}"));
        self.cluster = Some(self.site.random.next());
        self.keys.clear();
        for &host in &hosts {
            self.empty(host);
            let flags = flags(host, &hosts, false);
            let new = Directory::create(&flags, is_restored, &mut self.site.random).expect("flags");
            self.site.hosts[host].directory = Some(Directory { cluster: self.cluster, ..new });
            self.site.hosts[host].flags = flags;
            self.site.start(host)?;
        }
        self.members = self.site.run(0).members();
        if hosts.len() > 1 && !is_restored && !self.fail_start(1, Some(Defect::WrongAddress))? {
            self.site.start(1)?;
            self.site.hosts[1].directory.iter_mut().for_each(|of| of.cluster = self.cluster);
        }
        self.repair()?;
        // As with kubeadm. The flags of the first member then name only itself.
        if hosts.len() == 1 && self.site.random.chance(400) {
            (1..3).try_for_each(|host| self.add(host).and_then(|()| self.repair()))?;
        }
        Ok(())
    }

    fn add(&mut self, host: usize) -> Result<(), Failure> {
        let (id, is_learner) = (self.site.random.next(), self.site.random.chance(300));
        self.done.push(format!("add m{host}, learner: {is_learner}"));
        let record = MemberRecord { id, peer_urls: urls(host), is_learner, ..Default::default() };
        self.change(Change::Add(record))?;
        self.pass(30)?;
        self.site.hosts[host].flags = flags(host, &self.hosts(), true);
        self.empty(host);
        while self.site.random.chance(400) {
            let defects = [None, Some(Defect::WrongAddress), Some(Defect::SmallVolume)];
            let defect = defects[self.site.random.index(3)];
            if self.fail_start(host, defect)? {
                return Ok(());
            }
        }
        self.hosts().into_iter().for_each(|host| self.site.hosts[host].is_enabled = true);
        self.wait("a member joins if no earlier directory has taken part", |this| {
            this.serving(host).is_some()
        })
    }

    /// Ends a first start at any point, and empties the directory. Returns whether that has taken part.
    fn fail_start(&mut self, host: usize, defect: Option<Defect>) -> Result<bool, Failure> {
        self.done.push(format!("fail the start of m{host}: {defect:?}"));
        self.site.hosts[host].defect = defect;
        self.pass(40)?;
        let has_taken_part = self.site.hosts[host].directory.iter().any(|of| of.has_taken_part);
        self.empty(host);
        Ok(has_taken_part)
    }

    /// Some members start with empty directories and their old flags. `kept` may be down meanwhile.
    fn lose_directories(&mut self, kept: usize) -> Result<(), Failure> {
        let mut lost = self.hosts();
        lost.retain(|host| *host != kept && self.site.random.chance(600));
        if self.site.random.chance(500) {
            lost =
                self.hosts().into_iter().filter(|host| *host != kept).min().into_iter().collect();
        }
        self.done.push(format!("empty {lost:?}"));
        if self.site.random.chance(500) {
            self.stop(kept);
        }
        lost.iter().for_each(|host| self.empty(*host));
        self.pass(60)?;
        self.site.hosts[kept].is_enabled = true;
        self.wait("the survivor starts", |this| this.site.hosts[kept].run.is_some())?;
        self.pass(60)
    }

    /// Gives members other URLs, and then their first ones again. Either they restart at each, or the URLs were a
    /// mistake. `late` may be down during the first change, and then keeps its URLs.
    fn update_urls(&mut self, late: usize) -> Result<(), Failure> {
        let (mut moved, restarts) = (self.members.clone(), self.site.random.chance(600));
        if self.has_majority_without(&[late]) && self.site.random.chance(500) {
            self.stop(late);
            moved.retain(|member| host_of(&member.peer_urls) != late);
        }
        self.done.push(format!("update {} members, restarts: {restarts}", moved.len()));
        for has_moved in [true, false] {
            for member in &moved {
                let host = host_of(&member.peer_urls);
                let peer_urls = if has_moved { other_urls(host) } else { urls(host) };
                self.change(Change::Update(MemberRecord {
                    id: member.id,
                    peer_urls,
                    ..Default::default()
                }))?;
            }
            self.write_everywhere()?;
            for host in moved.iter().filter(|_| restarts).map(|member| host_of(&member.peer_urls)) {
                self.site.kill(host);
                self.site.hosts[host].has_moved = has_moved;
                self.write_everywhere()?;
            }
            self.site.hosts[late].is_enabled = true;
            self.write_everywhere()?;
        }
        Ok(())
    }

    /// Writes a key, and waits until all members that should run have all keys.
    fn write_everywhere(&mut self) -> Result<(), Failure> {
        self.write()?;
        self.wait("all members serve all acknowledged writes", |this| {
            let has_all = |run: &Run| this.keys.iter().all(|key| has(run, key));
            let mut enabled =
                this.hosts().into_iter().filter(|host| this.site.hosts[*host].is_enabled);
            enabled.all(|host| this.serving(host).is_some_and(has_all))
        })
    }

    fn start_forced(&mut self, host: usize) -> Result<(), Failure> {
        self.done.push(format!("force m{host}"));
        self.site.kill(host);
        self.site.hosts[host].flags.force_new_cluster = true;
        self.site.hosts[host].is_enabled = true;
        self.site.start(host)
    }

    /// Continues with one member. The others still run, or their supervisors start them again.
    fn force(&mut self, host: usize) -> Result<(), Failure> {
        if self.site.random.chance(500) {
            self.hosts().into_iter().for_each(|host| self.site.kill(host));
        }
        self.start_forced(host)?;
        self.cluster = self.site.hosts[host].cluster();
        self.write()?;
        self.pass(40)
    }

    /// Forces a member that may be behind, and then gives up its directory. The others must continue.
    fn force_by_mistake(&mut self, host: usize) -> Result<(), Failure> {
        self.stop(host);
        if self.has_majority_without(&[host]) {
            self.write()?;
        }
        self.start_forced(host)?;
        self.pass(60)?;
        self.empty(host);
        Ok(())
    }

    /// Follows the advice until all members serve, and checks their data.
    fn repair(&mut self) -> Result<(), Failure> {
        let is_lost = |this: &Self, host: usize| this.site.hosts[host].cluster() != this.cluster;
        self.hosts().into_iter().for_each(|host| self.site.hosts[host].is_enabled = true);
        self.wait("each member has the data, or says what to do", |this| {
            let mut lost = this.hosts();
            lost.retain(|host| is_lost(this, *host));
            for &host in &lost {
                if this.site.hosts[host].advice == Some(Advice::CorrectFlags) {
                    this.site.hosts[host].flags = flags(host, &this.hosts(), true);
                }
            }
            lost.iter().all(|host| this.site.hosts[*host].advice == Some(Advice::Replace))
        })?;
        let (lost, kept): (Vec<_>, Vec<_>) =
            self.hosts().into_iter().partition(|host| is_lost(self, *host));
        lost.iter().for_each(|host| self.stop(*host));
        if self.has_majority_without(&lost) {
            for member in self.members.clone() {
                if lost.contains(&host_of(&member.peer_urls)) {
                    self.done.push(format!("remove m{}", host_of(&member.peer_urls)));
                    self.change(Change::Remove(member.id))?;
                }
            }
        } else {
            self.wait("the others run", |this| {
                kept.iter().all(|at| this.site.hosts[*at].run.is_some())
            })?;
            let newest = kept.into_iter().max_by_key(|host| self.site.run(*host).applied());
            self.force(newest.expect("one directory is kept"))?;
        }
        self.write_everywhere()?;
        self.site.hosts.iter_mut().for_each(|host| host.advice = None);
        lost.into_iter().try_for_each(|host| self.add(host).and_then(|()| self.repair()))
    }
}

fn has(run: &Run, key: &str) -> bool {
    let state = run.life.shared.state.blocking_read();
    state.store().get(key.as_bytes(), state.store().revision()).is_some()
}
