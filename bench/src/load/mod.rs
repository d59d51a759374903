//! Generates load through etcd's gRPC API, and measures it. These modules start no server.
//!
//! The generator is one thread. It has its own gRPC [`client`], and encodes its [`requests`] in advance.
//! In a [`workload`], each client sends its next request when it has the last response, so a slower
//! server gets less load. [`paced`] and [`watchers`] send at a steady rate instead.

pub mod calls;
pub mod client;
pub mod cost;
pub mod fill;
pub mod histogram;
pub mod meter;
pub mod objects;
pub mod paced;
pub mod requests;
pub mod usage;
pub mod values;
pub mod waits;
pub mod watch_stream;
pub mod watchers;
pub mod workload;
