//! etcd's plain HTTP endpoints: health, version, metrics.
//!
//! | path | answer |
//! |---|---|
//! | `/health` | `{"health":"true","reason":""}`, or 503 with the reason |
//! | `/livez`, `/readyz` and one path per check below them | `ok`, or 503 with the checks |
//! | `/version` | the versions of the server, the cluster and the storage |
//! | `/metrics` | Prometheus' text format, with gzip compression if the client asks for it |
//! | `/debug/vars` | the limit of file descriptors and raft's status |
//!
//! Kubernetes probes, load balancers and scripts compare these bodies as text. Status codes,
//! bodies, headers and final newlines are therefore the same as etcd's.
//!
//! [`client_router`] serves the client port and [`metrics_router`] serves `--listen-metrics-urls`.
//! [`one_port`] serves gRPC and HTTP on one port and protects the HTTP part with [`AccessControl`].
//!
//! The handlers use [`HealthSource`], which `probe` implements for the engine.

mod access;
pub(super) mod clean_path;
mod gzip;
mod health;
mod probe;
mod starting;
#[cfg(test)]
pub(super) mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::any;
use http::header::{ALLOW, CONTENT_ENCODING, CONTENT_TYPE, HeaderName, HeaderValue};
use http::{HeaderMap, Method, StatusCode};
use kvorum_member::error::Error;
use kvorum_member::metrics::Metrics;
use kvorum_member::os::task;
use kvorum_member::pb::etcdserverpb::AlarmMember;
use rustix::process::{Resource, getrlimit};
use tokio::sync::Semaphore;
use tower::Service as _;

use self::clean_path::cleaned;
use crate::transport::listener::is_grpc;
#[cfg(feature = "gateway")]
pub(super) use access::is_websocket;
pub(crate) use access::without_web_pages;
pub use access::{AccessControl, guarded};
pub(crate) use starting::Starting;

/// Limit of concurrent `/metrics` requests. Further requests wait.
pub(crate) const MAX_SCRAPES: usize = 8;

const PLAIN_TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
const METRICS_TEXT: HeaderValue =
    HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8; escaping=underscores");
pub(crate) const JSON: HeaderValue = HeaderValue::from_static("application/json");
const JSON_UTF8: HeaderValue = HeaderValue::from_static("application/json; charset=utf-8");
const CONTENT_TYPE_OPTIONS: HeaderName = HeaderName::from_static("x-content-type-options");
const NOSNIFF: HeaderValue = HeaderValue::from_static("nosniff");

/// The state of the server that the endpoints need. Reads use root permissions.
pub(crate) trait HealthSource: Send + Sync + 'static {
    /// Does a serializable or a linearizable read of one key.
    fn read(&self, serializable: bool) -> impl Future<Output = Result<(), Error>> + Send;
    /// Whether this member knows a leader.
    fn has_leader(&self) -> bool;
    /// The active alarms of the cluster.
    fn alarms(&self) -> Vec<AlarmMember>;
    /// The reason why this member refuses writes because of low disk space, if it does.
    fn disk_shortage(&self) -> Option<String> {
        None
    }
    /// Whether this member sends its clients to the others.
    fn is_draining(&self) -> bool {
        false
    }
    /// Whether this member is a learner.
    fn is_learner(&self) -> bool;
    /// The current versions.
    fn versions(&self) -> Versions;
    /// The value of `raft.status` in `/debug/vars`.
    fn raft_status(&self) -> serde_json::Value;
    /// Updates the metrics that are only computed for a scrape.
    fn refresh_metrics(&self);
}

/// The response of `/version`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Versions {
    /// The server version, for example `3.6.0`.
    pub server: String,
    /// The cluster version; `None` until it is decided.
    pub cluster: Option<String>,
    /// The version of the storage format; `None` until it is known.
    pub storage: Option<String>,
}

/// State that all endpoints share.
struct Endpoints<H> {
    source: Arc<H>,
    metrics: Arc<Metrics>,
    request_timeout: Duration,
    scrapes: Arc<Semaphore>,
}

/// The endpoints of a client port. Other paths return 404; merge the gateway's router into this
/// one. `request_timeout` limits each read of a health check. etcd uses 5 seconds plus two election
/// timeouts.
pub(crate) fn client_router<H: HealthSource>(
    source: Arc<H>,
    metrics: Arc<Metrics>,
    request_timeout: Duration,
) -> Router {
    let endpoints = endpoints(source, metrics, request_timeout);
    monitoring(&endpoints)
        .merge(
            Router::new()
                .route("/version", any(version))
                .route("/debug/vars", any(debug_vars))
                .with_state(endpoints),
        )
        .fallback(not_found)
}

/// The endpoints of `--listen-metrics-urls`: health and metrics. Other paths return 404.
pub(crate) fn metrics_router<H: HealthSource>(
    source: Arc<H>,
    metrics: Arc<Metrics>,
    request_timeout: Duration,
) -> Router {
    cleaned(monitoring(&endpoints(source, metrics, request_timeout)).fallback(not_found))
}

fn endpoints<H: HealthSource>(
    source: Arc<H>,
    metrics: Arc<Metrics>,
    request_timeout: Duration,
) -> Arc<Endpoints<H>> {
    let scrapes = Arc::new(Semaphore::new(MAX_SCRAPES));
    Arc::new(Endpoints { source, metrics, request_timeout, scrapes })
}

