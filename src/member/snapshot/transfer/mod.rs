//! Snapshots of the state for members that fell far behind, and how a received snapshot becomes a
//! checkpoint and a state.
//!
//! ```text
//! sender                                                     receiver
//! state ── Source ── chunks ──▶ net ── chunks ──▶ ReceivedSnapshot ── fill ──▶ next checkpoint ──▶ state
//!          one revision, pinned                   a version file
//! ```
//!
//! **A source** is created under one hold of the state's read lock, which copies everything small:
//! the head, the members, and three numbers per lease (24 bytes: a million leases take 24 MB and
//! some ten milliseconds). Leases cannot be copied in steps, because a lease revoked in between
//! would be missing while its keys are still included. The key versions follow in revision order,
//! as in a checkpoint, in steps of at most `RECORDS_PER_STEP` and about one frame of data. So
//! besides the leases, a source uses no more memory than a walk does (`RevisionWalk`), whatever
//! the size of the state. It pins its revision: compaction continues, but keeps the versions that
//! the source has yet to read. The transfer, including resumed attempts, is given up when the
//! receiver is so slow that too much is kept (see `held`).
//!
//! **Resuming.** The state at the source's revision determines every byte of the snapshot. To go
//! back, a source starts again and produces the same bytes up to the receiver's position. That
//! takes time, about a second per gigabyte, but no memory. [`OutgoingSnapshots`] keeps the source
//! of an interrupted transfer for [`RESUME_MAX`]. After that its pin is released, and the next
//! attempt sends a new snapshot.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;

use super::held::Held;
use super::pins::{Pin, Pins};
use super::records::{self, RecoverError};
use super::state_lock::StateLock;
use crate::log::LogId;
use crate::mvcc::{Record, RevisionWalk, read_records};
use crate::os::task;
use crate::pb::kvorumpb::{CheckpointHead, MemberRecord};
use crate::pb::leasepb::Lease;
use crate::peer::snapshot::{SendError, SnapshotLost, SnapshotSource};
use crate::raft::Configuration;
use crate::state::{AuthRow, Restored};
use crate::storage::received_snapshot::ReceivedSnapshot;
use crate::storage::snapshot_stream::{FRAME_BYTES, SnapshotError, SnapshotWriter};
use crate::storage::{Batch, Storage, StorageError, Table};

/// Maximum keys or changes examined per hold of the state's lock.
const RECORDS_PER_STEP: usize = 4096;
/// How long the source of an interrupted transfer is kept.
pub const RESUME_MAX: Duration = Duration::from_secs(60);

/// A snapshot of the state as of one moment, produced step by step.
pub struct Source {
    id: u64,
    stored_bytes: u64,
    head: CheckpointHead,
    members: Arc<[MemberRecord]>,
    leases: Arc<Vec<Lease>>,
    auth: Arc<[AuthRow]>,
    /// The initial walk, for starting again.
    start: RevisionWalk,
    state: Arc<StateLock>,
    pin: Arc<Pin>,
    /// The memory that the pin keeps in use.
    held: Held,
    progress: Progress,
}

/// The result of one step of a source.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Added,
    /// Examined the state under its lock for a while.
    Looked,
}

/// The position of a source.
#[derive(Debug)]
struct Progress {
    writer: SnapshotWriter,
    /// Number of bytes returned so far.
    offset: u64,
    members: usize,
    leases: usize,
    auth: usize,
    walk: RevisionWalk,
    /// Records of the walk that were read, and are not in the writer yet.
    read: VecDeque<Record>,
    ended: bool,
}

impl Progress {
    fn new(walk: RevisionWalk) -> Progress {
        let writer = SnapshotWriter::default();
        Progress {
            writer,
            offset: 0,
            members: 0,
            leases: 0,
            auth: 0,
            walk,
            read: VecDeque::new(),
            ended: false,
        }
    }
}

impl Source {
    /// Creates a snapshot of the current state. `id` must be unique among snapshots.
    pub fn new(id: u64, state: &Arc<StateLock>, pins: &Arc<Pins>) -> Source {
        let held = state.blocking_read();
        let start = held.store().walk();
        Source {
            id,
            stored_bytes: 0,
            head: held.head(),
            members: held.members().records().into(),
            leases: Arc::new(held.lessor().iter().map(|lease| lease.to_record()).collect()),
            auth: held.auth().rows().into(),
            pin: Arc::new(pins.pin(start.floor())),
            held: Held::from(start.floor()).for_member(held.store().size_in_use_bytes()),
            progress: Progress::new(start.clone()),
            start,
            state: Arc::clone(state),
        }
    }

    /// The cluster's members as of the snapshot, for raft's snapshot metadata.
    pub(crate) fn configuration(&self) -> Configuration {
        let (learners, voters): (Vec<_>, Vec<_>) =
            self.members.iter().partition(|member| member.is_learner);
        let ids = |members: Vec<&MemberRecord>| members.iter().map(|member| member.id).collect();
        Configuration { voters: ids(voters), learners: ids(learners) }
    }

