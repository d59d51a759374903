//! Produces a snapshot file that etcd can read, step by step while it is sent.
//!
//! ```text
//!            ╭─ first pass: file size, root page ─────────╮
//! state ── steps at one pinned revision ── rows ── bolt ──┤
//!            ╰─ second pass: the file, and its SHA-256 ───┴─▶ blobs ─▶ client
//! ```
//!
//! Everything small, including leases, is copied under one hold of the state's lock, as for an
//! [snapshot](super::transfer). Then a separate thread reads the keys in revision order, in steps.
//! Writes and compactions continue between the steps. Whatever the size of the state, the thread
//! holds only one window of references to records (`mvcc`'s `by_revision`), some pages, and
//! `BLOBS_WAITING` blobs.
//!
//! **Duration.** A client may be slow and a file large, so a save continues for as long as the
//! client keeps reading. Meanwhile its pin keeps data in memory that compaction would have freed.
//! So the save is given up, with an error that names the reason, when the client takes nothing for
//! [`SAVE_STALL_MAX`], or when the pin keeps [too much](super::held). When the client disconnects,
//! the pin is released.
//!
//! A save writes nothing to the server's disk, and needs about 25 MiB of memory.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::mpsc::{self, error::TrySendError};

use super::held::{HELD_BYTES_MAX, Held};
use super::pins::{Pin, Pins};
use super::state_lock::StateLock;
use crate::etcd_files::bolt::write::{Plan, WriteError, Writer};
use crate::etcd_files::encode::Rest;
use crate::etcd_files::{Bucket, Digest};
use crate::metrics::Metrics;
use crate::mvcc::{Record, RevisionWalk, read_records_with};
use crate::os::atomic_file::{self, Syncs};
use crate::os::task;
use crate::os::time_slice::TimeSlice;
use crate::pb::kvorumpb::CheckpointHead;
use crate::state::auth::rows;
use crate::state::{AuthRow, AuthTable};
use crate::values::ReadError;

/// Size of a blob; etcd's value.
pub(crate) const BLOB_BYTES: usize = 32 * 1024;
/// Maximum blobs queued for the client. When the queue is full, the save waits.
const BLOBS_WAITING: usize = 8;
/// Maximum keys or changes examined per hold of the state's lock: well under a millisecond.
const KEYS_PER_STEP: usize = 4096;
/// A step ends after this many bytes of records.
const STEP_BYTES: usize = 1 << 20;
/// Maximum time for which the client may take nothing.
pub(crate) const SAVE_STALL_MAX: Duration = Duration::from_secs(60);

/// Why the file is incomplete.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SaveError {
    /// An invariant is violated.
    #[error("the member has stopped after an internal error")]
    Stopped,
    /// The client closed the stream.
    #[error("the client is gone")]
    Gone,
    /// The client took nothing for too long.
    #[error(
        "kvorum: saving the snapshot was aborted: the client read nothing for {} s. Check its disk \
         and network",
        SAVE_STALL_MAX.as_secs()
    )]
    Stalled,
    /// The save kept too much compacted data in memory.
    #[error(
        "kvorum: saving the snapshot was aborted: it was too slow and kept over {} MiB of \
         compacted data in memory. Save over a faster connection, or compact less often",
        HELD_BYTES_MAX >> 20
    )]
    TooMuchHeld,
    /// The state was replaced by one that has compacted the revision.
    #[error(
        "kvorum: saving the snapshot was aborted: this member installed a newer snapshot from the \
         leader. Save again"
    )]
    Replaced,
    /// A version of a key cannot be read from this member's disk.
    #[error("kvorum: saving the snapshot was aborted: {0}")]
    Unreadable(#[from] ReadError),
    /// The file of [`Save::write_file`] cannot be written.
    #[error("{0}")]
    File(String),
    /// The state holds data that the file format cannot represent.
    #[error("kvorum: the state does not fit into a snapshot file: {0}")]
    Write(#[from] WriteError),
}

/// A piece of the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Blob {
    /// The data: [`BLOB_BYTES`] of the database, or the rest of it; the last blob is the SHA-256 of
    /// all others.
    pub bytes: Bytes,
    /// Number of bytes of the database after this blob.
    pub remaining_bytes: u64,
}

/// The blobs of a save. An error is always the last item.
pub(crate) type Blobs = mpsc::Receiver<Result<Blob, SaveError>>;

/// A save in progress: a state as of one moment, and the handles to read it.
pub(crate) struct Save {
    rest: Rest,
    start: RevisionWalk,
    state: Arc<StateLock>,
    pin: Pin,
    /// The memory that the pin keeps in use.
    held: Held,
}

