//! Assembles a member: creates its parts from the recovered data.
//!
//! The server runs each part on a thread or as a task. The simulator runs the same parts turn by
//! turn. This module starts no thread and opens no file.
//!
//! The recovered log is in `Start`. It begins after the entry `start.start`. Its older part, `unread`, is only on disk
//! and is described by *spans*, which are runs of entries of one term. Its newer part, `entries`, is in memory. A
//! *snapshot* here is a checkpoint after which the log is truncated, as with `--snapshot-count`.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{self, Sender};
use std::time::Duration;

use super::apply_thread::{ApplyThread, CompactionPace};
use super::checkpoint_thread::{CheckpointThread, Checkpointer, Persisted, Store, large_log_id};
use super::fatal::Fatal;
use super::lease_duty::LeaseDuty;
use super::log_thread::LogThread;
use super::log_writer::LogWriter;
use super::mailbox::{self, Inbox, Mailbox};
use super::messages::{CheckpointTask, RaftInput};
use super::proposer::{Forwarder, Proposer};
use super::raft_thread::{Outbox, RaftParts, Replay};
use super::resident::Resident;
use super::shared::MemberHandles;
use super::timing::SyncTimes;
use super::watch_history::StateHistory;
use super::watch_hub::{HubHandle, WatchConfig, WatchHub};
use crate::log::{self, LogError, LogId, LogStore, Span};
use crate::pb::etcdserverpb::ResponseHeader;
use crate::raft::{self, Node, Start};
pub use crate::snapshot::hashes::HashedCompactions;
use crate::snapshot::hashes::{self, CompactionHashes};
use crate::snapshot::outline::Outline;
use crate::storage::{Generations, SledLimit, Storage};
use crate::values::ReadCache;

/// The settings of the parts, most of them from flags.
#[derive(Debug, Clone)]
pub struct Settings {
    /// `--heartbeat-interval`: one tick of raft's clock.
    pub heartbeat: Duration,
    /// `--election-timeout`.
    pub election_timeout: Duration,
    /// `--snapshot-count`.
    pub snapshot_entries: u64,
    /// `--snapshot-catchup-entries`.
    pub catch_up_entries: u64,
    /// `--max-request-bytes`.
    pub max_request_bytes: usize,
    /// `--compaction-batch-limit`, `--compaction-sleep-interval`.
    pub compaction: CompactionPace,
    /// The feature gate `CompactHashCheck`.
    pub hashed_compactions: HashedCompactions,
    /// `--warning-apply-duration`.
    pub slow_apply: Duration,
    /// Settings of the watch hub.
    pub watch: WatchConfig,
    /// `--data-dir`; `None` when the data is in memory.
    pub data_dir: Option<PathBuf>,
    /// The size above which versions move from sled to the version file.
    pub sled_limit: SledLimit,
    /// The memory for versions that are also on disk, in bytes.
    pub resident_bytes: usize,
    /// Backoff before a checkpoint write is retried on a full disk.
    pub full_retry: Duration,
}

/// The data read from disk, or created for a new member, except the state.
pub struct Durable {
    /// The data for the raft node.
    pub start: Start,
    /// The raft log, open for appending.
    pub log: Box<dyn LogStore>,
    /// The checkpoint.
    pub storage: Box<dyn Storage>,
    /// Creates the next checkpoint.
    pub generations: Box<dyn Generations>,
}

/// The connections between this member's raft thread and the other members.
pub struct Network {
    /// Sends raft's messages.
    pub outbox: Box<dyn Outbox>,
    /// Sends commands to the leader.
    pub forwarder: Arc<dyn Forwarder>,
    /// Returns whether the cluster has other members.
    pub has_peers: Box<dyn Fn() -> bool + Send>,
    /// Sends messages to the raft thread.
    pub to_raft: Mailbox<RaftInput>,
    /// Receives messages for the raft thread.
    pub mailbox: Inbox<RaftInput>,
}

/// The parts of a member, ready to run.
pub struct Assembled {
    /// For [`RaftThread::new`](super::raft_thread::RaftThread::new).
    pub raft: RaftParts,
    /// Writes the raft log.
    pub log: LogThread,
    /// Applies committed entries.
    pub apply: ApplyThread,
    /// Writes checkpoints.
    pub checkpoint: CheckpointThread,
    /// Proposes commands.
    pub proposer: Arc<Proposer>,
    /// Serves watches.
    pub hub: WatchHub<StateHistory>,
    /// Opens watch streams.
    pub hub_handle: HubHandle,
    /// Revokes expired leases.
    pub leases: LeaseDuty,
    /// Hashes of the last compactions.
    pub hashes: Arc<CompactionHashes>,
    /// Computes these hashes.
    pub hasher: hashes::Hasher,
    /// The checkpoint thread's mailbox.
    pub to_checkpoint: Sender<CheckpointTask>,
}

