//! Builds a member from its data: connects the queues between its parts, and starts its threads and tasks.
//!
//! A member has no sockets; the server owns them.

mod peer_events;
mod prepared;
mod ready;
pub(super) mod settings;
#[cfg(test)]
mod waiting_tests;
mod workers;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use kvorum_member::auth::passwords::Passwords;
use kvorum_member::engine::{Audit, Engine, Parts, SAVES_MAX, Throttle, Versions};
use kvorum_member::log::LogWithFaults;
use kvorum_member::log_event::DETAIL;
use kvorum_member::os::boot_clock::BootClock;
use kvorum_member::os::runtime::WeakRuntime;
use kvorum_member::os::task;
use kvorum_member::pb::kvorumpb::Responder;
use kvorum_member::peer::directories::Directories;
use kvorum_member::peer::proofs::Proofs;
use kvorum_member::peer::snapshot::Incoming;
use kvorum_member::peer::{Connector, Peers};
use kvorum_member::runtime::assemble::{Durable, Network, assemble};
use kvorum_member::runtime::drain::DrainSignals;
use kvorum_member::runtime::fatal::FatalCell;
use kvorum_member::runtime::file_watch::FileWatch;
use kvorum_member::runtime::forwarder::PeerForwarder;
use kvorum_member::runtime::gauges::Gauges;
use kvorum_member::runtime::mailbox::{Mailbox, mailbox};
use kvorum_member::runtime::membership_watch::MembershipWatch;
use kvorum_member::runtime::messages::RaftInput;
use kvorum_member::runtime::outbox::PeerOutbox;
use kvorum_member::runtime::published::Published;
use kvorum_member::runtime::shared::MemberHandles;
use kvorum_member::runtime::{auto_compact, space, space_watch};
use kvorum_member::snapshot::transfer::OutgoingSnapshots;
use kvorum_member::startup::decision::OwnCluster;
use kvorum_member::startup::recover::Recovery;
use kvorum_member::trace::{Export, Tracer};
use kvorum_member::values::ReadCache;
use kvorum_member::version::{ETCD_STORAGE_VERSION, ETCD_VERSION};
use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Semaphore, watch};

use self::peer_events::peer_events;
pub(super) use self::prepared::Prepared;
use self::settings::{
    random, read_cache_bytes, retention, settings, tell_settings, tracing_settings,
};
use self::workers::{Pipeline, spawn_checks};
use super::StartError;
use super::advertised::fallback_urls;
use super::peer_service::{PULLS_MAX, PeerService, join_refusal};
use super::sockets::peer_timeouts;
use super::stop::{Stop, end_on_fatal, spawn_task};
use crate::config::{Config, Url};

/// The open files of a member.
pub(super) struct Data {
    pub(super) recovery: Recovery,
    /// What the cluster will be once the member has applied its log.
    pub(super) cluster: OwnCluster,
    pub(super) directories: Directories,
    pub(super) proofs: Proofs,
    /// Identifies the data of `--initial-snapshot`, if this start has created the member from it.
    pub(super) snapshot_id: Option<u64>,
}

/// A member without its sockets.
pub(super) struct Member {
    pub(super) engine: Engine,
    /// Answers the calls of peers.
    pub(super) peer_service: Arc<PeerService>,
    published: Arc<Published>,
    /// The commit index that was on disk before the start.
    recovered_commit: u64,
    /// Whether the log had an `auth enable` that was not known to be committed.
    may_enable_auth: bool,
    pub(super) fatal: FatalCell,
    pub(super) stop: Stop,
}

