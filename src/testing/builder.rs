//! Settings of a test cluster, the configuration of its members, and whether they run in this
//! process or in processes of their own.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::runtime::Handle;

use super::Cluster;
use super::directory::{Directory, Ports};
use super::error::Error;
use super::in_process::InProcess;
use super::journal::Journal;
use super::layer::Layer;
use super::member::{Common, Identity, Member};
use super::names::Names;
use super::network::Network;
use super::own_runtime::OwnRuntime;
use super::process::{Process, Processes};
use super::timeline::Timeline;
use crate::config::{self, ClusterState, Config, Outcome, Url};
use crate::os::task;
use crate::tls::test_certificates;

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

/// The flags that the cluster sets.
const OWN_FLAGS: [&str; 11] = [
    "name",
    "data-dir",
    "wal-dir",
    "in-memory",
    "config-file",
    "listen-client-urls",
    "listen-peer-urls",
    "advertise-client-urls",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-cluster-state",
];

/// The lowest cost of a password hash, so that clients authenticate quickly.
const BCRYPT_COST: u64 = 4;

/// The files of [`Builder::tls`], in PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Certificates {
    /// The CA that has signed the certificate.
    pub ca: PathBuf,
    /// The certificate of members and clients. It names no user.
    pub cert: PathBuf,
    /// Its key.
    pub key: PathBuf,
}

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
    has_etcd_errors: bool,
    flags: Vec<String>,
    has_tls: bool,
    root_password: Option<String>,
    server: Option<Box<Config>>,
}

impl Default for Builder {
    fn default() -> Builder {
        Builder {
            members: 3,
            directory: None,
            change: None,
            program: None,
            fails_without_majority: false,
            has_etcd_errors: false,
            flags: Vec::new(),
            has_tls: false,
            root_password: None,
            server: None,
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
    /// ([`Error::NotSimulated`]). This needs Linux, because a proxy between the members asks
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

    /// Lets requests that meet a change of leader fail as they do in etcd: a read with `leader changed`, and
    /// a write that was sent to the old leader with `request timed out`, after 5 seconds. Without this
    /// setting the members repeat such requests, and a program that mishandles these errors passes.
    ///
    /// Members that are processes behave as their program does.
    pub fn etcd_errors(mut self) -> Builder {
        self.has_etcd_errors = true;
        self
    }

    /// Gives each member these flags, such as `--quota-backend-bytes=1000000`, after [`Builder::config`].
    /// Processes can also get flags that kvorum does not know.
    pub fn flags(mut self, flags: impl IntoIterator<Item: Into<String>>) -> Builder {
        self.flags.extend(flags.into_iter().map(Into::into));
        self
    }

    /// Serves clients with TLS, and demands a certificate of them. [`Cluster::certificates`] has the
    /// generated files.
    pub fn tls(mut self) -> Builder {
        self.has_tls = true;
        self
    }

    /// Adds the user `root` with this password, and enables authentication.
    pub fn root_password(mut self, password: impl Into<String>) -> Builder {
        self.root_password = Some(password.into());
        self
    }

    /// For `--listen-control-url`: a single member with the name, URLs and data of this configuration.
    #[doc(hidden)]
    pub fn server(self, config: Config) -> Builder {
        Builder { members: 1, server: Some(Box::new(config)), ..self }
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
    /// [`Error::NoLeader`], [`Error::Invalid`], [`Error::Request`].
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
        let (names, journal) = (Names::default(), Journal::default());
        let layer = Layer::new(names.clone(), journal.clone());
        let settings = Settings {
            change: self.change,
            flags: self.flags,
            server: self.server,
            certificates: self.has_tls.then(|| certificates(&directory)).transpose()?,
            syncs,
            processes,
            common: Common {
                network: network.clone(),
                layer: layer.clone(),
                root_password: self.root_password,
                has_etcd_errors: self.has_etcd_errors,
            },
        };
        let runtime = OwnRuntime::new().map_err(|error| Error::Io {
            what: "start a thread",
            error,
            next: "check the limits on processes and open files",
        })?;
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
            if settings.server.is_none() {
                prepared.config.initial_cluster = cluster.clone();
            }
            settings.create(prepared, runtime.handle())
        });
        let members = members.collect::<Result<Vec<_>, _>>()?;
        // From now on, an error ends all members.
        let cluster = Cluster {
            members: Arc::new(RwLock::new(members.clone())),
            network,
            leader_delay_max,
            fails_without_majority: self.fails_without_majority,
            disks: Arc::default(),
            history: journal.record(Timeline::new(settings.program(), String::new(), 1)),
            settings,
            changes: Arc::default(),
            names,
            endpoints: Default::default(),
            layer,
            journal,
            runtime,
            directory,
        };
        let starts = members
            .into_iter()
            .map(|member| cluster.runtime.complete(async move { member.start().await }));
        for started in futures_util::future::join_all(starts).await {
            started?;
        }
        cluster.ready().await?;
        let enabled = cluster.admin().await?.enable_authentication().await;
        enabled.map_err(|status| Error::request("enable authentication", &status))?;
        cluster.runtime.handle().spawn(task::boxed(cluster.observer().run()));
        Ok(cluster)
    }
}

