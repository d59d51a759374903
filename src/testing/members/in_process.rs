//! A member that is a server in this process. Its faults are caused inside the server.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::Body;
use futures_util::StreamExt as _;
use http_body_util::{BodyStream, StreamBody};
use kvorum_member::engine::Engine;
use kvorum_member::os::faults::{Disk, Faults, Gate, Passage};
use kvorum_member::os::task;
use kvorum_member::pb::etcdserverpb::{
    LeaseTimeToLiveRequest, MemberAddRequest, MemberRemoveRequest, MoveLeaderRequest,
};
use kvorum_server::client::Client;
use kvorum_server::config::{ClusterState, Config, Url};
use kvorum_server::server::{Fatal, Hooks, OpenSockets, Server, Start};
use kvorum_server::transport::in_process::Restartable;
use kvorum_server::transport::listener::Grpc;
use parking_lot::Mutex;
use tokio::sync::Mutex as AsyncMutex;
use tokio::task::AbortHandle;
use tonic::transport::Channel;

use super::admin::Admin;
use super::directory::Ports;
use super::policies::policies;
use super::{Change, Common, Identity, Member, Simulated, View};
use crate::error::Error;
use crate::state::State;
use crate::wait::until;

/// Time until a member must have noticed that its disk is full, or no longer is. It looks ten times
/// a second.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);

const ENDED: Error = Error::Nobody("the cluster has stopped while the member was starting");

/// See the module documentation.
pub(crate) struct InProcess {
    identity: Identity,
    /// For clients in this process, also after a restart.
    clients: Restartable,
    config: Mutex<Config>,
    common: Common,
    admin: Admin,
    disk: Disk,
    /// Held by the operation that starts or ends the member; `None` while it is down.
    server: AsyncMutex<Option<Server>>,
    seen: Mutex<Seen>,
    /// Whether the cluster has ended, perhaps while the member was starting.
    is_over: AtomicBool,
    _ports: Ports,
}

/// What can be read at any time, also during an operation.
struct Seen {
    state: State,
    /// The engine of the last run; `None` before the first.
    engine: Option<Engine>,
    gate: Gate,
    /// The task that ends the member after a fatal error.
    supervisor: Option<AbortHandle>,
    /// Whether its disk was told to fail in the last run.
    must_fail: bool,
    failure: Option<Fatal>,
    /// The number of the last token that it knew when it ended.
    last_token: u64,
}

impl InProcess {
    /// A member that is down. `config` is complete.
    pub(crate) fn new(
        identity: Identity,
        mut config: Config,
        common: Common,
        ports: Ports,
    ) -> InProcess {
        // A test that restores a snapshot must see the revision go back, as on etcd.
        config.initial_snapshot_bump_revision.get_or_insert(0);
        let clients = Restartable::default();
        common.network.add(ports.peer.number, identity.index);
        let (state, gate) = (State::Down, Gate::default());
        InProcess {
            identity,
            admin: Admin::new(clients.channel(), common.root_password.clone()),
            clients,
            config: Mutex::new(config),
            common,
            disk: Disk::default(),
            server: AsyncMutex::new(None),
            seen: Mutex::new(Seen {
                state,
                engine: None,
                gate,
                supervisor: None,
                must_fail: false,
                failure: None,
                last_token: 0,
            }),
            is_over: AtomicBool::new(false),
            _ports: ports,
        }
    }

    /// The engine of the last run.
    fn engine(&self) -> Option<Engine> {
        self.seen.lock().engine.clone()
    }

    /// Ends the member at once, and leaves it in this state. This also ends an operation that waits
    /// for the member, for example for its slow disk.
    async fn end_at_once(&self, state: State) -> Result<(), Error> {
        let was_up = self.close_gate();
        let mut server = self.server.lock().await;
        let Some(server) = server.take() else {
            if was_up {
                // The operation before this one has ended it.
                self.end(state);
                return Ok(());
            }
            return Err(self.state_error());
        };
        if let Some(supervisor) = self.end(state) {
            supervisor.abort();
        }
        server.kill().await;
        Ok(())
    }

    /// Ends a member after a fatal error, as its process would end.
    async fn end_failed(&self, state: State) {
        let mut server = self.server.lock().await;
        if let Some(server) = server.take() {
            self.end(state);
            server.kill().await;
        }
    }

    /// Lets threads that wait go on to their end. Returns whether the member was up.
    fn close_gate(&self) -> bool {
        let seen = self.seen.lock();
        seen.gate.set(Passage::Closed);
        matches!(seen.state, State::Running | State::Paused)
    }

    /// Breaks all connections, and lets threads that wait go on to their end.
    fn end(&self, state: State) -> Option<AbortHandle> {
        let mut seen = self.seen.lock();
        seen.state = state;
        seen.last_token = self.common.layer.tokens.lock().last;
        seen.gate.set(Passage::Closed);
        self.clients.refuse();
        self.common.network.change(|rules| rules.paused.remove(&self.identity.index));
        seen.supervisor.take()
    }
}

