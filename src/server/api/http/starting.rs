//! The HTTP/1 endpoints of a node that does not serve yet.
//!
//! Such a node answers no HTTP/2 connection, because a gRPC client would take it for ready, and send it calls. But
//! after a loss of quorum, an operator needs a snapshot of a member that cannot become ready. So `kvorum snapshot save`
//! sends that one gRPC call over HTTP/1, where it passes the same checks as over HTTP/2.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use http::header::{TE, TRAILER};
use http::{HeaderValue, Method, StatusCode};
use kvorum_member::pb::rpc;
use tokio::time::timeout;
use tower::Service as _;

use super::{error, plain};
use crate::transport::listener::{Grpc, LaterRoutes, replaced};

/// How long a request waits. A probe that has given up may have left its connection open.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// What a listener answers before its member is ready.
#[derive(Clone)]
pub(crate) struct Starting {
    pub(crate) answers_livez: bool,
    /// The member's gRPC services, from the moment at which it offers snapshots.
    pub(crate) snapshots: Arc<OnceLock<Grpc>>,
    /// The routes of the running member. All other requests wait for them.
    pub(crate) later: LaterRoutes,
}

impl Starting {
    pub(crate) fn router(self) -> Router {
        Router::new().fallback(move |request: Request| self.clone().answer(request))
    }

    async fn answer(self, request: Request) -> Response {
        let is_starting = self.later.borrow().is_none();
        if is_starting && self.answers_livez && is_livez(&request) {
            return plain("ok\n");
        }
        if is_starting
            && is_snapshot_call(&request)
            && let Some(grpc) = self.snapshots.get()
        {
            let Ok(mut response) = grpc(request).await;
            // HTTP/1 sends only the trailers that the response has announced.
            let trailers = HeaderValue::from_static("grpc-status, grpc-message");
            response.headers_mut().insert(TRAILER, trailers);
            return response;
        }
        let Ok(Some(mut routes)) = timeout(WAIT_MAX, replaced(self.later)).await else {
            return error(
                StatusCode::SERVICE_UNAVAILABLE,
                "this member has not started; see its log",
            );
        };
        // A router is always ready.
        let Ok(response) = routes.router.call(request).await;
        response
    }
}

fn is_livez(request: &Request) -> bool {
    request.method() == Method::GET && request.uri().path() == "/livez"
}

/// gRPC requires the header `TE`. A browser lets no web page set it, so this call needs no check of host and origin.
fn is_snapshot_call(request: &Request) -> bool {
    request.method() == Method::POST
        && request.uri().path() == rpc::SNAPSHOT.path
        && request.headers().get(TE).is_some_and(|value| value == "trailers")
}
