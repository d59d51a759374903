//! What the operator of a cluster does: it repairs the cluster, compacts it, and restores snapshots.

use std::time::Duration;

use futures_util::future::try_join_all;
use kvorum_member::pb::etcdserverpb::StatusRequest;
use kvorum_member::pb::rpc;

use super::Cluster;
use super::member_faults::simulated;
use super::membership::in_cluster;
use crate::error::Error;
use crate::state::State;
use crate::trace::Event;

/// The name of the file in the cluster's directory.
const SNAPSHOT: &str = "snapshot.db";

/// [`Cluster::limit_history`] keeps at least so much.
const HISTORY_BYTES: i64 = 32 << 20;
const HISTORY_INTERVAL: Duration = Duration::from_millis(250);

impl Cluster {
    /// Ends the schedules that run and all faults, and restarts the members that are down. Returns when delayed
    /// requests have had their effect, and the cluster has a leader. Call this before a test checks its results.
    ///
    /// # Errors
    /// Those of [`Cluster::heal`] and [`Cluster::restart`].
    pub async fn quiet(&self) -> Result<(), Error> {
        self.layer.quiets.send_replace(());
        self.without_faults(async {}).await
    }

    /// Ends all faults, and lets schedules wait until this future has ended.
    ///
    /// # Errors
    /// Those of [`Cluster::quiet`].
    #[doc(hidden)]
    pub async fn without_faults(&self, during: impl Future<Output = ()>) -> Result<(), Error> {
        // An action in progress may wait for the end of a fault.
        self.heal().await?;
        let _acting = self.acting.write().await;
        self.heal().await?;
        self.layer.change(|rules| rules.end(None));
        self.restart_down().await?;
        drop(self.layer.delayed.write().await);
        self.leader().await?;
        during.await;
        Ok(())
    }

    async fn restart_down(&self) -> Result<(), Error> {
        let members = self.all();
        let down = members.iter().filter(|member| member.state() == State::Down);
        try_join_all(down.map(|member| self.restart(member.index()))).await.map(drop)
    }

    /// Saves a snapshot for [`Cluster::restore_snapshot`]. It replaces the one before.
    ///
    /// # Errors
    /// Those of [`Cluster::leader`]; [`Error::NotSimulated`]; [`Error::Io`].
    pub async fn save_snapshot(&self) -> Result<(), Error> {
        let leader = self.member(self.leader().await?)?;
        let leader = simulated(&*leader, "save a snapshot", "use etcdctl snapshot save")?;
        let (what, next) =
            ("save a snapshot", "check the free space in the directory of the cluster");
        leader.save(&self.directory.member(SNAPSHOT)).await.map_err(|error| Error::Io {
            what,
            error,
            next,
        })
    }

    /// Kills all members, and starts them from the snapshot of [`Cluster::save_snapshot`]. Later writes are lost, and
    /// the revision goes back.
    ///
    /// # Errors
    /// [`Error::Nobody`] without a snapshot; [`Error::Io`]; those of [`Cluster::restart`].
    pub async fn restore_snapshot(&self) -> Result<(), Error> {
        let (_change, file) = (self.changes.lock().await, self.directory.member(SNAPSHOT));
        if self.settings.server.is_some() {
            return Err(Error::Nobody("a single server keeps its data; use `kvorum test-cluster`"));
        } else if !file.exists() {
            return Err(Error::Nobody("there is no snapshot; use save-snapshot first"));
        }
        let mut members = self.all();
        members.retain(|member| member.state() != State::Removed);
        let up = members.iter().filter(|member| member.state() != State::Down);
        try_join_all(up.map(|member| self.kill(member.index()))).await?;
        for member in &members {
            let data = simulated(&**member, "replace the data", "use etcdutl snapshot restore")?;
            let (what, next) =
                ("remove the data of a member", "check the directory of the cluster");
            let restored =
                data.restore(&file, members.iter().map(|one| in_cluster(&**one)).collect());
            restored.map_err(|error| Error::Io { what, error, next })?;
        }
        self.layer.change(|rules| rules.compacted = 0);
        self.journal.write(&Event::Restored);
        self.restart_down().await
    }

    /// Compacts what is older than the last 32 MiB of writes, until the future is dropped. So a long run needs
    /// limited memory.
    pub async fn limit_history(&self) -> std::convert::Infallible {
        // The revision to compact next, and the smallest size since then.
        let (mut revision, mut size) = (0, 0);
        loop {
            tokio::time::sleep(HISTORY_INTERVAL).await;
            let Some(leader) = self.followed_leader().and_then(|leader| self.member(leader).ok())
            else {
                continue;
            };
            let step = async {
                let now = leader.admin().call(rpc::STATUS, StatusRequest {}).await.ok()?;
                size = now.db_size_in_use.min(size);
                if now.db_size_in_use - size > HISTORY_BYTES {
                    if revision > 0 {
                        self.layer.compacted(leader.admin().compact(revision).await.ok()?);
                    }
                    (revision, size) = (now.header?.revision, now.db_size_in_use);
                }
                Some(())
            };
            // After a fault, the next step does it.
            let _ = tokio::time::timeout(10 * HISTORY_INTERVAL, step).await;
        }
    }
}
