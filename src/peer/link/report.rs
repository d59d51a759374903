//! Logs the beginning and the end of connections, and reports the refusals after which this member stops.
//!
//! The log lines have etcd's texts and fields, because scripts wait for them.

use tonic::Code;

use super::{Broken, State};
use crate::peer::directories::Refused;
use crate::peer::{PeerEvent, refusal};

/// Number of recent errors that are remembered per peer, so that they are not logged again as
/// warnings.
const REASONS_TOLD: usize = 8;
/// etcd's name for a stream that carries all kinds of messages.
const STREAM_TYPE: &str = "stream Message";

impl State {
    pub(super) fn report_connected(&self, url: &str) {
        (self.shared.events)(PeerEvent::Connected(self.id));
        tracing::info!("peer-id" = self.name(), url, "peer became active");
        tracing::info!(
            "stream-writer-type" = STREAM_TYPE,
            "local-member-id" = self.own_name(),
            "remote-peer-id" = self.name(),
            "established TCP streaming connection with remote peer"
        );
    }

    /// Logs an error as a warning only once until the connection works again, instead of ten times
    /// a second. Returns whether the peer refused the connection, so that an early retry is
    /// useless.
    pub(super) fn report(
        &self,
        url: &str,
        broken: &Broken,
        was_active: bool,
        dropped: usize,
        told: &mut Vec<String>,
    ) -> bool {
        let mut refused = matches!(broken, Broken::OtherCluster(..) | Broken::Directories(_));
        if let Broken::Directories(Refused::Replaced(_)) = broken {
            (self.shared.events)(PeerEvent::Replaced);
            return true;
        }
        if let Broken::Status(status) = broken {
            refused = status.code() == Code::FailedPrecondition;
            if refusal::is_removed_by_force(status) {
                (self.shared.events)(PeerEvent::RemovedByForce);
            } else if refusal::is_removed(status) {
                (self.shared.events)(PeerEvent::Removed);
            }
        }
        let peer = self.name();
        let error = broken.to_string();
        if was_active {
            told.clear();
        }
        let is_new = !told.contains(&error);
        if was_active {
            tracing::warn!(
                "stream-writer-type" = STREAM_TYPE,
                "local-member-id" = self.own_name(),
                "remote-peer-id" = peer,
                url,
                error,
                dropped,
                "lost TCP streaming connection with remote peer"
            );
            tracing::warn!(
                "peer-id" = peer,
                error,
                advice = "if this repeats, check the network",
                "peer became inactive (message send to peer failed)"
            );
        } else if let Broken::OtherCluster(cluster_id, _) = broken
            && is_new
        {
            tracing::warn!(
                "remote-peer-id" = peer,
                "remote-peer-cluster-id" = format!("{cluster_id:x}"),
                "local-member-id" = self.own_name(),
                "local-member-cluster-id" = format!("{:x}", self.shared.identity.cluster_id),
                url,
                error = "cluster ID mismatch",
                advice = error,
                "request sent was ignored by remote peer due to cluster ID mismatch"
            );
        } else if is_new && matches!(broken, Broken::Directories(_)) {
            tracing::error!(peer, url, error, "refused to exchange data with peer");
        } else if is_new {
            tracing::warn!(
                peer,
                url,
                error,
                dropped,
                "cannot connect to peer; check that it runs and that its URL is right"
            );
        } else {
            tracing::debug!(peer, url, error, dropped, "cannot connect to peer");
        }
        if is_new {
            // A refused connection can cause different errors in turn.
            told.truncate(REASONS_TOLD - 1);
            told.insert(0, error);
        }
        refused
    }

    fn own_name(&self) -> String {
        format!("{:x}", self.shared.identity.member_id)
    }

    pub(super) fn name(&self) -> String {
        format!("{:x}", self.id)
    }
}
