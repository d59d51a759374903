//! Quick turns: a thread that sleeps leaves its worker in its mailbox, where senders run it.
//!
//! The simulator keeps the workers for their other turns. So the mailboxes get these references to them.

use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;

use crate::log::Entry;
use crate::runtime::apply_thread::Running;
use crate::runtime::mailbox::Worker;
use crate::runtime::messages::{ApplyTask, Flow, RaftInput};
use crate::runtime::raft_thread::RaftThread;

/// What quick turns have done since the judge last looked.
#[derive(Default)]
pub(in crate::simulation) struct QuickTurns {
    /// The number of turns of the raft thread.
    pub(in crate::simulation) raft: u64,
    pub(in crate::simulation) applied: Vec<Entry>,
}

/// The worker `W` of a thread that sleeps.
pub(super) struct Sleeping<W> {
    worker: Weak<Mutex<W>>,
    turns: Arc<Mutex<QuickTurns>>,
}

impl<W> Sleeping<W> {
    pub(super) fn new(worker: &Arc<Mutex<W>>, turns: &Arc<Mutex<QuickTurns>>) -> Box<Sleeping<W>> {
        Box::new(Sleeping { worker: Arc::downgrade(worker), turns: Arc::clone(turns) })
    }
}

impl Worker<RaftInput> for Sleeping<RaftThread> {
    fn turn(&mut self) -> Flow {
        panic!("the simulator does this turn");
    }

    fn quick_turn(&mut self, inputs: Vec<RaftInput>) -> Result<Flow, Vec<RaftInput>> {
        let Some(raft) = self.worker.upgrade() else { return Err(inputs) };
        let flow = raft.lock().quick_turn_at(inputs, tokio::time::Instant::now().into_std())?;
        self.turns.lock().raft += 1;
        Ok(flow)
    }

    fn due_at(&self) -> Option<Instant> {
        // The simulator has its own ticks.
        None
    }
}

impl Worker<ApplyTask> for Sleeping<Running> {
    fn turn(&mut self) -> Flow {
        panic!("the simulator does this turn");
    }

    fn quick_turn(&mut self, tasks: Vec<ApplyTask>) -> Result<Flow, Vec<ApplyTask>> {
        let Some(apply) = self.worker.upgrade() else { return Err(tasks) };
        let entries: Vec<Entry> = tasks.iter().flat_map(entries_of).cloned().collect();
        let flow = apply.lock().quick_turn(tasks)?;
        self.turns.lock().applied.extend(entries);
        Ok(flow)
    }

    fn due_at(&self) -> Option<Instant> {
        self.worker.upgrade()?.lock().due_at()
    }
}

/// The committed entries in a task.
pub(super) fn entries_of(task: &ApplyTask) -> &[Entry] {
    if let ApplyTask::Entries(entries) = task { entries } else { &[] }
}
