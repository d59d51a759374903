//! The rules that turn a [model](crate::testing::model) into findings and verdicts. This module has no clock.
//!
//! | Module | Decides |
//! |---|---|
//! | `run` | which problems are bugs in any program. `explore` uses these findings too |
//! | `failover` | whether a service has passed or failed a scenario |
//! | `kind` | the name of each kind of bug in reports |
//!
//! Each rule is one function, whose comment gives its reason.

pub(crate) mod failover;
mod kind;
mod overdue;
pub(crate) mod run;

pub(crate) use self::kind::Kind;
