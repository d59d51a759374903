//! With `--client-cert-auth`, the name in a client's certificate is its user. The gateway's calls do
//! not act for it, so clients with such a name are told so while authentication is enabled, as in etcd.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{self, Next};
use http::StatusCode;

use super::read_rest;
use crate::api::http::error;
use crate::transport::listener::Connection;

/// etcd's text.
const IGNORED: &str = "CommonName of client sending a request against gateway will be ignored and \
                       not used as expected";

/// The routes of `gateway` without clients whose certificate has a name, while `is_enabled`.
pub(crate) fn without_certificates(
    gateway: Router,
    is_enabled: impl Fn() -> bool + Clone + Send + Sync + 'static,
) -> Router {
    gateway.route_layer(middleware::from_fn(move |request: Request, next: Next| {
        let connection = request.extensions().get::<Arc<Connection>>();
        let name = connection.and_then(|connection| connection.peer_common_name.as_ref());
        let is_refused = name.is_some_and(|name| !name.is_empty()) && is_enabled();
        async move {
            if !is_refused {
                return next.run(request).await;
            }
            read_rest(request).await;
            error(StatusCode::BAD_REQUEST, IGNORED)
        }
    }))
}
