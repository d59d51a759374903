//! The errors of the Lock and Election services.

use kvorum_member::error::Error;
use kvorum_member::error::status::lock_status;
use tonic::Status;

/// An error of a Lock or Election call. The texts are the same as in etcd's client library.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error(transparent)]
    Engine(#[from] Error),
    #[error("mutex: session is expired")]
    SessionExpired,
    #[error("election: not leader")]
    NotLeader,
    #[error("election: no leader")]
    NoLeader,
    #[error("\"leader\" field must be provided")]
    MissingLeaderKey,
    /// See [`release`](super::release()). etcd has no such error.
    #[error(
        "kvorum: the key was not deleted, because it has changed while this member was behind or \
         partitioned; repeat the call"
    )]
    LateRelease,
    /// No client receives this error.
    #[error("the client has abandoned the call")]
    Abandoned,
    /// The engine refused a watch for this reason.
    #[error("{0}")]
    WatchRefused(String),
    /// A stored record could not be decoded.
    #[error("a stored record is not a key-value pair: {0}")]
    Record(#[from] prost::DecodeError),
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Status {
        match failure {
            Failure::Engine(error) => lock_status(error),
            Failure::LateRelease => Status::unavailable(failure.to_string()),
            other => Status::unknown(other.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_have_the_texts_of_etcds_client_library() {
        let texts = [
            (Failure::SessionExpired, "mutex: session is expired"),
            (Failure::NotLeader, "election: not leader"),
            (Failure::NoLeader, "election: no leader"),
            (Failure::MissingLeaderKey, "\"leader\" field must be provided"),
            (Failure::Engine(Error::LeaseNotFound), "etcdserver: requested lease not found"),
        ];
        for (failure, text) in texts {
            assert_eq!(failure.to_string(), text);
        }
    }
}