    /// Adds the next record to the writer, or searches for it.
    fn step(&mut self) -> Result<Step, SnapshotLost> {
        let Progress { writer, members, leases, auth, walk, read, ended, .. } = &mut self.progress;
        if let Some(member) = self.members.get(*members) {
            writer.put(Table::Member, &member.id.to_be_bytes(), [&[], &member.encode_to_vec()]);
            *members += 1;
        } else if let Some(lease) = self.leases.get(*leases) {
            writer.put(Table::Lease, &lease.id.to_be_bytes(), [&[], &lease.encode_to_vec()]);
            *leases += 1;
        } else if let Some(AuthRow { table, key, value }) = self.auth.get(*auth) {
            writer.put(records::auth_table(*table), key, [&[], value]);
            *auth += 1;
        } else if let Some((revision, tombstone, kv)) = read.pop_front() {
            writer.put(Table::Mvcc, &records::key(revision), [&[u8::from(tombstone)], &kv]);
        } else if let found = walk.take_some()
            && !found.is_empty()
        {
            read.extend(read_records(found)?);
        } else if !walk.is_done() {
            {
                let state = self.state.blocking_read();
                if self.pin.is_lost() {
                    return Err(SnapshotLost::Replaced);
                }
                walk.step(state.store(), RECORDS_PER_STEP, FRAME_BYTES);
            }
            if self.held.is_too_much(&self.state) {
                return Err(SnapshotLost::TooMuchHeld);
            }
            return Ok(Step::Looked);
        } else if !*ended {
            writer.end(records::HEAD, &self.head.encode_to_vec());
            *ended = true;
        }
        Ok(Step::Added)
    }
}

impl SnapshotSource for Source {
    fn id(&self) -> u64 {
        self.id
    }

    fn index(&self) -> u64 {
        self.head.applied_index
    }

    fn term(&self) -> u64 {
        self.head.applied_term
    }

    fn stored_bytes(&self) -> u64 {
        self.stored_bytes
    }

    fn offset(&self) -> u64 {
        self.progress.offset
    }

    fn restart(&mut self) {
        self.progress = Progress::new(self.start.clone());
    }

    fn next_chunk(&mut self) -> Result<Option<Bytes>, SnapshotLost> {
        loop {
            if let Some(chunk) = self.progress.writer.take() {
                self.progress.offset += chunk.len() as u64;
                return Ok(Some(chunk));
            }
            if self.progress.ended {
                return Ok(None);
            }
            if self.step()? == Step::Looked {
                return Ok(Some(Bytes::new()));
            }
        }
    }

    async fn chunk(&mut self) -> Result<Option<Bytes>, SnapshotLost> {
        let restarted = Source {
            id: self.id,
            stored_bytes: self.stored_bytes,
            head: self.head.clone(),
            members: Arc::clone(&self.members),
            leases: Arc::clone(&self.leases),
            auth: Arc::clone(&self.auth),
            start: self.start.clone(),
            state: Arc::clone(&self.state),
            pin: Arc::clone(&self.pin),
            held: self.held,
            progress: Progress::new(self.start.clone()),
        };
        let mut source = std::mem::replace(self, restarted);
        let reading = task::spawn_blocking(move || {
            // Most chunks need one look at the state, which is not worth a change of threads.
            let chunk = Arc::clone(&source.state).guard(|| match source.next_chunk()? {
                Some(chunk) if chunk.is_empty() => source.next_chunk(),
                chunk => Ok(chunk),
            });
            // After a violated invariant, the member stops.
            (chunk.unwrap_or(Err(SnapshotLost::Replaced)), source)
        });
        let (chunk, source) = match reading.await.map_err(|error| error.try_into_panic()) {
            Ok(read) => read,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime stops, and the member with it.
            Err(Err(_)) => return Err(SnapshotLost::Replaced),
        };
        *self = source;
        chunk
    }
}

/// Creates sources, and keeps those of interrupted transfers: at most one per member.
pub struct OutgoingSnapshots {
    state: Arc<StateLock>,
    pins: Arc<Pins>,
    stored_bytes: Box<dyn Fn() -> u64 + Send + Sync>,
    kept: Mutex<BTreeMap<u64, Kept>>,
}

/// A source that waits for raft to use it, for at most [`RESUME_MAX`], because its pin keeps
/// compacted versions in memory.
pub(crate) struct Kept {
    pub(crate) source: Source,
    since: Instant,
}

impl Kept {
    pub(crate) fn new(source: Source) -> Kept {
        Kept { source, since: Instant::now() }
    }

    pub(crate) fn is_old(&self) -> bool {
        self.since.elapsed() >= RESUME_MAX
    }
}

impl OutgoingSnapshots {
    /// Creates sources from this state. `stored_bytes` returns [`SnapshotSource::stored_bytes`] for it.
    pub(crate) fn new(
        state: Arc<StateLock>,
        pins: Arc<Pins>,
        stored_bytes: Box<dyn Fn() -> u64 + Send + Sync>,
    ) -> OutgoingSnapshots {
        OutgoingSnapshots { state, pins, stored_bytes, kept: Mutex::default() }
    }