/// Lets calls, and the later messages of streams, wait during a pause.
fn behind(gate: Gate, services: Grpc) -> Grpc {
    Arc::new(move |request| {
        let (gate, services) = (gate.clone(), Arc::clone(&services));
        Box::pin(async move {
            gate.pass().await;
            let pass = move |part| {
                let gate = gate.clone();
                async move {
                    gate.pass().await;
                    part
                }
            };
            services(
                request.map(|body| Body::new(StreamBody::new(BodyStream::new(body).then(pass)))),
            )
            .await
        })
    })
}

#[tonic::async_trait]
impl Member for InProcess {
    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn state(&self) -> State {
        self.seen.lock().state
    }

    fn view(&self) -> Option<View> {
        self.engine().map(|engine| View::new(engine.member_id(), &engine.raft_status()))
    }

    fn failure(&self) -> Option<Error> {
        let error = self.seen.lock().failure.clone()?;
        Some(Error::Failed { member: self.identity.name.clone(), error })
    }

    fn knows_client_urls(&self) -> bool {
        self.engine().is_some_and(|engine| {
            engine.member_records().iter().all(|record| !record.client_urls.is_empty())
        })
    }

    async fn start(self: Arc<Self>) -> Result<(), Error> {
        let mut server = self.server.lock().await;
        if self.is_over.load(Ordering::SeqCst) {
            return Err(ENDED);
        }
        match self.state() {
            State::Down => {}
            State::Running => return Ok(()),
            State::Paused | State::Removed => return Err(self.state_error()),
        }
        let gate = Gate::default();
        // The start uses the disk, and can be killed.
        self.seen.lock().gate = gate.clone();
        let Common { network, layer, has_etcd_errors, .. } = self.common.clone();
        let config = self.config.lock().clone();
        // etcd keeps its simple tokens in memory.
        let forgets = has_etcd_errors && config.auth_token.starts_with("simple");
        let forgotten = if forgets { self.seen.lock().last_token } else { 0 };
        let (index, paused) = (self.identity.index, gate.clone());
        let hooks = Hooks {
            policies: Arc::new(policies(has_etcd_errors, &gate)),
            faults: Faults { gate: gate.clone(), disk: self.disk.clone() },
            wire: network.wire(self.identity.index, gate.clone()),
            layer: Arc::new(move |services| {
                layer.wrap(behind(paused.clone(), services), index, forgotten)
            }),
        };
        let started =
            Server::start_with(config, OpenSockets::default(), Start::InTest(hooks)).await;
        let started = started.map_err(|error| Error::Start {
            member: self.identity.name.clone(),
            error: Box::new(error),
        })?;
        started.serve_in_process(&self.clients, gate.clone());
        let supervisor = task::spawn({
            let (fatal, member) = (started.fatal().clone(), Arc::downgrade(&self));
            async move {
                let fatal = fatal.wait().await;
                if let Some(member) = member.upgrade() {
                    let state = if fatal.is_removal() { State::Removed } else { State::Down };
                    if state == State::Down && !member.seen.lock().must_fail {
                        member.seen.lock().failure = Some(fatal);
                    }
                    member.end_failed(state).await;
                }
            }
        });
        let supervisor = Some(supervisor.abort_handle());
        let engine = started.engine().clone();
        {
            let mut seen = self.seen.lock();
            (seen.state, seen.engine, seen.gate) = (State::Running, Some(engine.clone()), gate);
            (seen.supervisor, seen.must_fail) = (supervisor, false);
        }
        // After the engine can be seen, so that no call of `set_full` is lost.
        engine.shared().shortage.simulate(self.disk.is_full());
        if self.is_over.load(Ordering::SeqCst) {
            if let Some(supervisor) = self.end(State::Down) {
                supervisor.abort();
            }
            started.kill().await;
            return Err(ENDED);
        }
        *server = Some(started);
        Ok(())
    }

    async fn kill(&self) -> Result<(), Error> {
        self.end_at_once(State::Down).await
    }

    fn kill_blocking(&self) {
        self.is_over.store(true, Ordering::SeqCst);
        self.close_gate();
        // If an operation holds the lock, it ends with the runtime, and a start ends the member.
        if let Ok(mut server) = self.server.try_lock()
            && let Some(server) = server.take()
        {
            if let Some(supervisor) = self.end(State::Down) {
                supervisor.abort();
            }
            server.kill_blocking();
        }
    }

    async fn remove(&self) {
        if self.end_at_once(State::Removed).await.is_err() {
            self.end(State::Removed);
        }
    }

    async fn stop(&self) -> Result<(), Error> {
        let mut server = self.server.lock().await;
        if self.state() != State::Running {
            return Err(self.state_error());
        }
        let Some(server) = server.take() else { return Err(self.state_error()) };
        let ended = server.shutdown().await;
        if let Some(supervisor) = self.end(State::Down) {
            supervisor.abort();
        }
        ended.map_err(|error| Error::Failed { member: self.identity.name.clone(), error })
    }

