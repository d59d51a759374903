//! The configuration of the members of a test cluster, and whether they run in this process or in processes
//! of their own.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kvorum_server::config::{self, ClusterState, Config, Outcome, Url};
use kvorum_server::tls::test_certificates;
use tokio::runtime::Handle;

use crate::error::Error;
use crate::members::directory::{Directory, Ports};
use crate::members::in_process::InProcess;
use crate::members::process::{Process, Processes};
use crate::members::{Common, Identity, Member};

/// Time between two heartbeats, in milliseconds.
const HEARTBEAT_MS: u64 = 20;
/// Time without a leader after which an election begins, in milliseconds. When the leader's
/// connections break, as after a kill, a fifth of it is enough.
const ELECTION_MS: u64 = 200;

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

/// The flags that have no effect on a member in this process.
const PROCESS_FLAGS: [&str; 12] = [
    "logger",
    "log-level",
    "log-format",
    "log-outputs",
    "enable-log-rotation",
    "log-rotation-config-json",
    "memory-mlock",
    "experimental-memory-mlock",
    "listen-urls-file",
    "listen-control-url",
    "test-members",
    "exit-with-parent",
];

/// The lowest cost of a password hash, so that clients authenticate quickly.
const BCRYPT_COST: u64 = 4;

/// The files of [`Builder::tls`](super::Builder::tls), in PEM.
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

pub(super) type Change = Arc<dyn Fn(&mut Config) + Send + Sync>;

/// The settings that members have in common, also those that are added later.
pub(crate) struct Settings {
    pub(super) change: Option<Change>,
    pub(super) flags: Vec<String>,
    /// Those of the first members.
    pub(super) client_ports: Vec<u16>,
    /// See [`Builder::server`](super::Builder::server).
    pub(crate) server: Option<Box<Config>>,
    pub(crate) certificates: Option<Certificates>,
    pub(super) common: Common,
    /// Whether the data must survive a crash of the machine.
    pub(super) syncs: bool,
    /// `None` if the members run in this process.
    pub(super) processes: Option<Arc<Processes>>,
}

/// What a member needs to be created.
pub(crate) struct Prepared {
    index: usize,
    /// Complete except for `--initial-cluster`.
    pub(crate) config: Config,
    ports: Ports,
    /// The ports behind the proxy of a process.
    behind: Option<Ports>,
}

impl Settings {
    /// The program that the members run, with its version.
    pub(crate) fn program(&self) -> &str {
        self.processes.as_ref().map_or(OWN_PROGRAM, |processes| processes.title())
    }

    pub(crate) fn has_processes(&self) -> bool {
        self.processes.is_some()
    }

    /// Reserves the ports of a member, and prepares its configuration.
    pub(crate) fn prepare(
        &self,
        index: usize,
        directory: &Arc<Directory>,
    ) -> Result<Prepared, Error> {
        let name = format!("m{}", index.saturating_add(1));
        let reserve = |name: &str, client| {
            directory.ports(name, client).map_err(|error| Error::Io {
                what: "reserve a port",
                error,
                next: "if another program uses it, stop that program, or use another port or directory",
            })
        };
        let ports = reserve(&name, self.client_ports.get(index).copied())?;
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
        let behind =
            is_process.then(|| reserve(&format!("{name}-behind-proxy"), None)).transpose()?;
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
        let mut own = config.listen_metrics_urls.iter().chain(&config.listen_client_http_urls);
        if let Some(url) = own.find(|url| index > 0 && url.port() != Some(0)) {
            return Err(Error::Invalid(format!(
                "several members cannot listen on {}; leave out --listen-metrics-urls and --listen-client-http-urls. \
                 The client URL of each member has /metrics",
                url.as_str()
            )));
        }
        let mut client = url(ports.client.number, config.cert_file.is_some() || config.auto_tls)?;
        if self.client_ports.get(index).is_none_or(|port| *port == 0) {
            client = client.for_same_user();
        }
        let has_tls = config.peer_cert_file.is_some() || config.peer_auto_tls;
        let peer = url(ports.peer.number, has_tls)?.for_same_user();
        let listen = behind.as_ref().map(|behind| url(behind.peer.number, has_tls)).transpose()?;
        config = Config {
            name,
            data_dir,
            wal_dir: None,
            in_memory: false,
            listen_client_urls: vec![client.clone()],
            advertise_client_urls: vec![client],
            listen_peer_urls: vec![listen.unwrap_or_else(|| peer.clone())],
            initial_advertise_peer_urls: vec![peer],
            initial_cluster_state: ClusterState::New,
            // Old versions of etcd do not have this flag, and other programs do not need it.
            socket_reuse_port: !is_process,
            ..config
        };
        Ok(Prepared { index, config, ports, behind })
    }

    /// Applies [`Builder::flags`](super::Builder::flags).
    fn with_flags(&self, mut config: Config) -> Result<Config, Error> {
        let flags = self.flags.iter().filter(|flag| flag.starts_with('-'));
        let names = flags.filter_map(|flag| flag.trim_start_matches('-').split('=').next());
        let is_ignored = |name: &&str| !self.has_processes() && PROCESS_FLAGS.contains(name);
        if let Some(name) = names.clone().find(is_ignored) {
            return Err(Error::Invalid(format!(
                "--{name} is for a whole process, and the members share one; leave it out, or use --program kvorum"
            )));
        }
        if let Some(name) = names.clone().find(|name| OWN_FLAGS.contains(name)) {
            return Err(Error::Invalid(format!(
                "the cluster sets --{name} of its members; leave it out"
            )));
        }
        if self.flags.is_empty() {
            return Ok(config);
        }
        // The caller chooses the URLs afterwards, with TLS if there is a certificate. The check must not see plain ones.
        let is_given = |flag: &str| names.clone().any(|name| name == flag);
        if config.cert_file.is_some() || is_given("cert-file") {
            config.listen_client_urls = vec![url(0, true)?];
        }
        if config.peer_cert_file.is_some() || is_given("peer-cert-file") {
            config.listen_peer_urls = vec![url(0, true)?];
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
    pub(crate) fn create(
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

impl Certificates {
    /// Generates the files in this directory.
    ///
    /// # Errors
    /// [`Error::Io`].
    #[doc(hidden)]
    pub fn generate(directory: &Path) -> Result<Certificates, Error> {
        Certificates::generate_for(directory, &[])
    }

    /// [`Certificates::generate`] with further host names.
    ///
    /// # Errors
    /// [`Error::Io`].
    #[doc(hidden)]
    pub fn generate_for(directory: &Path, hosts: &[String]) -> Result<Certificates, Error> {
        let paths = ["ca.pem", "cert.pem", "key.pem"].map(|name| directory.join(name));
        let write = || {
            paths
                .iter()
                .zip(test_certificates(hosts)?)
                .try_for_each(|(path, pem)| std::fs::write(path, pem))
        };
        let (what, next) =
            ("generate certificates", "check the directory of the cluster, or use no TLS");
        write().map_err(|error| Error::Io { what, error, next })?;
        let [ca, cert, key] = paths;
        Ok(Certificates { ca, cert, key })
    }
}

/// The URL of a port of this machine.
fn url(port: u16, has_tls: bool) -> Result<Url, Error> {
    let scheme = if has_tls { "https" } else { "http" };
    let url = format!("{scheme}://127.0.0.1:{port}").parse();
    url.map_err(|reason: kvorum_server::config::InvalidUrl| Error::Io {
        what: "use the URL of a member",
        error: io::Error::other(reason),
        next: "please report this bug",
    })
}
