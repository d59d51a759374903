//! Answers the gateway's calls that still wait shortly before a stopping server closes their connections.
//!
//! A gRPC client reports a closed connection as `Unavailable`. A JSON client would have no code, and gets this one
//! from etcd.

use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::middleware::{self, Next};
use kvorum_member::error::Error;
use kvorum_member::error::status::status;
use tokio::sync::watch;

use crate::transport::listener::DRAIN_TIMEOUT;

/// How long a call may take after the stop has begun. The rest of the time is for sending the error.
const FINISH_MAX: Duration = DRAIN_TIMEOUT.saturating_sub(Duration::from_millis(500));

/// The routes of `grpc`, whose calls fail soon after `stopping` has become true.
pub(crate) fn until_stopped(grpc: Router, stopping: watch::Receiver<bool>) -> Router {
    grpc.layer(middleware::from_fn(move |request: Request, next: Next| {
        let mut stopping = stopping.clone();
        let is_late = async move {
            // An error means that the sender was dropped, so the server has stopped.
            let _ = stopping.wait_for(|stopping| *stopping).await;
            tokio::time::sleep(FINISH_MAX).await;
        };
        async move {
            tokio::select! {
                biased;
                response = next.run(request) => response,
                () = is_late => status(Error::Stopped).into_http(),
            }
        }
    }))
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;
    use tower::ServiceExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_call_fails_after_it_had_time_to_finish_and_before_its_connection_closes() {
        let (stop, stopping) = watch::channel(false);
        let grpc = until_stopped(Router::new().fallback(std::future::pending::<()>), stopping);
        let mut call = std::pin::pin!(grpc.oneshot(Request::new(axum::body::Body::empty())));
        assert!(timeout(2 * DRAIN_TIMEOUT, &mut call).await.is_err());
        stop.send_replace(true);
        assert!(timeout(DRAIN_TIMEOUT / 2, &mut call).await.is_err());
        let response = timeout(DRAIN_TIMEOUT / 2, call).await.unwrap().unwrap();
        assert_eq!(response.headers()["grpc-status"], "14");
    }
}
