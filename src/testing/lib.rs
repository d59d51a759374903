//! The test tools: clusters with faults, the trace of what clients did, and the verdicts on that trace.
//!
//! This crate must not know command lines, Kubernetes' programs or the packages for other languages. It changes a server
//! only through that server's policies and hooks, so the store compiles without it.
//!
//! Programs use `kvorum::testing` instead, because the interface of this crate changes in any release.

#![forbid(unsafe_code)]
#![allow(rustdoc::private_intra_doc_links, reason = "they work with --document-private-items")]
#![warn(missing_debug_implementations)]

// From the top down: a module uses only those after it.
pub mod explore;

pub mod failover;

pub mod schedule;

mod cluster;

pub mod members;

mod faults;

mod report;
mod rules;

pub mod timeline;

mod comparison;

mod model;

pub mod trace;

mod actions;

pub mod error;
mod state;
pub mod text;
mod wait;

pub mod saved_state;

pub use self::actions::selector::Selector;
pub use self::actions::{Action, InvalidAction, Target};
pub use self::cluster::Cluster;
pub use self::cluster::builder::{Builder, MEMBERS_MAX};
pub use self::cluster::settings::Certificates;
pub use self::cluster::status::MemberStatus;
pub use self::error::Error;
pub use self::explore::{Exploration, Explorer};
pub use self::schedule::Schedule;
pub use self::schedule::replay::RecordedStep;
pub use self::schedule::run::{HeldRequests, Run};
pub use self::state::State;
pub use self::timeline::{READS, Timeline, WRITES};
