//! Makes the revision of a restored store jump before the store serves a request (`mvcc::jump`).
//!
//! Members are restored at different times, so they agree through raft: each one proposes a jump, and the first one
//! counts. The checkpoint says that a jump is pending until one is applied, so a crash cannot skip it.

use std::time::SystemTime;

use super::Engine;
use crate::error::Error;
use crate::runtime::revision_jump;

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

    async fn propose_pending_jump(&self) -> Result<(), Error> {
        if self.outline().pending_jump.is_none() {
            return Ok(());
        }
        // The log may have a jump of protocol version 3 already. Members of that version would stop at this command.
        self.parts.proposer.read_barrier().await?;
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
