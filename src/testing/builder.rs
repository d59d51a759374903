//! Settings of a test cluster, the configuration of its members, and whether they run in this
//! process or in processes of their own.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;

use super::directory::{Directory, Ports};
use super::error::Error;
use super::in_process::InProcess;
use super::member::{Identity, Member};
use super::network::Network;
use super::process::{Process, Processes};
use super::{Cluster, complete};
use crate::config::{ClusterState, Config, Scheme, Url};

/// The highest number of members at the start of a test cluster.
pub const MEMBERS_MAX: usize = 9;

/// Time between two heartbeats, in milliseconds.
const HEARTBEAT_MS: u64 = 20;
/// Time without a leader after which an election begins, in milliseconds. When the leader's
/// connections break, as after a kill, a fifth of it is enough. Less would cause elections on a busy
/// machine.
const ELECTION_MS: u64 = 200;

/// The longest election timeout that etcd and kvorum accept. A program can be a script that adds a flag
/// with another one than [`ELECTION_MS`].
const ELECTION_MAX: Duration = Duration::from_secs(50);

/// What members run that are in this process.
const OWN_PROGRAM: &str = concat!("kvorum ", env!("CARGO_PKG_VERSION"), " in one process");

type Change = Arc<dyn Fn(&mut Config) + Send + Sync>;

/// Settings of a new [`Cluster`], see [`Cluster::builder`].
#[derive(Clone)]
#[must_use = "a builder does nothing until it is started"]
pub struct Builder {
    members: usize,
    directory: Option<PathBuf>,
    change: Option<Change>,
    program: Option<PathBuf>,
    fails_without_majority: bool,
}

impl Default for Builder {
    fn default() -> Builder {
        Builder {
            members: 3,
            directory: None,
            change: None,
            program: None,
            fails_without_majority: false,
        }
    }
}

impl Builder {
    /// Sets the number of members, 1 to [`MEMBERS_MAX`]. The default is 3.
    pub fn members(mut self, members: usize) -> Builder {
        self.members = members;
        self
    }

    /// Keeps the data in this directory, also when the cluster ends. A later cluster with the same
    /// directory and number of members has the same data and ports. Writes are synced to the disk.
    ///
    /// Without this setting, the data is in memory (`/dev/shm`) or in the temporary directory, is not
    /// synced, and is removed with the cluster.
    pub fn directory(mut self, path: impl Into<PathBuf>) -> Builder {
        self.directory = Some(path.into());
        self
    }

    /// Changes the configuration of each member. The cluster sets names, URLs and directories
    /// afterwards. With certificates or `auto_tls`, the URLs begin with `https`.
    pub fn config(mut self, change: impl Fn(&mut Config) + Send + Sync + 'static) -> Builder {
        self.change = Some(Arc::new(change));
        self
    }

    /// Runs each member as a process of this program, for example to compare kvorum with etcd. The program
    /// takes etcd's flags: it is an etcd, a kvorum, or a script that adds flags. A name without a slash is
    /// looked up in `PATH`. The processes end with this one, even if it gets a SIGKILL.
    ///
    /// Everything works as in one process, except for faults of disks and clocks
    /// ([`Error::NotSimulated`]) and TLS. This needs Linux, because a proxy between the members asks
    /// `/proc` who has opened a connection.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use kvorum::testing::Cluster;
    ///
    /// let cluster = Cluster::builder().program("etcd").start().await?;
    /// let old = cluster.leader().await?;
    /// cluster.client(old).put("greeting", "hello").await?;
    /// cluster.kill(old).await?;
    /// let new = cluster.wait_for_leader_other_than(old).await?;
    /// assert!(cluster.client(new).get("greeting").await?.is_some());
    /// # Ok(())
    /// # }
    /// ```
    pub fn program(mut self, program: impl Into<PathBuf>) -> Builder {
        self.program = Some(program.into());
        self
    }

    /// Lets each operation that needs a leader fail at once with [`Error::NoMajority`] if there can be
    /// none. Without this setting, [`Cluster::leader`] and others wait, because another task may
    /// restart members or heal the network.
    pub fn fail_without_majority(mut self) -> Builder {
        self.fails_without_majority = true;
        self
    }

    /// Starts the members, and waits until they have a leader.
    ///
    /// # Errors
    /// [`Error::Members`], [`Error::Io`], [`Error::Program`], [`Error::Start`], [`Error::Ended`],
    /// [`Error::NoLeader`].
    pub async fn start(self) -> Result<Cluster, Error> {
        if !(1..=MEMBERS_MAX).contains(&self.members) {
            return Err(Error::Members { members: self.members, most: MEMBERS_MAX });
        }
        let syncs = self.directory.is_some();
        let (directory, next) = match self.directory {
            Some(path) => (Directory::kept(path), "check its permissions, or choose another one"),
            None => (Directory::temporary(), "set TMPDIR to a directory that can be written"),
        };
        let what = "use the directory of the cluster";
        let directory = Arc::new(directory.map_err(|error| Error::Io { what, error, next })?);
        let network = Network::new();
        let processes = match self.program {
            Some(program) => Some(Arc::new(Processes::new(&program, network.clone()).await?)),
            None => None,
        };
        let settings = Settings { change: self.change, syncs, processes };
        let mut prepared = Vec::new();
        for index in 0..self.members {
            prepared.push(settings.prepare(index, &directory)?);
        }
        // After a delay like this, an answer takes two election timeouts. By then, the leader has given
        // up, and so has each candidate.
        let leader_delay_max = match prepared.first() {
            Some(first) if settings.processes.is_none() => {
                Duration::from_millis(first.config.election_timeout)
            }
            _ => ELECTION_MAX,
        };
        let cluster: BTreeMap<String, Vec<Url>> = prepared
            .iter()
            .map(|Prepared { config, .. }| {
                (config.name.clone(), config.initial_advertise_peer_urls.clone())
            })
            .collect();
        let members = prepared.into_iter().map(|mut prepared| {
            prepared.config.initial_cluster = cluster.clone();
            settings.create(prepared, &network)
        });
        let members: Vec<_> = members.collect();
        // From now on, an error ends all members.
        let cluster = Cluster {
            members: Arc::new(RwLock::new(members.clone())),
            network,
            leader_delay_max,
            fails_without_majority: self.fails_without_majority,
            disks: Arc::default(),
            settings,
            changes: Arc::default(),
            directory,
        };
        let starts =
            members.into_iter().map(|member| complete(async move { member.start().await }));
        for started in futures_util::future::join_all(starts).await {
            started?;
        }
        cluster.ready().await?;
        Ok(cluster)
    }
}

