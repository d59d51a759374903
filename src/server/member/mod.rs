//! Builds a member: opens its data, starts its threads and tasks, and connects the queues between
//! them.
//!
//! Threads start from the last pipeline stage to the first, so that each finds the receiver of its
//! output. A member has no sockets; the server owns them.

mod data;
mod peer_events;
mod ready;
mod settings;
#[cfg(test)]
mod waiting_tests;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Semaphore, watch};

use self::peer_events::peer_events;
use self::settings::{
    limits, place, random, read_cache_bytes, retention, settings, tell_settings, tracing_settings,
};
use super::blocking::blocking;
use super::first_start::PeerListeners;
use super::peer_service::{PULLS_MAX, PeerService, lacks_certificates};
use super::sockets::{peer_connector, peer_timeouts};
use super::stop::{Stop, Threads, end_on_fatal, spawn, spawn_task};
use super::{Hooks, StartError};
use crate::auth::passwords::Passwords;
use crate::auth::tokens::Tokens;
use crate::config::{Config, Gate, MetricsLevel, parse_duration};
use crate::engine::{Audit, Engine, Parts, SAVES_MAX, Throttle, Versions};
use crate::log::LogWithFaults;
use crate::metrics::Metrics;
use crate::os::boot_clock::BootClock;
use crate::os::runtime::WeakRuntime;
use crate::os::task;
use crate::peer::proofs::Proofs;
use crate::peer::snapshot::Incoming;
use crate::peer::{Connector, Peers};
use crate::runtime::assemble::{Durable, Network, assemble};
use crate::runtime::auto_compact;
use crate::runtime::fatal::FatalCell;
use crate::runtime::file_watch::FileWatch;
use crate::runtime::forwarder::PeerForwarder;
use crate::runtime::gauges::Gauges;
use crate::runtime::mailbox::{Mailbox, mailbox};
use crate::runtime::membership_watch::MembershipWatch;
use crate::runtime::messages::RaftInput;
use crate::runtime::outbox::PeerOutbox;
use crate::runtime::published::Published;
use crate::runtime::raft_thread::RaftThread;
use crate::runtime::shared::Shared;
use crate::runtime::space;
use crate::runtime::{lag_watch, space_watch};
use crate::server::join;
use crate::startup::recover::{Place, Recovery};
use crate::trace::{Export, Tracer};
use crate::values::ReadCache;
use crate::version::{ETCD_STORAGE_VERSION, ETCD_VERSION};

/// A member without its sockets.
pub(super) struct Member {
    pub(super) engine: Engine,
    /// Answers the calls of peers.
    pub(super) peer_service: Arc<PeerService>,
    published: Arc<Published>,
    /// The commit index that was on disk before the start.
    recovered_commit: u64,
    pub(super) fatal: FatalCell,
    pub(super) stop: Stop,
}

