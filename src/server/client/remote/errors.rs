//! Turns the status of a failed call into the [`Error`] that a server in this process would return.

use kvorum_member::error::{Error, causes};
use tonic::{Code, ConnectError, Status};

use super::wire::NotGrpc;
use crate::transport::connector::is_dequeued;

/// How the gRPC layer of etcd and kvorum begins its refusal of a request, before it has read it.
const MESSAGE_TOO_LARGE: &str = "grpc: received message larger than max";

/// Whether the connection has failed. Such a status has a cause in this process; a server only sends a text.
pub(super) fn is_broken(status: &Status) -> bool {
    std::error::Error::source(status).is_some_and(|cause| !cause.is::<NotGrpc>())
}

/// Whether no server has taken a request, because there was no connection, or because it was refused.
pub(super) fn is_unsent(status: &Status) -> bool {
    is_refused(status)
        || causes(status).any(|cause| cause.is::<ConnectError>() || is_dequeued(cause))
}

/// Whether HTTP/2 guarantees that the server has not processed a request. A member that drains or stops refuses them.
pub(super) fn is_refused(status: &Status) -> bool {
    let mut errors = causes(status).filter_map(|cause| cause.downcast_ref::<h2::Error>());
    errors.any(|error| match error.reason() {
        Some(h2::Reason::REFUSED_STREAM) => error.is_remote(),
        // Only the streams after the last one that a GOAWAY accepts get this error.
        Some(h2::Reason::NO_ERROR) => error.is_remote() && error.is_go_away(),
        _ => false,
    })
}

/// Whether the endpoint does not know gRPC at all, as a peer port. The request has had no effect. Other HTTP
/// errors can come from a proxy that has passed it on.
pub(in crate::client) fn is_other_protocol(status: &Status) -> bool {
    let mut refusals = causes(status).filter_map(|cause| cause.downcast_ref::<NotGrpc>());
    refusals.any(|NotGrpc(http_status)| *http_status == http::StatusCode::NOT_FOUND)
}

/// Whether the connection broke, or the server cannot answer now.
pub(crate) fn is_lost(status: &Status) -> bool {
    status.code() == Code::Unavailable || is_broken(status)
}

/// The known error in a text of a server. etcd puts the code before some: `rpc error: code = … desc = …`.
pub fn error_in(text: &str) -> Option<Error> {
    Error::from_text(text.rsplit_once("desc = ").map_or(text, |(_, text)| text))
}

/// The error that a server in another process has returned.
pub fn error_of(status: &Status) -> Error {
    if let Some(error) = error_in(status.message()) {
        return error;
    }
    if status.code() == Code::ResourceExhausted && status.message().starts_with(MESSAGE_TOO_LARGE) {
        return Error::RequestTooLarge;
    }
    if is_lost(status) { Error::Stopped } else { Error::Other(status.message().to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_recognized_by_their_texts() {
        assert!(Error::all().any(|error| *error == Error::Stopped));
        let with_fields = [
            Error::DiskFull("the disk of /data is full".to_owned()),
            Error::ResponseTooLarge { sizes: "it needs 1.5 GiB".to_owned(), is_applied: false },
            Error::ResponseTooLarge { sizes: "it needs 1.5 GiB".to_owned(), is_applied: true },
        ];
        for error in Error::all().cloned().chain(with_fields) {
            assert_eq!(error_of(&Status::unknown(error.to_string())), error);
        }
        let wrapped = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";
        assert_eq!(error_of(&Status::unknown(wrapped)), Error::UserEmpty);
        let other = error_of(&Status::invalid_argument("etcdserver: new in 3.8"));
        assert_eq!(other, Error::Other("etcdserver: new in 3.8".to_owned()));
        assert_eq!(error_of(&Status::unavailable("")), Error::Stopped);
    }
}
