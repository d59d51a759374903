//! One run of a simulated member: the real threads' work without the threads.
//!
//! The parts that `server::member` runs on threads are called here turn by turn. The tasks
//! (proposals, lease expiry, watches) are polled in a fixed order within a tokio runtime. Its clock
//! is paused and only the simulator advances it, so each member has its own time.

mod quick;
mod snapshots;
mod turns;

use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::oneshot;
use tokio::task::unconstrained;

use self::quick::QuickTurns;
use super::disk::{Disk, log_fault};
use super::random::Random;
use super::{Failure, Planted};
use crate::error::Error;
use crate::metrics::Metrics;
use crate::os::boot_clock::BootClock;
use crate::pb::kvorumpb::Refusal;
use crate::raft::{Outgoing, Role};
use crate::runtime::apply_thread::{CompactionPace, Running};
use crate::runtime::assemble::{Durable, Network, Settings, assemble};
use crate::runtime::checkpoint_thread::{CheckpointThread, PendingWork};
use crate::runtime::log_thread::LogThread;
use crate::runtime::mailbox::{self, Mailbox};
use crate::runtime::messages::{ApplyTask, CheckpointTask, LogTask, Proposal, RaftInput};
use crate::runtime::proposer::{Forwarder, Proposer};
use crate::runtime::raft_thread::{Outbox, RaftThread};
use crate::runtime::shared::MemberHandles;
use crate::runtime::watch_hub::{HubHandle, WatchConfig};
use crate::snapshot::transfer::Source;
use crate::startup::recover;
use crate::storage::SledLimit;
use crate::storage::received_snapshot::ReceivedSnapshots;
use crate::values::{Kv, ReadCache};

thread_local! {
    /// Shared by all members: no test reads them, and creating them takes longer than running a
    /// seed.
    static METRICS: Arc<Metrics> = Metrics::new().expect("metrics");
}

/// The settings of a cluster.
#[derive(Debug, Clone)]
pub(super) struct Timing {
    pub(super) tick: Duration,
    pub(super) election_ticks: usize,
    pub(super) pre_vote: bool,
    /// Number of entries after which a snapshot is taken and the log truncated.
    pub(super) snapshot_entries: u64,
    /// Number of entries kept for members that are behind.
    pub(super) entries_kept: u64,
    /// How long the log after an interrupted snapshot is kept.
    pub(super) resume_ticks: u64,
    /// Replaces the node's limits for the entries in memory.
    pub(super) memory_bytes_max: Option<usize>,
}

/// A command that a member forwards to the leader.
#[derive(Debug)]
pub(super) struct Forward {
    pub(super) leader: u64,
    pub(super) term: u64,
    pub(super) proposal: Proposal,
}

/// A snapshot in transfer from one member to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Transfer {
    /// The sender's machine.
    pub(super) from: usize,
    /// The sender's run.
    pub(super) boot: u64,
    /// The snapshot's ID; 0 when there was none to send.
    pub(super) snapshot: u64,
    /// The snapshot's last index.
    pub(super) index: u64,
    /// The receiver's member ID.
    pub(super) to: u64,
}

/// A waiting task. tokio itself would poll woken tasks in a random order.
type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Receives the refusals of commands forwarded by another member.
type Refusals = UnboundedReceiver<Refusal>;

/// See the module documentation.
pub(super) struct Life {
    pub(super) boot: u64,
    runtime: Runtime,
    /// All waiting tasks, in polling order.
    tasks: Vec<Task>,
    /// This member's clock, in microseconds.
    clock_us: u64,
    /// How far it is behind the world's clock: it starts with this run, and stops while the machine
    /// is suspended.
    pub(super) behind_us: u64,
    /// The world's clock.
    boot_clock: Arc<AtomicU64>,
    began: Instant,

    /// Decides whether a thread sleeps after its turn, so that senders can do quick turns.
    sleep: Random,
    /// The chance for that, per mille.
    sleeps: u64,
    pub(super) quick_turns: Arc<Mutex<QuickTurns>>,

    pub(super) raft: Arc<Mutex<RaftThread>>,
    pub(super) to_raft: Mailbox<RaftInput>,

    log: LogThread,
    log_next: Option<LogTask>,
    log_may_fail: bool,

    apply: Arc<Mutex<Running>>,
    pub(super) to_apply: Mailbox<ApplyTask>,

    checkpoint: CheckpointThread,
    checkpoint_next: Option<CheckpointTask>,
    pending_work: PendingWork,
    to_checkpoint: Sender<CheckpointTask>,
    /// The latest defragmentation request. Earlier callers have given up.
    defragments: Option<oneshot::Receiver<Result<(), Error>>>,
    /// The step that an installation waits for is done.
    installed: bool,
    store_may_fail: bool,
    /// A version on disk that a slow reader holds, also while its file is replaced.
    held: Option<Kv>,

