//! What a listener serves.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::SystemTime;

use axum::Router;
use axum::body::Body;
use axum::response::Response;
use futures_util::TryFutureExt as _;
use http::header::{CONTENT_TYPE, DATE};
use http::{Request, Version};
use hyper::body::Incoming;
use tokio::sync::watch;
use tonic::codegen::BoxFuture;
use tower::Service as _;

use super::grpc_headers;
use super::unread::ReadToEnd;
use crate::transport::spin::Spin;

/// Answers gRPC calls.
pub type Grpc = Arc<dyn Fn(Request<Body>) -> BoxFuture<Response, Infallible> + Send + Sync>;

/// What a listener serves.
#[derive(Clone)]
pub struct Routes {
    /// Answers all other requests.
    pub router: Router,
    /// If set, gets the gRPC calls. Each router that a call passes matches its path again, and wraps the
    /// call and its bodies in new allocations.
    pub grpc: Option<Grpc>,
    /// True while the member sends its clients to the others. `None` if it never does.
    pub draining: Option<watch::Receiver<bool>>,
    /// Lets connections wait for a quick write without sleeping. `None` if no write is that quick.
    pub spin: Option<Arc<Spin>>,
}

/// The routes that replace the first ones of a listener, once they are known.
pub(crate) type LaterRoutes = watch::Receiver<Option<Routes>>;

/// Waits for these routes. `None` if there will be none.
pub(crate) async fn replaced(mut later: LaterRoutes) -> Option<Routes> {
    later.wait_for(Option::is_some).await.ok()?.clone()
}

impl From<Router> for Routes {
    fn from(router: Router) -> Routes {
        Routes { router, grpc: None, draining: None, spin: None }
    }
}

impl Routes {
    /// Routes in which `grpc` gets everything.
    pub fn of_grpc(grpc: Grpc) -> Routes {
        let service = Arc::clone(&grpc);
        let service = tower::service_fn(move |request| service(request));
        let router = Router::new().fallback_service(service);
        Routes { router, grpc: Some(grpc), draining: None, spin: None }
    }

    pub(super) fn call(&self, request: Request<Incoming>) -> BoxFuture<Response, Infallible> {
        match &self.grpc {
            Some(grpc) if is_grpc(&request) => {
                let form = grpc_headers::Form::of(&request);
                let answer = grpc(request.map(Body::new));
                Box::pin(async {
                    let Ok(response) = answer.await;
                    Ok(grpc_headers::adjust(response, form).await)
                })
            }
            // A router is always ready.
            _ if request.version() == Version::HTTP_2 && !is_grpc(&request) => {
                Box::pin(self.router.clone().call(request.map(ReadToEnd::new)).map_ok(with_date))
            }
            _ => Box::pin(self.router.clone().call(request)),
        }
    }
}

fn with_date(mut response: Response) -> Response {
    if let Ok(date) = httpdate::fmt_http_date(SystemTime::now()).try_into() {
        response.headers_mut().insert(DATE, date);
    }
    response
}

/// Whether a request is a gRPC call.
pub(crate) fn is_grpc<B>(request: &Request<B>) -> bool {
    let kind = request.headers().get(CONTENT_TYPE);
    request.version() == Version::HTTP_2
        && kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}
