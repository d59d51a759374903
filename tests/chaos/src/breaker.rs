//! Begins the faults of a schedule, and repairs them.
//!
//! The beginning of a fault never waits for a member, and notes what has to be undone. One repair
//! undoes all of it, so faults can overlap.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use rustix::process::Signal;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::disk::Disk;
use crate::faults::Fault;
use crate::membership::{self, Restoration};
use crate::rng::Rng;
use crate::schedule::{Injection, Role, Schedule};
use crate::status::{Roles, connect};
use crate::throttle::Throttle;

/// A member whose disk was full may exit until this long after the repair.
const FULL_DISK_GRACE: Duration = Duration::from_millis(1_500);

/// What a repair found that should not have happened.
pub type Complaint = String;

/// A cluster with active faults.
pub struct Breaker<'a> {
    cluster: &'a mut Cluster,
    roles: &'a Roles,
    resets: bool,
    paused: Vec<usize>,
    ended: Vec<usize>,
    frozen: Vec<Arc<Disk>>,
    freezers: Vec<Freezer>,
    filled: Vec<usize>,
    /// Requests of an operator that may still be in flight.
    requests: JoinSet<()>,
    restoration: Option<Restoration>,
}

impl<'a> Breaker<'a> {
    /// Begins each fault of a schedule at its time.
    pub async fn begin(
        cluster: &'a mut Cluster,
        schedule: &Schedule,
        roles: &'a Roles,
    ) -> io::Result<Breaker<'a>> {
        let mut breaker = Breaker {
            cluster,
            roles,
            resets: schedule.resets,
            paused: Vec::new(),
            ended: Vec::new(),
            frozen: Vec::new(),
            freezers: Vec::new(),
            filled: Vec::new(),
            requests: JoinSet::new(),
            restoration: None,
        };
        for injection in &schedule.injections {
            sleep(injection.gap).await;
            breaker.inject(injection)?;
        }
        Ok(breaker)
    }

    /// What is broken.
    pub fn cluster(&self) -> &Cluster {
        self.cluster
    }

    fn inject(&mut self, injection: &Injection) -> io::Result<()> {
        let count = self.cluster.members.len();
        let target = self.roles.member(injection.target);
        let mut rng = Rng::new(injection.seed);
        // The members are counted in a circle, in which the target has place 0.
        let place = |member: usize| (member + count - target) % count;
        match injection.fault {
            Fault::Kill | Fault::KillLeader => self.end(target, Signal::KILL),
            Fault::KillAll => (0..count).for_each(|member| self.end(member, Signal::KILL)),
            Fault::Restart => self.end(target, Signal::TERM),
            Fault::Stop | Fault::StopLeader => {
                self.cluster.signal(target, Signal::STOP);
                self.paused.push(target);
            }
            Fault::Isolate | Fault::IsolateLeader | Fault::Snapshot => {
                self.cut(|from, to| from == target || to == target);
            }
            Fault::Mute => self.cut(|from, _| from == target),
            Fault::Deaf => self.cut(|_, to| to == target),
            Fault::Bridge => {
                let is_first_half = |member| place(member) <= (count - 1) / 2;
                self.cut(|from, to| {
                    from != target && to != target && is_first_half(from) != is_first_half(to)
                });
            }
            Fault::Partial => {
                let is_lost = |a, b| a == target && place(b) > (count - 1) / 2;
                self.cut(|from, to| is_lost(from, to) || is_lost(to, from));
            }
            Fault::Split => {
                let is_minority = |member| place(member) < count / 2;
                self.cut(|from, to| is_minority(from) != is_minority(to));
            }
            Fault::Delay => {
                let delay = Duration::from_millis(rng.between(5, 150) as u64);
                for (from, to) in self.links(|from, to| from == target || to == target) {
                    self.cluster.links.delay(from, to, delay);
                }
            }
            Fault::ThinUplink => self.throttle(injection, |from, _| from == target),
            Fault::ThinDownlink => self.throttle(injection, |_, to| to == target),
            Fault::ThinLinks => {
                self.throttle(injection, |from, _| from == target);
                self.throttle(injection, |_, to| to == target);
            }
            Fault::ThinNetwork => {
                for member in 0..count {
                    self.throttle(injection, |from, _| from == member);
                }
            }
            Fault::SlowDisk => self.freezers.push(Freezer::start(self.disk(target)?, rng)),
            Fault::HungDisk => {
                let disk = self.disk(target)?;
                disk.freeze()?;
                self.frozen.push(disk);
            }
            Fault::FullDisk => {
                self.disk(target)?.fill()?;
                self.filled.push(target);
            }
            Fault::Replace | Fault::ParallelChanges => {
                let (changes, restoration) = membership::plan(injection, self.cluster, self.roles)?;
                self.requests.spawn(membership::request(changes));
                self.restoration = Some(restoration);
            }
            Fault::Defragment => {
                let endpoint = self.cluster.endpoint(target);
                self.requests.spawn(async move {
                    if let Some(mut client) = connect(&[endpoint]).await {
                        let _ = client.defragment().await;
                    }
                });
            }
            Fault::MoveLeader => {
                let endpoint = self.cluster.endpoint(self.roles.member(Role::LEADER));
                let id = self.roles.id(injection.target);
                self.requests.spawn(async move {
                    if let Some(mut client) = connect(&[endpoint]).await {
                        let _ = client.move_leader(id).await;
                    }
                });
            }
        }
        Ok(())
    }

    fn end(&mut self, member: usize, signal: Signal) {
        self.cluster.signal(member, signal);
        self.ended.push(member);
    }

    /// The selected links, as their senders and receivers.
    fn links(&self, is_selected: impl Fn(usize, usize) -> bool) -> Vec<(usize, usize)> {
        let count = self.cluster.members.len();
        let all = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        all.filter(|(from, to)| from != to && is_selected(*from, *to)).collect()
    }

    fn cut(&self, is_selected: impl Fn(usize, usize) -> bool) {
        for (from, to) in self.links(is_selected) {
            self.cluster.links.cut(from, to);
        }
    }

    /// Makes the selected links share one bandwidth.
    fn throttle(&self, injection: &Injection, is_selected: impl Fn(usize, usize) -> bool) {
        let throttle = Arc::new(Throttle::new(injection.mbit_per_sec));
        for (from, to) in self.links(is_selected) {
            self.cluster.links.throttle(from, to, throttle.clone());
        }
    }

    fn disk(&self, member: usize) -> io::Result<Arc<Disk>> {
        let disk = self.cluster.members[member].disk.clone();
        disk.ok_or_else(|| {
            io::Error::other("a fault needs a disk, but the member has none of its own")
        })
    }

    /// Ends all faults. Links and disks come first, because the other steps may need a quorum.
    pub async fn repair(mut self) -> io::Result<Vec<Complaint>> {
        self.cluster.links.mend(self.resets);
        for member in &self.paused {
            self.cluster.signal(*member, Signal::CONT);
        }
        for disk in &self.frozen {
            disk.thaw()?;
        }
        for freezer in self.freezers.drain(..) {
            freezer.stop().await?;
        }
        for member in &self.filled {
            self.disk(*member)?.empty()?;
        }
        for member in &self.ended {
            self.cluster.wait_for_exit(*member).await?;
            self.cluster.spawn(*member)?;
        }
        if !self.filled.is_empty() {
            self.restart_filled()?;
            sleep(FULL_DISK_GRACE).await;
            self.restart_filled()?;
        }
        while self.requests.join_next().await.is_some() {}

        let mut complaints = Vec::new();
        if let Some(restoration) = self.restoration {
            complaints.extend(restoration.run(self.cluster).await?);
        }
        for member in 0..self.cluster.members.len() {
            if let Some(status) = self.cluster.exit_of(member) {
                let name = &self.cluster.members[member].name;
                complaints.push(format!("{name} ended by itself: {status}"));
                self.cluster.spawn(member)?;
            }
        }
        Ok(complaints)
    }

    /// Starts the members that have exited with a full disk, which they may do.
    fn restart_filled(&mut self) -> io::Result<()> {
        for member in &self.filled {
            if self.cluster.exit_of(*member).is_some() {
                self.cluster.spawn(*member)?;
            }
        }
        Ok(())
    }
}

/// A thread that freezes and thaws a disk in turns, until this is stopped or dropped.
struct Freezer {
    running: mpsc::Sender<()>,
    thread: JoinHandle<io::Result<()>>,
}

impl Freezer {
    fn start(disk: Arc<Disk>, mut rng: Rng) -> Freezer {
        let (running, stopped) = mpsc::channel();
        let thread = tokio::task::spawn_blocking(move || {
            loop {
                disk.freeze()?;
                let _ = stopped.recv_timeout(Duration::from_millis(rng.between(20, 700) as u64));
                disk.thaw()?;
                let thawed = Duration::from_millis(rng.between(5, 200) as u64);
                if stopped.recv_timeout(thawed) == Err(RecvTimeoutError::Disconnected) {
                    return Ok(());
                }
            }
        });
        Freezer { running, thread }
    }

    /// Returns when the disk is thawed.
    async fn stop(self) -> io::Result<()> {
        drop(self.running);
        self.thread.await?
    }
}
