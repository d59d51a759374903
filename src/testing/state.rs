//! The states of a member of a test cluster.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What a member does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum State {
    /// It runs.
    Running,
    /// It is paused: its connections are open, and it does not answer.
    Paused,
    /// It was stopped or killed, or it failed.
    Down,
    /// It was removed from the cluster.
    Removed,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            State::Running => "running",
            State::Paused => "paused",
            State::Down => "down",
            State::Removed => "removed",
        })
    }
}
