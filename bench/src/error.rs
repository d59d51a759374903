//! The error type of all modules. Most errors are only printed, so it has no variants.

use std::fmt;

pub type Failure = Box<dyn std::error::Error>;

/// An event that spoils a measurement and is no fault of the server, such as an election. The round is repeated.
#[derive(Debug)]
pub struct Disturbed(pub &'static str);

impl fmt::Display for Disturbed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for Disturbed {}
