//! Logs the beginning and the end of connections, and reports the refusals after which this member stops.
//!
//! The log lines have etcd's texts and fields, because scripts wait for them.

use tonic::Code;

use super::{LinkError, LinkState};
use crate::peer::directories::Refused;
use crate::peer::{PeerEvent, refusal};

/// Number of recent errors that are remembered per peer, so that they are not logged again as
/// warnings.
const LOGGED_ERRORS_MAX: usize = 8;
/// etcd's name for a stream that carries all kinds of messages.
const STREAM_TYPE: &str = "stream Message";

impl LinkState {
    /// Emits `PeerEvent::Connected`, and logs etcd's two lines for a new connection.
    pub(super) fn report_connected(&self, url: &str) {
        (self.shared.events)(PeerEvent::Connected(self.id));
        tracing::info!("peer-id" = self.peer_id_hex(), url, "peer became active");
        tracing::info!(
            "stream-writer-type" = STREAM_TYPE,
            "local-member-id" = self.own_id_hex(),
            "remote-peer-id" = self.peer_id_hex(),
            "established TCP streaming connection with remote peer"
        );
    }

    /// Logs a failure, and emits an event if the failure means that this member must stop. Returns whether the
    /// connection was rejected, so that an early retry is useless.
    ///
    /// `was_active` is true if a working connection broke, and false if an attempt to connect failed. `dropped` counts
    /// the queued messages and commands that were lost. `logged_errors` holds the recently logged errors.
    pub(super) fn report_failure(
        &self,
        url: &str,
        failure: &LinkError,
        was_active: bool,
        dropped: usize,
        logged_errors: &mut Vec<String>,
    ) -> bool {
        let mut refused =
            matches!(failure, LinkError::OtherCluster(..) | LinkError::Directories(_));
        // The peer knows that this member has run with another data directory, so this member must stop. The handler
        // of the event reports that as a fatal error, so nothing is logged here.
        if let LinkError::Directories(Refused::Replaced(_)) = failure {
            (self.shared.events)(PeerEvent::Replaced);
            return true;
        }
        if let LinkError::Status(status) = failure {
            // This code marks a deliberate rejection, for example of a member that was removed or is too old.
            refused = status.code() == Code::FailedPrecondition;
            // A removal by `--force-new-cluster` also satisfies `is_removed`, so it is checked first.
            if refusal::is_removed_by_force(status) {
                (self.shared.events)(PeerEvent::RemovedByForce);
            } else if refusal::is_removed(status) {
                (self.shared.events)(PeerEvent::Removed);
            }
        }
        self.log_failure(url, failure, was_active, dropped, logged_errors);
        refused
    }

    /// Logs a failure. Each error is a warning only once until the connection works again, not ten times a second.
    /// `logged_errors` remembers the recent errors for that purpose, newest first. `was_active` is true if a working
    /// connection broke, and `dropped` counts the queued messages and commands that were lost.
    fn log_failure(
        &self,
        url: &str,
        failure: &LinkError,
        was_active: bool,
        dropped: usize,
        logged_errors: &mut Vec<String>,
    ) {
        let peer = self.peer_id_hex();
        let error = failure.to_string();
        if was_active {
            logged_errors.clear();
        }
        let is_new = !logged_errors.contains(&error);
        if was_active {
            tracing::warn!(
                "stream-writer-type" = STREAM_TYPE,
                "local-member-id" = self.own_id_hex(),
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
        } else if let LinkError::OtherCluster(cluster_id, _) = failure
            && is_new
        {
            tracing::warn!(
                "remote-peer-id" = peer,
                "remote-peer-cluster-id" = format!("{cluster_id:x}"),
                "local-member-id" = self.own_id_hex(),
                "local-member-cluster-id" = format!("{:x}", self.shared.identity.cluster_id),
                url,
                error = "cluster ID mismatch",
                advice = error,
                "request sent was ignored by remote peer due to cluster ID mismatch"
            );
        } else if is_new && matches!(failure, LinkError::Directories(_)) {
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
            logged_errors.truncate(LOGGED_ERRORS_MAX - 1);
            logged_errors.insert(0, error);
        }
    }

    fn own_id_hex(&self) -> String {
        format!("{:x}", self.shared.identity.member_id)
    }

    pub(super) fn peer_id_hex(&self) -> String {
        format!("{:x}", self.id)
    }
}
