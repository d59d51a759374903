//! Distributed tracing with OpenTelemetry: the spans of sampled requests.
//!
//! ```text
//! traceparent ─▶ Tracer::call ─▶ Span ─┬─ Trace::child ─▶ Span ─┐
//!                                      └─ Trace::stage ─▶ Span ─┴─ dropped ─▶ queue ─▶ collector
//! ```
//!
//! A [`Span`] is an operation in progress and ends when it is dropped. A [`Trace`] is a handle to it,
//! for its events and children.
//!
//! - Each server has its own [`Tracer`] and passes it to its parts. Nothing here is global, because a
//!   program can run several servers with different settings.
//! - A request that is not sampled has no [`Trace`]: everywhere else, `None` means "record nothing".
//! - The names, attributes and scopes of [`Tracer::call`] and [`Trace::child`] are etcd's, so that
//!   dashboards for etcd work. [`Trace::stage`] is for spans that etcd does not have.
//!
//! This is the only module that uses the OpenTelemetry crates. Without the feature
//! `distributed-tracing` they are not compiled, and `absent` takes the place of `spans`.

#[cfg(not(feature = "distributed-tracing"))]
mod absent;
#[cfg(feature = "distributed-tracing")]
mod export;
#[cfg(feature = "distributed-tracing")]
mod spans;

#[cfg(not(feature = "distributed-tracing"))]
pub use absent::{Export, KeyValue, Span, Trace, Tracer, text};
#[cfg(feature = "distributed-tracing")]
pub use export::Export;
#[cfg(feature = "distributed-tracing")]
pub use spans::{KeyValue, Span, Trace, Tracer, text};

/// The settings of a [`Tracer`], from the flags `--distributed-tracing-…`.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Address of the collector: a gRPC target such as `host:port`.
    pub address: String,
    /// Name of the service.
    pub service_name: String,
    /// ID of this server; empty if it has none.
    pub instance_id: String,
    /// How many of a million requests are sampled, if their caller does not decide it.
    pub samples_per_million: u64,
}
