//! The span of a gRPC call. The name, the attributes and the status are those of otelgrpc, which
//! records the calls in etcd.

use std::sync::Arc;

use kvorum_member::trace::{KeyValue, Span, Trace, Tracer};
use tonic::Code;

use crate::transport::listener::Connection;

/// Begins the span of a call, if it is sampled, and adds it to the extensions of the request for the
/// services. As in etcd, a call of an unknown method has none.
pub(super) fn begin<B>(tracer: &Tracer, request: &mut http::Request<B>) -> Option<Span> {
    let name = request.uri().path().strip_prefix('/')?;
    let span = tracer.call(request.headers(), || {
        let mut attributes = vec![
            KeyValue::new("rpc.method", name.to_owned()),
            KeyValue::new("rpc.system.name", "grpc"),
        ];
        let connection = request.extensions().get::<Arc<Connection>>();
        if let Some(local) = connection.and_then(|connection| connection.local) {
            attributes.push(KeyValue::new("server.address", local.ip().to_string()));
            attributes.push(KeyValue::new("server.port", i64::from(local.port())));
        }
        (name.to_owned(), attributes)
    })?;
    request.extensions_mut().insert(Trace::clone(&span));
    Some(span)
}

/// Ends the span of a call. As the client may be the cause of the other errors, only these codes mean
/// that the server failed.
pub(super) fn end(span: &Span, code: Code, message: impl FnOnce() -> String) {
    span.attribute(KeyValue::new("rpc.response.status_code", name(code)));
    if let Code::Unknown
    | Code::DeadlineExceeded
    | Code::Unimplemented
    | Code::Internal
    | Code::Unavailable
    | Code::DataLoss = code
    {
        span.fail(message());
    }
}

/// The name of a code in gRPC's specification.
fn name(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}
