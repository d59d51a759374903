//! Carries out actions that were written as text.

use std::sync::Arc;

use super::{Action, Target};
use crate::testing::cluster::Cluster;
use crate::testing::error::Error;
use crate::testing::members::Member;
use crate::testing::schedule::targets;
use crate::testing::state::State;

impl Cluster {
    /// Carries out an action, and records it for [`Cluster::report`].
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = kvorum::testing::Cluster::start(3).await?;
    /// cluster.apply(&"kill leader".parse()?).await?;
    /// cluster.apply(&"restart all".parse()?).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of the method with the same name; [`Error::Nobody`] if the action names no member that
    /// fits; [`Error::NoMajority`] if it names the leader or a follower, and there can be no leader.
    pub async fn apply(&self, action: &Action) -> Result<(), Error> {
        self.observer().look();
        let meant = self.meant(action);
        let begun =
            self.journal.begin_action(&action.to_string(), meant.as_ref().map(|one| one.name()));
        let result = self.carry_out(action).await;
        begun.end(&result.as_ref().map_err(Error::to_string).copied());
        self.observer().look();
        result
    }

    /// The member that `leader` or `follower` means now. Without a leader, the action waits for one.
    fn meant(&self, action: &Action) -> Option<Arc<dyn Member>> {
        let leader = self.followed_leader()?;
        match targets(action).as_slice() {
            [Target::Leader] => self.member(leader).ok(),
            [Target::Follower] => self.follower_of(leader),
            _ => None,
        }
    }

    fn follower_of(&self, leader: usize) -> Option<Arc<dyn Member>> {
        self.all().into_iter().find(|one| one.index() != leader && one.state() == State::Running)
    }

    async fn carry_out(&self, action: &Action) -> Result<(), Error> {
        let is_up = |member: &dyn Member| matches!(member.state(), State::Running | State::Paused);
        let runs = |member: &dyn Member| member.state() == State::Running;
        let is_paused = |member: &dyn Member| member.state() == State::Paused;
        let is_member = |member: &dyn Member| member.state() != State::Removed;
        let is_down = |member: &dyn Member| member.state() == State::Down;
        match action {
            Action::Kill(who) => self.each(*who, is_up, |member| self.kill(member)).await,
            Action::Stop(who) => self.each(*who, runs, |member| self.stop(member)).await,
            Action::Restart(who) => self.each(*who, is_down, |member| self.restart(member)).await,
            Action::Pause(who) => self.each(*who, runs, |member| self.pause(member)).await,
            Action::Resume(who) => self.each(*who, is_paused, |member| self.resume(member)).await,
            Action::Cut { from, to } => {
                self.cut(self.one(*from).await?, self.one(*to).await?).await
            }
            Action::Isolate(who) => self.each(*who, is_member, |member| self.isolate(member)).await,
            Action::Partition(groups) => {
                let mut resolved = Vec::new();
                for group in groups {
                    let mut members = Vec::new();
                    for member in group {
                        members.push(self.one(*member).await?);
                    }
                    resolved.push(members);
                }
                let groups: Vec<&[usize]> = resolved.iter().map(Vec::as_slice).collect();
                self.partition(&groups).await
            }
            Action::DelayNetwork(who, by) => {
                self.each(*who, is_member, |member| self.delay_network(member, *by)).await
            }
            Action::Heal => self.heal().await,
            Action::DelayDisk(who, by) => {
                self.each(*who, is_member, |member| self.delay_disk(member, *by)).await
            }
            Action::FailDisk(who) => self.each(*who, is_up, |member| self.fail_disk(member)).await,
            Action::FillDisk(who) => {
                self.each(*who, is_member, |member| self.fill_disk(member)).await
            }
            Action::FreeDisk(who) => {
                self.each(*who, is_member, |member| self.free_disk(member)).await
            }
            Action::MoveLeader(to) => self.move_leader(self.one(*to).await?).await,
            Action::AddMember => self.add_member().await.map(drop),
            Action::RemoveMember(who) => self.remove_member(self.one(*who).await?).await,
            Action::AdvanceClock(by) => self.advance_clock(*by).await,
            Action::NoLeader(length) => self.no_leader(*length).await,
            Action::AddClient(name) => self.add_client(name).await.map(drop),
            Action::IsolateClient(name) => self.isolate_client(name).await,
            Action::DelayClient(name, by) => self.delay_client(name, *by).await,
            Action::DropConnections(name) => self.drop_connections(name).await,
            Action::LoseResponse(which) => self.lose_response(which.clone()).await,
            Action::FailRequest(error, which) => {
                self.fail_request(error.clone(), which.clone()).await
            }
            Action::DelayRequest(by, which) => self.delay_request(*by, which.clone()).await,
            Action::HoldWatch(which) => self.hold_watch(which.clone()).await,
            Action::DelayWatch(by, which) => self.delay_watch(*by, which.clone()).await,
            Action::CancelWatch(which) => self.cancel_watch(which.clone()).await,
            Action::Compact => self.compact().await,
            Action::ExpireLease(lease) => self.expire_lease(lease.clone()).await,
        }
    }

    /// Calls `operation` for the member that is meant, or at the same time for all that fit.
    async fn each<F: Future<Output = Result<(), Error>>>(
        &self,
        who: Target,
        fits: impl Fn(&dyn Member) -> bool,
        operation: impl Fn(usize) -> F,
    ) -> Result<(), Error> {
        if who != Target::All {
            return operation(self.one(who).await?).await;
        }
        let members = self.all();
        let fitting = members.iter().filter(|member| fits(&***member));
        let results =
            futures_util::future::join_all(fitting.map(|member| operation(member.index())));
        results.await.into_iter().collect()
    }

    /// The index of the member that is meant.
    async fn one(&self, who: Target) -> Result<usize, Error> {
        match who {
            Target::Leader => self.possible_leader().await,
            Target::Member(index) => self.member(index).map(|member| member.index()),
            Target::Follower => {
                let leader = self.possible_leader().await?;
                self.follower_of(leader).map(|member| member.index()).ok_or(Error::Nobody(
                    "there is no follower, because no member runs except the leader; use restart \
                     or add-member",
                ))
            }
            Target::All => Err(Error::Nobody(
                "this action is for one member, not for all; use m1, m2, …, leader or follower",
            )),
        }
    }
}
