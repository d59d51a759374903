//! A complete server around one member: its flags ([`config`]), its listeners, etcd's API, and its start and shutdown
//! ([`server`]). The Rust [`client`] is here too, because it shares the connections and TLS.
//!
//! This crate must not know test clusters, faults or the program's commands. It never exits the process, and installs no
//! log or signal handler.
//!
//! Programs use the crate `kvorum` instead, because the interface of this one changes in any release.

#![forbid(unsafe_code)]
#![allow(rustdoc::private_intra_doc_links, reason = "they work with --document-private-items")]

pub mod api;
#[warn(missing_debug_implementations)]
pub mod client;
#[warn(missing_debug_implementations)]
pub mod config;
#[warn(missing_debug_implementations)]
pub mod server;
#[cfg_attr(not(feature = "tls"), path = "tls/absent.rs")]
pub mod tls;
pub mod transport;
