//! Proposes commands and waits until they are applied. Every write that a client requests passes
//! [`Engine::commit_checked`], usually by way of [`Engine::commit`].
//!
//! The texts of timeout errors are etcd's: clients and operators tell the causes apart by them.
//!
//! With `--drain-after-leader-loss`, a member that cannot serve *drains*: it refuses calls that have proposed
//! nothing, so that clients can safely retry them on another member. `self.call` tracks this for the client's call, and
//! is `None` if the call cannot be refused.

use std::time::Instant;

use super::Engine;
use super::audit::Audit;
use crate::error::Error;
use crate::pb::kvorumpb::Identity;
use crate::pb::kvorumpb::command::Request;
use crate::runtime::proposer::Check;
use crate::state::Response;
use crate::state::reconfig::quorum;
use crate::trace::Trace;

/// Takes the response of the expected kind out of a [`Response`].
macro_rules! response {
    ($kind:ident, $response:expr) => {
        match $response {
            $crate::state::Response::$kind(response) => Ok(response),
            other => Err($crate::engine::commit::unexpected(stringify!($kind), &other)),
        }
    };
}
pub(super) use response;

impl Engine {
    /// Proposes a command on behalf of `identity`, which [`Engine::authorize`] returned, and waits until it is
    /// applied. Returns the response of the same kind, with a complete header.
    pub(super) async fn commit(
        &self,
        identity: Option<Identity>,
        request: Request,
    ) -> Result<Response, Error> {
        self.commit_traced(self.trace(), identity, request).await
    }

    /// Like [`Engine::commit`], for a request with its own span.
    pub(super) fn commit_traced(
        &self,
        trace: Option<&Trace>,
        identity: Option<Identity>,
        request: Request,
    ) -> impl Future<Output = Result<Response, Error>> {
        self.commit_checked(trace, identity, None, request)
    }

    /// Like [`Engine::commit_traced`], with a check that each attempt to propose the command must pass.
    pub(super) async fn commit_checked(
        &self,
        trace: Option<&Trace>,
        identity: Option<Identity>,
        check: Option<&Check>,
        request: Request,
    ) -> Result<Response, Error> {
        self.jump_if_restored().await?;
        let began = Instant::now();
        // The command's permissions are checked when it is applied, and a denial there goes to the audit log.
        // For a change of users, errors such as `UserNotFound` can refer to the user that the request names, not to
        // the caller. Only `PermissionDenied` is certain to be a denial then.
        let names_user = matches!(request, Request::Auth(_));
        // The proposer uses `call` to ensure that a call is either refused by a drain or proposed, but never both.
        let call = self.call.as_deref();
        let proposed = self.parts.proposer.propose_for(call, identity, trace, check, request).await;
        let mut response = proposed.map_err(|error| {
            if Audit::is_denial(&error) && (!names_user || error == Error::PermissionDenied) {
                // The proposal consumed the identity. Deriving it again is cheaper than a clone for each write.
                let identity =
                    self.client.as_ref().and_then(|client| self.verify_credentials(client).ok());
                self.log_denied(&error, identity.as_ref());
            }
            self.refine_timeout(error, began)
        })?;
        if let Some(header) = response.header_mut() {
            self.fill_header(header);
        }
        Ok(response)
    }

    /// Marks the client's call as having a proposal in flight, so that a drain can no longer reject it. Call this
    /// before the leader or this member proposes a command for the call without [`Engine::commit`].
    ///
    /// # Errors
    /// [`Error::NoLeader`] if a drain refuses the call.
    pub(super) fn begin_indirect_proposal(&self) -> Result<(), Error> {
        match &self.call {
            Some(call) => call.begin_proposal(),
            None => Ok(()),
        }
    }

    /// Returns `error`, or a more specific error if the request that began at `began` timed out
    /// because connections were lost.
    fn refine_timeout(&self, error: Error, began: Instant) -> Error {
        if error != Error::Timeout {
            return error;
        }
        let leader = self.parts.shared.published.role.borrow().leader;
        let members: Vec<u64> = self.member_records().iter().map(|member| member.id).collect();
        // A peer counts as connected only if its connection has lasted for the whole request.
        let is_connected =
            |id| self.parts.peers.active_since(id).is_some_and(|since| since < began);
        if is_partitioned(self.member_id(), leader, &members, is_connected) {
            Error::TimeoutConnectionLost
        } else {
            error
        }
    }
}

/// Reports a bug: a command received the response of another kind. Returns an error, so that no
/// client is told that its write succeeded.
pub(super) fn unexpected(expected: &str, response: &Response) -> Error {
    tracing::error!(
        expected,
        received = response.kind(),
        "a command received the response of another command; please report this bug"
    );
    Error::Stopped
}

/// Whether `this` member has lost the connection to the leader or, if it is the leader itself, to a quorum since
/// the request began. False if there is no known leader (0).
fn is_partitioned(
    this: u64,
    leader: u64,
    members: &[u64],
    is_connected: impl Fn(u64) -> bool,
) -> bool {
    if leader == 0 {
        false
    } else if leader == this {
        let reached = members.iter().filter(|id| **id == this || is_connected(**id)).count();
        reached < quorum(members.len())
    } else {
        !is_connected(leader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_to_blame_when_the_leader_or_a_majority_was_not_reached() {
        let members = [1, 2, 3];
        let cases: [(u64, &[u64], bool); 6] = [
            (0, &[], false),
            (1, &[], true),
            (1, &[3], false),
            (2, &[3], true),
            (2, &[2], false),
            (2, &[], true),
        ];
        for (leader, connected, cut_off) in cases {
            let found = is_partitioned(1, leader, &members, |id| connected.contains(&id));
            assert_eq!(found, cut_off, "leader {leader}, connected to {connected:?}");
        }
        assert!(!is_partitioned(1, 1, &[1], |_| false), "a lone member reaches all there are");
    }
}
