//! etcd's API on top of one [`Engine`]: gRPC, JSON and plain HTTP.
//!
//! ```text
//! JSON ─> gateway ─┐
//! gRPC ────────────┴─> intercept (count, check, limit) ─> services ─> Engine
//! HTTP ─> http (health, version, metrics)
//! ```
//!
//! Checks that apply to all calls are in `intercept`. `status` converts the engine's errors to gRPC
//! statuses. The routes are an [`axum::Router`], which `transport` serves on a listener or without a
//! network.
//!
//! These differences from etcd are too small for the manual:
//!
//! - A call that fails before its first message has its status in the headers, also with TLS. With TLS, etcd does so
//!   only if `--listen-client-http-urls` is set.
//! - At a stop, waiting watches, locks and elections end at once with `Unavailable`. etcd closes their connections
//!   after its request timeout, which clients report with the same code.
//! - The HTTP/2 windows are fixed. etcd's grow from 64 KiB to 16 MiB, and are 1 MiB with TLS.
//! - A `grpc-timeout` ends a call up to a millisecond late. Clients enforce the same deadline themselves.
//! - `/metrics` returns Prometheus' text format also to clients that prefer the binary format. They accept both.

#[cfg(test)]
mod fake_service;
#[cfg(feature = "gateway")]
pub mod gateway;
pub mod http;
mod intercept;
mod services;

use std::sync::Arc;

use futures_util::TryFutureExt as _;
use kvorum_member::engine::{Engine, Limits};
use kvorum_member::metrics::Metrics;

pub use self::intercept::stops::deadline;
use self::intercept::{Intercept, Settings};
use self::services::Services;
pub(crate) use self::services::until_stopped::UntilStopped;
use crate::transport::listener;

/// Bytes that a gRPC message can have in addition to `--max-request-bytes`. Larger messages are
/// refused before they are read.
const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;

/// The metadata of a `Snapshot` call that has an encoded `AuthenticateRequest` instead of a token.
pub const LOGIN_KEY: &str = "kvorum-login-bin";

/// Size limit of a client's message in bytes.
pub(crate) fn max_message_bytes(limits: &Limits) -> usize {
    limits.max_request_bytes.saturating_add(GRPC_OVERHEAD_BYTES)
}

/// The routes of all gRPC services of `engine`. They also answer unknown services, with a gRPC
/// error.
///
/// Serve them over HTTP/2 only. They answer requests as long as the engine runs. Streams end when the
/// engine stops or their connection closes.
pub(crate) fn grpc_routes(engine: Engine, metrics: Arc<Metrics>) -> listener::Routes {
    let limits = engine.limits();
    let settings = Settings {
        max_message_bytes: u32::try_from(max_message_bytes(limits)).unwrap_or(u32::MAX),
        election_timeout: limits.election_timeout,
        slow_unary: limits.warning_unary_request_duration,
        tracer: engine.tracer().cloned(),
        traffic: Arc::clone(engine.traffic()),
        user_of: {
            let engine = engine.clone();
            Box::new(move |client| engine.user_of(client))
        },
        has_leader: {
            let engine = engine.clone();
            Box::new(move || engine.has_leader())
        },
        role_changed_at: {
            let engine = engine.clone();
            Box::new(move || engine.shared().published.role_changed_at())
        },
        draining: engine.drain_signals().map(|drain| drain.causes.subscribe()),
        is_learner: {
            let engine = engine.clone();
            Box::new(move || engine.is_learner())
        },
    };
    let services = Services::new(&engine);
    let intercept = Intercept::new(services, settings, metrics);
    let router = axum::Router::new().fallback_service(intercept.clone());
    let grpc: listener::Grpc = Arc::new(move |request| {
        Box::pin(intercept.begin(request).map_ok(|response| response.map(axum::body::Body::new)))
    });
    let draining = engine.drain_signals().map(|drain| drain.is_on.subscribe());
    listener::Routes { router, grpc: Some(grpc), draining, spin: None }
}
