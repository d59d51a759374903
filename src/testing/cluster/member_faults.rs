//! Faults of the members of a test cluster, of their network, disks and clocks.

use std::time::{Duration, Instant};

use super::Cluster;
use super::leader::WAIT_TIMEOUT;
use crate::error::Error;
use crate::members::{Member, Simulated};
use crate::state::State;
use crate::wait::{POLL_INTERVAL, until};

/// What to use instead of a full disk.
const FULL_INSTEAD: &str = "set a small --quota-backend-bytes with Builder::config or a script";

/// A longer time without a leader is shortened to this.
const NO_LEADER_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

impl Cluster {
    /// Pauses a member as SIGSTOP does: its connections stay open, and it does not answer. Others
    /// elect a new leader if it leads.
    ///
    /// # Errors
    /// [`Error::NoMember`]; [`Error::State`] if the member is down.
    pub async fn pause(&self, member: usize) -> Result<(), Error> {
        let member = self.member(member)?;
        self.runtime.complete(async move { member.pause().await }).await
    }

    /// Ends a pause. The member goes on with what it knew before: a leader still takes itself for
    /// the leader until it hears from the others.
    ///
    /// # Errors
    /// [`Error::NoMember`]; [`Error::State`] if the member is down.
    pub async fn resume(&self, member: usize) -> Result<(), Error> {
        let member = self.member(member)?;
        self.runtime.complete(async move { member.resume().await }).await
    }

    /// Cuts the network in one direction: `to` gets nothing from `from` until [`Cluster::heal`].
    ///
    /// # Errors
    /// [`Error::NoMember`]; [`Error::State`] if both are the same member.
    pub async fn cut(&self, from: usize, to: usize) -> Result<(), Error> {
        let member = self.member(from)?;
        self.member(to)?;
        if from == to {
            return Err(Error::State {
                member: member.name().to_owned(),
                is: "cannot be partitioned from itself",
                next: "name two members",
            });
        }
        self.network.change(|rules| rules.cuts.insert((from, to)));
        Ok(())
    }

    /// Cuts a member off from all others, in both directions.
    ///
    /// # Errors
    /// [`Error::NoMember`].
    pub async fn isolate(&self, member: usize) -> Result<(), Error> {
        self.member(member)?;
        let others = (0..self.all().len()).filter(|other| *other != member);
        let cuts = others.flat_map(|other| [(member, other), (other, member)]);
        self.network.change(|rules| rules.cuts.extend(cuts));
        Ok(())
    }

    /// Cuts the network between groups of members. Members that are in no group are one more group.
    /// This replaces all earlier cuts.
    ///
    /// # Errors
    /// [`Error::NoMember`]; [`Error::State`] if a member is in two groups.
    pub async fn partition(&self, groups: &[&[usize]]) -> Result<(), Error> {
        for index in groups.iter().copied().flatten() {
            let member = self.member(*index)?;
            if groups.iter().filter(|group| group.contains(index)).count() > 1 {
                return Err(Error::State {
                    member: member.name().to_owned(),
                    is: "is in two groups of the partition",
                    next: "name each member once",
                });
            }
        }
        let group = |member: usize| groups.iter().position(|group| group.contains(&member));
        let count = self.all().len();
        let pairs = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        let cuts = pairs.filter(|(from, to)| group(*from) != group(*to)).collect();
        self.network.change(|rules| rules.cuts = cuts);
        Ok(())
    }

    /// Delays everything that a member sends to the others, and everything that they send to it. Zero
    /// ends the delay. Writes wait only for the fastest majority, so delay a majority to slow them.
    ///
    /// # Errors
    /// [`Error::NoMember`].
    pub async fn delay_network(&self, member: usize, delay: Duration) -> Result<(), Error> {
        self.member(member)?;
        self.network.change(|rules| rules.delays.insert(member, delay));
        Ok(())
    }

    /// Keeps the cluster without a leader for this time: nothing passes between the members. Returns when
    /// the time begins, which is when no member has a leader.
    ///
    /// # Errors
    /// [`Error::Nobody`] for a single member; [`Error::Late`].
    pub async fn no_leader(&self, length: Duration) -> Result<(), Error> {
        let members = self.all();
        if members.iter().filter(|member| member.state() != State::Removed).count() < 2 {
            return Err(Error::Nobody("a single member always leads; use pause, or more members"));
        }
        self.network.change(|rules| rules.silent_until = Some(Instant::now() + WAIT_TIMEOUT));
        let is_over = || {
            let mut views = members.iter().filter_map(|member| member.running());
            let is_healed = self.network.rules().silent_until.is_none();
            (is_healed || views.all(|view| view.leader == 0)).then_some(())
        };
        let waited = until(WAIT_TIMEOUT, is_over).await;
        let end = Instant::now() + length.min(NO_LEADER_MAX);
        self.network.change(|rules| rules.silent_until = rules.silent_until.map(|_| end));
        waited.ok_or_else(|| Error::Late {
            member: "the leader".to_owned(),
            what: "step down",
            waited: WAIT_TIMEOUT,
        })
    }