impl Save {
    /// Starts a save of the current state. Holds the state's lock while it copies the leases.
    pub(crate) fn new(state: &Arc<StateLock>, pins: &Arc<Pins>) -> Save {
        let now = state.blocking_read();
        let start = now.store().walk_as_etcd();
        let rest = Rest {
            head: CheckpointHead { compact_revision: start.floor(), ..now.head() },
            members: now.members().records(),
            leases: now.lessor().iter().map(|lease| lease.to_record()).collect(),
            auth: now.auth().rows(),
        };
        let pin = pins.pin(start.floor());
        let held = Held::from(start.floor());
        Save { rest, start, state: Arc::clone(state), pin, held }
    }

    /// Enables authentication in the file, whichever users it has.
    pub(crate) fn enable_auth(&mut self) {
        let enabled =
            AuthRow { table: AuthTable::Auth, key: rows::ENABLED.into(), value: vec![1].into() };
        self.rest.auth.retain(|row| (row.table, &row.key) != (enabled.table, &enabled.key));
        self.rest.auth.push(enabled);
    }

    /// The revision of the saved state.
    pub(crate) fn revision(&self) -> i64 {
        self.start.revision()
    }

    /// Produces the file on a separate thread as the client takes it. Must be called within the
    /// async runtime. Dropping the receiver ends the save. `slot` is released at the end.
    pub(crate) fn begin(mut self, metrics: Arc<Metrics>, slot: OwnedSemaphorePermit) -> Blobs {
        let (blobs, receiver) = mpsc::channel(BLOBS_WAITING);
        let runtime = tokio::runtime::Handle::current();
        let _detached = task::spawn_blocking(move || {
            let _slot = slot;
            let began = Instant::now();
            let mut client = Client { blobs, runtime };
            let made = Arc::clone(&self.state).guard(|| self.make(&mut client));
            let made = made.unwrap_or(Err(SaveError::Stopped));
            let (revision, took) = (self.revision(), began.elapsed());
            drop(self);
            metrics.disk_backend_snapshot_duration_seconds.observe(took.as_secs_f64());
            match made {
                Ok(bytes) => tracing::info!(revision, bytes, ?took, "sent snapshot file"),
                Err(error) => {
                    tracing::warn!(
                        revision,
                        %error,
                        ?took,
                        "failed to send snapshot file; save the snapshot again"
                    );
                    // A client that takes nothing sees the end of the stream when it reads again.
                    if error != SaveError::Stalled {
                        let _ = client.send(Err(error));
                    }
                }
            }
        });
        receiver
    }

    /// Creates the file `path`, which only its owner may read. It is complete or absent afterwards.
    /// `replace` returns the record to write for each record, and sees each one twice. Blocks.
    ///
    /// # Errors
    /// A value cannot be read, or the file cannot be written.
    pub(crate) fn write_file(
        mut self,
        path: &Path,
        replace: impl FnMut(Record) -> Record,
    ) -> io::Result<()> {
        let mut part = path.as_os_str().to_owned();
        part.push(".part");
        let file = File::options().write(true).create_new(true).mode(0o600).open(&part)?;
        let mut sink = ToFile { file, replace };
        let written = self.make(&mut sink).map_err(io::Error::other).and_then(|_| {
            atomic_file::commit(&sink.file, part.as_ref(), path, Syncs::ContentAndNameIfPossible)
        });
        // If it cannot be removed, a restore refuses it, because it has no checksum.
        written.inspect_err(|_| drop(fs::remove_file(&part)))
    }

    /// Does both passes. Returns the size of the database.
    fn make(&mut self, sink: &mut dyn Sink) -> Result<u64, SaveError> {
        let out = &mut Out { sink, digest: Digest::new(), left: 0 };
        let plan = self.pass(Writer::planning(), out)?;
        out.left = plan.file_bytes();
        self.pass(Writer::writing(plan), out)?;
        out.end()?;
        Ok(plan.file_bytes())
    }

    fn pass(&mut self, mut writer: Writer, out: &mut Out<'_>) -> Result<Plan, SaveError> {
        for bucket in Bucket::ALL {
            for (key, value) in self.rest.rows(bucket) {
                writer.row(&key, &value)?;
                out.take(&mut writer)?;
            }
            if bucket == Bucket::Key {
                self.keys(&mut writer, out)?;
            }
            writer.end_bucket(bucket.name())?;
        }
        let plan = writer.end()?;
        out.take(&mut writer)?;
        out.take_rest(&mut writer)?;
        Ok(plan)
    }