    /// The source for a member: the one whose transfer to this member was interrupted, if its index
    /// is at least `first_index` and it can still be read. Otherwise a new source of the current
    /// state.
    ///
    /// Holds the state's read lock for as long as copying the leases takes.
    ///
    /// # Errors
    /// The operating system cannot provide random numbers.
    pub fn source(&self, member: u64, first_index: u64) -> Result<Source, getrandom::Error> {
        let kept = self.kept.lock().remove(&member).map(|kept| kept.source);
        match kept.filter(|source| source.index() >= first_index && !source.pin.is_lost()) {
            Some(source) => Ok(source),
            None => Ok(Source {
                stored_bytes: (self.stored_bytes)(),
                ..Source::new(getrandom::u64()?, &self.state, &self.pins)
            }),
        }
    }

    /// Called when a transfer to a member has ended. If it can be resumed, its source is kept for
    /// [`RESUME_MAX`] and then removed automatically. Must be called within the async runtime.
    pub(crate) fn ended(
        self: &Arc<Self>,
        member: u64,
        source: Source,
        sent: &Result<(), SendError>,
    ) {
        if sent.as_ref().err().is_none_or(|error| !error.may_be_resumed()) {
            return;
        }
        self.kept.lock().insert(member, Kept::new(source));
        let outgoing = Arc::clone(self);
        task::spawn(async move {
            tokio::time::sleep(RESUME_MAX).await;
            outgoing.forget_old();
        });
    }

    fn forget_old(&self) {
        self.kept.lock().retain(|_, kept| !kept.is_old());
    }
}

/// Why a received snapshot could not be written to a checkpoint.
#[derive(Debug, thiserror::Error)]
pub enum FillError {
    /// The data is not a valid snapshot.
    #[error(transparent)]
    SnapshotSource(#[from] SnapshotError),
    /// The snapshot does not contain a valid state.
    #[error(transparent)]
    Records(#[from] RecoverError),
    /// Writing or reading the checkpoint failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The snapshot belongs to another cluster.
    #[error(
        "the snapshot belongs to cluster {found:x}, but this member belongs to cluster {own:x}: \
         correct --initial-cluster, or move the data directory aside to join the other cluster"
    )]
    OtherCluster {
        /// The snapshot's cluster ID.
        found: u64,
        /// This member's cluster ID.
        own: u64,
    },
    /// The snapshot ends at another entry than raft's message said, or not after the checkpoint.
    #[error(
        "the snapshot ends at index {}, term {}, but raft's message said index {}, term {}, and \
         the database holds entries up to {durable_index}. Restart this member; if it happens \
         again, report this bug",
        .found.index, .found.term, .expected.index, .expected.term
    )]
    OtherIndex {
        /// The snapshot's last entry.
        found: LogId,
        /// The last entry according to raft's message.
        expected: LogId,
        /// The checkpoint's last index.
        durable_index: u64,
    },
    /// The member is stopping.
    #[error("the member stopped while installing a snapshot")]
    Stopped,
}

impl FillError {
    /// Whether the disk is full, so that the same operation may succeed when there is space.
    pub(crate) fn is_full(&self) -> bool {
        match self {
            FillError::Storage(error) | FillError::Records(RecoverError::Storage(error)) => {
                error.is_full()
            }
            _ => false,
        }
    }
}

/// Fills an empty checkpoint with a received snapshot, and reads the result back. The head is
/// changed to name `member_id` and to record that the state was installed. The data is durable when
/// this returns, once the caller switches to the new checkpoint. `is_stopped` is called from time
/// to time.
///
/// # Errors
/// [`FillError`]; the new checkpoint is unusable then.
pub fn fill(
    received_snapshot: &mut ReceivedSnapshot,
    storage: &mut dyn Storage,
    cluster_id: u64,
    member_id: u64,
    is_stopped: &dyn Fn() -> bool,
) -> Result<Restored, FillError> {
    received_snapshot.verify()?;
    if !received_snapshot.add_versions_to(storage, is_stopped)? {
        return Err(FillError::Stopped);
    }
    let mut batch = Batch::new();
    for (table, key, value) in received_snapshot.other_records() {
        let value = match table {
            Table::Head => installed(value, cluster_id, member_id)?.encode_to_vec().into(),
            _ => value.clone(),
        };
        batch.put(*table, key.clone(), value);
        if batch.is_full() {
            if is_stopped() {
                return Err(FillError::Stopped);
            }
            storage.write(std::mem::take(&mut batch))?;
        }
    }
    storage.write(batch)?;
    storage.sync()?;
    Ok(records::recover(storage)?)
}

/// Converts the head of a received state to this member's head.
fn installed(head: &[u8], cluster_id: u64, member_id: u64) -> Result<CheckpointHead, FillError> {
    let mut head: CheckpointHead = records::decode(Table::Head, Bytes::copy_from_slice(head))?;
    if head.cluster_id != cluster_id {
        return Err(FillError::OtherCluster { found: head.cluster_id, own: cluster_id });
    }
    head.member_id = member_id;
    head.installed = true;
    Ok(head)
}

#[cfg(test)]
mod tests;
