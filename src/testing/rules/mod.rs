//! The rules that turn a [model](crate::model) or a [comparison](crate::comparison) into findings and
//! verdicts. This module has no clock.
//!
//! | Module | Decides |
//! |---|---|
//! | `run` | which problems are bugs in any program. `explore` uses these findings too |
//! | `failover` | whether a service has passed or failed a scenario |
//! | `explore` | whether a run of a test with a fault shows a bug |
//! | `kind` | the name of each kind of bug in reports |
//!
//! Each rule is one function, whose comment gives its reason.

pub(crate) mod explore;
pub(crate) mod failover;
mod kind;
mod overdue;
pub(crate) mod run;

pub(crate) use self::kind::Kind;
