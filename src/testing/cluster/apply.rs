//! Carries out actions, and records them.

use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all, try_join_all};
use kvorum_member::os::same_user::Ancestor;

use super::Cluster;
use crate::actions::{Action, Meets, Target};
use crate::error::Error;
use crate::members::Member;
use crate::state::State::{self, Down, Paused, Running};
use crate::trace::Event;

/// The members that `all` means.
const UP: &[State] = &[Running, Paused];
const PRESENT: &[State] = &[Running, Paused, Down];

/// What [`Cluster::apply`] has been asked for since the start.
#[derive(Debug, Clone, Default)]
pub struct AppliedActions {
    /// Their number.
    pub count: u64,
    /// The first one that no reset can undo. It counts even if it has failed, because it may have begun.
    pub permanent: Option<Action>,
}

impl Cluster {
    /// Says whether the cluster can serve another test.
    #[doc(hidden)]
    pub fn applied_actions(&self) -> AppliedActions {
        self.applied.lock().clone()
    }

    fn count_action(&self, action: &Action) {
        let mut applied = self.applied.lock();
        applied.count += 1;
        if applied.permanent.is_none() && action.is_permanent() {
            applied.permanent = Some(action.clone());
        }
    }

    /// Carries out an action, and records it for [`Cluster::report`].
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = kvorum_testing::Cluster::start(3).await?;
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
        self.apply_as(action, false).await
    }

    /// [`Cluster::apply`] for a schedule. [`Cluster::quiet`] waits for it.
    pub(crate) async fn apply_scheduled(&self, action: &Action) -> Result<(), Error> {
        let _acting = match action {
            Action::Quiet => None,
            _ => Some(self.acting.read().await),
        };
        self.apply_as(action, true).await
    }

    async fn apply_as(&self, action: &Action, is_scheduled: bool) -> Result<(), Error> {
        self.count_action(action);
        self.observer().look();
        let (number, member) =
            (self.journal.next_number(), self.meant(action).map(|one| one.index()));
        self.journal.write(&Event::Action { number, action: action.clone(), member, is_scheduled });
        let meets_connections = action.meets() == Meets::Connections;
        for client in self.names.connected() {
            if meets_connections && action.client().is_none_or(|only| *client == *only) {
                self.layer.met(action, format!("a connection of client {client}"), None);
            }
        }
        let mut up = self.all();
        up.retain(|one| meets_connections && one.state() != Down);
        let result = self.take_effect(action.clone()).await;
        for member in up.iter().filter(|one| one.state() == Down) {
            for client in self.callers_of(member.index()) {
                self.layer.met(
                    action,
                    format!("new connections of client {client} to {}", member.name()),
                    None,
                );
            }
        }
        if meets_connections
            && action.client().is_none()
            && self.all().iter().all(|one| one.state() != Running)
        {
            self.layer.met(action, "new connections".to_owned(), None);
        }
        self.journal
            .write(&Event::Effect { number, error: result.as_ref().err().map(Error::to_string) });
        self.observer().look();
        result
    }

    /// [Boxed](kvorum_member::os::task).
    fn take_effect(&self, action: Action) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            match action {
                Action::Kill(who) => self.each(who, UP, |member| self.kill(member)).await,
                Action::Stop(who) => self.each(who, &[Running], |member| self.stop(member)).await,
                Action::Restart(who) => {
                    self.each(who, &[Down], |member| self.restart(member)).await
                }
                Action::Pause(who) => self.each(who, &[Running], |member| self.pause(member)).await,
                Action::Resume(who) => {
                    self.each(who, &[Paused], |member| self.resume(member)).await
                }
                Action::Cut { from, to } => {
                    self.cut(self.one(from).await?, self.one(to).await?).await
                }
                Action::Isolate(who) => {
                    self.each(who, PRESENT, |member| self.isolate(member)).await
                }
                Action::Partition(groups) => {
                    let groups = self.groups(groups).await?;
                    self.partition(&Vec::from_iter(groups.iter().map(Vec::as_slice))).await
                }
                Action::DelayNetwork(who, by) => {
                    self.each(who, PRESENT, |member| self.delay_network(member, by)).await
                }
                Action::NoLeader(length) => self.no_leader(length).await,
                Action::Heal => self.heal().await,
                Action::DelayDisk(who, by) => {
                    self.each(who, PRESENT, |member| self.delay_disk(member, by)).await
                }
                Action::FailDisk(who) => self.each(who, UP, |member| self.fail_disk(member)).await,
                Action::FillDisk(who) => {
                    self.each(who, PRESENT, |member| self.fill_disk(member)).await
                }
                Action::FreeDisk(who) => {
                    self.each(who, PRESENT, |member| self.free_disk(member)).await
                }
                Action::MoveLeader(to) => self.move_leader(self.one(to).await?).await,
                Action::AddMember => self.add_member().await.map(drop),
                Action::RemoveMember(who) => self.remove_member(self.one(who).await?).await,
                Action::AdvanceClock(by) => self.advance_clock(by).await,
                // The test that has started this process also starts the client.
                Action::AddClient(name) => {
                    self.add_client_for(Ancestor::Parent, &name, &[]).await.map(drop)
                }
                Action::IsolateClient(name) => self.isolate_client(&name).await,
                Action::DelayClient(name, by) => self.delay_client(&name, by).await,
                Action::DropConnections(name) => self.drop_connections(&name).await,
                Action::LoseResponse(requests) => self.lose_response(requests).await,
                Action::FailRequest(error, requests) => self.fail_request(error, requests).await,
                Action::DelayRequest(by, requests) => self.delay_request(by, requests).await,
                Action::LateWrite(requests) => self.late_write(requests).await,
                Action::HoldResponse(requests) => self.hold_response(requests).await,
                Action::FailRead(requests) => self.fail_read(requests).await,
                Action::HoldWatch(watchers) => self.hold_watch(watchers).await,
                Action::DelayWatch(by, watchers) => self.delay_watch(by, watchers).await,
                Action::CancelWatch(watchers) => self.cancel_watch(watchers).await,
                Action::Compact => self.compact().await,
                Action::CompactWatch(watchers) => self.compact_watch(watchers).await,
                Action::AdvanceRevision => self.advance_revision().await,
                Action::RestartCommand => self.restart_command().await,
                Action::HoldRenewals(lease) => self.hold_renewals(lease).await,
                Action::ExpireTokens => self.expire_tokens().await,
                Action::ExpireLease(lease) => self.expire_lease(lease).await,
                Action::SaveSnapshot => self.save_snapshot().await,
                Action::RestoreSnapshot => self.restore_snapshot().await,
                Action::Quiet => self.quiet().await,
            }
        })
    }

    /// The member that `leader` or `follower` means now. Without a leader, the action waits for one.
    fn meant(&self, action: &Action) -> Option<Arc<dyn Member>> {
        let leader = self.followed_leader()?;
        match action.targets().as_slice() {
            [Target::Leader] => self.member(leader).ok(),
            [Target::Follower] => self.follower_of(leader),
            _ => None,
        }
    }

    fn follower_of(&self, leader: usize) -> Option<Arc<dyn Member>> {
        self.all().into_iter().find(|one| one.index() != leader && one.state() == Running)
    }

    /// The indexes of the members in each group.
    async fn groups(&self, groups: Vec<Vec<Target>>) -> Result<Vec<Vec<usize>>, Error> {
        let group = |group: Vec<Target>| try_join_all(group.into_iter().map(|who| self.one(who)));
        try_join_all(groups.into_iter().map(group)).await
    }

    /// Calls `operation` for the member that is meant, or at the same time for all in these states.
    async fn each<F: Future<Output = Result<(), Error>>>(
        &self,
        who: Target,
        states: &[State],
        operation: impl Fn(usize) -> F,
    ) -> Result<(), Error> {
        if who != Target::All {
            return operation(self.one(who).await?).await;
        }
        let members = self.all();
        let fitting = members.iter().filter(|member| states.contains(&member.state()));
        join_all(fitting.map(|member| operation(member.index()))).await.into_iter().collect()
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
