//! Snapshots between members: made when raft requests one, sent as a whole, and installed. An
//! interrupted one is kept for a while and sent again.

use std::iter;
use std::mem;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::{Life, Transfer};
use crate::log::LogId;
use crate::pb::kvorumpb::SnapshotBegin;
use crate::peer::snapshot::{Arrived, SnapshotSource as _};
use crate::runtime::messages::RaftInput;
use crate::snapshot::transfer::Source;

impl Life {
    /// Creates the snapshots that raft requested, and notifies raft.
    pub(in crate::simulation) fn make_snapshots(&mut self) {
        let now = self.clock_us;
        self.sources.retain(|_, (_, since)| now - *since < self.resume_us);
        for (to, first_index) in mem::take(&mut *self.wanted.lock()) {
            let kept = self.sources.remove(&to).filter(|(source, _)| source.index() >= first_index);
            let (source, since) = kept.unwrap_or_else(|| {
                self.snapshots += 1;
                (Source::new(self.snapshots, &self.shared.state, &self.shared.pins), now)
            });
            let log_id = LogId { index: source.index(), term: source.term() };
            let configuration = source.configuration();
            self.sources.insert(to, (source, since));
            // Raft may no longer know about an earlier snapshot.
            let _ = self.to_raft.send(RaftInput::SnapshotMade { to, log_id, configuration });
        }
    }

    /// Starts sending the snapshot for raft's message to a member. Returns all its data, or `None`
    /// if the snapshot no longer exists. `from` is this machine.
    pub(in crate::simulation) fn send_snapshot(
        &mut self,
        from: usize,
        to: u64,
        log_id: LogId,
    ) -> (Transfer, Option<Vec<Bytes>>) {
        let mut transfer = Transfer { from, boot: self.boot, snapshot: 0, index: log_id.index, to };
        let made = self.sources.remove(&to).map(|(source, _)| source);
        let Some(mut source) = made.filter(|source| source.index() == log_id.index) else {
            return (transfer, None);
        };
        source.restart();
        let chunks: Result<Vec<_>, _> = iter::from_fn(|| source.next_chunk().transpose()).collect();
        let Ok(chunks) = chunks else { return (transfer, None) };
        transfer.snapshot = source.id();
        self.sending.push((transfer, source));
        (transfer, Some(chunks))
    }

    /// Handles the result of a snapshot transfer. An interrupted snapshot is sent again if raft can
    /// still use it.
    pub(in crate::simulation) fn snapshot_sent(&mut self, transfer: Transfer, is_installed: bool) {
        let position = self.sending.iter().position(|(sending, _)| *sending == transfer);
        if let Some((_, source)) = position.map(|position| self.sending.swap_remove(position))
            && !is_installed
        {
            self.sources.entry(transfer.to).or_insert((source, self.clock_us));
        }
        let Transfer { to, index, .. } = transfer;
        let _ = self.to_raft.send(RaftInput::SnapshotSent { to, index, is_installed });
    }

    /// Receives a snapshot; returns `false` when it is rejected.
    pub(in crate::simulation) fn receive_snapshot(
        &mut self,
        transfer: Transfer,
        begin: SnapshotBegin,
        chunks: Vec<Bytes>,
    ) -> bool {
        let Ok(Some(mut received_snapshot)) = self.received_snapshots.begin() else { return false };
        let is_whole = chunks.into_iter().all(|chunk| received_snapshot.append(chunk).is_ok());
        if !is_whole || received_snapshot.verify().is_err() {
            return false;
        }
        let (done, receiver) = oneshot::channel();
        self.installs.push((transfer, receiver));
        let _ = self.to_raft.send(RaftInput::Snapshot(Box::new(Arrived {
            received_snapshot,
            begin,
            done,
        })));
        true
    }
}
