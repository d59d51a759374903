//! The reports of all test tools.
//!
//! ```text
//! run, explore, failover ─▶ Document ─┬─▶ terminal
//!                                     ├─▶ html
//!                                     └─▶ junit
//! ```
//!
//! Each tool also writes its own JSON, whose fields stay the same in later versions. Those of a run are in `run_json`.

pub(crate) mod chart;
pub(crate) mod document;
mod html;
mod junit;
mod markup;
mod run;
mod run_json;
pub(crate) mod terminal;
#[cfg(test)]
mod tests;
mod times;

pub(crate) use self::times::{clock, ms};
