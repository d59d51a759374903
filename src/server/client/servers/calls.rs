//! Sends requests with the settings of one client, and turns their failures into the errors of the library.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvorum_member::error::{Error, NOT_APPLIED_KEY};
use kvorum_member::os::paused_clock;
use kvorum_member::pb::rpc::Rpc;
use prost::Message;
use tonic::{Status, Streaming};

use crate::client::remote::{
    Call, Effect, Endpoints, Failed, Need, Policy, Purpose, Unusable, error_of, is_other_protocol,
};

/// The settings of one client.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    /// The time for a call, a renewal, and the confirmation of a watch.
    pub timeout: Duration,
    /// What the server of the watches and renewals must be able to do.
    pub stream_need: Need,
    /// The limit of a response to a watch.
    pub response_bytes_max: usize,
    /// Whether watches also continue after an error of their stream that is not known to be temporary.
    pub resumes_after_any_error: bool,
    /// Gets the first reason why a request waits.
    pub tell: Option<fn(&str)>,
}

/// See the module documentation.
#[derive(Debug, Clone)]
pub(in crate::client) struct Calls {
    pub(super) endpoints: Arc<Endpoints>,
    pub(super) settings: Settings,
}

impl Calls {
    pub(in crate::client) async fn call<Q: Message, A: Message + Default>(
        &self,
        method: Rpc<Q, A>,
        effect: Effect,
        request: Q,
    ) -> Result<A, Error> {
        // The box keeps the futures of calls in this process small.
        let response =
            Box::pin(self.call_encoded(method.path, effect, request.encode_to_vec().into()))
                .await?;
        A::decode(response).map_err(invalid_response)
    }

    async fn call_encoded(
        &self,
        method: &'static str,
        effect: Effect,
        request: Bytes,
    ) -> Result<Bytes, Error> {
        Error::check_runtime()?;
        let call: Call<'_, _> = &|session| session.call(method, request.clone());
        self.send(effect, call).await.map_err(error_of_failed)
    }

    pub(super) async fn send<A>(&self, effect: Effect, call: Call<'_, A>) -> Result<A, Failed> {
        let _slow = paused_clock::slow_down();
        let need = if effect == Effect::LocalRead { Need::Answer } else { Need::Work };
        let Settings { timeout, tell, .. } = self.settings;
        let is_repeatable = effect.is_repeatable();
        let policy = Policy {
            purpose: Purpose::Calls,
            is_repeatable,
            need,
            proves: need,
            limit: timeout,
            tell,
        };
        Ok(self.endpoints.send(policy, call).await?.1)
    }

    /// How the stream of watches or renewals is opened.
    pub(super) fn stream_policy(&self, purpose: Purpose) -> Policy {
        let Settings { timeout, stream_need, tell, .. } = self.settings;
        // A member that applies nothing still opens these streams.
        Policy {
            purpose,
            is_repeatable: true,
            need: stream_need,
            proves: Need::Answer,
            limit: timeout,
            tell,
        }
    }

    /// Whether a server without a leader must end these streams.
    pub(super) fn streams_need_leader(&self) -> bool {
        self.settings.stream_need != Need::Answer
    }

    /// Why a request on a shared stream has no answer in time.
    pub(super) fn timed_out(&self) -> Failed {
        match self.endpoints.current().problem() {
            Some(_) => Failed::Unsent(self.endpoints.problem()),
            None => Failed::Unanswered,
        }
    }
}

/// The next response of a stream that the server should not end.
pub(super) async fn next<A>(responses: &mut Streaming<A>) -> Result<A, Status> {
    responses
        .message()
        .await?
        .ok_or_else(|| Status::unavailable("the server has closed the stream"))
}

pub(super) fn invalid_response(error: prost::DecodeError) -> Error {
    Error::Other(format!(
        "invalid response: {error}; check that the endpoints are those of etcd or kvorum"
    ))
}

/// The error for the user of the library.
pub(in crate::client) fn error_of_failed(failed: Failed) -> Error {
    match failed {
        Failed::Unsent(Some(why)) => Error::Unreachable(why.for_library()),
        Failed::Unsent(None) => Error::Unreachable(
            "no answer in time; check that the servers run, or raise Connect::timeout".to_owned(),
        ),
        Failed::Unanswered => Error::Timeout,
        Failed::Lost(_) => Error::TimeoutConnectionLost,
        Failed::Login(url, status) | Failed::Refused(url, status) => match error_of(&status) {
            // etcd and proxies can say this about a write that raft has already.
            Error::DeadlineExceeded => Error::Timeout,
            Error::NoSpace if !status.metadata().contains_key(NOT_APPLIED_KEY) => {
                Error::NoSpaceAmbiguous
            }
            Error::Other(_) if is_other_protocol(&status) => {
                Error::Unreachable(Unusable::of(&url, &status).for_library())
            }
            Error::Other(_) => Error::Other(Unusable::of(&url, &status).for_library()),
            error => error,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_quota_is_ambiguous_unless_the_server_says_that_nothing_was_applied() {
        let error = |status| error_of_failed(Failed::Refused("http://a:2379".into(), status));
        let mut status = Status::resource_exhausted(Error::NoSpace.to_string());
        assert!(error(status.clone()).is_ambiguous());
        status.metadata_mut().insert(NOT_APPLIED_KEY, 1_u64.into());
        assert_eq!(error(status), Error::NoSpace);
    }
}
