//! Trace spans for the sampled commands that this leader has appended: one for the disk write, and one for the
//! replication to a quorum.

use std::collections::VecDeque;

use crate::trace::{Span, Trace};

/// Maximum number of open replication spans. Without a quorum, nothing else limits them while clients retry. Further
/// writes get no disk or replication span.
const REPLICATING_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct Traces {
    /// The disk spans of commands that are not passed to the log yet.
    writing: Vec<Span>,
    /// The replication spans of uncommitted commands, with their indexes.
    replicating: VecDeque<(u64, Span)>,
}

impl Traces {
    /// Starts the spans of a command that was appended at `index`.
    pub(super) fn appended(&mut self, index: u64, trace: &Trace) {
        if self.replicating.len() < REPLICATING_MAX {
            self.writing.push(trace.stage("disk"));
            self.replicating.push_back((index, trace.stage("replication")));
        }
    }

    /// Takes the disk spans for the next log write. The spans end when they are dropped.
    pub(super) fn take_writing(&mut self) -> Vec<Span> {
        std::mem::take(&mut self.writing)
    }

    /// Ends the replication spans up to the commit index `index`.
    pub(super) fn committed(&mut self, index: u64) {
        while self.replicating.front().is_some_and(|(appended, _)| *appended <= index) {
            self.replicating.pop_front();
        }
    }

    /// Fails all replication spans after a change of leader or term. The next leader decides whether the commands
    /// commit.
    pub(super) fn role_changed(&mut self) {
        for (_, span) in self.replicating.drain(..) {
            span.fail("the leader changed before a majority had the command");
        }
    }
}