/// The settings that members have in common, also those that are added later.
pub(super) struct Settings {
    change: Option<Change>,
    flags: Vec<String>,
    /// See [`Builder::server`].
    pub(super) server: Option<Box<Config>>,
    pub(super) certificates: Option<Certificates>,
    common: Common,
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

    pub(super) fn has_processes(&self) -> bool {
        self.processes.is_some()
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
        if let Some(server) = &self.server {
            let mut config = Config::clone(server);
            if let Some(url) =
                config.listen_client_urls.first_mut().filter(|url| url.port() == Some(0))
            {
                // The port stays the same after a restart.
                *url = url.with_port(ports.client.number);
                config.socket_reuse_port = true;
            }
            return Ok(Prepared { index, config, ports, behind: None });
        }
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
        if let Some(Certificates { ca, cert, key }) = self.certificates.clone() {
            (config.cert_file, config.key_file) = (Some(cert), Some(key));
            (config.trusted_ca_file, config.client_cert_auth) = (Some(ca), true);
        }
        if self.common.root_password.is_some() {
            config.bcrypt_cost = BCRYPT_COST;
        }
        if let Some(change) = &self.change {
            change(&mut config);
        }
        let mut config = self.with_flags(config)?;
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
        Ok(Prepared { index, config, ports, behind })
    }

    /// Applies [`Builder::flags`].
    fn with_flags(&self, config: Config) -> Result<Config, Error> {
        let flags = self.flags.iter().filter(|flag| flag.starts_with('-'));
        let mut names = flags.filter_map(|flag| flag.trim_start_matches('-').split('=').next());
        if let Some(name) = names.find(|name| OWN_FLAGS.contains(name)) {
            return Err(Error::Invalid(format!(
                "the cluster sets --{name} of its members; leave it out"
            )));
        }
        if self.flags.is_empty() {
            return Ok(config);
        }
        match config::parse([config.arguments(), self.flags.clone()].concat(), []) {
            // This field has no flag.
            Outcome::Run { config: parsed, .. } => Ok(Config {
                snapshot_send_bytes_per_sec: config.snapshot_send_bytes_per_sec,
                ..*parsed
            }),
            // The program decides whether it knows them.
            _ if self.processes.is_some() => Ok(config),
            Outcome::Fail { message, .. } | Outcome::Print(message) => Err(Error::Invalid(
                format!("the flags of the members are wrong: {}", message.trim_end()),
            )),
        }
    }

    /// A member that is down, and whose tasks run in this runtime.
    pub(super) fn create(
        &self,
        prepared: Prepared,
        runtime: &Handle,
    ) -> Result<Arc<dyn Member>, Error> {
        let _runtime = runtime.enter();
        let Prepared { index, config, ports, behind } = prepared;
        let client_url = config.listen_client_urls.first().cloned();
        let client_url =
            client_url.ok_or(Error::Nobody("there is no client URL; set --listen-client-urls"))?;
        let peer_urls = config.initial_advertise_peer_urls.clone();
        let identity = Identity { index, name: config.name.clone(), client_url, peer_urls };
        let Some((processes, behind)) = self.processes.clone().zip(behind) else {
            return Ok(Arc::new(InProcess::new(identity, config, self.common.clone(), ports)));
        };
        let front = identity.client_url.with_port(behind.client.number);
        let (config, common) = ((config, self.flags.clone()), (processes, &self.common));
        let process = Process::new(identity, config, common, [ports, behind], front);
        let (what, next) = ("prepare the connections to a member", "check its certificates");
        Ok(Arc::new(process.map_err(|error| Error::Io { what, error, next })?))
    }
}

/// Generates the files of [`Builder::tls`] in the directory of the cluster.
fn certificates(directory: &Directory) -> Result<Certificates, Error> {
    let paths = ["ca.pem", "cert.pem", "key.pem"].map(|name| directory.member(name));
    let write = || {
        paths.iter().zip(test_certificates()?).try_for_each(|(path, pem)| std::fs::write(path, pem))
    };
    let (what, next) =
        ("generate certificates", "check the directory of the cluster, or use no TLS");
    write().map_err(|error| Error::Io { what, error, next })?;
    let [ca, cert, key] = paths;
    Ok(Certificates { ca, cert, key })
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
