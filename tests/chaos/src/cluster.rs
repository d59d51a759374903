//! Members as processes: started with etcd's flags, killed, paused and replaced.
//!
//! ```text
//!   <dir>/m1.log, m2.log …   logs of the members
//!   <dir>/m1/data …          their data; with root, <dir>/m1 is a separate disk
//! ```

use std::fs::{self, OpenOptions};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener as Listener};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::net::TcpSocket;
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};

use crate::disk::Disk;
use crate::proxy::{self, Links};
use crate::rng::Rng;

/// Ports are taken from here: below those that the kernel gives to outgoing connections,
/// so that none takes a member's place while it is down.
const PORTS: std::ops::Range<u64> = 11_000..32_000;
/// Number of peer URLs at which no member ever starts.
pub const UNUSED_URLS: usize = 3;
/// How long a member has to end after a signal that asks it to.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// What all members are started with.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The program.
    pub server: PathBuf,
    /// How many members.
    pub members: usize,
    /// Where everything is kept.
    pub dir: PathBuf,
    /// Milliseconds between heartbeats, and without a leader until an election.
    pub timing_ms: (u64, u64),
    /// Entries between snapshots.
    pub snapshot_count: u64,
    /// Whether each member gets a disk of its own.
    pub has_disks: bool,
    /// Flags besides.
    pub flags: Vec<String>,
}

/// One member.
pub struct Member {
    /// Its name.
    pub name: String,
    client: SocketAddr,
    /// Where it listens, and where others are told to find it.
    peer: SocketAddr,
    proxy: SocketAddr,
    /// Its disk, if it has one of its own.
    pub disk: Option<Arc<Disk>>,
    child: Option<Child>,
    /// Its `--initial-cluster`, if it was added to the running cluster.
    joins: Option<Vec<String>>,
}

/// All members and the network between them.
pub struct Cluster {
    /// What they were started with.
    pub settings: Settings,
    /// The members.
    pub members: Vec<Member>,
    /// The network.
    pub links: Links,
    /// Sockets that refuse connections, and keep other programs from the ports of the unused URLs.
    unused: Vec<TcpSocket>,
}

/// A free port. The clusters of this process get different ones, also before their members listen.
fn free_address() -> io::Result<SocketAddr> {
    const ATTEMPTS: usize = 1_000;
    /// A prime, so that all ports are tried before one is repeated.
    const STRIDE: u64 = 7_919;
    static TRIED: AtomicU64 = AtomicU64::new(0);
    let count = PORTS.end - PORTS.start;
    // Not of the seed: two campaigns of one seed may run side by side.
    let first = Rng::new(u64::from(std::process::id())).next() % count;
    for _ in 0..ATTEMPTS {
        let offset = first + STRIDE * TRIED.fetch_add(1, Ordering::Relaxed);
        let port = (PORTS.start + offset % count) as u16;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if Listener::bind(address).is_ok() {
            return Ok(address);
        }
    }
    Err(io::Error::other("there is no free port"))
}

impl Cluster {
    /// Makes addresses, disks and proxies, and starts all members. Must be called in a
    /// runtime that outlives the cluster.
    pub async fn start(settings: Settings) -> io::Result<Cluster> {
        let links = Links::new(settings.members);
        let mut members = Vec::new();
        for index in 0..settings.members {
            let name = format!("m{}", index + 1);
            let (client, peer) = (free_address()?, free_address()?);
            let proxy = free_address()?;
            let listener = proxy::listen(proxy)?;
            tokio::spawn(links.clone().serve(listener, index, peer));
            let dir = settings.dir.join(&name);
            fs::create_dir_all(&dir)?;
            let image = settings.dir.join(format!("{name}.img"));
            let disk = settings.has_disks.then(|| Disk::new(&image, &dir)).transpose()?;
            let disk = disk.map(Arc::new);
            members.push(Member { name, client, peer, proxy, disk, child: None, joins: None });
        }
        let mut unused = Vec::new();
        for _ in 0..UNUSED_URLS {
            let socket = TcpSocket::new_v4()?;
            socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
            unused.push(socket);
        }
        let mut cluster = Cluster { settings, members, links, unused };
        for member in 0..cluster.members.len() {
            cluster.spawn(member)?;
        }
        Ok(cluster)
    }

    /// Where clients find a member.
    pub fn endpoint(&self, member: usize) -> String {
        format!("http://{}", self.members[member].client)
    }

    /// Where members find a member.
    pub fn peer_url(&self, member: usize) -> String {
        format!("http://{}", self.members[member].proxy)
    }

    /// One of the [`UNUSED_URLS`].
    pub fn unused_url(&self, index: usize) -> io::Result<String> {
        Ok(format!("http://{}", self.unused[index].local_addr()?))
    }

    /// The entries of `--initial-cluster` for these members.
    fn initial_cluster(&self, members: impl Iterator<Item = usize>) -> Vec<String> {
        members
            .map(|member| format!("{}={}", self.members[member].name, self.peer_url(member)))
            .collect()
    }

