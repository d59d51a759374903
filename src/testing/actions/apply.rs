//! Carries out actions that were written as text.

use std::sync::Arc;

use futures_util::future::{join_all, try_join_all};

use super::arguments::Target;
use super::table::Action;
use crate::testing::cluster::Cluster;
use crate::testing::error::Error;
use crate::testing::members::Member;
use crate::testing::state::State;
use crate::testing::timeline::met::{Kind, Meets};

impl Cluster {
    /// Carries out an action, and records it for [`Cluster::report`].
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = kvorum::testing::Cluster::builder().etcd_errors().start().await?;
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
        self.observer().look();
        let meant = self.meant(action);
        let (text, meant) = (action.to_string(), meant.as_ref().map(|one| one.name()));
        let client = match action {
            Action::IsolateClient(name)
            | Action::DelayClient(name, _)
            | Action::DropConnections(name) => Some(name.as_str()).filter(|name| *name != "all"),
            _ => None,
        };
        let kind = Kind { meets: action.meets(), client, is_scheduled };
        let begun = self.journal.begin_action(&text, meant, kind);
        if action.meets() == Meets::Connections {
            for client in self
                .names
                .connected()
                .into_iter()
                .filter(|name| client.is_none_or(|only| **name == *only))
            {
                self.layer.met(&text, || format!("a connection of client {client}"), None);
            }
        }
        let result = action.clone().take_effect(self).await;
        let is_down = |one: &Arc<dyn Member>| one.state() != State::Running;
        if action.meets() == Meets::Connections
            && client.is_none()
            && self.all().iter().all(is_down)
        {
            self.layer.met(&text, || "new connections".to_owned(), None);
        }
        begun.end(&result.as_ref().map_err(Error::to_string).copied());
        self.observer().look();
        result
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
        self.all().into_iter().find(|one| one.index() != leader && one.state() == State::Running)
    }

    /// The indexes of the members in each group.
    pub(super) async fn groups(&self, groups: Vec<Vec<Target>>) -> Result<Vec<Vec<usize>>, Error> {
        let group = |group: Vec<Target>| try_join_all(group.into_iter().map(|who| self.one(who)));
        try_join_all(groups.into_iter().map(group)).await
    }

    /// Calls `operation` for the member that is meant, or at the same time for all in these states.
    pub(super) async fn each<F: Future<Output = Result<(), Error>>>(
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
    pub(super) async fn one(&self, who: Target) -> Result<usize, Error> {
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
