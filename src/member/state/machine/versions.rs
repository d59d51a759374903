//! The cluster version and the downgrade in the state machine.
//!
//! The rolling hash does not cover them, because stored hashes and those of other members lack them.

use super::StateMachine;
use crate::pb::kvorumpb::VersionsSet;
use crate::state::response::Response;
use crate::version::ProtocolVersion;

/// The cluster version and the downgrade.
#[derive(Debug, Default)]
pub(super) struct Versions {
    /// `X.Y.0`.
    pub(super) cluster: String,
    /// The target of the downgrade that is enabled, `X.Y.0`; otherwise empty.
    pub(super) downgrade_target: String,
    /// The index of the entry that set them; 0 if none did.
    pub(super) set_at: u64,
}

impl StateMachine {
    /// The cluster version, as `X.Y.Z`.
    pub fn cluster_version(&self) -> &str {
        &self.versions.cluster
    }

    /// The target of the downgrade that is enabled, as `X.Y.Z`.
    pub fn downgrade_target(&self) -> Option<&str> {
        Some(self.versions.downgrade_target.as_str()).filter(|target| !target.is_empty())
    }

    /// The protocol version in use, which a member must support to apply the log.
    pub(crate) fn protocol(&self) -> ProtocolVersion {
        if self.store.last_jump().is_compacted {
            ProtocolVersion::JUMPS
        } else {
            ProtocolVersion::OLDEST
        }
    }

    /// Sets the cluster version and the downgrade target, unless an entry after `request.decided_at` has set them. This
    /// is a compare-and-swap: `decided_at` is the applied index at which the proposer read them, and `index` is that of
    /// this entry.
    pub fn set_versions(&mut self, index: u64, request: VersionsSet) -> Response {
        let VersionsSet { cluster_version, downgrade_target, decided_at } = request;
        if decided_at < self.versions.set_at {
            return Response::Outdated;
        }
        self.versions = Versions { cluster: cluster_version, downgrade_target, set_at: index };
        // The next checkpoint must store the new versions.
        self.dirty.rest = true;
        Response::Done
    }
}
