//! One raft member: the [`engine`] that takes requests, and all below it, down to the raft log and the checkpoint.
//!
//! This crate must not know flags, listeners, etcd's gRPC and HTTP services, or that it runs in a test cluster. It gets
//! plain values and open connections from `kvorum-server`.
//!
//! Programs use the crate `kvorum` instead, because the interface of this one changes in any release.

#![forbid(unsafe_code)]
#![allow(rustdoc::private_intra_doc_links, reason = "they work with --document-private-items")]
#![allow(missing_docs, reason = "users see only the modules that turn this lint on again")]

#[cfg(not(unix))]
compile_error!(
    "kvorum needs Linux, macOS or another Unix, and does not support Windows. List it under \
     [target.'cfg(unix)'.dependencies] or [target.'cfg(unix)'.dev-dependencies] in Cargo.toml, and put \
     #[cfg(unix)] on the code that uses it"
);

pub mod auth;
#[warn(missing_debug_implementations, missing_docs)]
pub mod engine;
#[warn(missing_debug_implementations, missing_docs)]
pub mod error;
pub mod etcd_files;
pub mod invariant;
mod lease;
pub mod log;
pub mod log_event;
pub mod metrics;
pub mod mvcc;
pub mod os;
pub mod pb;
pub mod peer;
pub mod raft;
pub mod random;
pub mod runtime;
#[cfg(test)]
mod simulation;
pub mod snapshot;
pub mod startup;
pub mod state;
pub mod storage;
pub mod trace;
pub mod values;
#[warn(missing_debug_implementations, missing_docs)]
pub mod version;