    fn keys(&mut self, writer: &mut Writer, out: &mut Out<'_>) -> Result<(), SaveError> {
        let (mut walk, mut slice) = (self.start.clone(), TimeSlice::begin());
        let mut key = Vec::new();
        while !walk.is_done() {
            slice.yield_if_over();
            {
                let state = self.state.blocking_read();
                if self.pin.is_lost() {
                    return Err(SaveError::Replaced);
                }
                walk.step(state.store(), KEYS_PER_STEP, STEP_BYTES);
            }
            if self.held.is_too_much(&self.state) {
                return Err(SaveError::TooMuchHeld);
            }
            while let found = walk.take_some()
                && !found.is_empty()
            {
                if writer.is_planning() && !out.sink.replaces() {
                    for (revision, tombstone, kv) in found {
                        key.clear();
                        revision.append_record_key(tombstone, &mut key);
                        writer.plan_row(&key, kv.len())?;
                    }
                    slice.yield_if_over();
                    continue;
                }
                for record in read_records_with(found, &mut || slice.yield_if_over())? {
                    let (revision, tombstone, kv) = out.sink.replace(record);
                    key.clear();
                    revision.append_record_key(tombstone, &mut key);
                    writer.row(&key, &kv)?;
                    if writer.ready_bytes() >= BLOB_BYTES {
                        out.take(writer)?;
                        slice.yield_if_over();
                    }
                }
            }
            // While nothing is sent, only this check detects that the client is gone.
            if out.sink.is_gone() {
                return Err(SaveError::Gone);
            }
        }
        Ok(())
    }
}

/// Takes the blobs of a file.
trait Sink {
    fn take(&mut self, blob: Blob) -> Result<(), SaveError>;

    fn is_gone(&self) -> bool {
        false
    }

    /// Whether [`Sink::replace`] can change the length of a record, so that the first pass must read it too.
    fn replaces(&self) -> bool {
        false
    }

    fn replace(&mut self, record: Record) -> Record {
        record
    }
}

struct ToFile<F> {
    file: File,
    replace: F,
}

impl<F: FnMut(Record) -> Record> Sink for ToFile<F> {
    fn take(&mut self, blob: Blob) -> Result<(), SaveError> {
        self.file.write_all(&blob.bytes).map_err(|error| SaveError::File(error.to_string()))
    }

    fn replaces(&self) -> bool {
        true
    }

    fn replace(&mut self, record: Record) -> Record {
        (self.replace)(record)
    }
}

/// Cuts the file into blobs, and adds its checksum.
struct Out<'a> {
    sink: &'a mut dyn Sink,
    digest: Digest,
    /// Number of bytes of the database not sent yet.
    left: u64,
}

impl Out<'_> {
    /// Sends the writer's data in whole blobs.
    fn take(&mut self, writer: &mut Writer) -> Result<(), SaveError> {
        while let Some(bytes) = writer.take(BLOB_BYTES) {
            self.database(bytes)?;
        }
        Ok(())
    }

    /// Sends the remaining bytes, less than a whole blob.
    fn take_rest(&mut self, writer: &mut Writer) -> Result<(), SaveError> {
        match writer.take(writer.ready_bytes()).filter(|bytes| !bytes.is_empty()) {
            Some(bytes) => self.database(bytes),
            None => Ok(()),
        }
    }

    fn database(&mut self, bytes: Bytes) -> Result<(), SaveError> {
        self.digest.add(&bytes);
        self.left = self.left.saturating_sub(bytes.len() as u64);
        self.sink.take(Blob { bytes, remaining_bytes: self.left })
    }

    /// Sends the SHA-256 at the end of the file.
    fn end(&mut self) -> Result<(), SaveError> {
        let bytes = std::mem::take(&mut self.digest).finish();
        self.sink.take(Blob { bytes: Bytes::copy_from_slice(&bytes), remaining_bytes: 0 })
    }
}

struct Client {
    blobs: mpsc::Sender<Result<Blob, SaveError>>,
    runtime: tokio::runtime::Handle,
}

impl Sink for Client {
    fn take(&mut self, blob: Blob) -> Result<(), SaveError> {
        self.send(Ok(blob))
    }

    fn is_gone(&self) -> bool {
        self.blobs.is_closed()
    }
}

impl Client {
    /// Sends a blob; waits if the client is behind.
    fn send(&self, blob: Result<Blob, SaveError>) -> Result<(), SaveError> {
        let blob = match self.blobs.try_send(blob) {
            Ok(()) => return Ok(()),
            Err(TrySendError::Closed(_)) => return Err(SaveError::Gone),
            Err(TrySendError::Full(blob)) => blob,
        };
        let sent = async { tokio::time::timeout(SAVE_STALL_MAX, self.blobs.send(blob)).await };
        match self.runtime.block_on(sent) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(SaveError::Gone),
            Err(_) => Err(SaveError::Stalled),
        }
    }
}

#[cfg(test)]
mod tests;
