//! Streams a snapshot file in etcd's format while [`crate::snapshot::save`] produces it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;

use super::Engine;
use crate::error::Error;
use crate::os::task;
use crate::pb::etcdserverpb::SnapshotResponse;
use crate::snapshot::save::{Blob, Blobs, Save, SaveError};
use crate::state::Access;

/// A snapshot file in blobs; see [`Engine::snapshot`].
pub struct Snapshot {
    revision: i64,
    /// The storage version.
    version: String,
    blobs: Blobs,
    /// Becomes ready when the server begins to stop.
    stopping: Pin<Box<dyn Future<Output = ()> + Send>>,
    progress: Progress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Database,
    /// The database is complete; the checksum is next.
    Trailer,
    /// The stream is complete or has failed.
    Over,
}

impl std::fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Snapshot").field("revision", &self.revision).finish_non_exhaustive()
    }
}

impl Engine {
    /// Saves the whole state as a snapshot file that etcd can restore. It is a consistent view of
    /// the current state, in blobs of at most 32 KiB; the last blob is the SHA-256 of the others.
    /// Never waits for the cluster, and writes continue meanwhile. Dropping the returned value
    /// cancels the save; so does stopping the server.
    ///
    /// Blocks while a large write is applied. [`Engine::begin_snapshot`] does not.
    ///
    /// # Errors
    /// [`Error::TooManyRequests`] if `SAVES_MAX` saves are already running; [`Error::Stopped`].
    pub fn snapshot(&self) -> Result<Snapshot, Error> {
        Error::check_runtime()?;
        self.serializable_check()?;
        self.authorize(Access::Root)?;
        let slot = Arc::clone(&self.parts.saves).try_acquire_owned();
        let slot = slot.map_err(|_| Error::TooManyRequests)?;
        let state = &self.parts.shared.state;
        let save = state.guard(|| Save::new(state, &self.parts.shared.pins))?;
        let revision = save.revision();
        let blobs = save.begin(Arc::clone(&self.parts.shared.metrics), slot);
        let mut stopping = self.stopping();
        let stopping = Box::pin(async move {
            // An error means that the sender was dropped, so the server has stopped.
            let _ = stopping.wait_for(|stopping| *stopping).await;
        });
        let version = self.storage_version();
        Ok(Snapshot { revision, version, blobs, stopping, progress: Progress::Database })
    }

    /// Like [`Engine::snapshot`]. While it waits for a large write, other tasks run.
    ///
    /// # Errors
    /// The errors of [`Engine::snapshot`].
    pub async fn begin_snapshot(&self) -> Result<Snapshot, Error> {
        let engine = self.clone();
        task::spawn_blocking(move || engine.snapshot()).await.unwrap_or(Err(Error::Stopped))
    }
}

impl Snapshot {
    /// The revision of the snapshot.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// The next bytes of the file; `None` when the file is complete. Dropping the future loses no
    /// data.
    ///
    /// # Errors
    /// [`Error::SnapshotGivenUp`], [`Error::Stopped`]. The bytes received so far are not a valid
    /// file.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        tokio::task::coop::consume_budget().await;
        let response = std::future::poll_fn(|cx| self.poll_response(cx)).await;
        Ok(response.transpose()?.map(|response| response.blob))
    }

    /// Polls for the next message of etcd's `Snapshot` stream. Returns `None` after the checksum or an error.
    #[doc(hidden)]
    pub fn poll_response(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<SnapshotResponse, Error>>> {
        if self.progress == Progress::Over {
            return Poll::Ready(None);
        }
        let received = if self.stopping.as_mut().poll(cx).is_ready() {
            Err(Error::Stopped)
        } else {
            match std::task::ready!(self.blobs.poll_recv(cx)) {
                Some(received) => received.map_err(Error::from),
                // The save has ended before the checksum. Without an error, clients would treat the incomplete data as
                // a complete file.
                None => Err(Error::from(SaveError::Stalled)),
            }
        };
        // Exactly one blob follows the end of the database: the trailer with its SHA-256. That blob or any error ends
        // the stream.
        self.progress = match (self.progress, &received) {
            (Progress::Database, Ok(Blob { remaining_bytes: 0, .. })) => Progress::Trailer,
            (Progress::Database, Ok(_)) => Progress::Database,
            _ => Progress::Over,
        };
        if self.progress == Progress::Over {
            // This cancels the save if it is still running.
            self.blobs.close();
        }
        Poll::Ready(Some(received.map(|Blob { bytes, remaining_bytes }| SnapshotResponse {
            header: None,
            remaining_bytes,
            blob: bytes,
            version: self.version.clone(),
        })))
    }
}

impl From<SaveError> for Error {
    fn from(error: SaveError) -> Error {
        Error::SnapshotGivenUp(error.to_string())
    }
}
