//! The HTTP endpoints of a node that does not serve yet.

use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use axum::routing::get;
use http::StatusCode;
use tokio::time::timeout;
use tower::Service as _;

use super::{error, plain};
use crate::transport::listener::{LaterRoutes, replaced};

/// How long a request waits. A probe that has given up may have left its connection open.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// Answers `/livez`. All other requests wait for the routes of the running member.
pub(crate) fn starting_router(later: LaterRoutes) -> Router {
    let forward = move |request: Request| forward(later.clone(), request);
    Router::new().route("/livez", get(|| async { plain("ok\n".to_owned()) })).fallback(forward)
}

async fn forward(later: LaterRoutes, request: Request) -> Response {
    let Ok(Some(mut routes)) = timeout(WAIT_MAX, replaced(later)).await else {
        return error(StatusCode::SERVICE_UNAVAILABLE, "this member has not started; see its log");
    };
    // A router is always ready.
    let Ok(response) = routes.router.call(request).await;
    response
}
