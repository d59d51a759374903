//! The HTTP endpoints of a node that does not serve yet.

use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use http::{Method, StatusCode};
use tokio::time::timeout;
use tower::Service as _;

use super::{error, plain};
use crate::transport::listener::{LaterRoutes, replaced};

/// How long a request waits. A probe that has given up may have left its connection open.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// Answers `/livez`. All other requests wait for the routes of the running member.
pub(crate) fn starting_router(later: LaterRoutes) -> Router {
    Router::new().fallback(move |request: Request| answer(later.clone(), request))
}

async fn answer(later: LaterRoutes, request: Request) -> Response {
    let is_starting = later.borrow().is_none();
    if is_starting && request.method() == Method::GET && request.uri().path() == "/livez" {
        return plain("ok\n");
    }
    let Ok(Some(mut routes)) = timeout(WAIT_MAX, replaced(later)).await else {
        return error(StatusCode::SERVICE_UNAVAILABLE, "this member has not started; see its log");
    };
    // A router is always ready.
    let Ok(response) = routes.router.call(request).await;
    response
}
