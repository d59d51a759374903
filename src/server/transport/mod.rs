//! Connections: listeners, connectors, and adjustments of HTTP for etcd's clients.
//!
//! This module moves bytes and requests. It knows neither etcd's services nor the engine.

pub mod connector;
pub(crate) mod counted;
mod gather;
pub(crate) mod half_closed;
mod http2;
pub mod in_process;
mod keepalive;
pub mod listener;
mod self_wakes;
mod shared_task;
pub(crate) mod spin;
mod writes_pass;
