//! Elections of a test cluster: waiting for a leader, and choosing one.

use std::time::Duration;

use super::Cluster;
use crate::error::Error;
use crate::members::{Change, View};
use crate::state::State;
use crate::wait::until;

/// Maximum time to wait for an election. It takes less than a second, but the machine may be busy.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Raft gives up a transfer of leadership after one election timeout, which can be too short on a busy machine.
const TRANSFER_RETRIES_MAX: usize = 2;

impl Cluster {
    /// Waits for a leader that a majority follows, and returns its index. A member that is cut off
    /// from a majority is no leader, even if it takes itself for one.
    ///
    /// # Errors
    /// [`Error::NoLeader`] after 30 seconds; [`Error::NoMajority`] after
    /// [`Builder::fail_without_majority`](crate::Builder::fail_without_majority).
    pub async fn leader(&self) -> Result<usize, Error> {
        self.wait_for_leader(|_| true).await
    }

    /// [`Cluster::leader`], but fails at once if there can be none.
    pub(crate) async fn possible_leader(&self) -> Result<usize, Error> {
        self.find_leader(true, |_| true).await
    }

    /// Waits for a leader that a majority follows, other than this member. Use it after a fault of
    /// the leader.
    ///
    /// # Errors
    /// Those of [`Cluster::leader`].
    pub async fn wait_for_leader_other_than(&self, member: usize) -> Result<usize, Error> {
        self.member(member)?;
        self.wait_for_leader(|leader| leader != member).await
    }

    /// Transfers leadership to a member, and waits until a majority follows it. A transfer that times out is
    /// repeated up to twice, if the leader is connected to the member.
    ///
    /// # Errors
    /// [`Error::NoMember`]; [`Error::State`] if the member does not run; [`Error::Refused`];
    /// [`Error::NoLeader`].
    pub async fn move_leader(&self, to: usize) -> Result<(), Error> {
        let target = self.member(to)?;
        let target_id = target.running().ok_or_else(|| target.state_error())?.id;
        let leader = self.member(self.leader().await?)?;
        let mut moved = leader.request(Change::MoveLeader(target_id)).await;
        for _ in 0..TRANSFER_RETRIES_MAX {
            if moved != Err(kvorum_member::error::Error::LeaderTransferTimeout)
                || target.running().is_none()
            {
                break;
            }
            let connected = self.followed_leader().filter(|leader| self.are_connected(*leader, to));
            let Some(leader) = connected else { break };
            moved = self.member(leader)?.request(Change::MoveLeader(target_id)).await;
        }
        moved.map_err(|error| Error::Refused {
            member: target.name().to_owned(),
            what: "transfer leadership to",
            error,
        })?;
        self.wait_for_leader(|leader| leader == to).await.map(drop)
    }

    async fn wait_for_leader(&self, is_wanted: impl Fn(usize) -> bool) -> Result<usize, Error> {
        self.find_leader(self.fails_without_majority, is_wanted).await
    }

    async fn find_leader(
        &self,
        fails_without_majority: bool,
        is_wanted: impl Fn(usize) -> bool,
    ) -> Result<usize, Error> {
        let find = || match self.followed_leader().filter(|leader| is_wanted(*leader)) {
            Some(leader) => Some(Ok(leader)),
            None if fails_without_majority && !self.can_have_leader() => {
                Some(Err(self.no_majority()))
            }
            None => None,
        };
        until(WAIT_TIMEOUT, find).await.unwrap_or_else(|| Err(self.none_elected()))
    }

    pub(crate) fn none_elected(&self) -> Error {
        Error::NoLeader { waited: WAIT_TIMEOUT, why: self.situation() }
    }