    async fn pause(&self) -> Result<(), Error> {
        let server = self.server.lock().await;
        let gate = {
            let mut seen = self.seen.lock();
            match seen.state {
                State::Running => seen.state = State::Paused,
                State::Paused => return Ok(()),
                State::Down | State::Removed => {
                    drop(seen);
                    return Err(self.state_error());
                }
            }
            seen.gate.clone()
        };
        self.common.network.change(|rules| rules.paused.insert(self.identity.index));
        gate.set(Passage::Held);
        if let Some(server) = &*server {
            server.wait_at(gate).await;
        }
        Ok(())
    }

    async fn resume(&self) -> Result<(), Error> {
        let _server = self.server.lock().await;
        let mut seen = self.seen.lock();
        match seen.state {
            State::Paused => seen.state = State::Running,
            State::Running => return Ok(()),
            State::Down | State::Removed => {
                drop(seen);
                return Err(self.state_error());
            }
        }
        self.common.network.change(|rules| rules.paused.remove(&self.identity.index));
        seen.gate.set(Passage::Open);
        Ok(())
    }

    async fn request(&self, change: Change) -> Result<(), kvorum_member::error::Error> {
        let engine = self.engine().ok_or(kvorum_member::error::Error::Stopped)?;
        match change {
            Change::MoveLeader(target_id) => {
                engine.move_leader(MoveLeaderRequest { target_id }).await.map(drop)
            }
            Change::Add(peer_ur_ls) => {
                let request = MemberAddRequest { peer_ur_ls, is_learner: false };
                engine.member_add(request).await.map(drop)
            }
            Change::Remove(id) => engine.member_remove(MemberRemoveRequest { id }).await.map(drop),
        }
    }

    fn channel(&self) -> Channel {
        self.clients.channel()
    }

    fn client(&self) -> Client {
        // A new member has no engine until its first start has succeeded.
        self.engine().map_or_else(|| Client::remote(self.channel()), Client::new)
    }

    fn admin(&self) -> &Admin {
        &self.admin
    }

    fn layer_url(&self) -> &Url {
        &self.identity.client_url
    }

    fn simulated(&self) -> Option<&dyn Simulated> {
        Some(self)
    }
}

#[tonic::async_trait]
impl Simulated for InProcess {
    fn set_sync_delay(&self, delay: Duration) {
        self.disk.set_sync_delay(delay);
        let gate = self.seen.lock().gate.clone();
        gate.wake();
    }

    fn set_fails(&self, fails: bool) {
        self.seen.lock().must_fail |= fails;
        self.disk.set_fails(fails);
    }

    fn set_steady(&self, is_steady: bool, members: usize) {
        if let Some(engine) = self.engine() {
            let is_steady = is_steady && engine.member_records().len() == members;
            engine.shared().policies.keep_leader.set(is_steady);
        }
    }

    async fn save(&self, file: &Path) -> io::Result<()> {
        let engine = self.engine().ok_or(io::ErrorKind::NotConnected)?;
        let mut snapshot = engine.begin_snapshot().await.map_err(io::Error::other)?;
        let mut file = std::fs::File::create(file)?;
        while let Some(data) = snapshot.next().await.map_err(io::Error::other)? {
            file.write_all(&data)?;
        }
        Ok(())
    }

    fn restore(&self, file: &Path, cluster: BTreeMap<String, Vec<Url>>) -> io::Result<()> {
        let mut config = self.config.lock();
        (config.initial_snapshot, config.initial_cluster) = (Some(file.to_owned()), cluster);
        config.initial_cluster_state = ClusterState::New;
        std::fs::remove_dir_all(&config.data_dir)
    }

    fn is_full(&self) -> bool {
        self.disk.is_full()
    }

    async fn set_full(&self, is_full: bool) -> Result<(), Error> {
        self.disk.set_full(is_full);
        let Some(engine) = self.engine() else { return Ok(()) };
        engine.shared().shortage.simulate(is_full);
        let noticed = || {
            let has_noticed = engine.shared().shortage.is_present() == is_full;
            (has_noticed || self.state() != State::Running).then_some(())
        };
        until(DISK_TIMEOUT, noticed).await.ok_or_else(|| Error::Late {
            member: self.identity.name.clone(),
            what: if is_full { "refuse writes" } else { "accept writes" },
            waited: DISK_TIMEOUT,
        })
    }

    async fn knows_deadlines(&self) -> bool {
        // The leader answers this once it has the deadlines, even if there is no such lease. An error
        // means that it no longer leads.
        let request = LeaseTimeToLiveRequest { id: 0, keys: false };
        match self.engine() {
            Some(engine) => engine.time_to_live_here(request).await.is_ok(),
            None => false,
        }
    }

    fn advance_leases(&self, by: Duration) {
        if let Some(engine) = self.engine() {
            engine.shared().leases.advance(by);
        }
    }

    fn has_expired_leases(&self) -> bool {
        self.engine().is_some_and(|engine| engine.shared().leases.has_expired())
    }
}
