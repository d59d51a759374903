//! Decides whether this member stops after a peer has left the cluster with `--force-new-cluster`.
//!
//! If the majority was lost, the old members must not serve again beside the new cluster. If the cluster
//! still works, the flag was a mistake, and they must continue. A file records that for later starts.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::proposer::Proposer;
use super::shared::Shared;
use super::stop_file::StopFile;
use crate::error::Error;
use crate::os::{files, task};
use crate::peer::Peers;

/// See the module documentation.
pub(crate) struct ForcedWatch {
    pub shared: Shared,
    pub peers: Peers,
    pub proposer: Arc<Proposer>,
    /// The commit index that was on disk before the start.
    pub recovered_commit: u64,
}

impl ForcedWatch {
    /// Runs until the future is dropped, or the member stops.
    pub(crate) async fn run(self) {
        let Shared { published, fatal, member_dir, .. } = &self.shared;
        let mut reports = published.forced_peer.subscribe();
        // The log may have the removal of the peer, for example if this member was forced too.
        let mut applied = published.applied.subscribe();
        let _ = applied.wait_for(|index| *index >= self.recovered_commit).await;
        while let Ok(peer) = reports.wait_for(|peer| *peer != 0).await.map(|peer| *peer) {
            let is_decided = published.continues_without.load(Ordering::Relaxed) == peer;
            if !is_decided && !published.is_removed(peer) {
                match self.continue_without(peer).await {
                    Ok(()) => published.continues_without.store(peer, Ordering::Relaxed),
                    // The link reports the peer again.
                    Err(Error::Stopped | Error::LeaderChanged) => {}
                    Err(_) => {
                        let (stop, dir) = (StopFile::ForcedOut, member_dir.clone());
                        let _ = task::spawn_blocking(move || stop.write(dir.as_deref())).await;
                        let text = format!("{stop}. The forced member is {peer:x}");
                        return fatal.raise_removal_as(&text);
                    }
                }
            }
            published.forced_peer.send_replace(0);
        }
    }

    /// Succeeds if the cluster has worked since the peer has left it.
    async fn continue_without(&self, peer: u64) -> Result<(), Error> {
        let name = format!("continues-without-{peer:x}");
        let file = self.shared.member_dir.as_ref().map(|dir| dir.join(name));
        if file.as_ref().is_some_and(|file| file.exists()) {
            return Ok(());
        }
        // A member that returns must not give the old cluster its majority back, so it only asks the others.
        let read = match self.shared.published.has_caught_up() {
            true => self.proposer.read_barrier().await,
            false => Err(Error::NoLeader),
        };
        if let Err(error) = read {
            let applied = self.shared.state.outline().applied.index;
            let works = self.peers.ask_members().await.iter().any(|answer| {
                let is_listed = answer.members.iter().any(|member| member.id == peer);
                answer.continues_without == peer || !is_listed && answer.applied_index > applied
            });
            works.then_some(()).ok_or(error)?;
        }
        if let Some(file) = file {
            // Without the file, the next start asks the peers.
            let create = move || files::create(&file).and_then(|_| files::sync_parent(&file));
            let _ = task::spawn_blocking(create).await;
        }
        let peer = format!("{peer:x}");
        tracing::info!(peer, "continuing without the forced member, because the majority works");
        Ok(())
    }
}
