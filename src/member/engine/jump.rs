//! Makes the revision of a restored store jump before the store serves a request (`mvcc::jump`).
//!
//! Members are restored at different times, so they agree through raft: each one proposes a jump, and the first one
//! counts. The checkpoint says that a jump is pending until one is applied, so a crash cannot skip it.

use std::time::{Duration, SystemTime};

use super::Engine;
use crate::error::Error;
use crate::mvcc::is_after_missing_jump;
use crate::runtime::revision_jump;

/// How long a member whose clock is behind waits for the jump of another member.
const OTHER_JUMP_TIMEOUT: Duration = Duration::from_secs(3);

impl Engine {
    /// Waits for the jump, if one is pending. Clients on sockets are served only after it, but a program that embeds the
    /// server can send requests earlier.
    ///
    /// # Errors
    /// No response from the cluster.
    #[doc(hidden)]
    pub async fn jump_if_restored(&self) -> Result<(), Error> {
        if self.parts.shared.published.has_caught_up() {
            return Ok(());
        }
        // Boxed, so that the futures of all requests stay small.
        Box::pin(self.propose_pending_jump()).await
    }

    /// Waits until a watch from `start_revision` may be created. A watch is cancelled if it starts after a jump that
    /// the store lacks, so a member that may only be behind must catch up first.
    ///
    /// # Errors
    /// No response from the cluster.
    #[doc(hidden)]
    pub async fn before_watch(&self, start_revision: i64) -> Result<(), Error> {
        if is_after_missing_jump(start_revision, self.revision()) {
            return Box::pin(self.linearizable_barrier()).await;
        }
        self.jump_if_restored().await
    }

    async fn propose_pending_jump(&self) -> Result<(), Error> {
        let Some(restored_revision) = self.outline().pending_jump else { return Ok(()) };
        // The log may have a jump of protocol version 3 already. Members of that version would stop at this command.
        self.parts.proposer.read_barrier().await?;
        let has_peers = self.outline().members.records().len() > 1;
        if has_peers && revision_jump::is_clock_behind(restored_revision, SystemTime::now()) {
            let applied = &self.parts.shared.published.applied;
            let jumped = self.wait_for(applied, |_| self.outline().pending_jump.is_none());
            // After the timeout, the other clocks are probably no better.
            tokio::time::timeout(OTHER_JUMP_TIMEOUT, jumped).await.unwrap_or(Ok(()))?;
        }
        if let Some(restored_revision) = self.outline().pending_jump {
            let jump = revision_jump::after_restore(restored_revision, SystemTime::now());
            self.parts.proposer.propose(jump).await?;
            tracing::info!(
                restored_revision,
                revision = self.outline().revision,
                "raised the revision of the restored store"
            );
        }
        Ok(())
    }
}
