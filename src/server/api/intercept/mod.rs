//! Checks and metrics for every gRPC call, before and after its service.
//!
//! ```text
//!            ┌────────────────────────── Intercept ──────────────────────────┐
//! request ──>│ known method? · count · learner · client-api-version · hasleader│
//!            │   └─ RequestBody: counts messages and bytes, refuses large ones ──> service
//! response <─│ ResponseBody: counts, and ends the stream at the deadline or  │<── service
//!            │   when the leader is lost                                     │
//!            └───────────────────────────────────────────────────────────────┘
//! ```
//!
//! etcd does this in grpc-go and its interceptors. The behaviour is visible to clients: the text of
//! "unknown service", the code for a message that is too large, `context deadline exceeded`, and
//! the end of a stream with `hasleader: true` when there is no leader. The texts and the order of
//! the checks are therefore the same as in etcd.
//!
//! Invariants:
//! - Each call of a known method is counted as handled exactly once, with the code that the client
//!   received, or with `Canceled` if the client disconnected first.
//! - Messages are counted by their five-byte prefixes. The key of a request is looked for only if the call
//!   is logged, or while `kvorum top` runs.

mod call;
mod drain;
pub(super) mod grpc_timeout;
mod messages;
mod proof;
mod received;
mod slow;
mod span;
pub(super) mod stops;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderName};
use kvorum_member::engine::{Credentials, Traffic};
use kvorum_member::error::Error;
use kvorum_member::error::status::status;
use kvorum_member::metrics::Metrics;
use kvorum_member::pb::rpc;
use kvorum_member::runtime::drain::Draining;
use kvorum_member::trace::Tracer;
use tokio::sync::watch;
use tonic::Status;
use tonic::codegen::BoxFuture;

use self::call::{Accounting, Call, ResponseBody};
use self::messages::Messages;
use self::stops::{Stops, deadline, watch_leader};
pub(super) use messages::RequestBody;
pub(super) use proof::Proof;
pub(super) use received::PREFIX_BYTES;

/// Methods that a learner answers. For `Range` this applies only to serializable reads, which the
/// KV service checks.
const ANSWERED_BY_LEARNERS: [&str; 4] =
    [rpc::RANGE.path, rpc::STATUS.path, rpc::SNAPSHOT.path, rpc::MEASURE.path];

// A lookup by a string would parse the name for each call.
static API_VERSION_KEY: HeaderName = HeaderName::from_static("client-api-version");
static HAS_LEADER_KEY: HeaderName = HeaderName::from_static("hasleader");

/// A response of a service, before [`Intercept`] processes it.
pub(super) type Response = http::Response<tonic::body::Body>;

/// The services that [`Intercept`] calls.
pub(super) trait Dispatch: Send + Sync + 'static {
    /// Calls the service of a request. Returns `None` if no service has that path.
    fn dispatch(
        &self,
        request: http::Request<RequestBody>,
    ) -> Option<BoxFuture<Response, Infallible>>;

    /// Whether a service with this full name exists, for example `etcdserverpb.KV`.
    fn has_service(&self, name: &str) -> bool;
}

/// Settings and state of the server.
pub(super) struct Settings {
    /// Size limit of a client's message in bytes.
    pub(super) max_message_bytes: u32,
    /// Interval of the checks for a leader.
    pub(super) election_timeout: Duration,
    /// Unary calls that take longer are logged as a warning.
    pub(super) slow_unary: Duration,
    /// Counts unary calls for `kvorum top`.
    pub(super) traffic: Arc<Traffic>,
    /// The name of a client's user; empty if it has none.
    pub(super) user_of: Box<dyn Fn(&Credentials) -> String + Send + Sync>,
    /// Whether this member knows a leader.
    pub(super) has_leader: Box<dyn Fn() -> bool + Send + Sync>,
    /// When this member has last lost or found a leader.
    pub(super) role_changed_at: Box<dyn Fn() -> Option<Instant> + Send + Sync>,
    /// True while this member sends its clients to the others. `None` if it never does.
    pub(super) draining: Option<watch::Receiver<Draining>>,
    /// The tracer, if distributed tracing is enabled.
    pub(super) tracer: Option<Tracer>,
    /// Whether this member is a learner.
    pub(super) is_learner: Box<dyn Fn() -> bool + Send + Sync>,
}

/// A `tower` service that checks and counts calls and passes them to the gRPC services.
pub(super) struct Intercept<D> {
    services: Arc<D>,
    shared: Arc<InterceptorState>,
}

/// State that all calls share. Calls do not change it, except to start the leader check and to count slow calls.
struct InterceptorState {
    settings: Settings,
    metrics: Arc<Metrics>,
    /// Sends a value each time the streams that require a leader must end.
    leader_lost: watch::Sender<()>,
    watching_leader: AtomicBool,
    slow_calls: slow::Summary,
}