    pub(super) sent: Arc<Mutex<Vec<Outgoing>>>,
    pub(super) forwards: Arc<Mutex<Vec<Forward>>>,
    /// Members that need a snapshot, with the minimum index.
    wanted: Arc<Mutex<BTreeMap<u64, u64>>>,
    /// Snapshots for them that are ready or whose transfer was interrupted, and since when they
    /// wait.
    sources: BTreeMap<u64, (Source, u64)>,
    /// How long such a snapshot is kept, in microseconds.
    resume_us: u64,
    /// Snapshots in transfer.
    sending: Vec<(Transfer, Source)>,
    snapshots: u64,
    /// Received snapshots that are being installed.
    pub(super) installs: Vec<(Transfer, oneshot::Receiver<()>)>,
    received_snapshots: ReceivedSnapshots,
    /// For each forwarded command: the sender, its run, and the receiver for refusals.
    pub(super) refusals: Vec<(u64, u64, Refusals)>,

    pub(super) shared: MemberHandles,
    pub(super) read_cache: Arc<ReadCache>,
    pub(super) proposer: Arc<Proposer>,
    pub(super) hub: HubHandle,
}

struct Post {
    sent: Arc<Mutex<Vec<Outgoing>>>,
    wanted: Arc<Mutex<BTreeMap<u64, u64>>>,
}

impl Outbox for Post {
    fn send(&mut self, message: Outgoing) -> bool {
        self.sent.lock().push(message);
        true
    }

    fn make_snapshot(&mut self, to: u64, first_index: u64) {
        self.wanted.lock().insert(to, first_index);
    }
}

struct Forwards(Arc<Mutex<Vec<Forward>>>);

impl Forwarder for Forwards {
    fn forward(&self, leader: u64, term: u64, proposal: Proposal) {
        self.0.lock().push(Forward { leader, term, proposal });
    }
}

