//! The sampled commands that this leader has appended to its log: how long the disk and the majority
//! take.

use std::collections::VecDeque;

use crate::trace::{Span, Trace};

/// Sampled commands whose replication is recorded at the same time. Without a majority, nothing else
/// limits them while clients retry.
/// Further writes have no spans for the disk and the replication.
const REPLICATING_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct Traces {
    /// Commands that are not handed to the log yet.
    writing: Vec<Span>,
    /// Commands that are not committed, by index.
    replicating: VecDeque<(u64, Span)>,
}

impl Traces {
    /// The command was appended at `index`.
    pub(super) fn appended(&mut self, index: u64, trace: &Trace) {
        if self.replicating.len() < REPLICATING_MAX {
            self.writing.push(trace.stage("disk"));
            self.replicating.push_back((index, trace.stage("replication")));
        }
    }

    /// The commands in the next write of the log. Their spans end when they are dropped.
    pub(super) fn take_writing(&mut self) -> Vec<Span> {
        std::mem::take(&mut self.writing)
    }

    /// Everything up to `index` is committed.
    pub(super) fn committed(&mut self, index: u64) {
        while self.replicating.front().is_some_and(|(appended, _)| *appended <= index) {
            self.replicating.pop_front();
        }
    }

    /// The leader or the term changed. Another leader decides what becomes of these commands.
    pub(super) fn role_changed(&mut self) {
        for (_, span) in self.replicating.drain(..) {
            span.fail("the leader changed before a majority had the command");
        }
    }
}
