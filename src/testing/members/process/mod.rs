//! A member that is a process of its own: kvorum, etcd, or another program with etcd's flags.
//!
//! ```text
//! this process ─┬─ signals ──────────────▶ member     kill, stop, pause, resume
//!               ├─ etcd's API ───────────▶ member     leader, term, changes of the cluster
//!               └─ proxy ◀── other members            cuts and delays, see `crate::faults::network`
//! ```
//!
//! | Module | Job |
//! |---|---|
//! | `program` | finds the program and its version |
//! | `child` | runs a process that ends with this one |
//! | `front` | serves its named clients |
//! | `output` | passes its log on |
//! | `proxy` | stands in front of the member's peer address |
//! | `sender` | finds out which member has opened a connection |

mod child;
mod front;
mod output;
mod program;
mod proxy;
mod sender;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvorum_member::error::Error as StoreError;
use kvorum_member::os::faults::{Gate, Passage};
use kvorum_member::os::task;
use kvorum_member::pb::etcdserverpb::{
    MemberAddRequest, MemberRemoveRequest, MoveLeaderRequest, StatusRequest, StatusResponse,
};
use kvorum_member::pb::rpc;
use kvorum_server::client::Client;
use kvorum_server::client::remote::error_of;
use kvorum_server::config::{Config, LogLevel, Url};
use parking_lot::Mutex;
use rustix::process::Signal;
use serde_json::Value;
use tokio::sync::{Mutex as AsyncMutex, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tonic::Code;
use tonic::transport::Channel;
use tracing::level_filters::LevelFilter;

use self::child::Child;
use self::front::{Front, Remote};
use self::program::Program;
use self::proxy::Proxies;
use super::admin::Admin;
use super::directory::Ports;
use super::{Change, Common, Identity, Member, Simulated, View, state_error};
use crate::error::{Error, needs_user};
use crate::faults::network::Network;
use crate::state::State;
use crate::wait::until;

/// Time between two questions for a member's leader and term.
const STATUS_INTERVAL: Duration = Duration::from_millis(20);
/// A member that does not answer such a question within this time is asked again.
const STATUS_MAX: Duration = Duration::from_millis(500);
/// Time for an orderly shutdown, or until a signal has its effect.
const SIGNAL_MAX: Duration = Duration::from_secs(30);

/// Time for the named clients of a member that will stop to turn to other members.
const GOAWAY_TIME: Duration = Duration::from_millis(100);

/// What all members of a cluster have in common that are processes.
pub(crate) struct Processes {
    program: Program,
    proxies: Proxies,
}

impl Processes {
    /// Finds the program.
    pub(crate) async fn new(program: &Path, network: Network) -> Result<Processes, Error> {
        let proxies = Proxies::new(network);
        let found = match proxies.check() {
            Ok(()) => Program::find(program).await,
            Err(reason) => Err(reason),
        };
        let program = found
            .map_err(|reason| Error::Program { program: program.display().to_string(), reason })?;
        Ok(Processes { program, proxies })
    }

    /// The program and its version: `etcd 3.7.4`.
    pub(crate) fn title(&self) -> &str {
        self.program.title()
    }
}

/// See the module documentation.
pub(crate) struct Process {
    identity: Identity,
    config: Config,
    /// Flags that only the program may know.
    flags: Vec<String>,
    processes: Arc<Processes>,
    channel: Channel,
    remote: Remote,
    admin: Admin,
    front: Front,
    current: Mutex<Current>,
    /// The task of the last run. Held by the operation that starts the member.
    task: AsyncMutex<Option<JoinHandle<()>>>,
    /// Those that others know, and those behind the proxy.
    ports: [Ports; 2],
}

#[derive(Default)]
struct Current {
    /// The last run; `None` before the first.
    run: Option<Arc<Run>>,
    is_removed: bool,
}

impl Current {
    fn state(&self) -> State {
        match &self.run {
            _ if self.is_removed => State::Removed,
            Some(run) if run.child.has_ended() => State::Down,
            Some(run) if *run.is_paused.lock() => State::Paused,
            Some(_) => State::Running,
            None => State::Down,
        }
    }
}

/// The member from a start to its end.
struct Run {
    child: Child,
    /// Held while a signal changes it.
    is_paused: Mutex<bool>,
    /// Whether the cluster has ended it, and not the program itself.
    is_ended: AtomicBool,
    view: Mutex<View>,
    /// Holds the connections of the front during a pause, and breaks them with the process.
    gate: Gate,
    /// Whether the front takes no more connections and calls.
    is_stopping: watch::Sender<bool>,
}

impl Process {
    /// A member that is down. `config` is complete, and `flags` are added to it. The front listens at
    /// `front`.
    pub(crate) fn new(
        identity: Identity,
        (config, flags): (Config, Vec<String>),
        (processes, common): (Arc<Processes>, &Common),
        ports: [Ports; 2],
        front: Url,
    ) -> std::io::Result<Process> {
        let remote = Remote::new(&identity.client_url, &config).map_err(std::io::Error::other)?;
        let channel = remote.channel()?;
        Ok(Process {
            front: Front::new(front, &config, remote.clone(), &common.layer, identity.index)?,
            admin: Admin::new(channel.clone(), common.root_password.clone()),
            identity,
            config,
            flags,
            processes,
            channel,
            remote,
            current: Mutex::default(),
            task: AsyncMutex::default(),
            ports,
        })
    }

    /// Starts the program, and a task that ends with it.
    fn begin(&self, before: Option<&Run>) -> std::io::Result<(Arc<Run>, JoinHandle<()>)> {
        let [known, behind] = &self.ports;
        let config = Config { log_level: log_level(), ..self.config.clone() };
        let program = self.processes.program.path();
        let arguments = [config.arguments(), self.flags.clone()].concat();
        let child = Child::prepare(&config.name, &config.data_dir, program, &arguments)?;
        let proxies = &self.processes.proxies;
        proxies.add(self.identity.index, child.id());
        let proxy = proxies.listen(self.identity.index, known.peer.number, behind.peer.number)?;
        let gate = Gate::default();
        let is_stopping = watch::Sender::new(false);
        let front = self.front.listen(gate.clone(), is_stopping.subscribe())?;
        child.begin()?;
        // It has no leader yet, but its ID and its term remain.
        let view = before.map(|run| *run.view.lock()).unwrap_or_default();
        let run = Arc::new(Run {
            child,
            gate,
            is_stopping,
            is_paused: Mutex::new(false),
            is_ended: AtomicBool::new(false),
            view: Mutex::new(View { leader: 0, is_leader: false, ..view }),
        });
        let task = task::spawn({
            let (run, admin, remote) = (Arc::clone(&run), self.admin.clone(), self.remote.clone());
            async move {
                tokio::select! {
                    () = proxy => {}
                    () = front => {}
                    () = observe(&run, admin, remote) => {}
                    () = run.child.ended() => {}
                }
                run.gate.set(Passage::Closed);
            }
        });
        Ok((run, task))
    }

    /// The run, if the process has not ended.
    fn up(&self) -> Option<Arc<Run>> {
        self.current.lock().run.clone().filter(|run| !run.child.has_ended())
    }

    /// Sends a signal and waits until the process has ended.
    async fn end(&self, signal: Signal) -> Result<(), Error> {
        let run = self.up().ok_or_else(|| self.state_error())?;
        run.is_ended.store(true, Ordering::Relaxed);
        // Named clients must learn of the end no later than the clients of the process itself.
        run.is_stopping.send_replace(true);
        match signal {
            Signal::TERM => sleep(GOAWAY_TIME).await,
            _ => run.gate.set(Passage::Closed),
        }
        run.child.signal(signal);
        if timeout(SIGNAL_MAX, run.child.ended()).await.is_ok() {
            return Ok(());
        }
        run.child.signal(Signal::KILL);
        Err(self.late("end, and was killed"))
    }

    fn late(&self, what: &'static str) -> Error {
        Error::Late { member: self.identity.name.clone(), what, waited: SIGNAL_MAX }
    }
}

#[tonic::async_trait]
impl Member for Process {
    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn state(&self) -> State {
        self.current.lock().state()
    }

    fn view(&self) -> Option<View> {
        self.current.lock().run.as_ref().map(|run| *run.view.lock())
    }

    fn is_listening(&self) -> bool {
        self.up().is_some_and(|run| !*run.is_stopping.borrow())
    }

    fn failure(&self) -> Option<Error> {
        Some(self.state_error()).filter(|error| matches!(error, Error::Ended { .. }))
    }

    fn knows_client_urls(&self) -> bool {
        // A member answers questions for its leader only after the cluster knows its client URLs.
        self.view().is_some_and(|view| view.leader != 0)
    }

    async fn start(self: Arc<Self>) -> Result<(), Error> {
        let mut task = self.task.lock().await;
        if self.state() == State::Down
            && let Some(before) = task.take()
        {
            // It ends soon after the process. Until then, its proxy occupies the port.
            let _ = before.await;
        }
        let mut current = self.current.lock();
        match current.state() {
            State::Down => {}
            State::Running => return Ok(()),
            State::Paused | State::Removed => {
                drop(current);
                return Err(self.state_error());
            }
        }
        let begun = self.begin(current.run.as_deref()).map_err(|error| Error::Io {
            what: "start the process of a member",
            error,
            next: "check the program, /bin/sh, and the limits on processes and open files",
        })?;
        current.run = Some(begun.0);
        *task = Some(begun.1);
        Ok(())
    }

    async fn kill(&self) -> Result<(), Error> {
        self.end(Signal::KILL).await
    }

    fn kill_blocking(&self) {
        if let Some(run) = &self.current.lock().run {
            run.child.signal(Signal::KILL);
            run.child.join();
        }
    }

    async fn remove(&self) {
        self.current.lock().is_removed = true;
        // An error means that the process has already ended, as etcd does when it is removed.
        let _ = self.end(Signal::KILL).await;
    }

    async fn stop(&self) -> Result<(), Error> {
        if self.state() != State::Running {
            return Err(self.state_error());
        }
        self.end(Signal::TERM).await
    }

    async fn pause(&self) -> Result<(), Error> {
        let run = self.up().ok_or_else(|| self.state_error())?;
        {
            let mut is_paused = run.is_paused.lock();
            if !*is_paused {
                run.child.signal(Signal::STOP);
            }
            *is_paused = true;
            run.gate.set(Passage::Held);
        }
        let is_over = || {
            let is_resumed = !*run.is_paused.lock();
            (is_resumed || run.child.has_stopped() || run.child.has_ended()).then_some(())
        };
        until(SIGNAL_MAX, is_over).await.ok_or_else(|| self.late("pause"))
    }

    async fn resume(&self) -> Result<(), Error> {
        let run = self.up().ok_or_else(|| self.state_error())?;
        let mut is_paused = run.is_paused.lock();
        run.child.signal(Signal::CONT);
        *is_paused = false;
        run.gate.set(Passage::Open);
        Ok(())
    }

    async fn request(&self, change: Change) -> Result<(), StoreError> {
        let done = async {
            match change {
                Change::MoveLeader(target_id) => {
                    let request = MoveLeaderRequest { target_id };
                    self.admin.call(rpc::MOVE_LEADER, request).await.map(drop)
                }
                Change::Add(peer_ur_ls) => {
                    wait_for_cluster_version(&self.remote).await;
                    let request = MemberAddRequest { peer_ur_ls, is_learner: false };
                    self.admin.call(rpc::MEMBER_ADD, request).await.map(drop)
                }
                Change::Remove(id) => {
                    let request = MemberRemoveRequest { id };
                    self.admin.call(rpc::MEMBER_REMOVE, request).await.map(drop)
                }
            }
        };
        let done = timeout(SIGNAL_MAX, done).await.map_err(|_| StoreError::Timeout)?;
        done.map_err(|status| error_of(&status))
    }

    fn channel(&self) -> Channel {
        self.channel.clone()
    }

    fn client(&self) -> Client {
        Client::remote(self.channel.clone())
    }

    fn admin(&self) -> &Admin {
        &self.admin
    }

    fn layer_url(&self) -> &Url {
        &self.front.url
    }

    fn simulated(&self) -> Option<&dyn Simulated> {
        None
    }

    fn state_error(&self) -> Error {
        let run = self.current.lock().run.clone();
        let by_itself = run.filter(|run| !run.is_ended.load(Ordering::Relaxed));
        let end = by_itself.and_then(|run| run.child.end());
        match (self.state(), end) {
            (State::Down, Some(end)) => {
                Error::Ended { member: self.identity.name.clone(), how: end.how, log: end.log }
            }
            (state, _) => state_error(&self.identity.name, state),
        }
    }
}

impl Drop for Process {
    /// A start that nobody waits for can be completed after the cluster has ended.
    fn drop(&mut self) {
        if let Some(run) = &self.current.get_mut().run {
            run.child.signal(Signal::KILL);
        }
    }
}

/// Asks a member for its leader and its term again and again.
async fn observe(run: &Run, admin: Admin, remote: Remote) {
    let ask = async || match admin.call(rpc::STATUS, StatusRequest {}).await {
        Ok(status) => Some(view_of(&status)),
        // The test has enabled authentication, with a password of its own.
        Err(status) if needs_user(&status) || status.code() == Code::InvalidArgument => {
            view_in(remote.get("/debug/vars").await?.get("raft.status")?)
        }
        Err(_) => None,
    };
    loop {
        if let Ok(Some(view)) = timeout(STATUS_MAX, ask()).await {
            *run.view.lock() = view;
        }
        sleep(STATUS_INTERVAL).await;
    }
}

/// Waits until a member knows the cluster's version. etcd's leader can set it seconds after its election,
/// and a new member exits with "incompatible with current running cluster" before that.
async fn wait_for_cluster_version(remote: &Remote) {
    let is_missing =
        |versions: Value| versions.get("etcdcluster").is_some_and(|it| it == "not_decided");
    while remote.get("/version").await.is_some_and(is_missing) {
        sleep(STATUS_INTERVAL).await;
    }
}

fn view_in(raft: &Value) -> Option<View> {
    let id = |name| u64::from_str_radix(raft.get(name)?.as_str()?, 16).ok();
    let (id, leader, term) = (id("id")?, id("lead")?, raft.get("term")?.as_u64()?);
    Some(View { id, leader, is_leader: id == leader, term })
}

fn view_of(status: &StatusResponse) -> View {
    let id = status.header.as_ref().map_or(0, |header| header.member_id);
    let is_leader = id != 0 && id == status.leader;
    View { id, leader: status.leader, is_leader, term: status.raft_term }
}

/// The level from which on the log of this process has events, but at most `warn`: etcd refuses a flag at that level.
fn log_level() -> LogLevel {
    match LevelFilter::current() {
        LevelFilter::TRACE | LevelFilter::DEBUG => LogLevel::Debug,
        LevelFilter::INFO => LogLevel::Info,
        _ => LogLevel::Warn,
    }
}