impl Life {
    /// Starts a member from its disk.
    pub(super) fn begin(
        disk: &Disk,
        boot: u64,
        timing: &Timing,
        planted: Planted,
        has_faults: bool,
        random: &mut Random,
    ) -> Result<Life, Failure> {
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .map_err(|error| Failure::Violation(error.to_string()))?;
        let _context = runtime.enter();
        let violation =
            |error: &dyn std::fmt::Display| Failure::Violation(format!("recovery: {error}"));

        // The disk may fail even during the start.
        let fails_at_once = has_faults && random.chance(50);
        if fails_at_once {
            disk.plan_store_fault(random);
        }
        let mut storage = disk.open_store();
        let (state, mut log, recovered) = disk.recover(storage.as_mut(), fails_at_once)?;
        let log_may_fail = has_faults && random.chance(300);
        if log_may_fail {
            log.plan(log_fault(random));
        }
        let fails_later = has_faults && random.chance(300);
        let store_may_fail = fails_at_once || fails_later;
        if fails_later {
            disk.plan_store_fault(random);
        }

        let mut start = recover::start(&state, recovered);
        start.election_ticks = timing.election_ticks;
        start.pre_vote = timing.pre_vote;
        start.seed = random.next();
        start.catch_up_entries = timing.entries_kept;
        start.resume_ticks = timing.resume_ticks;

        let boot_clock = Arc::new(AtomicU64::new(0));
        let clock = BootClock::Simulated(Arc::clone(&boot_clock));
        let shared = MemberHandles::new(state, boot, clock, METRICS.with(Arc::clone));
        let (sent, forwards, wanted) = (Arc::default(), Arc::default(), Arc::default());
        let (to_raft, mailbox) = mailbox::mailbox();
        let network = Network {
            outbox: Box::new(Post { sent: Arc::clone(&sent), wanted: Arc::clone(&wanted) }),
            forwarder: Arc::new(Forwards(Arc::clone(&forwards))),
            has_peers: Box::new(|| false),
            to_raft: to_raft.clone(),
            mailbox,
        };
        // From no value in memory to all of them.
        let resident_bytes = [0, 0, 500, 2000, 1 << 20][random.index(5)];
        let settings = Settings {
            heartbeat: timing.tick,
            election_timeout: timing.tick * u32::try_from(timing.election_ticks).unwrap_or(1),
            snapshot_entries: timing.snapshot_entries,
            catch_up_entries: timing.entries_kept,
            max_request_bytes: 1 << 20,
            compaction: CompactionPace {
                keys_per_step: random.between(1, 20) as usize,
                pause: Duration::from_millis(random.between(1, 200)),
            },
            hashed_compactions: crate::runtime::assemble::HashedCompactions::All,
            slow_apply: Duration::from_secs(3600),
            watch: WatchConfig {
                progress_interval: Duration::from_millis(random.between(100, 1000)),
                max_request_bytes: 1 << 20,
                seed: random.next(),
            },
            data_dir: None,
            // From no version in sled to all of them.
            sled_limit: SledLimit::of_bytes([0, 0, 5000, 20_000, 1 << 20][random.index(5)]),
            resident_bytes,
            full_retry: Duration::ZERO,
        };
        let generations = Box::new(disk.clone());
        let durable = Durable { start, log: Box::new(log), storage, generations };
        let read_cache = Arc::new(ReadCache::new(resident_bytes));
        let assembled =
            assemble(shared.clone(), durable, network, settings, Arc::clone(&read_cache))
                .map_err(|error| violation(&error))?;
        let (mut parts, apply) = (assembled.raft, assembled.apply);
        let mut checkpoint = assembled.checkpoint;
        checkpoint.rewrite_at_start_if_needed().map_err(|error| violation(&error))?;
        parts.node.planted.sends_before_fsync = planted == Planted::SendsBeforeFsync;
        parts.node.planted.learners_vote = planted == Planted::LearnersVote;
        parts.node.planted.ignores_refusals = planted == Planted::RefusedChangesCount;
        if let Some(bytes) = timing.memory_bytes_max {
            parts.node.limit_memory(bytes);
        }
        let mut sleep = Random::new(boot);
        let sleeps = [0, 500, 1000, 1000][sleep.index(4)];
        // Then a member that is alone writes its log in quick turns.
        parts.writer.lock().is_quick = sleep.chance(700);
        // With one thread, the hub is never busy during a write. So some runs send all writes through its queue.
        if boot.is_multiple_of(2) {
            assembled.hub.decline_quick_deliveries();
        }
        let (to_apply, apply) = (apply.tasks.mailbox(), apply.begin());
        let received_snapshots =
            ReceivedSnapshots::open(None).map_err(|error| violation(&error))?;
        // Compactions are not hashed, because that takes threads.
        let tasks: Vec<Task> = vec![
            Box::pin(assembled.hub.run_without_threads()),
            Box::pin(unconstrained(assembled.leases.run())),
        ];
        let began = tokio::time::Instant::now().into_std();
        let mut raft = RaftThread::new(parts, began);
        raft.begin(began).map_err(|error| violation(&error))?;
        drop(_context);
        Ok(Life {
            boot,
            runtime,
            tasks,
            clock_us: 0,
            behind_us: 0,
            boot_clock,
            began,
            sleep,
            sleeps,
            quick_turns: Arc::default(),
            raft: Arc::new(Mutex::new(raft)),
            to_raft,
            log: assembled.log,
            log_next: None,
            log_may_fail,
            apply: Arc::new(Mutex::new(apply)),
            to_apply,
            checkpoint,
            checkpoint_next: None,
            pending_work: PendingWork::default(),
            to_checkpoint: assembled.to_checkpoint,
            defragments: None,
            installed: false,
            store_may_fail,
            held: None,
            sent,
            forwards,
            wanted,
            sources: BTreeMap::new(),
            resume_us: (timing.tick.as_micros() as u64).saturating_mul(timing.resume_ticks),
            sending: Vec::new(),
            snapshots: 0,
            installs: Vec::new(),
            received_snapshots,
            refusals: Vec::new(),
            shared,
            read_cache,
            proposer: assembled.proposer,
            hub: assembled.hub_handle,
        })
    }

    /// Advances this member's clock to the world's time. Timers fire in the next turn of the tasks.
    fn advance(&mut self, now_us: u64) {
        self.boot_clock.store(now_us, Ordering::Relaxed);
        let local = now_us.saturating_sub(self.behind_us);
        if local > self.clock_us {
            let by = Duration::from_micros(local - self.clock_us);
            self.clock_us = local;
            let _context = self.runtime.enter();
            let advance = pin!(tokio::time::advance(by));
            // The first poll advances the clock. After that the future would only yield.
            let _ = advance.poll(&mut Context::from_waker(Waker::noop()));
        }
    }

    fn now(&self) -> Instant {
        self.began + Duration::from_micros(self.clock_us)
    }

    pub(super) fn role(&self) -> Role {
        *self.shared.published.role.borrow()
    }

    /// Requests a checkpoint rewrite. An earlier caller gives up. A slow reader that has outlasted
    /// a rewrite ends.
    pub(super) fn defragment(&mut self) {
        self.held.take_if(|_| !self.checkpoint.retired.is_empty());
        let (done, receiver) = oneshot::channel();
        self.defragments = Some(receiver);
        let _ = self.to_checkpoint.send(CheckpointTask::Rewrite(done));
    }

    /// Polls the task at once instead of in the next turn of the tasks.
    pub(super) fn spawn_now(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        let _context = self.runtime.enter();
        let mut task: Task = Box::pin(unconstrained(task));
        if task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            self.tasks.push(task);
        }
    }

    pub(super) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.push(Box::pin(unconstrained(task)));
    }
}