    /// Ends all faults of the network, of disks, clients, requests and watchers, and all pauses. Members
    /// that are down stay down.
    ///
    /// # Errors
    /// [`Error::Late`].
    pub async fn heal(&self) -> Result<(), Error> {
        self.unmet.reader().heal();
        self.network.change(|rules| {
            rules.cuts.clear();
            rules.delays.clear();
            rules.silent_until = None;
            for client in rules.clients.values_mut() {
                (client.is_isolated, client.delay) = (false, Duration::ZERO);
            }
        });
        self.layer.heal();
        let members = self.all();
        // First, because other operations may wait for a slow disk.
        for member in &members {
            if let Some(disk) = member.simulated() {
                self.disks.delay(member.index(), disk, Duration::ZERO);
                self.disks.fail(member.index(), disk, false);
            }
        }
        for member in members {
            if member.state() == State::Paused {
                self.resume(member.index()).await?;
            }
            if let Some(disk) = member.simulated().filter(|disk| disk.is_full()) {
                disk.set_full(false).await?;
            }
        }
        Ok(())
    }

    /// Lets each sync of a member's raft log take longer by this time, also one that has begun. Zero
    /// ends the delay.
    ///
    /// # Errors
    /// [`Error::NoMember`]; [`Error::NotSimulated`].
    pub async fn delay_disk(&self, member: usize, delay: Duration) -> Result<(), Error> {
        let member = self.member(member)?;
        let disk = simulated(&*member, "delay the disk", "use pause or delay-network")?;
        self.disks.delay(member.index(), disk, delay);
        Ok(())
    }

    /// Lets the next sync of a member's raft log fail. The member then stops, as with a broken disk.
    /// This happens with the next write that reaches the member, or sooner if the member has not yet synced an
    /// earlier one. [`Cluster::restart`] ends the fault.
    ///
    /// # Errors
    /// [`Error::NoMember`]; [`Error::State`] if the member is down; [`Error::NotSimulated`].
    pub async fn fail_disk(&self, member: usize) -> Result<(), Error> {
        let member = self.member(member)?;
        let disk = simulated(&*member, "fail the disk", "use kill")?;
        if !matches!(member.state(), State::Running | State::Paused) {
            return Err(member.state_error());
        }
        self.disks.fail(member.index(), disk, true);
        Ok(())
    }

    /// Lets a member refuse writes that need space, as with a full disk.
    ///
    /// # Errors
    /// [`Error::NoMember`]; [`Error::Late`]; [`Error::NotSimulated`].
    pub async fn fill_disk(&self, member: usize) -> Result<(), Error> {
        let member = self.member(member)?;
        simulated(&*member, "fill the disk", FULL_INSTEAD)?.set_full(true).await
    }

    /// Ends what [`Cluster::fill_disk`] began. The member accepts writes again.
    ///
    /// # Errors
    /// [`Error::NoMember`]; [`Error::Late`]; [`Error::NotSimulated`].
    pub async fn free_disk(&self, member: usize) -> Result<(), Error> {
        let member = self.member(member)?;
        simulated(&*member, "free the disk", FULL_INSTEAD)?.set_full(false).await
    }

    /// Advances the clock of leases on all members, and waits until the leader has revoked the leases
    /// that have expired. Waits for a leader first, because only a leader lets leases expire.
    ///
    /// # Errors
    /// [`Error::NoLeader`]; [`Error::Late`] if the leases are not revoked; [`Error::NotSimulated`].
    pub async fn advance_clock(&self, by: Duration) -> Result<(), Error> {
        let members = self.all();
        let clocks = members
            .iter()
            .map(|member| simulated(&**member, "advance the clock", "use leases with a short TTL"));
        let clocks = clocks.collect::<Result<Vec<_>, _>>()?;
        self.wait_for_deadlines().await?;
        clocks.iter().for_each(|clock| clock.advance_leases(by));
        // Without a leader, no lease expires.
        let are_revoked = || {
            let leader = self.followed_leader().and_then(|leader| self.member(leader).ok());
            let clock = leader.as_ref().and_then(|leader| leader.simulated());
            clock.is_none_or(|clock| !clock.has_expired_leases()).then_some(())
        };
        until(WAIT_TIMEOUT, are_revoked).await.ok_or_else(|| Error::Late {
            member: "the leader".to_owned(),
            what: "revoke the expired leases",
            waited: WAIT_TIMEOUT,
        })
    }

    /// Waits for a leader that knows when each lease expires. A new leader computes that from its
    /// clock.
    async fn wait_for_deadlines(&self) -> Result<(), Error> {
        let began = Instant::now();
        while began.elapsed() < WAIT_TIMEOUT {
            let leader = self.member(self.leader().await?)?;
            if let Some(clock) = leader.simulated()
                && clock.knows_deadlines().await
            {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(self.none_elected())
    }
}

/// The disk and the clock of a member that runs in this process.
pub(super) fn simulated<'a>(
    member: &'a dyn Member,
    what: &'static str,
    instead: &'static str,
) -> Result<&'a dyn Simulated, Error> {
    let error = || Error::NotSimulated { member: member.name().to_owned(), what, instead };
    member.simulated().ok_or_else(error)
}