fn monitoring<H: HealthSource>(endpoints: &Arc<Endpoints<H>>) -> Router {
    let router = health::routes::<H>().route("/metrics", any(metrics_text));
    router.with_state(Arc::clone(endpoints))
}

/// A router for gRPC and HTTP on one port: gRPC requests go to `grpc`, all others through `access`
/// to `http`.
pub(crate) fn one_port(grpc: Router, http: Router, access: AccessControl) -> Router {
    split(grpc, guarded(http, access))
}

/// `grpc` alone, for the client port if `--listen-client-http-urls` is set. Other requests get
/// status 415, as in grpc-go. The gRPC router would answer 200 with an error in the gRPC status,
/// which a health probe would take as healthy.
pub(crate) fn grpc_only(grpc: Router) -> Router {
    let refusal = || async {
        error(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "this port serves gRPC; HTTP is served where --listen-client-http-urls says",
        )
    };
    split(grpc, Router::new().fallback(refusal))
}

/// Passes gRPC requests to `grpc` and all others to `http`.
fn split(mut grpc: Router, mut http: Router) -> Router {
    let service = tower::service_fn(move |request: Request| {
        // A router is always ready.
        if is_grpc(&request) { grpc.call(request) } else { http.call(request) }
    });
    Router::new().fallback_service(service)
}

async fn version<H: HealthSource>(
    State(endpoints): State<Arc<Endpoints<H>>>,
    request: Request,
) -> Response {
    if request.method() != Method::GET {
        return method_not_allowed();
    }
    version_answer(endpoints.source.versions())
}

/// The response of `/version` on the client port and the peer port.
pub(crate) fn version_answer(versions: Versions) -> Response {
    let Versions { server, cluster, storage } = versions;
    let quote = serde_json::Value::from;
    // The same order as in etcd.
    let body = format!(
        r#"{{"etcdserver":{},"etcdcluster":{},"storage":{}}}"#,
        quote(server),
        quote(cluster.unwrap_or_else(|| "not_decided".to_owned())),
        quote(storage.unwrap_or_else(|| "unknown".to_owned())),
    );
    ([(CONTENT_TYPE, JSON)], body).into_response()
}

async fn debug_vars<H: HealthSource>(
    State(endpoints): State<Arc<Endpoints<H>>>,
    request: Request,
) -> Response {
    if request.method() != Method::GET {
        return method_not_allowed();
    }
    let limit = getrlimit(Resource::Nofile).current;
    let vars = BTreeMap::from([
        ("file_descriptor_limit", serde_json::Value::from(limit)),
        ("raft.status", endpoints.source.raft_status()),
    ]);
    let vars: Vec<String> =
        vars.into_iter().map(|(name, value)| format!("{name:?}: {value}")).collect();
    ([(CONTENT_TYPE, JSON_UTF8)], format!("{{\n{}\n}}\n", vars.join(",\n"))).into_response()
}

async fn metrics_text<H: HealthSource>(
    State(endpoints): State<Arc<Endpoints<H>>>,
    headers: HeaderMap,
) -> Response {
    let count = |code: StatusCode| {
        let metrics = &endpoints.metrics;
        metrics.promhttp_metric_handler_requests_total.with_label_values(&[code.as_str()]).inc();
    };
    // This fails only if the semaphore is closed, which never happens.
    let slot = Arc::clone(&endpoints.scrapes).acquire_owned().await;
    let (source, metrics) = (Arc::clone(&endpoints.source), Arc::clone(&endpoints.metrics));
    let compressed = gzip::is_wanted(&headers);
    // Formatting thousands of lines and reading `/proc` would block a thread that serves requests.
    let render = task::spawn_blocking(move || {
        metrics.promhttp_metric_handler_requests_in_flight.inc();
        source.refresh_metrics();
        let text = metrics.render().map_err(|failure| failure.to_string());
        let text = text.and_then(|text| match compressed {
            true => gzip::compress(text.as_bytes()).map_err(|failure| failure.to_string()),
            false => Ok(text.into_bytes()),
        });
        metrics.promhttp_metric_handler_requests_in_flight.dec();
        drop(slot);
        text
    });
    let failure = match render.await {
        Ok(Ok(text)) => {
            count(StatusCode::OK);
            let mut response = ([(CONTENT_TYPE, METRICS_TEXT)], text).into_response();
            if compressed {
                response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            }
            return response;
        }
        Ok(Err(failure)) => failure,
        Err(failure) => failure.to_string(),
    };
    count(StatusCode::INTERNAL_SERVER_ERROR);
    let text = format!("An error has occurred while serving metrics:\n\n{failure}");
    error(StatusCode::INTERNAL_SERVER_ERROR, &text)
}

pub(crate) async fn not_found() -> Response {
    error(StatusCode::NOT_FOUND, "404 page not found")
}

pub(crate) fn method_not_allowed() -> Response {
    let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
    response
}

fn plain(body: impl Into<Body>) -> Response {
    ([(CONTENT_TYPE, PLAIN_TEXT)], body.into()).into_response()
}

/// An error response like Go's: plain text with a final newline.
pub(super) fn error(status: StatusCode, text: &str) -> Response {
    let headers = [(CONTENT_TYPE, PLAIN_TEXT), (CONTENT_TYPE_OPTIONS, NOSNIFF)];
    (status, headers, format!("{text}\n")).into_response()
}