impl<D> Clone for Intercept<D> {
    fn clone(&self) -> Self {
        Intercept { services: self.services.clone(), shared: self.shared.clone() }
    }
}

impl<D: Dispatch> Intercept<D> {
    pub(super) fn new(services: D, settings: Settings, metrics: Arc<Metrics>) -> Intercept<D> {
        let shared = InterceptorState {
            settings,
            metrics,
            leader_lost: watch::Sender::new(()),
            watching_leader: AtomicBool::new(false),
            slow_calls: slow::Summary::default(),
        };
        Intercept { services: Arc::new(services), shared: Arc::new(shared) }
    }

    /// Starts a call.
    pub(super) fn begin(&self, mut request: http::Request<axum::body::Body>) -> Call {
        let path = request.uri().path();
        let Some(method) = self.shared.metrics.grpc.method(path).cloned() else {
            return Call::refused(&self.unknown(path), None);
        };
        method.started.inc();
        let tracer = self.shared.settings.tracer.as_ref();
        let span = tracer.and_then(|tracer| span::begin(tracer, &mut request));
        let path = request.uri().path();
        let streaming = method.streaming;
        let received = Arc::default();
        let accounting = Accounting {
            received: Arc::clone(&received),
            proof: Proof::of(request.headers()),
            shared: self.shared.clone(),
            method: method.clone(),
            path: request.uri().path_and_query().cloned(),
            connection: request.extensions().get().cloned(),
            started: Instant::now(),
            sent_bytes: 0,
            handled: false,
            span,
        };
        let (deadline, needs_leader) = match self.check(path, request.headers(), streaming) {
            Ok(wishes) => wishes,
            Err(status) => return Call::refused(&status, Some(accounting)),
        };
        let draining = self.shared.settings.draining.as_ref();
        let misses_leader = needs_leader && !(self.shared.settings.has_leader)();
        if let Some(redirect) = drain::early_redirect(draining, path, needs_leader, misses_leader) {
            return Call::redirected(redirect, request.into_body(), accounting);
        }
        if misses_leader {
            return Call::refused(&status(Error::NoLeader), Some(accounting));
        }
        let mut stops = Stops {
            deadline: deadline.map(|after| Box::pin(tokio::time::sleep(after))),
            leader_lost: (needs_leader && streaming).then(|| watch_leader(&self.shared)),
            drained: None,
        };
        let refusable = drain::make_interruptible(draining, &mut request, &mut stops);
        let shared = self.shared.clone();
        let (messages, peeked) = (Messages::default(), VecDeque::new());
        let request =
            request.map(|body| RequestBody { body, messages, shared, method, peeked, received });
        match self.services.dispatch(request) {
            Some(answer) => Call { answer, stops, refusable, accounting: Some(accounting) },
            None => Call::refused(&Status::unimplemented("unknown service"), Some(accounting)),
        }
    }

    /// Reads the deadline and `hasleader` from the metadata. Refuses the same calls as etcd, in the
    /// same order.
    fn check(
        &self,
        path: &str,
        headers: &HeaderMap,
        streaming: bool,
    ) -> Result<(Option<Duration>, bool), Status> {
        let deadline = deadline(headers)?;
        if (self.shared.settings.is_learner)() && !ANSWERED_BY_LEARNERS.contains(&path) {
            return Err(status(Error::LearnerUnsupported));
        }
        let version = headers
            .get(&API_VERSION_KEY)
            .map(|version| std::str::from_utf8(version.as_bytes()))
            .transpose()
            .map_err(|_| status(Error::InvalidClientApiVersion))?;
        self.shared.metrics.count_client_request(streaming, version);
        let needs_leader = headers.get(&HAS_LEADER_KEY).is_some_and(|value| value == "true");
        Ok((deadline, needs_leader))
    }

    /// grpc-go's error for an unknown method.
    fn unknown(&self, path: &str) -> Status {
        let names = path.strip_prefix('/').and_then(|names| names.rsplit_once('/'));
        Status::unimplemented(match names {
            None => format!("malformed method name: {path:?}"),
            Some((service, method)) if self.services.has_service(service) => {
                format!("unknown method {method} for service {service}")
            }
            Some((service, _)) => format!("unknown service {service}"),
        })
    }
}

impl<D: Dispatch> tower::Service<http::Request<axum::body::Body>> for Intercept<D> {
    type Response = http::Response<ResponseBody>;
    type Error = Infallible;
    type Future = Call;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<axum::body::Body>) -> Call {
        self.begin(request)
    }
}