    /// Why there can be no leader, and which actions change that.
    fn no_majority(&self) -> Error {
        let is_up = |state| matches!(state, State::Running | State::Paused);
        let up = self.all().iter().filter(|member| is_up(member.state())).count();
        let next =
            if self.has_connected_majority(|state| matches!(state, State::Running | State::Down)) {
                "`restart all`"
            } else if self.is_majority(up) {
                "`heal`"
            } else {
                "`heal`, then `restart all`"
            };
        Error::NoMajority { why: self.situation(), next }
    }

    /// The leader that a majority follows now.
    pub(crate) fn followed_leader(&self) -> Option<usize> {
        let members = self.all();
        let views = members.iter().filter_map(|member| Some((member.index(), member.running()?)));
        let views: Vec<(usize, View)> = views.collect();
        let is_followed = |(index, leader): &&(usize, View)| {
            let followers = views.iter().filter(|(other, view)| {
                let follows = view.leader == leader.id && view.term == leader.term;
                // For a moment, members also follow a leader that they can no longer reach.
                follows && self.are_connected(*index, *other)
            });
            leader.is_leader && self.is_majority(followers.count())
        };
        views.iter().find(is_followed).map(|(index, _)| *index)
    }

    /// Whether so many members are a majority.
    fn is_majority(&self, count: usize) -> bool {
        let members = self.members.read();
        let voters = members.iter().filter(|member| member.state() != State::Removed).count();
        count > voters / 2
    }

    /// Whether the network lets one of these members lead the other, or both are the same.
    pub(crate) fn are_connected(&self, one: usize, other: usize) -> bool {
        one == other || self.network.connects(one, other, self.leader_delay_max)
    }

    /// Whether a majority of the members runs and is connected, so that it can elect a leader.
    pub(crate) fn can_have_leader(&self) -> bool {
        self.has_connected_majority(|state| state == State::Running)
    }

    /// Whether a member in one of these states is connected to a majority in them.
    fn has_connected_majority(&self, fits: fn(State) -> bool) -> bool {
        let members = self.all();
        let mut fitting = members.iter().filter(|member| fits(member.state()));
        fitting.any(|member| self.reaches_majority(member.index(), fits))
    }

    /// Whether the members in these states that this one can talk to are a majority.
    fn reaches_majority(&self, index: usize, fits: fn(State) -> bool) -> bool {
        let members = self.all();
        let connected = members
            .iter()
            .filter(|member| fits(member.state()) && self.are_connected(index, member.index()));
        self.is_majority(connected.count())
    }

    /// Whether a member cannot follow a leader, because it does not reach a majority or the leader.
    fn is_left_out(&self, index: usize) -> bool {
        let leader = self.followed_leader();
        !self.reaches_majority(index, |state| state == State::Running)
            || leader.is_some_and(|leader| !self.are_connected(index, leader))
    }

    /// Waits until a member that was started follows a leader, if it can have one.
    pub(crate) async fn wait_until_it_follows(&self, index: usize) -> Result<(), Error> {
        let member = self.member(index)?;
        let follows = || match member.running() {
            Some(_) if !self.has_open_endpoints(index) => None,
            Some(view) if view.leader != 0 || self.is_left_out(index) => Some(Ok(())),
            Some(_) => None,
            None => Some(Err(member.state_error())),
        };
        until(WAIT_TIMEOUT, follows).await.unwrap_or_else(|| Err(self.none_elected()))
    }

    /// Waits until all members follow the leader and have published their client URLs.
    pub(crate) async fn ready(&self) -> Result<(), Error> {
        let is_ready = || {
            let members = self.all();
            if let Some(ended) = members.iter().find(|member| member.state() == State::Down) {
                return Some(Err(ended.state_error()));
            }
            let leader = self.member(self.followed_leader()?).ok()?;
            let follow = members.iter().all(|member| {
                let view = member.running();
                member.state() == State::Removed || view.is_some_and(|view| view.leader != 0)
            });
            (follow && leader.knows_client_urls()).then_some(Ok(()))
        };
        until(WAIT_TIMEOUT, is_ready).await.unwrap_or_else(|| Err(self.none_elected()))
    }
}