impl Member {
    /// Recovers or creates the member, and starts its threads and tasks. From then on the member
    /// calls its peers. Peers can reach it once `peer_service` is served. Only tests have `hooks`.
    pub(super) async fn start(
        config: &Config,
        listeners: &mut PeerListeners<'_>,
        hooks: Option<Hooks>,
    ) -> Result<Member, StartError> {
        let place = place(config);
        let found = data::look(&place).await?;
        let (faults, wire) = hooks.map(|Hooks { faults, wire, .. }| (faults, wire)).unzip();
        let has_etcd_errors = faults.as_ref().is_some_and(|faults| faults.has_etcd_errors);
        let etcd_gate =
            faults.as_ref().filter(|_| has_etcd_errors).map(|faults| faults.gate.clone());
        let peer_runtime = listeners.runtime.clone();
        let connector: Connector = {
            let (connect, runtime) =
                (peer_connector(config, found.is_new, wire)?, peer_runtime.clone());
            Arc::new(move |url| runtime.enter(|| connect(url)))
        };
        let build = match config.metrics {
            MetricsLevel::Extensive => Metrics::extensive,
            MetricsLevel::Basic => Metrics::new,
        };
        let metrics = blocking(build).await??;
        let limits = limits(config);
        // A wrong option must not leave a member in the cluster, or data on the disk.
        let token_ttl = Duration::from_secs(config.auth_token_ttl);
        let tokens = Tokens::load(&config.auth_token, token_ttl, parse_duration)?;
        let recovery =
            data::open(config, place.clone(), found, &limits, &connector, listeners).await?;
        let Recovery { state, start, log, storage, generations, is_new, .. } = recovery;
        let known = data::directories(config, &place, &state, is_new, &start).await?;
        if !is_new {
            let calls = join::Calls { config, connector: &connector };
            join::check_cluster(calls, state.member_id(), state.members(), &known).await?;
        }
        let member_dir = place.member_dir();
        let proofs = blocking(move || Proofs::open(member_dir.as_deref(), is_new)).await?;
        let recovered_commit = start.hard_state.commit;
        let segments = log.open_segments();
        let log = match faults {
            None => log,
            Some(faults) => Box::new(LogWithFaults::new(log, faults)),
        };
        tell_settings(&metrics, config, &limits);
        metrics.identify(ETCD_VERSION, state.cluster_version(), state.member_id());
        let shared = Shared::new(state, random()?, BootClock::System, metrics);
        let shared = Shared { member_dir: place.member_dir(), ..shared };
        let (to_raft, mailbox) = mailbox();

        let peers = {
            // Without pre-vote, an early campaign would disturb a cluster that has a leader.
            let is_hasty = config.initial_election_tick_advance && config.pre_vote;
            let events = peer_events(to_raft.clone(), &shared, is_hasty, has_etcd_errors);
            let metrics = Arc::clone(&shared.metrics);
            Peers::new(
                shared.identity,
                known,
                proofs,
                peer_timeouts(config),
                connector,
                events,
                metrics,
            )
        };
        let membership = MembershipWatch {
            shared: shared.clone(),
            peers: peers.clone(),
            election_timeout: limits.election_timeout,
        };
        peer_runtime.enter(|| membership.connect(&mut None));
        let snapshots = Arc::new(shared.outgoing_snapshots());
        let network = Network {
            outbox: Box::new(peer_runtime.enter(|| {
                PeerOutbox::new(
                    peers.clone(),
                    Arc::clone(&snapshots),
                    to_raft.clone(),
                    config.snapshot_send_bytes_per_sec,
                )
            })),
            forwarder: Arc::new(PeerForwarder {
                peers: peers.clone(),
                waiters: Arc::clone(&shared.waiters),
            }),
            has_peers: {
                let peers = peers.clone();
                Box::new(move || !peers.is_empty())
            },
            to_raft: to_raft.clone(),
            mailbox,
        };
        let durable = Durable { start, log, storage, generations };
        let settings = settings(config, &limits, &place, has_etcd_errors)?;
        let read_cache_bytes = read_cache_bytes(config);
        let value_cache_bytes = settings.resident_bytes + read_cache_bytes;
        tracing::info!(value_cache_bytes, "created the value cache");
        let read_cache = Arc::new(ReadCache::new(read_cache_bytes));
        let assembled = assemble(shared.clone(), durable, network, settings)?;

        let signal = watch::Sender::new(false);
        let hub = assembled.hub_handle;
        let (tracer, export) = tracer(config).unzip();
        let directories: Vec<_> = match &place {
            Place::Disk { data_dir, wal_dir, .. } => {
                [data_dir].into_iter().chain(wal_dir).cloned().collect()
            }
            Place::Memory => Vec::new(),
        };
        let engine = Engine::new(Parts {
            shared: shared.clone(),
            proposer: Arc::clone(&assembled.proposer),
            saves: Arc::new(Semaphore::new(SAVES_MAX)),
            throttle: Throttle::default(),
            peers,
            hub: hub.clone(),
            hashes: assembled.hashes,
            checkpoint: assembled.to_checkpoint.clone(),
            read_cache: Arc::clone(&read_cache),
            gauges: Gauges {
                shared: shared.clone(),
                hub: hub.clone(),
                read_cache,
                directories: directories.clone(),
                seen: Mutex::default(),
            },
            traffic: Arc::default(),
            tokens,
            passwords: Passwords::new(config.bcrypt_cost),
            client_cert_auth: config.client_cert_auth,
            audit: Audit::default(),
            tracer,
            stopping: signal.subscribe(),
            is_absent: AtomicBool::new(false),
            has_reached_half_of_quota: AtomicBool::new(false),
            limits: limits.clone(),
            versions: Versions { server: ETCD_VERSION, storage: ETCD_STORAGE_VERSION },
        });
        let peer_service = Arc::new(PeerService {
            engine: engine.clone(),
            raft: to_raft.clone(),
            incoming: incoming(&place, &to_raft)?,
            snapshots,
            bytes_per_sec: config.snapshot_send_bytes_per_sec,
            pulls: Arc::new(Semaphore::new(PULLS_MAX)),
            fatal: shared.fatal.clone(),
            member_dir: place.member_dir(),
            etcd_gate,
            lacks_certificates: lacks_certificates(config),
        });

        let (checkpoint, log) = (assembled.checkpoint, assembled.log);
        let (apply, raft) = (assembled.apply, RaftThread::new(assembled.raft, Instant::now()));
        let file_watch = place.member_dir().map(|dir| {
            FileWatch::new(&dir, segments, shared.clone(), to_raft.clone(), config.unsafe_no_fsync)
        });
        // The channel is disconnected when these three threads have ended.
        let (runs, running) = mpsc::channel();
        let spawn_front = |name, run: Box<dyn FnOnce() + Send>| {
            let runs = runs.clone();
            spawn(name, &shared.fatal, move || {
                let _runs = runs;
                run();
            })
        };
        let is_dropped = Arc::<AtomicBool>::default();
        let threads = Threads {
            raft: to_raft.clone(),
            checkpoint: assembled.to_checkpoint,
            waiters: Arc::clone(&shared.waiters),
            checkpointer: spawn("checkpoint", &shared.fatal, move || checkpoint.run())?,
            front: [
                spawn_front("log", Box::new(move || log.run()))?,
                spawn_front("apply", Box::new(move || apply.run()))?,
                spawn_front("raft", Box::new(move || raft.run()))?,
            ],
            is_dropped: Arc::clone(&is_dropped),
            file_watch: file_watch
                .map(|watch| {
                    spawn("files", &shared.fatal, move || watch.run(&running, &is_dropped))
                })
                .transpose()?,
        };

        // Leases follow a paused clock, which only a runtime with one thread can have.
        let lease_runtime = match Handle::current().runtime_flavor() {
            RuntimeFlavor::CurrentThread => WeakRuntime::default(),
            _ => peer_runtime.clone(),
        };
        let mut tasks = vec![
            spawn_task("watch", &shared.fatal, assembled.hub.run()),
            lease_runtime.enter(|| spawn_task("leases", &shared.fatal, assembled.leases.run())),
            task::spawn(assembled.hasher),
            peer_runtime.enter(|| task::spawn(membership.follow())),
            task::spawn(engine.clone().compare_states()),
            task::spawn(engine.clone().follow_versions()),
            task::spawn(engine.clone().free_unread_values()),
        ];
        if !config.downgrade_check_time.is_zero() {
            let check = engine.clone().end_downgrades(config.downgrade_check_time);
            tasks.push(task::spawn(check));
        }
        if !config.corrupt_check_time.is_zero() {
            let check = engine.clone().check_periodically(config.corrupt_check_time);
            tasks.push(task::spawn(check));
        }
        if config.feature_gates.enabled(Gate::CompactHashCheck) {
            let check = engine.clone().check_compactions(config.compact_hash_check_time);
            tasks.push(task::spawn(check));
        }
        if let Some(retention) = retention(config) {
            let compaction = auto_compact::run(shared.clone(), assembled.proposer, retention);
            tasks.push(task::spawn(compaction));
        }
        tasks.push(task::spawn(lag_watch::run(shared.clone(), engine.limits().election_timeout)));
        if !directories.is_empty() {
            tasks.push(task::spawn(space_watch::run(directories, shared.clone())));
        }
        let stop = Stop { signal, hub: hub.clone(), tasks, threads: Some(threads), export };
        peer_runtime
            .enter(|| task::spawn(end_on_fatal(shared.clone(), hub, to_raft, stop.signal.clone())));
        let Shared { published, fatal, .. } = shared;
        Ok(Member { engine, peer_service, published, recovered_commit, fatal, stop })
    }
}

