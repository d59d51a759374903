//! Finds out who calls: the token in a request's metadata, and the client's certificate.

use std::sync::Arc;

use http::uri::PathAndQuery;
use tonic::Request;

use crate::engine::{Credentials, Engine};
use crate::trace::Trace;
use crate::transport::listener::Connection;

/// The metadata keys with a token, in the order in which etcd looks for them. Its clients use the
/// first one, and HTTP clients the second one.
const TOKEN_KEYS: [&str; 2] = ["token", "authorization"];
/// etcd's JSON gateway passes a client's `Accept` header in this key. It can be in front of this server.
const GATEWAY_KEY: &str = "grpcgateway-accept";

/// An engine that acts for the client that sent the request.
pub(super) async fn acting_for<T>(engine: &Engine, request: &Request<T>) -> Engine {
    let (metadata, extensions) = (request.metadata(), request.extensions());
    let token = TOKEN_KEYS.iter().find_map(|key| metadata.get(*key)).map(|token| {
        // A token that is not text is invalid, not missing.
        let token = token.to_str().unwrap_or_default();
        token.strip_prefix("Bearer ").unwrap_or(token).to_owned()
    });
    let connection = extensions.get::<Arc<Connection>>();
    // The certificate is then the one of etcd's gateway, not of the client. The gateway of this server
    // (`crate::api::gateway`) removes the certificate itself.
    let is_direct = metadata.get(GATEWAY_KEY).is_none();
    let credentials = Credentials {
        token,
        common_name: connection
            .filter(|_| is_direct)
            .and_then(|connection| connection.peer_common_name.clone())
            .filter(|name| !name.is_empty()),
        remote: connection.and_then(|connection| connection.remote),
        method: extensions.get::<PathAndQuery>().cloned(),
    };
    // `intercept` adds the call's span. Looking for it takes time on every call.
    let trace = engine.tracer().and_then(|_| extensions.get::<Trace>().cloned());
    engine.for_client(credentials, trace).await
}
