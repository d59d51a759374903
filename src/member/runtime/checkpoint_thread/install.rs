//! Installs a snapshot from another member: first the checkpoint, then the state, then the log.
//!
//! ```text
//! 1  fill the next checkpoint, read it back, sync   after a crash: the old one is used
//! 2  switch CURRENT to it                           after a crash: recovery does step 4
//! 3  replace the state                              (in memory)
//! 4  restart the log after the snapshot; tell raft to continue
//! ```
//!
//! Each step waits for the previous one. So no delta of the old state is written to the new
//! checkpoint, and no delta of the new state is written before the log has restarted. Such a delta
//! would clear the flag `installed`, by which recovery knows that step 4 is missing.
//!
//! `generations` manages the checkpoints on disk: `begin` creates the next one, `switch` makes it current, and
//! `discard` deletes all but the current one.

use std::cell::Cell;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};
use std::{io, thread};

use tokio::sync::oneshot;

use super::retired::ReclaimPacer;
use super::{CheckpointError, CheckpointThread, Persisted};
use crate::log::{HardState, Identity, LogId};
use crate::runtime::messages::{ApplyTask, Install, LogTask, Replacement};
use crate::runtime::space;
use crate::snapshot::transfer::{self, FillError};
use crate::state::{Restored, StateMachine};
use crate::storage::received_snapshot::ReceivedSnapshot;
use crate::storage::{Storage, StorageError};

/// While waiting for space, the thread checks this often whether the server is stopping.
const STOP_POLL: Duration = Duration::from_millis(20);
/// While it fills the next checkpoint, the thread checks this often whether the log still has space.
const SPACE_POLL: Duration = Duration::from_millis(2);

/// An installation that waits for the apply thread or the log thread. Neither of them waits for
/// this thread. If one of them is gone, its end of the channel is dropped: the server is stopping
/// or has failed elsewhere, and the next start completes the installation.
pub(crate) struct Installing {
    snapshot_id: LogId,
    /// The hard state and the write number for the log thread; `None` once they are sent.
    log: Option<(HardState, u64)>,
    /// Signalled when the other thread has finished the current step.
    pub(crate) wait: Receiver<()>,
    done: oneshot::Sender<()>,
}

/// The next checkpoint and the state that it holds.
type Filled = (Box<dyn Storage>, StateMachine);

impl CheckpointThread {
    /// Switches to the new checkpoint and tells the apply thread to replace the state. Returns
    /// `None` when the server stops in the meantime.
    pub(super) fn begin_install(
        &mut self,
        install: Install,
    ) -> Result<Option<Installing>, CheckpointError> {
        let Install { mut received_snapshot, log_id: snapshot_id, hard_state, number, done } =
            install;
        let Some((next, state)) = self.fill_next(&mut received_snapshot, snapshot_id)? else {
            return Ok(None);
        };
        // The switch writes a file, so it can also find the disk full. It is then retried until there is space.
        while let Err(error) = self.generations.switch() {
            if !error.is_full() {
                return Err(error.into());
            }
            if !self.wait_for_room(&received_snapshot) {
                return Ok(None);
            }
        }
        if self.shared.shortage.set_checkpoint_waits(false) {
            tracing::info!("the disk has enough space for the snapshot again");
        }
        self.shared
            .published
            .set_checkpoint_bytes(next.size_uncompressed()?, next.size_compressed()?);
        // Closes the old store, so that its space can be freed.
        self.replace_storage(next);
        self.durable = Persisted {
            index: snapshot_id.index,
            revision: state.store().revision(),
            large_log_index: snapshot_id.index,
            ..Persisted::default()
        };

        let (replaced, wait) = sync_channel(1);
        let replacement = Replacement { state, done: replaced };
        let _ = self.apply.send(ApplyTask::Install(Box::new(replacement)));
        // Free the space of the received snapshot and the old checkpoint only now: only later
        // writes need it.
        drop(received_snapshot);
        self.generations.discard();
        let log = Some((hard_state, number));
        Ok(Some(Installing { snapshot_id, log, wait, done }))
    }

    /// Waits until an installation is done; returns `false` when the server stops in the meantime.
    pub(super) fn finish_install(&self, installing: Installing) -> bool {
        let mut pending = Some(installing);
        while let Some(installing) = pending {
            if installing.wait.recv().is_err() {
                return false;
            }
            pending = self.continue_install(installing);
        }
        true
    }

    /// Installs a snapshot and waits until it is done.
    #[cfg(test)]
    pub(crate) fn install(&mut self, install: Install) -> Result<bool, CheckpointError> {
        let begun = self.begin_install(install)?;
        Ok(begun.is_some_and(|installing| self.finish_install(installing)))
    }

