//! Who has written what in a control plane.
//!
//! ```text
//! the store's history ── objects ─▶ each change, with its fields ─┐
//! the audit log ──────── request ─▶ each request, with its user ──┴─ writers ─▶ list ─▶ screen
//! ```
//!
//! | Module | Job |
//! |---|---|
//! | `audit` | the API server's audit log, and the record of the resets beside it |
//! | `request` | one entry of that log |
//! | `objects`, `fields` | let the API server convert built-in objects to JSON, and compare them |
//! | `writers` | finds the request that has caused a change |
//! | `list`, `screen` | the lines of a test, and those that fit a screen |
//! | `failure` | the text and the files of a failed test |
//!
//! A passing test pays only for the audit log. All else is read after a failure.

pub(crate) mod audit;
pub(crate) mod failure;
pub(crate) mod fields;
mod list;
pub(crate) mod objects;
mod request;
mod screen;
#[cfg(test)]
mod tests;
pub(crate) mod writers;