/// Starts distributed tracing, if it is enabled. As in etcd, a collector that cannot be reached does
/// not prevent the start.
fn tracer(config: &Config) -> Option<(Tracer, Export)> {
    let settings = tracing_settings(config)?;
    let crate::trace::Settings { address, service_name, samples_per_million, .. } = &settings;
    match Tracer::start(&settings) {
        Ok(started) => {
            tracing::info!(
                address,
                service_name,
                samples_per_million,
                "distributed tracing enabled"
            );
            Some(started)
        }
        Err(error) => {
            tracing::warn!(
                address,
                %error,
                "distributed tracing is off, because the collector's address is invalid: set \
                 --distributed-tracing-address to host:port"
            );
            None
        }
    }
}

/// Receives snapshots from other members and passes them to the raft thread.
fn incoming(place: &Place, raft: &Mailbox<RaftInput>) -> Result<Incoming, StartError> {
    let directory = place.member_dir().map(|dir| dir.join("snap"));
    let raft = raft.clone();
    let deliver = move |arrived| {
        // If the raft thread has stopped, the sender of the snapshot gets an error.
        let _ = raft.send(RaftInput::Snapshot(Box::new(arrived)));
    };
    let has_room = {
        let directory = directory.clone();
        move |bytes| directory.as_deref().is_none_or(|at| space::has_room_for_snapshot(at, bytes))
    };
    Incoming::open(directory.as_deref(), Arc::new(has_room), Arc::new(deliver))
        .map_err(StartError::Snapshots)
}