/// Assembles a member from the recovered data. `shared` holds its state.
///
/// # Errors
/// The log and the checkpoint do not match, or the checkpoint cannot be read.
pub fn assemble(
    shared: MemberHandles,
    durable: Durable,
    network: Network,
    settings: Settings,
    read_cache: Arc<ReadCache>,
) -> Result<Assembled, Fatal> {
    let Durable { mut start, log, storage, generations } = durable;
    let Network { outbox, forwarder, has_peers, to_raft, mailbox } = network;
    let Outline { applied, revision: durable_revision, .. } = *shared.state.outline();
    read_for_followers(&mut start, log.as_ref(), settings.catch_up_entries)
        .map_err(|error| Fatal::new(error.to_string()))?;
    // Applied entries that are still in the log count towards the next snapshot, as they did before the restart.
    // Each item is a log ID with a size in bytes. An unread span counts as one item, with the ID of its last entry.
    let unread = start.unread.iter().map(|span| (span.last, span.bytes));
    let read = start.entries.iter();
    let read = read.map(|entry| (LogId { index: entry.index, term: entry.term }, entry.data.len()));
    let applied_entries = unread.chain(read).filter(|(log_id, _)| log_id.index <= applied.index);
    let applied_bytes = applied_entries.clone().map(|(_, bytes)| bytes).sum();
    // The checkpoint thread truncates the log only at the entries in `snapshots`, normally those of earlier snapshots.
    // That list is not stored, so a start fills it with other suitable entries.
    let large_log = large_log_id(applied_entries);
    let snapshots = truncation_points(&start, applied, settings.catch_up_entries, large_log);
    // The index of the last snapshot is not stored. Truncation keeps `catch_up_entries` before it, so the start of the
    // log gives an estimate. Counting from the applied index, a member that restarts often would never take a snapshot.
    let snapshot_index =
        applied.index.min(start.start.index.saturating_add(settings.catch_up_entries));
    let recovered_index =
        start.entries.last().map_or(start.before_entries().index, |entry| entry.index);
    shared.metrics.kvorum_raft_log_first_index.set(start.start.index as i64 + 1);
    let checkpoint_bytes =
        storage.size_uncompressed().map_err(|error| Fatal::new(error.to_string()))?;
    let stored_bytes = storage.size_compressed().map_err(|error| Fatal::new(error.to_string()))?;
    shared.published.set_checkpoint_bytes(checkpoint_bytes, stored_bytes);
    // A large backlog of committed entries bypasses the node. The raft thread applies it in batches first.
    let replay = Replay::take_from(&mut start);
    let mut node = Node::new(start).map_err(|error| Fatal::new(error.to_string()))?;
    if !shared.policies.replace_leader_on_one_way_link {
        node.keep_leader_despite_one_way_links();
    }

    let (to_log, log_tasks) = mpsc::channel();
    let (to_apply, apply_tasks) = mailbox::mailbox();
    let (to_checkpoint, checkpoint_tasks) = mpsc::channel();
    let fatal = shared.fatal.clone();
    let history =
        StateHistory::new(&shared.state, read_cache, move |error| fatal.raise("watch", error));
    let (hub, hub_handle, feed) = WatchHub::new(history, header_source(&shared), settings.watch);
    let hashes = Arc::new(CompactionHashes::default());
    let (hash_queue, hasher) =
        hashes::hasher(Arc::clone(&shared.state), Arc::clone(&hashes), settings.hashed_compactions);
    let proposer = Arc::new(Proposer {
        mailbox: to_raft.clone(),
        waiters: Arc::clone(&shared.waiters),
        published: Arc::clone(&shared.published),
        forwarder,
        metrics: Arc::clone(&shared.metrics),
        max_request_bytes: settings.max_request_bytes,
        election_timeout: settings.election_timeout,
        policies: Arc::clone(&shared.policies),
    });
    let busy = Arc::new(AtomicBool::new(false));
    let mut checkpointer = Checkpointer::new(
        to_checkpoint.clone(),
        Arc::clone(&busy),
        Arc::clone(&shared.shortage),
        settings.snapshot_entries,
        snapshot_index,
        applied.index,
    );
    checkpointer.count(applied_bytes);
    let sync_times = SyncTimes::new(settings.heartbeat, settings.election_timeout);
    let writer = LogWriter::new(log, sync_times, has_peers, Arc::clone(&shared.metrics));
    Ok(Assembled {
        raft: RaftParts {
            node,
            replay,
            mailbox,
            outbox,
            log: to_log.clone(),
            writer: Arc::clone(&writer),
            apply: to_apply.clone(),
            checkpoint: to_checkpoint.clone(),
            shared: shared.clone(),
            tick: settings.heartbeat,
            election_timeout: settings.election_timeout,
        },
        log: LogThread {
            writer,
            tasks: log_tasks,
            raft: to_raft.clone(),
            fatal: shared.fatal.clone(),
            metrics: Arc::clone(&shared.metrics),
        },
        apply: ApplyThread {
            shared: shared.clone(),
            tasks: apply_tasks,
            raft: to_raft,
            feed,
            recovered_index,
            hashes: hash_queue,
            checkpointer,
            resident: Resident::new(settings.resident_bytes),
            pace: settings.compaction,
            slow_apply: settings.slow_apply,
        },
        checkpoint: CheckpointThread {
            store: Store::Open(storage),
            generations,
            sled_limit: settings.sled_limit,
            shared: shared.clone(),
            tasks: checkpoint_tasks,
            log: to_log,
            apply: to_apply,
            durable: Persisted {
                index: applied.index,
                revision: durable_revision,
                overhead_bytes: 0,
                snapshots,
                large_log_index: large_log.map_or(0, |log_id| log_id.index),
            },
            busy,
            directory: settings.data_dir,
            has_compacted: false,
            sorts_by_key: true,
            full_retry: settings.full_retry,
            catch_up_entries: settings.catch_up_entries,
            retired: Vec::new(),
            rewrite: None,
            returned_to_sled_at: None,
        },
        leases: LeaseDuty {
            shared: shared.clone(),
            proposer: Arc::clone(&proposer),
            election_timeout: settings.election_timeout,
        },
        proposer,
        hub,
        hub_handle,
        hashes,
        hasher,
        to_checkpoint,
    })
}

