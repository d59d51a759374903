//! Interprets error responses of other members.
//!
//! A member responds to another member as to a client: with the status that `api/status.rs` creates
//! from an [`Error`]. The caller converts it back to the error, to return it to its own client or
//! to act on it. It must also distinguish a response from a broken connection, after which it is
//! unknown what the other member did.

use std::error::Error as _;
use std::io;

use tonic::metadata::MetadataMap;
use tonic::{Code, Response, Status};

use crate::error::{Error, causes};
use crate::version::ProtocolVersion;

/// Metadata key of the response to a member that was removed from the cluster.
const REMOVED: &str = "kvorum-removed";
/// A further key of that response, if `--force-new-cluster` has removed the member.
const FORCED: &str = "kvorum-forced";
/// Metadata key of the response of a node that does not take part in a cluster yet.
const STARTING: &str = "kvorum-starting";

/// The error that a member returned. `None` if it did not respond, or with an unknown error: then
/// it is unknown whether it processed the request.
pub fn error(status: &Status) -> Option<Error> {
    // These two errors are about the call, and not about the request in it.
    Error::from_text(status.message())
        .filter(|error| !matches!(error, Error::MemberRemoved | Error::DeadlineExceeded))
}

/// The result of a call: the response, the returned error, or `None` if there was no response.
///
/// # Errors
/// As for [`error`].
pub(crate) fn answered<T>(result: Result<Response<T>, Status>) -> Result<T, Option<Error>> {
    result.map(Response::into_inner).map_err(|status| error(&status))
}

/// Why a call failed, including the underlying causes: "transport error" alone does not help.
pub fn reason(status: &Status) -> String {
    let mut text = status.message().to_owned();
    let mut source = status.source();
    while let Some(error) = source {
        let cause = error.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
        source = error.source();
    }
    // An HTTP/2 client reports an HTTP/1 response in this way.
    if text.contains("frame with invalid size") {
        text.push_str(
            ": the peer does not speak kvorum's protocol. If it runs etcd, note that all members \
             of a cluster must run the same program, either etcd or kvorum",
        );
    }
    text
}

/// Whether the called machine has answered that no server listens at the port.
pub fn is_connection_refused(status: &Status) -> bool {
    causes(status)
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

/// The response to a member that was removed.
pub fn removed() -> Status {
    let mut metadata = MetadataMap::new();
    metadata.insert(REMOVED, 1_u64.into());
    Status::with_metadata(Code::FailedPrecondition, Error::MemberRemoved.to_string(), metadata)
}

/// The response to a member that `--force-new-cluster` has removed.
pub fn removed_by_force() -> Status {
    let mut status = removed();
    status.metadata_mut().insert(FORCED, 1_u64.into());
    status
}

/// Whether this is the response of [`removed_by_force`].
pub(super) fn is_removed_by_force(status: &Status) -> bool {
    status.metadata().contains_key(FORCED)
}

/// The response of a node that does not take part in a cluster yet.
pub fn starting(text: &str) -> Status {
    let mut status = Status::unavailable(text);
    status.metadata_mut().insert(STARTING, 1_u64.into());
    status
}

/// Whether this is the response of [`starting`].
pub(super) fn is_starting(status: &Status) -> bool {
    status.metadata().contains_key(STARTING)
}

/// The rejection of a member whose protocol version is lower than the version in use.
pub(crate) fn too_old(member: u64, protocol: ProtocolVersion) -> Status {
    let problem = if protocol < ProtocolVersion::OLDEST {
        "cannot be in a cluster with this version: stop all members, and update them together"
    } else {
        "does not support features that this cluster uses: update it"
    };
    Status::failed_precondition(format!(
        "kvorum: member {member:x} runs an earlier kvorum, which {problem}"
    ))
}

/// Whether a call was refused because this member was removed from the cluster.
pub fn is_removed(status: &Status) -> bool {
    status.metadata().contains_key(REMOVED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_told_from_silence() {
        for told in Error::all() {
            let is_of_call = [Error::MemberRemoved, Error::DeadlineExceeded].contains(told);
            let status = Status::unavailable(told.to_string());
            assert_eq!(error(&status), (!is_of_call).then(|| told.clone()));
        }
        assert_eq!(error(&Status::unavailable("connection reset")), None);
    }

    #[test]
    fn a_removed_member_is_known_by_more_than_the_text() {
        assert!(is_removed(&removed()));
        assert!(!is_removed(&Status::failed_precondition(removed().message())));
    }
}
