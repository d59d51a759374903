//! Asks other members whether they can serve clients. A member that cannot decides with the answers whether it drains.

use std::error::Error as _;
use std::io;

use bytes::Bytes;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::Peers;
use crate::error::causes;
use crate::pb::kvorumpb::{CanServeRequest, CanServeResponse};

/// A peer is silent if it has not answered within this number of election timeouts. Its test read takes up to half of
/// one, and a new connection up to one.
const ANSWER_TIMEOUTS: u32 = 2;
/// More than fits into a packet, also with jumbo frames.
static PADDING: [u8; 10_000] = [0; 10_000];

/// What is known about another member's ability to serve clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ability {
    Able,
    /// It says so, or is not running. `leader` is its leader, or 0.
    Unable {
        leader: u64,
    },
    /// It is silent, or is an earlier kvorum.
    Unknown,
}

impl Peers {
    /// Asks a member whether it can serve clients.
    pub(crate) async fn ask_ability(&self, member: u64) -> Ability {
        let Some(mut client) = self.client(member) else { return Ability::Unknown };
        let limit = ANSWER_TIMEOUTS * self.shared.timeouts.election();
        match timeout(limit, client.can_serve(CanServeRequest::default())).await {
            Ok(Ok(response)) => match response.into_inner() {
                CanServeResponse { can_serve: true, .. } => Ability::Able,
                CanServeResponse { leader, .. } => Ability::Unable { leader },
            },
            Ok(Err(status)) if is_not_running(&status) => Ability::Unable { leader: 0 },
            Ok(Err(_)) | Err(_) => Ability::Unknown,
        }
    }

    /// Whether a call that needs full packets reaches a member. Has no timeout.
    pub(crate) async fn large_call_reaches(&self, member: u64) -> bool {
        let Some(mut client) = self.client(member) else { return false };
        match client.can_serve(CanServeRequest { padding: Bytes::from_static(&PADDING) }).await {
            Ok(_) => true,
            // An earlier kvorum has nothing better to say.
            Err(status) => status.code() == Code::Unimplemented,
        }
    }
}

/// Whether a call has failed because the member's port refuses connections, or the member is still starting.
fn is_not_running(status: &Status) -> bool {
    // A status without a source is a server's response, and not a transport error.
    if status.source().is_none() {
        return status.code() == Code::Unavailable;
    }
    causes(status)
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}
