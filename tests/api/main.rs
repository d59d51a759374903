//! The API as clients see it: gRPC, JSON, HTTP, TLS, authentication, metrics and traces.
//!
//! A test that uses [`rig`] starts its own server in memory and uses the generated clients over an in-process
//! channel. A few tests use TCP. The expected results are what etcd documents or does, including
//! the error texts.

#![allow(clippy::indexing_slicing, clippy::string_slice, reason = "this is test code")]
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "this is test code")]
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "this is test code")]
#![allow(clippy::panic, clippy::unreachable, reason = "this is test code")]

mod auth;
mod bursts;
mod certificates;
mod client;
mod cluster;
mod concurrency;
mod documented;
mod frames;
mod framing;
mod headers;
mod http;
mod kubernetes;
mod lease;
mod long_calls;
mod metrics;
mod partition;
mod quota;
mod rig;
mod scripts;
mod tls;
mod tracing;
mod watch;
mod websocket;
mod wire;