impl Member {
    /// Starts the threads and tasks. From then on the member calls its peers. Peers can reach it once `peer_service`
    /// is served. `signal` becomes true when the member stops.
    pub(super) fn start(
        config: &Config,
        prepared: Prepared,
        data: Data,
        signal: watch::Sender<bool>,
    ) -> Result<Member, StartError> {
        let Prepared {
            place,
            connector,
            limits,
            metrics,
            tokens,
            faults,
            policies,
            peer_runtime,
            ..
        } = prepared;
        let Recovery { state, start, mut log, storage, generations, .. } = data.recovery;
        let segments = log.open_segments();
        if let Some(faults) = faults {
            log = Box::new(LogWithFaults::new(log, faults));
        }
        tell_settings(&metrics, config, &limits);
        metrics.identify(ETCD_VERSION, state.cluster_version(), state.member_id());
        let shared = MemberHandles::new(state, random()?, BootClock::System, metrics);
        let shared = MemberHandles { member_dir: place.member_dir(), policies, ..shared };

        let links = Links { directories: data.directories, proofs: data.proofs, connector };
        let (network, membership, snapshots) =
            peer_runtime.enter(|| links.connect(config, &shared));
        let to_raft = network.to_raft.clone();
        let recovered_commit = start.hard_state.commit;
        // The checkpoint can be ahead of the commit index in the log.
        let known_commit = recovered_commit.max(start.applied);
        let may_enable_auth = ready::enables_auth_after(known_commit, &start.entries);
        let settings = settings(config, &limits, &place)?;
        let read_cache = Arc::new(read_cache(config, settings.resident_bytes));
        let durable = Durable { start, log, storage, generations };
        let assembled =
            assemble(shared.clone(), durable, network, settings, Arc::clone(&read_cache))?;

        let hub = assembled.hub_handle;
        let (tracer, export) = tracer(config).unzip();
        let directories = place.directories();
        let drain_after = config.drain_after_leader_loss;
        let drain = if drain_after.is_zero() { None } else { Some(DrainSignals::default()) };
        let engine = Engine::new(Parts {
            shared: shared.clone(),
            proposer: Arc::clone(&assembled.proposer),
            saves: Arc::new(Semaphore::new(SAVES_MAX)),
            throttle: Throttle::default(),
            peers: membership.peers.clone(),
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
            drain: drain.clone(),
            is_absent: AtomicBool::new(false),
            has_reached_half_of_quota: AtomicBool::new(false),
            limits,
            versions: Versions { server: ETCD_VERSION, storage: ETCD_STORAGE_VERSION },
        });
        let responder = responder(config, &data.cluster, data.snapshot_id);
        let peer_service = Arc::new(peer_service(config, &engine, &to_raft, snapshots, responder)?);

        let pipeline = Pipeline {
            raft: assembled.raft,
            log: assembled.log,
            apply: assembled.apply,
            checkpoint: assembled.checkpoint,
            file_watch: place.member_dir().map(|dir| {
                FileWatch::new(
                    &dir,
                    segments,
                    shared.clone(),
                    to_raft.clone(),
                    config.unsafe_no_fsync,
                )
            }),
            to_raft: to_raft.clone(),
            to_checkpoint: assembled.to_checkpoint,
        };
        let threads = pipeline.spawn(&shared)?;
        let leases = || spawn_task("leases", &shared.fatal, assembled.leases.run());
        let mut tasks = vec![
            spawn_task("watch", &shared.fatal, assembled.hub.run()),
            lease_runtime(&peer_runtime).enter(leases),
            task::spawn(assembled.hasher),
            peer_runtime.enter(|| task::spawn(membership.follow())),
        ];
        tasks.extend(spawn_checks(config, &engine));
        if let Some(drain) = drain {
            tasks.push(task::spawn(engine.clone().drain_while_unable(drain_after, drain)));
        }
        if let Some(retention) = retention(config) {
            let compaction = auto_compact::run(shared.clone(), assembled.proposer, retention);
            tasks.push(task::spawn(compaction));
        }
        if !directories.is_empty() {
            tasks.push(task::spawn(space_watch::run(directories, shared.clone())));
        }
        let stop = Stop { signal, hub: hub.clone(), tasks, threads: Some(threads), export };
        peer_runtime
            .enter(|| task::spawn(end_on_fatal(shared.clone(), hub, to_raft, stop.signal.clone())));
        let MemberHandles { published, fatal, .. } = shared;
        Ok(Member {
            engine,
            peer_service,
            published,
            recovered_commit,
            may_enable_auth,
            fatal,
            stop,
        })
    }
}

/// What the links to the peers are made of.
struct Links {
    directories: Directories,
    proofs: Proofs,
    connector: Connector,
}