    /// Where a member keeps its data.
    fn data_dir(&self, member: usize) -> PathBuf {
        self.settings.dir.join(&self.members[member].name).join("data")
    }

    /// Starts a member that does not run.
    pub fn spawn(&mut self, index: usize) -> io::Result<()> {
        let member = &self.members[index];
        let (initial, state) = match &member.joins {
            Some(initial) => (initial.clone(), "existing"),
            None => (self.initial_cluster(0..self.members.len()), "new"),
        };
        let log = self.settings.dir.join(format!("{}.log", member.name));
        let log = OpenOptions::new().create(true).append(true).open(log)?;
        let (heartbeat_ms, election_ms) = self.settings.timing_ms;
        let flags = [
            ("name", member.name.clone()),
            ("data-dir", self.data_dir(index).display().to_string()),
            ("listen-client-urls", self.endpoint(index)),
            ("advertise-client-urls", self.endpoint(index)),
            ("listen-peer-urls", format!("http://{}", member.peer)),
            ("initial-advertise-peer-urls", self.peer_url(index)),
            ("initial-cluster", initial.join(",")),
            ("initial-cluster-state", state.to_owned()),
            ("initial-cluster-token", "chaos".to_owned()),
            ("heartbeat-interval", heartbeat_ms.to_string()),
            ("election-timeout", election_ms.to_string()),
            ("snapshot-count", self.settings.snapshot_count.to_string()),
            ("snapshot-catchup-entries", (self.settings.snapshot_count / 2).to_string()),
        ];
        let mut command = guarded(&self.settings.server);
        command.args(flags.iter().map(|(flag, value)| format!("--{flag}={value}")));
        command.args(&self.settings.flags).stdin(Stdio::null());
        command.stdout(log.try_clone()?).stderr(log).kill_on_drop(true);
        let child = command.spawn()?;
        let member = &mut self.members[index];
        self.links.set_pid(index, child.id().unwrap_or(0));
        member.child = Some(child);
        Ok(())
    }

    /// Sends a signal to a member that runs.
    pub fn signal(&self, member: usize, signal: Signal) {
        let id = self.members[member].child.as_ref().and_then(Child::id);
        if let Some(pid) = id.and_then(|id| Pid::from_raw(id as i32)) {
            // It may have ended by itself just now, which is found out elsewhere.
            let _ = kill_process(pid, signal);
        }
    }

    /// Ends a member by a signal, and waits for that.
    pub async fn end(&mut self, member: usize, signal: Signal) -> io::Result<()> {
        self.signal(member, signal);
        self.wait_for_exit(member).await
    }

    /// Waits for the exit of a member that has got a signal.
    pub async fn wait_for_exit(&mut self, member: usize) -> io::Result<()> {
        self.links.set_pid(member, 0);
        let Some(mut child) = self.members[member].child.take() else { return Ok(()) };
        if tokio::time::timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
            child.kill().await?;
            let name = &self.members[member].name;
            return Err(io::Error::other(format!("{name} did not end in {STOP_TIMEOUT:?}")));
        }
        Ok(())
    }

    /// Whether a member runs; if it has ended by itself, how.
    pub fn exit_of(&mut self, member: usize) -> Option<String> {
        let child = self.members[member].child.as_mut()?;
        let status = child.try_wait().ok()??;
        self.members[member].child = None;
        self.links.set_pid(member, 0);
        Some(status.to_string())
    }

    /// Whether nobody ended the member.
    pub fn runs(&self, member: usize) -> bool {
        self.members[member].child.is_some()
    }

    /// Starts a member without its data, in a running cluster that consists of `members`.
    pub fn join(&mut self, member: usize, members: &[usize]) -> io::Result<()> {
        fs::remove_dir_all(self.data_dir(member))?;
        self.members[member].joins = Some(self.initial_cluster(members.iter().copied()));
        self.spawn(member)
    }

    /// Kills all members.
    pub async fn stop(&mut self) -> io::Result<()> {
        for member in 0..self.members.len() {
            self.end(member, Signal::KILL).await?;
        }
        Ok(())
    }
}

/// Waits for SIGINT or SIGTERM. The caller must then drop its cluster, because a frozen disk would
/// outlast this process, and its member could not even be killed.
pub async fn interrupted() -> io::Error {
    let mut terminate = match signal(SignalKind::terminate()) {
        Ok(terminate) => terminate,
        Err(error) => return error,
    };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
    }
    io::Error::new(io::ErrorKind::Interrupted, "interrupted")
}

/// A command whose process does not outlive this one, however this one ends: where there is
/// `setpriv`, the kernel sees to it. It kills the process when the calling *thread* ends, so only a
/// thread that outlives the cluster may start members.
fn guarded(program: &Path) -> Command {
    const SETPRIV: &str = "/usr/bin/setpriv";
    if !Path::new(SETPRIV).exists() {
        return Command::new(program);
    }
    let mut command = Command::new(SETPRIV);
    command.args(["--pdeathsig", "KILL", "--"]).arg(program);
    command
}
