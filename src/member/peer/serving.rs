//! Asks other members whether they can serve clients. A member that cannot decides with the answers whether it drains.

use bytes::Bytes;
use tokio::time::timeout;

use super::Peers;
use super::refusal::{is_connection_refused, is_starting};
use crate::pb::kvorumpb::{CanServeRequest, CanServeResponse};

/// A peer is silent if it has not answered within this number of election timeouts. Its test read takes up to half of
/// one, and a new connection up to one.
const ANSWER_TIMEOUTS: u32 = 2;
/// More than fits into a packet, also with jumbo frames.
static PADDING: [u8; 10_000] = [0; 10_000];

/// What is known about another member's ability to serve clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ability {
    Told(CanServeResponse),
    /// Its port refuses connections, or it is still starting.
    NotRunning,
    Silent,
}

impl Peers {
    /// Asks a member whether it can serve clients.
    pub(crate) async fn ask_ability(&self, member: u64) -> Ability {
        let Some(mut client) = self.client(member) else { return Ability::Silent };
        let limit = ANSWER_TIMEOUTS * self.shared.timeouts.election();
        match timeout(limit, client.can_serve(CanServeRequest::default())).await {
            Ok(Ok(response)) => Ability::Told(response.into_inner()),
            // The code `Unavailable` alone is also what a proxy responds during a partition.
            Ok(Err(status)) if is_connection_refused(&status) || is_starting(&status) => {
                Ability::NotRunning
            }
            Ok(Err(_)) | Err(_) => Ability::Silent,
        }
    }

    /// Whether a call that needs full packets reaches a member. Has no timeout.
    pub(crate) async fn large_call_reaches(&self, member: u64) -> bool {
        let Some(mut client) = self.client(member) else { return false };
        client.can_serve(CanServeRequest { padding: Bytes::from_static(&PADDING) }).await.is_ok()
    }
}
