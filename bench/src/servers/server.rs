//! A single member on this machine, with a [`Place`] of its own, until it goes out of
//! scope.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::error::Failure;
use crate::load::{calls, usage};
use crate::servers::cgroup::Cgroup;
use crate::servers::cluster::free_ports;

/// How long a server may take to end, or to start with whatever it has to load.
const START_PATIENCE: Duration = Duration::from_secs(300);
/// How often a starting server is tried.
const START_POLL: Duration = Duration::from_millis(2);
/// Where etcd and kvorum keep their raft log, in `member`.
const LOG: &str = "wal";
/// More than any state here.
const QUOTA_BYTES: &str = "68719476736";
/// What the kernel counts the blocks of a file in.
const BLOCK_BYTES: u64 = 512;

/// A directory and ports for a server. The directory goes when this does.
pub struct Place {
    directory: PathBuf,
    client: u16,
    peer: u16,
    /// The file through which the server joins its cgroup.
    cgroup: Option<PathBuf>,
}

impl Drop for Place {
    fn drop(&mut self) {
        let _removed = std::fs::remove_dir_all(&self.directory);
    }
}

impl Place {
    /// One below `parent`.
    pub fn below(parent: &Path) -> Result<Place, Failure> {
        let [client, peer] = free_ports()?;
        let directory = parent.join(format!("server-{client}"));
        std::fs::create_dir_all(&directory)?;
        Ok(Place { directory, client, peer, cgroup: None })
    }

    /// Lets the server run in `cgroup`.
    pub fn within(mut self, cgroup: &Cgroup) -> Place {
        self.cgroup = Some(cgroup.processes());
        self
    }

    /// A file or directory in it.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// The data directory, which nobody has made.
    pub fn data(&self) -> PathBuf {
        self.path("data")
    }

    /// The flags that tell a server, or a restore, whose data that is.
    pub fn member(&self) -> [String; 6] {
        let peer_url = self.peer_url();
        let cluster = format!("bench={peer_url}");
        [
            "--name",
            "bench",
            "--initial-advertise-peer-urls",
            &peer_url,
            "--initial-cluster",
            &cluster,
        ]
        .map(str::to_owned)
    }

    fn peer_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.peer)
    }

    /// Starts `program` here, and waits until `first` succeeds with its endpoint.
    pub async fn start(
        self,
        program: &Path,
        first: impl AsyncFn(&str) -> Result<(), Failure>,
    ) -> Result<Server, Failure> {
        let begun = Instant::now();
        let child = self.spawn(program)?;
        let endpoint = self.endpoint();
        let mut server = Server {
            child,
            program: program.to_owned(),
            place: self,
            endpoint,
            startup: Duration::ZERO,
        };
        server.wait(begun, first).await?;
        Ok(server)
    }

    fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.client)
    }

    fn spawn(&self, program: &Path) -> Result<Child, Failure> {
        let log = File::create(self.path("log"))?;
        let (peer_url, client_url) = (self.peer_url(), format!("http://{}", self.endpoint()));
        let mut command = Command::new(program);
        if let Some(processes) = &self.cgroup {
            // It joins before the program starts, which may size its caches by the limit.
            command = Command::new("sh");
            command.args(["-c", r#"echo $$ > "$0" && exec "$@""#]).arg(processes).arg(program);
        }
        let child = command
            .args(self.member())
            .arg("--data-dir")
            .arg(self.data())
            .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &peer_url])
            .args(["--quota-backend-bytes", QUOTA_BYTES, "--log-level", "error"])
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .map_err(|error| format!("{} does not start: {error}", program.display()))?;
        Ok(child)
    }
}

/// A server that is killed when it goes out of scope.
pub struct Server {
    child: Child,
    program: PathBuf,
    place: Place,
    endpoint: String,
    startup: Duration,
}

impl Drop for Server {
    fn drop(&mut self) {
        // It may be gone already.
        let _killed = self.child.kill();
        let _reaped = self.child.wait();
    }
}

impl Server {
    /// Starts `program` in a place of its own below `parent`, and puts its first key.
    pub async fn start(program: &Path, parent: &Path) -> Result<Server, Failure> {
        Place::below(parent)?.start(program, calls::first_put).await
    }

    /// Ends the process with this signal, starts it with the same data, and waits until its
    /// first put succeeds.
    pub async fn restart(&mut self, signal: Signal) -> Result<(), Failure> {
        kill_process(Pid::from_child(&self.child), signal)?;
        // A server may wait for its clients, whose connections are served by this thread.
        let signalled = Instant::now();
        while self.child.try_wait()?.is_none() {
            if signalled.elapsed() > START_PATIENCE {
                return Err(format!("the server has not ended after {START_PATIENCE:?}").into());
            }
            tokio::time::sleep(START_POLL).await;
        }
        let begun = Instant::now();
        self.child = self.place.spawn(&self.program)?;
        self.wait(begun, calls::first_put).await
    }

    /// Waits until `first` succeeds.
    async fn wait(
        &mut self,
        begun: Instant,
        first: impl AsyncFn(&str) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        while let Err(error) = first(&self.endpoint).await {
            if let Some(status) = self.child.try_wait()? {
                let log = std::fs::read_to_string(self.place.path("log"))?;
                return Err(format!("the server ended with {status}:\n{log}").into());
            }
            if begun.elapsed() > START_PATIENCE {
                return Err(format!("the server does not answer: {error}").into());
            }
            tokio::time::sleep(START_POLL).await;
        }
        self.startup = begun.elapsed();
        Ok(())
    }

    /// Where it is.
    pub fn place(&self) -> &Place {
        &self.place
    }

    /// `host:port` for clients.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// The process.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Its memory without the pages of files, in bytes.
    pub fn anonymous_bytes(&self) -> Result<u64, Failure> {
        Ok(usage::anonymous_bytes(self.pid()).ok_or("the server has ended")?)
    }

    /// From its start to the answer to its first request.
    pub fn startup(&self) -> Duration {
        self.startup
    }

    /// Bytes that everything but the raft log takes on the disk.
    pub fn disk_bytes(&self) -> u64 {
        taken_below(&self.place.data())
    }
}

/// Bytes that the files below `directory` take, raft logs apart; what vanishes meanwhile
/// is not counted.
fn taken_below(directory: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(directory) else { return 0 };
    entries
        .flatten()
        .filter(|entry| entry.file_name() != LOG)
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => taken_below(&entry.path()),
            Ok(metadata) => metadata.blocks() * BLOCK_BYTES,
            Err(_) => 0,
        })
        .sum()
}