    /// Continues after a thread has finished its step: restarts the log, or reports that the
    /// installation is complete. Returns the installation if it must still wait for the log thread.
    pub(crate) fn continue_install(&self, installing: Installing) -> Option<Installing> {
        let Installing { snapshot_id, log, done, .. } = installing;
        // `log` is `Some` after the apply thread's step 3, and `None` after the log thread's step 4.
        let Some((hard_state, number)) = log else {
            tracing::info!(
                index = snapshot_id.index,
                term = snapshot_id.term,
                "installed snapshot"
            );
            // The caller may have gone.
            let _ = done.send(());
            return None;
        };
        // The log thread signals `begun` when the new log has begun, which ends step 4. The task's field `done` means
        // only that step, while the variable `done` reports the whole installation in the next call.
        // `number` identifies the installation among raft's writes. The log thread reports it to raft as persisted.
        let (begun, wait) = sync_channel(1);
        let _ =
            self.log.send(LogTask::Install { start: snapshot_id, hard_state, number, done: begun });
        Some(Installing { snapshot_id, log: None, wait, done })
    }

    /// Creates the next checkpoint from the snapshot; returns it with its state, or `None` when the
    /// server stops. After an error the old checkpoint and the log stay in use.
    fn fill_next(
        &mut self,
        received_snapshot: &mut ReceivedSnapshot,
        snapshot_id: LogId,
    ) -> Result<Option<Filled>, CheckpointError> {
        // The loop retries until the disk has space. It first frees the version files of earlier checkpoints.
        let filled = loop {
            while !self.has_room(received_snapshot) {
                let can_free_more = self.free_retired(&mut ReclaimPacer::urgent());
                if !can_free_more {
                    break;
                }
            }
            if self.has_room(received_snapshot) {
                match self.fill_once(received_snapshot) {
                    Err(error) if error.is_full() => {}
                    filled => break filled,
                }
            }
            if !self.wait_for_room(received_snapshot) {
                return Ok(None);
            }
        };
        let (next, restored) = match filled {
            Ok(filled) => filled,
            Err(FillError::Stopped) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let state = StateMachine::restore(restored);
        // The snapshot must end at the entry that raft has announced, and be newer than the current checkpoint.
        if state.applied() != snapshot_id || snapshot_id.index <= self.durable.index {
            drop(next);
            self.generations.discard();
            let found = state.applied();
            let durable_index = self.durable.index;
            return Err(
                FillError::OtherIndex { found, expected: snapshot_id, durable_index }.into()
            );
        }
        Ok(Some((next, state)))
    }

    /// Tries once to fill the next checkpoint. A failed attempt leaves nothing behind.
    fn fill_once(
        &mut self,
        received_snapshot: &mut ReceivedSnapshot,
    ) -> Result<(Box<dyn Storage>, Restored), FillError> {
        let layout = self.current_sled_limit().layout_for(received_snapshot.counted_bytes());
        let mut next = self.generations.begin(layout)?;
        let Identity { cluster_id, member_id } = self.shared.identity;
        // `has_room` only estimates, so abort if the free space falls below the log's reserve.
        let reserve_bytes =
            space::reserve_bytes_at(self.directory.as_deref(), received_snapshot.stored_bytes());
        let spare_bytes = space::log_spare_bytes(reserve_bytes);
        let checked_at = Cell::new(Instant::now());
        let is_full = Cell::new(false);
        // `fill` calls this closure often, so it asks for the free space only once per `SPACE_POLL`.
        let should_abort = || {
            if checked_at.get().elapsed() >= SPACE_POLL {
                checked_at.set(Instant::now());
                is_full.set(!self.has_free_space(spare_bytes));
            }
            is_full.get() || *self.shared.published.stopped.borrow()
        };
        match transfer::fill(received_snapshot, next.as_mut(), cluster_id, member_id, &should_abort)
        {
            Ok(restored) => Ok((next, restored)),
            Err(error) => {
                drop(next);
                self.generations.discard();
                // `fill` cannot tell why it was aborted. A lack of space becomes a full-disk error, so the caller
                // retries.
                if is_full.get()
                    && let Some(dir) = self.directory.as_deref()
                {
                    let full = StorageError::io(dir, "fill it", io::ErrorKind::StorageFull.into());
                    return Err(full.into());
                }
                Err(error)
            }
        }
    }

    /// Whether the disk has space for a checkpoint of this snapshot, and some for the log. Always true in memory.
    fn has_room(&self, received_snapshot: &ReceivedSnapshot) -> bool {
        let directory = self.directory.as_deref();
        directory
            .is_none_or(|at| space::has_room_for_snapshot(at, received_snapshot.space_needed(0)))
    }

    /// Reports the lack of disk space, and backs off before a retry. Raft has already accepted the snapshot, so the
    /// member cannot continue without it. Returns `false` when the server stops.
    fn wait_for_room(&self, received_snapshot: &ReceivedSnapshot) -> bool {
        // The call returns the previous value of the flag, so the error is logged once.
        if !self.shared.shortage.set_checkpoint_waits(true) {
            tracing::error!(
                image_bytes = received_snapshot.stored_bytes(),
                "not enough disk space to install the leader's snapshot; this member does not \
                 follow the leader until there is space. Free space on the disk of --data-dir"
            );
        }
        let until = Instant::now() + self.full_retry;
        while Instant::now() < until {
            if *self.shared.published.stopped.borrow() {
                return false;
            }
            thread::sleep(STOP_POLL);
        }
        !*self.shared.published.stopped.borrow()
    }
}
