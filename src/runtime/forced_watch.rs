//! Decides whether this member stops after a peer has left the cluster with `--force-new-cluster`.
//!
//! If the majority was lost, the old members must not serve again beside the new cluster. If the cluster
//! still works, the flag was a mistake, and they must continue, also after a restart.

use std::mem;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::shared::Shared;
use super::stop_file::StopFile;
use crate::os::task;
use crate::peer::Peers;

/// A cluster that has a majority elects a leader within so many election timeouts.
const ELECTIONS_MAX: u32 = 5;
/// A leader without a majority steps down within two election timeouts, and its followers notice that within
/// two more.
const STEPS_DOWN_WITHIN: u32 = 5;

/// See the module documentation.
pub(crate) struct ForcedWatch {
    pub shared: Shared,
    pub peers: Peers,
    /// `--election-timeout`.
    pub election_timeout: Duration,
    /// The commit index that was on disk before the start.
    pub recovered_commit: u64,
}

impl ForcedWatch {
    /// Runs until the future is dropped, or it has stopped the member.
    pub(crate) async fn run(self) {
        let Shared { published, fatal, member_dir, .. } = &self.shared;
        let mut reports = published.forced_peer.subscribe();
        // The peer without which the cluster is known to work.
        let mut mistaken = 0;
        while let Ok(peer) = reports.wait_for(|peer| *peer != 0).await.map(|peer| *peer) {
            let continues = match published.has_caught_up() {
                false => self.may_start().await,
                true => mem::replace(&mut mistaken, peer) == peer || self.has_majority(peer).await,
            };
            if !continues && !published.is_removed(peer) {
                let (stop, dir) = (StopFile::ForcedOut, member_dir.clone());
                let _ = task::spawn_blocking(move || stop.write(dir.as_deref())).await;
                return fatal.raise_removal_as(&format!("{stop}. The forced member is {peer:x}"));
            }
            published.forced_peer.send_replace(0);
        }
    }

    /// Whether another member of this cluster serves clients.
    async fn may_start(&self) -> bool {
        // The log may have the removal of the peer, for example if this member was forced too.
        let mut applied = self.shared.published.applied.subscribe();
        let _ = applied.wait_for(|index| *index >= self.recovered_commit).await;
        self.peers.ask_members().await.iter().any(|answer| answer.is_ready)
    }

    async fn has_majority(&self, without: u64) -> bool {
        sleep(STEPS_DOWN_WITHIN * self.election_timeout).await;
        let mut role = self.shared.published.role.subscribe();
        // A learner never campaigns, so it does not forget a leader that is gone.
        let is_gone =
            |id| self.shared.published.is_learner() && self.peers.active_since(id).is_none();
        let leader =
            role.wait_for(|role| ![0, without].contains(&role.leader) && !is_gone(role.leader));
        let has_leader = timeout(ELECTIONS_MAX * self.election_timeout, leader).await.is_ok();
        if has_leader {
            let peer = format!("{without:x}");
            tracing::info!(peer, "continuing without the forced member, because there is a leader");
        }
        has_leader
    }
}