impl Links {
    /// Begins to connect to the peers, in the current runtime.
    fn connect(
        self,
        config: &Config,
        shared: &MemberHandles,
    ) -> (Network, MembershipWatch, Arc<OutgoingSnapshots>) {
        let (to_raft, mailbox) = mailbox();
        // Without pre-vote, an early campaign would disturb a cluster that has a leader.
        let campaigns_at_start = config.initial_election_tick_advance && config.pre_vote;
        let peers = Peers::new(
            shared.identity,
            self.directories,
            self.proofs,
            peer_timeouts(config),
            self.connector,
            peer_events(to_raft.clone(), shared, campaigns_at_start),
            Arc::clone(&shared.metrics),
        );
        let membership = MembershipWatch {
            shared: shared.clone(),
            peers: peers.clone(),
            election_timeout: config.election(),
            listed_urls: fallback_urls(config),
        };
        membership.connect(&mut None);
        let snapshots = Arc::new(shared.outgoing_snapshots());
        let bytes_per_sec = config.snapshot_send_bytes_per_sec;
        let outbox =
            PeerOutbox::new(peers.clone(), Arc::clone(&snapshots), to_raft.clone(), bytes_per_sec);
        let forwarder =
            PeerForwarder { peers: peers.clone(), waiters: Arc::clone(&shared.waiters) };
        let network = Network {
            outbox: Box::new(outbox),
            forwarder: Arc::new(forwarder),
            has_peers: Box::new(move || !peers.is_empty()),
            to_raft,
            mailbox,
        };
        (network, membership, snapshots)
    }
}

/// What the member says about itself at its start.
fn responder(config: &Config, cluster: &OwnCluster, initial_snapshot_id: Option<u64>) -> Responder {
    Responder {
        member_id: cluster.identity.member_id,
        name: config.name.clone(),
        peer_urls: config.initial_advertise_peer_urls.iter().map(Url::to_string).collect(),
        initial_snapshot: initial_snapshot_id.unwrap_or(0),
        content: cluster.content.into(),
        ..Responder::default()
    }
}

fn peer_service(
    config: &Config,
    engine: &Engine,
    to_raft: &Mailbox<RaftInput>,
    snapshots: Arc<OutgoingSnapshots>,
    responder: Responder,
) -> Result<PeerService, StartError> {
    let MemberHandles { fatal, member_dir, .. } = engine.shared();
    Ok(PeerService {
        engine: engine.clone(),
        responder,
        raft: to_raft.clone(),
        incoming: incoming(member_dir.as_deref(), to_raft)?,
        snapshots,
        bytes_per_sec: config.snapshot_send_bytes_per_sec,
        pulls: Arc::new(Semaphore::new(PULLS_MAX)),
        fatal: fatal.clone(),
        member_dir: member_dir.clone(),
        demands_client_certificates: config.trusted_ca_file.is_some(),
        join_refusal: join_refusal(config),
    })
}

/// `resident_bytes` is the size of the other part of the value cache.
fn read_cache(config: &Config, resident_bytes: usize) -> ReadCache {
    let bytes = read_cache_bytes(config);
    tracing::info!(name: DETAIL, value_cache_bytes = resident_bytes + bytes, "created the value cache");
    ReadCache::new(bytes)
}

/// Leases follow a paused clock, which only a runtime with one thread can have.
fn lease_runtime(peer_runtime: &WeakRuntime) -> WeakRuntime {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => WeakRuntime::default(),
        _ => peer_runtime.clone(),
    }
}

/// Starts distributed tracing, if it is enabled. As in etcd, a collector that cannot be reached does
/// not prevent the start.
fn tracer(config: &Config) -> Option<(Tracer, Export)> {
    let settings = tracing_settings(config)?;
    let kvorum_member::trace::Settings { address, service_name, samples_per_million, .. } =
        &settings;
    match Tracer::start(&settings) {
        Ok(started) => {
            tracing::info!(name: DETAIL,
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
fn incoming(member_dir: Option<&Path>, raft: &Mailbox<RaftInput>) -> Result<Incoming, StartError> {
    let directory = member_dir.map(|dir| dir.join("snap"));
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