/// Loads the tail of the log into memory, for lagging followers. Earlier entries stay on disk until they are needed.
fn read_for_followers(
    start: &mut Start,
    log: &dyn LogStore,
    catch_up_entries: u64,
) -> Result<(), LogError> {
    let Start { unread, entries, configuration, hard_state, applied, .. } = start;
    let committed = hard_state.commit.max(*applied);
    let wanted_after = committed.saturating_sub(catch_up_entries);
    let bytes_max = raft::applied_bytes_max_with_disk(
        configuration.voters.len() + configuration.learners.len(),
    );
    let mut bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
    // Spans move from `unread` to `entries`, newest first, while they end within `catch_up_entries` of the commit index
    // and fit into the memory limit.
    log::read_tail(log, unread, entries, |span: &Span| {
        bytes += span.weight();
        span.last.index > wanted_after && bytes <= bytes_max
    })
}

/// Returns a function that builds this member's response header for a revision.
fn header_source(shared: &MemberHandles) -> super::watch_hub::HeaderSource {
    let identity = shared.identity;
    let published = Arc::clone(&shared.published);
    Arc::new(move |revision| ResponseHeader {
        cluster_id: identity.cluster_id,
        member_id: identity.member_id,
        revision,
        raft_term: published.applied_term(),
    })
}

/// Returns the entries at which later snapshots may truncate the log of a starting member, sorted by index. They are:
///
/// - the entry that is `catch_up_entries` before `applied`, if the log has it;
/// - `large_log`, which limits the log's size in bytes, and is `None` for a small log;
/// - `applied`, the checkpoint's last entry, unless the log already begins after it.
///
/// The log is truncated there only after the next snapshot is durable.
fn truncation_points(
    start: &Start,
    applied: LogId,
    catch_up_entries: u64,
    large_log: Option<LogId>,
) -> VecDeque<LogId> {
    let behind = applied.index.saturating_sub(catch_up_entries);
    let term = log::term_at(&start.unread, &start.entries, behind);
    let behind = term.map(|term| LogId { index: behind, term });
    let checkpoint = if applied.index > start.start.index { Some(applied) } else { None };
    let mut points: Vec<LogId> = [behind, large_log, checkpoint].into_iter().flatten().collect();
    points.sort_by_key(|log_id| log_id.index);
    points.into()
}
