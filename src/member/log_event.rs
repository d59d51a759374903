//! Names for `tracing` events, as in `info!(name: DETAIL, …)`. They tell the program which lines to shorten or leave
//! out for a person at a terminal. An event without one of these names is always shown whole.

/// A step of a normal start, stop or election. The brief log leaves it out.
pub const DETAIL: &str = "detail";
/// A [`DETAIL`] whose fields repeat the configuration. A terminal shows only its address or directory.
pub const STEP: &str = "step";
/// A [`STEP`] that the brief log shows too.
pub const MILESTONE: &str = "milestone";
/// A remark about the configuration. The brief log leaves it out, because without any flag it only concerns the
/// default name and directory.
pub const NOTICE: &str = "notice";
