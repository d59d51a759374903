//! Stops a member whose files another program removes, replaces or truncates.
//!
//! Writes to an open file succeed even after it is unlinked, so the member would keep acknowledging writes that the
//! next start cannot find. A thread therefore checks the files every second, and once more when the member stops.
//! After a loss, the steps are:
//!
//! ```text
//! stop the raft, log and apply threads ─▶ save the data (see `save`) ─▶ report the fatal error
//! ```
//!
//! The data of a member without fsync is disposable: nothing is saved, and the next start is empty
//! (`startup::disposable`). A loss does not matter once such a member has stopped.
//!
//! The thread takes no lock that a write needs for long. `check` says which files it looks at, and how it
//! tells the member's own changes from those of others.

mod check;
mod save;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use self::check::{Files, Loss};
pub(crate) use self::save::saved_in;
use super::mailbox::Mailbox;
use super::messages::RaftInput;
use super::shared::MemberHandles;
use crate::log::OpenSegments;

/// Time between two checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// A loss counts if a second check after this time finds it too. The member may have renamed or removed
/// the file during the first one.
const CONFIRM_PAUSE: Duration = Duration::from_millis(100);
/// Maximum checks in a row that find different losses, as while a directory is being removed.
const CONFIRMATIONS_MAX: usize = 10;

/// The thread that checks a member's files.
pub struct FileWatch {
    files: Files,
    shared: MemberHandles,
    raft: Mailbox<RaftInput>,
    is_disposable: bool,
}

impl FileWatch {
    /// Records the current state of the files as the baseline. The member's threads must not run yet. Blocks.
    pub fn new(
        member_dir: &Path,
        segments: OpenSegments,
        shared: MemberHandles,
        raft: Mailbox<RaftInput>,
        is_disposable: bool,
    ) -> FileWatch {
        let files = Files::new(member_dir, segments);
        let mut watch = FileWatch { files, shared, raft, is_disposable };
        watch.check();
        watch
    }

    /// Runs until a file is lost or `running` is disconnected, which means that the raft, log and apply threads
    /// have ended. If `is_dropped` is set, losses are ignored: the owner does not wait for the member to stop, and
    /// may be removing the files.
    pub fn run(mut self, running: &Receiver<()>, is_dropped: &AtomicBool) {
        loop {
            let has_ended = running.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout);
            if has_ended && self.is_disposable {
                return;
            }
            let loss = self.confirmed_loss();
            // The data of a member that was removed from its cluster is of no use.
            let is_removed = self.shared.fatal.get().is_some_and(|fatal| fatal.is_removal());
            if is_removed || is_dropped.load(Ordering::Acquire) {
                return;
            }
            match loss {
                Some(loss) => return self.stop(&loss, running),
                None if has_ended => return,
                None => {}
            }
        }
    }

    /// Checks all files once. The returned losses are not confirmed yet.
    fn check(&mut self) -> Vec<Loss> {
        let MemberHandles { state, shortage, .. } = &self.shared;
        self.files.check(&|| state.outline().revision, shortage.is_present())
    }

    /// Returns a loss that two consecutive checks have found.
    fn confirmed_loss(&mut self) -> Option<Loss> {
        let mut before = self.check();
        for _ in 0..CONFIRMATIONS_MAX {
            if before.is_empty() {
                break;
            }
            thread::sleep(CONFIRM_PAUSE);
            let now = self.check();
            if let Some(loss) = now.iter().find(|loss| before.contains(loss)) {
                return Some(loss.clone());
            }
            before = now;
        }
        None
    }

    /// Stops the member's threads, saves the data unless it is disposable, and raises the fatal error.
    fn stop(mut self, loss: &Loss, running: &Receiver<()>) {
        // An error means that the raft thread has ended.
        let _ = self.raft.send(RaftInput::Stop);
        tracing::error!(%loss, "a file of this member is lost; refusing requests and stopping");
        // This call waits until the raft, log and apply threads have ended, which disconnects `running`. The state
        // then has every write that this member has acknowledged.
        let _ = running.recv();
        let saved = if self.is_disposable {
            "The data was not saved, because --unsafe-no-fsync is set".to_owned()
        } else {
            // More files may have been lost meanwhile, and `save` chooses its method from all losses.
            let mut losses = self.check();
            // A checkpoint rewrite may have hidden the original loss, but `save` must still take it into account.
            if !losses.contains(loss) {
                losses.push(loss.clone());
            }
            save::save(&self.files, &losses, &self.shared)
        };
        let error = format!(
            "{loss} while this member ran. Keep cleanup jobs and other programs away from --data-dir and \
             --wal-dir. {saved}"
        );
        self.shared.fatal.raise_cause("data directory", error);
    }
}
