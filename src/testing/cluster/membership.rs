//! Ends and starts members of a test cluster, and changes who its members are.

use std::sync::Arc;

use kvorum_server::config::{ClusterState, Url};

use super::Cluster;
use crate::error::Error;
use crate::members::{Change, Member};
use crate::state::State;

impl Cluster {
    /// Ends a member as `kill -9` does: it hands over nothing, and its connections break.
    ///
    /// # Errors
    /// [`Error::NoMember`]; [`Error::State`] if the member is down.
    pub async fn kill(&self, member: usize) -> Result<(), Error> {
        let member = self.member(member)?;
        let killed = self.runtime.complete(async move { member.kill().await }).await;
        // The others may begin an election at once.
        self.observer().look();
        killed
    }

    /// Shuts a member down in an orderly way: a leader hands over first.
    ///
    /// # Errors
    /// [`Error::NoMember`]; [`Error::State`] if the member does not run; [`Error::Failed`].
    pub async fn stop(&self, member: usize) -> Result<(), Error> {
        let member = self.member(member)?;
        self.runtime.complete(async move { member.stop().await }).await
    }

    /// Starts a member that is down, with its data and its URLs. A running member is stopped first.
    /// Returns when the member follows a leader, or at once if it can reach none. This ends
    /// [`Cluster::fail_disk`].
    ///
    /// # Errors
    /// [`Error::NoMember`]; [`Error::State`] if the member is paused or was removed;
    /// [`Error::Start`]; [`Error::Io`]; [`Error::Ended`]; [`Error::NoLeader`].
    pub async fn restart(&self, member: usize) -> Result<(), Error> {
        let index = member;
        let member = self.member(index)?;
        let disks = Arc::clone(&self.disks);
        self.runtime
            .complete(async move {
                if member.state() == State::Running {
                    match member.stop().await {
                        // It was about to end, for example because its disk failed.
                        Ok(()) | Err(Error::Failed { .. } | Error::Ended { .. }) => {}
                        Err(Error::State { .. }) if member.state() == State::Down => {}
                        Err(error) => return Err(error),
                    }
                }
                if let Some(disk) = member.simulated().filter(|_| member.state() == State::Down) {
                    // Otherwise the member would soon end again, if nothing was written before.
                    disks.fail(index, disk, false);
                }
                member.start().await
            })
            .await?;
        self.wait_until_it_follows(index).await
    }

    /// Adds a member, starts it, and returns its index. If the future is dropped, this still happens,
    /// unless it has not begun. A member that does not start is down, and counts for majorities. In a
    /// partition, it is on the leader's side.
    ///
    /// # Errors
    /// [`Error::NoLeader`], [`Error::Refused`], [`Error::Io`], [`Error::Start`], [`Error::Ended`].
    pub async fn add_member(&self) -> Result<usize, Error> {
        if self.settings.server.is_some() {
            return Err(Error::Nobody(
                "a single server gets no members; use `kvorum test-cluster`",
            ));
        }
        let change = Arc::clone(&self.changes).lock_owned().await;
        let leader = self.member(self.leader().await?)?;
        let members = self.all();
        let index = members.len();
        let mut prepared = self.settings.prepare(index, &self.directory)?;
        let config = &mut prepared.config;
        let present = members.iter().filter(|member| member.state() != State::Removed);
        config.initial_cluster = present.map(|member| in_cluster(&**member)).collect();
        let urls = config.initial_advertise_peer_urls.clone();
        config.initial_cluster.insert(config.name.clone(), urls.clone());
        config.initial_cluster_state = ClusterState::Existing;
        let name = config.name.clone();
        let urls = urls.iter().map(|url| url.as_str().to_owned()).collect();
        let member = self.settings.create(prepared, self.runtime.handle())?;
        self.open_endpoints(&member)?;
        self.network.change(|rules| rules.copy_cuts(leader.index(), index));
        let members = Arc::clone(&self.members);
        self.runtime
            .complete(async move {
                let _change = change;
                let added = leader.request(Change::Add(urls)).await;
                added.map_err(|error| Error::Refused { member: name, what: "add", error })?;
                // From now on, the end of the cluster ends this member too.
                members.write().push(Arc::clone(&member));
                member.start().await
            })
            .await?;
        self.wait_until_it_follows(index).await?;
        // A write that it got before its snapshot would have an unknown result. With faults, this read can fail.
        let member = self.member(index)?;
        if member.running().is_some_and(|view| view.leader != 0) {
            let _ = member.admin().revision().await;
        }
        Ok(index)
    }

    /// Removes a member from the cluster, and ends it. A leader hands over first. If the future is
    /// dropped, this still happens, unless it has not begun.
    ///
    /// # Errors
    /// [`Error::NoMember`]; [`Error::State`] if it was removed before; [`Error::NoLeader`];
    /// [`Error::Refused`], for example for the last member.
    pub async fn remove_member(&self, member: usize) -> Result<(), Error> {
        let change = Arc::clone(&self.changes).lock_owned().await;
        let index = member;
        let member = self.member(index)?;
        let view = member.view().filter(|_| member.state() != State::Removed);
        let id = view.ok_or_else(|| member.state_error())?.id;
        let mut leader = self.leader().await?;
        if leader == index {
            let members = self.all();
            let mut others = members.iter().filter(|other| other.index() != index);
            if let Some(next) = others.find(|other| {
                other.state() == State::Running && self.are_connected(index, other.index())
            }) {
                self.move_leader(next.index()).await?;
                leader = next.index();
            }
        }
        let leader = self.member(leader)?;
        self.runtime
            .complete(async move {
                let _change = change;
                let removed = leader.request(Change::Remove(id)).await;
                let name = member.name().to_owned();
                removed.map_err(|error| Error::Refused { member: name, what: "remove", error })?;
                member.remove().await;
                Ok(())
            })
            .await
    }
}

/// The name and the peer URLs of a member, for `--initial-cluster`.
pub(super) fn in_cluster(member: &dyn Member) -> (String, Vec<Url>) {
    (member.name().to_owned(), member.identity().peer_urls.clone())
}
