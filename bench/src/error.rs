//! The error type of all modules. An error is only printed, so it has no variants.

pub type Failure = Box<dyn std::error::Error>;
