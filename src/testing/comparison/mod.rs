//! What one run of a test did, and how it differs from the runs without faults. This module has no clock.
//!
//! | Module | Job |
//! |---|---|
//! | `test_run`, `calls`, `output` | one run, with its requests and what it has printed |
//! | `fault` | the faults that a run can get |
//! | `baseline` | what the clean runs have in common |
//! | `facts`, `difference`, `mask` | compare keys and values, without what varies |
//! | `crash` | whether a run has crashed |
//!
//! The [rules](crate::rules::explore) decide which differences are bugs.

pub(crate) mod baseline;
pub(crate) mod calls;
pub(crate) mod crash;
pub(crate) mod difference;
pub(crate) mod facts;
pub(crate) mod fault;
pub(crate) mod mask;
pub(crate) mod output;
pub(crate) mod test_run;
