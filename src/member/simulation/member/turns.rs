//! The turns: what each thread does when it wakes up, and whether it has anything to do.

use std::mem;
use std::sync::mpsc::RecvTimeoutError;
use std::task::{Context, Waker};

use super::super::Failure;
use super::Life;
use super::quick::{Sleeping, entries_of};
use crate::log::Entry;
use crate::mvcc::{KeyRange, RangeEnd};
use crate::runtime::checkpoint_thread::CheckpointError;
use crate::runtime::messages::RaftInput;
use crate::storage::StorageError;

/// How often each task is polled in one turn, because tasks wait for each other.
const TASK_PASSES: usize = 4;

impl Life {
    /// Passes an input of another member to the raft thread, as the peer port does.
    pub(in crate::simulation) fn receive(&mut self, input: RaftInput, now_us: u64) {
        self.advance(now_us);
        let _context = self.runtime.enter();
        let _ = self.to_raft.handle(vec![input]);
    }

    /// The committed entries that wait for the apply thread.
    pub(in crate::simulation) fn unapplied(&self) -> Vec<Entry> {
        let mut entries = Vec::new();
        self.to_apply.inspect(|task| entries.extend_from_slice(entries_of(task)));
        entries
    }

    pub(in crate::simulation) fn log_has_work(&mut self) -> bool {
        if self.log_next.is_none() {
            self.log_next = self.log.tasks.try_recv().ok();
        }
        self.log_next.is_some()
    }

    /// Whether entries that were read for a member that is behind wait for the raft thread.
    pub(in crate::simulation) fn has_entries_from_disk(&self) -> bool {
        let mut has_entries = false;
        self.to_raft.inspect(|input| {
            has_entries |=
                matches!(input, RaftInput::LogRead { entries, .. } if !entries.is_empty());
        });
        has_entries
    }

    pub(in crate::simulation) fn checkpoint_has_work(&mut self) -> bool {
        if let Some(installing) = &self.pending_work.installing {
            // The installation waits for another thread, and no other task is handled before it is
            // done.
            let installed = installing.wait.try_recv() == Ok(());
            self.installed |= installed;
            return self.installed;
        }
        if self.checkpoint_next.is_none() {
            self.checkpoint_next = self.pending_work.next(&self.checkpoint.tasks);
        }
        // A delta that waits for space is tried again.
        self.checkpoint_next.is_some()
            || self.pending_work.waits_for_space()
            || self.checkpoint.rewrite.is_some()
    }

    pub(in crate::simulation) fn raft_turn(&mut self, now_us: u64) -> Result<(), Failure> {
        self.advance(now_us);
        let now = self.now();
        let _context = self.runtime.enter();
        self.to_raft.wake_up();
        let turn = self.raft.lock().take_turn(now);
        if self.sleep.chance(self.sleeps) {
            self.to_raft.fall_asleep(Sleeping::new(&self.raft, &self.quick_turns));
        }
        turn.map(drop).map_err(|error| Failure::Violation(format!("raft thread failed: {error}")))
    }

    pub(in crate::simulation) fn log_turn(&mut self, now_us: u64) -> Result<(), Failure> {
        self.advance(now_us);
        let Some(first) = self.log_next.take() else { return Ok(()) };
        let _context = self.runtime.enter();
        let turn = self.log.turn(first);
        turn.map(drop).map_err(|error| Failure::of_disk(self.log_may_fail, &error))
    }

    /// Returns whether more entries wait to be applied.
    pub(in crate::simulation) fn apply_turn(&mut self, now_us: u64) -> Result<bool, Failure> {
        self.advance(now_us);
        let _context = self.runtime.enter();
        self.to_apply.wake_up();
        let turn = self.apply.lock().simulated_turn();
        if self.sleep.chance(self.sleeps) {
            self.to_apply.fall_asleep(Sleeping::new(&self.apply, &self.quick_turns));
        }
        turn.map_err(|error| Failure::Violation(format!("apply thread failed: {error}")))
    }

    pub(in crate::simulation) fn checkpoint_turn(&mut self, now_us: u64) -> Result<(), Failure> {
        self.advance(now_us);
        let _context = self.runtime.enter();
        if let Some(installing) = self.pending_work.installing.take() {
            if mem::take(&mut self.installed) {
                self.pending_work.installing = self.checkpoint.continue_install(installing);
            } else {
                self.pending_work.installing = Some(installing);
            }
            return Ok(());
        }
        let task = self.checkpoint_next.take().ok_or(RecvTimeoutError::Timeout);
        let turn = self.checkpoint.turn(task, &mut self.pending_work);
        self.read_slowly()?;
        turn.map(drop).map_err(|error| {
            // No read is planned to fail.
            let is_read = matches!(
                error,
                CheckpointError::Storage(StorageError::Read(_) | StorageError::Damaged { .. })
            );
            Failure::of_disk(self.store_may_fail && !is_read, &error)
        })
    }

    /// Reads the version that the slow reader holds, or lets it take one.
    fn read_slowly(&mut self) -> Result<(), Failure> {
        if let Some(kv) = &self.held {
            let read = kv.read().map(drop);
            return read.map_err(|error| Failure::Violation(format!("a slow reader: {error}")));
        }
        let state = self.shared.state.blocking_read();
        let all = KeyRange { start: Default::default(), end: RangeEnd::Open };
        state.store().scan(
            &all,
            state.store().revision(),
            usize::MAX,
            usize::MAX,
            &mut |_, version| {
                if version.kv.in_memory().is_none() {
                    self.held = Some(version.kv.clone());
                }
            },
        );
        Ok(())
    }

    /// Runs proposals, lease expiry and watches as far as possible.
    pub(in crate::simulation) fn tasks_turn(&mut self, now_us: u64) {
        self.advance(now_us);
        let tasks = &mut self.tasks;
        self.runtime.block_on(async {
            for _ in 0..TASK_PASSES {
                let mut context = Context::from_waker(Waker::noop());
                tasks.retain_mut(|task| task.as_mut().poll(&mut context).is_pending());
                // Lets expired timers fire.
                tokio::task::yield_now().await;
            }
        });
    }
}
