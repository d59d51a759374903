//! Finds out who calls: the token in a request's metadata, and the client's certificate.

use std::sync::Arc;

use http::uri::PathAndQuery;
use tonic::Request;

use crate::api::intercept::Proof;
use crate::engine::{Credentials, Engine};
use crate::trace::Trace;
use crate::transport::listener::Connection;

/// An engine that acts for the client that sent the request.
pub(super) async fn acting_for<T>(engine: &Engine, request: &Request<T>) -> Engine {
    let extensions = request.extensions();
    let connection = extensions.get::<Arc<Connection>>().map(Arc::as_ref);
    let credentials = Credentials {
        method: extensions.get::<PathAndQuery>().cloned(),
        ..Proof::of(request.metadata().as_ref()).credentials(connection)
    };
    // `intercept` adds the call's span. Looking for it takes time on every call.
    let trace = engine.tracer().and_then(|_| extensions.get::<Trace>().cloned());
    engine.for_client(credentials, trace).await
}