/// The settings that members have in common, also those that are added later.
pub(super) struct Settings {
    change: Option<Change>,
    /// Whether the data must survive a crash of the machine.
    syncs: bool,
    /// `None` if the members run in this process.
    processes: Option<Arc<Processes>>,
}

/// What a member needs to be created.
pub(super) struct Prepared {
    index: usize,
    /// Complete except for `--initial-cluster`.
    pub(super) config: Config,
    ports: Ports,
    /// The ports behind the proxy of a process.
    behind: Option<Ports>,
}

impl Settings {
    /// The program that the members run, with its version.
    pub(super) fn program(&self) -> &str {
        self.processes.as_ref().map_or(OWN_PROGRAM, |processes| processes.title())
    }

    /// Reserves the ports of a member, and prepares its configuration.
    pub(super) fn prepare(
        &self,
        index: usize,
        directory: &Arc<Directory>,
    ) -> Result<Prepared, Error> {
        let name = format!("m{}", index.saturating_add(1));
        let reserve = |name: &str| {
            directory.ports(name).map_err(|error| Error::Io {
                what: "reserve a port",
                error,
                next: "if another program uses it, stop that program, or use another directory",
            })
        };
        let ports = reserve(&name)?;
        let is_process = self.processes.is_some();
        let behind = is_process.then(|| reserve(&format!("{name}-behind-proxy"))).transpose()?;
        let data_dir = directory.member(&name);
        let mut config = Config {
            heartbeat_interval: HEARTBEAT_MS,
            election_timeout: ELECTION_MS,
            unsafe_no_fsync: !self.syncs,
            // Otherwise no member can be added in the first seconds.
            strict_reconfig_check: false,
            ..Config::for_test(&data_dir)
        };
        if let Some(change) = &self.change {
            change(&mut config);
        }
        let client = url(ports.client.number, config.cert_file.is_some() || config.auto_tls)?;
        let has_tls = config.peer_cert_file.is_some() || config.peer_auto_tls;
        let peer = url(ports.peer.number, has_tls)?;
        let listen = behind.as_ref().map(|behind| url(behind.peer.number, has_tls)).transpose()?;
        config = Config {
            name,
            data_dir,
            wal_dir: None,
            in_memory: false,
            listen_client_urls: client.clone(),
            advertise_client_urls: client,
            listen_peer_urls: listen.unwrap_or_else(|| peer.clone()),
            initial_advertise_peer_urls: peer,
            initial_cluster_state: ClusterState::New,
            // Old versions of etcd do not have this flag, and other programs do not need it.
            socket_reuse_port: !is_process,
            ..config
        };
        let mut urls = config.listen_client_urls.iter().chain(&config.listen_peer_urls);
        if let Some(processes) = &self.processes
            && urls.any(|url| url.scheme() == Scheme::Https)
        {
            return Err(Error::Program {
                program: processes.title().to_owned(),
                reason: "members that are processes of their own have no TLS; remove the \
                         certificates from Builder::config"
                    .to_owned(),
            });
        }
        Ok(Prepared { index, config, ports, behind })
    }

    /// A member that is down.
    pub(super) fn create(&self, prepared: Prepared, network: &Network) -> Arc<dyn Member> {
        let Prepared { index, config, ports, behind } = prepared;
        let client_url = config.advertise_client_urls.first().map(|url| url.as_str().to_owned());
        let identity = Identity {
            index,
            name: config.name.clone(),
            client_url: client_url.unwrap_or_default(),
            peer_urls: config.initial_advertise_peer_urls.clone(),
        };
        match (&self.processes, behind) {
            (Some(processes), Some(behind)) => {
                Arc::new(Process::new(identity, config, Arc::clone(processes), [ports, behind]))
            }
            _ => Arc::new(InProcess::new(identity, config, network.clone(), ports)),
        }
    }
}

/// The URL of a port of this machine, as a list.
fn url(port: u16, has_tls: bool) -> Result<Vec<Url>, Error> {
    let scheme = if has_tls { "https" } else { "http" };
    let url = format!("{scheme}://127.0.0.1:{port}").parse();
    url.map(|url| vec![url]).map_err(|reason: String| Error::Io {
        what: "use the URL of a member",
        error: io::Error::other(reason),
        next: "please report this bug",
    })
}
