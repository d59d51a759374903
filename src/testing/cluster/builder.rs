//! The options of a new test cluster, and its start.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kvorum_member::os::task;
use kvorum_server::config::{Config, Url};
use parking_lot::RwLock;

use super::Cluster;
use super::settings::{Certificates, Change, Prepared, Settings};
use super::unmet::UnmetFaults;
use crate::error::Error;
use crate::faults::layer::Layer;
use crate::faults::named_clients::Names;
use crate::faults::network::Network;
use crate::members::Common;
use crate::members::directory::Directory;
use crate::members::own_runtime::OwnRuntime;
use crate::members::process::Processes;
use crate::timeline::Timeline;
use crate::trace::file::TraceFile;
use crate::trace::journal::Journal;

/// The highest number of members at the start of a test cluster.
pub const MEMBERS_MAX: usize = 9;

/// The longest election timeout that etcd and kvorum accept. A program can be a script that adds a flag
/// with another one than that of the cluster.
const ELECTION_MAX: Duration = Duration::from_secs(50);

/// Settings of a new [`Cluster`], see [`Cluster::builder`].
#[derive(Clone)]
#[must_use = "a builder does nothing until it is started"]
pub struct Builder {
    members: usize,
    directory: Option<PathBuf>,
    change: Option<Change>,
    program: Option<PathBuf>,
    refuses_kvorum: bool,
    fails_without_majority: bool,
    has_etcd_errors: bool,
    allows_faults_without_effect: bool,
    flags: Vec<String>,
    client_ports: Vec<u16>,
    has_tls: bool,
    root_password: Option<String>,
    server: Option<Box<Config>>,
    traces: Option<PathBuf>,
}

/// Leaves out the password of root, and the flags, which can have secrets too.
impl std::fmt::Debug for Builder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Builder")
            .field("members", &self.members)
            .field("program", &self.program)
            .finish_non_exhaustive()
    }
}

impl Default for Builder {
    fn default() -> Builder {
        Builder {
            members: 3,
            directory: None,
            change: None,
            program: None,
            refuses_kvorum: false,
            fails_without_majority: false,
            has_etcd_errors: true,
            allows_faults_without_effect: false,
            flags: Vec::new(),
            client_ports: Vec::new(),
            has_tls: false,
            root_password: None,
            server: None,
            traces: None,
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
    /// # use kvorum_testing::Cluster;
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
    /// a write that was sent to the old leader with `request timed out`, after 5 seconds. This is the default.
    ///
    /// Also as in etcd, a leader refuses writes while it transfers its leadership, a new leader gives each lease its
    /// whole TTL, a renewal waits for a leader that is cut off, and a restart ends a member's simple tokens.
    ///
    /// Members that are processes behave as their program does.
    pub fn etcd_errors(mut self) -> Builder {
        self.has_etcd_errors = true;
        self
    }

    /// Lets the members retry requests after a change of leader, as kvorum's servers do. A client without retries then
    /// passes, so use this only for a program that never runs with etcd.
    pub fn kvorum_errors(mut self) -> Builder {
        self.has_etcd_errors = false;
        self
    }

    /// Lets a test pass although one of its faults has affected nothing. See [`Cluster`].
    pub fn allow_faults_without_effect(mut self) -> Builder {
        self.allows_faults_without_effect = true;
        self
    }

    /// Gives each member these flags, such as `--quota-backend-bytes=1000000`, after [`Builder::config`].
    /// Processes can also get flags that kvorum does not know.
    pub fn flags(mut self, flags: impl IntoIterator<Item: Into<String>>) -> Builder {
        self.flags.extend(flags.into_iter().map(Into::into));
        self
    }

    /// Gives the first members these client ports, such as 2379, instead of free ones.
    pub fn client_ports(mut self, ports: impl IntoIterator<Item = u16>) -> Builder {
        self.client_ports = ports.into_iter().collect();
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

    /// Writes all that happens on the cluster to a new file in this directory: `1.jsonl`, `2.jsonl`, …. It has the keys
    /// and values of the requests. Its format can change in any version.
    pub fn save_traces(self, directory: impl Into<PathBuf>) -> Builder {
        Builder { traces: Some(directory.into()), ..self }
    }

    /// For `--errors etcd` with `--program`: the start fails if the program is kvorum, whatever its name.
    #[doc(hidden)]
    pub fn refuse_kvorum(self) -> Builder {
        Builder { refuses_kvorum: true, ..self }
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
        self.start_boxed().await
    }

    /// [Boxed](kvorum_member::os::task).
    fn start_boxed(self) -> BoxFuture<'static, Result<Cluster, Error>> {
        Box::pin(self.start_members())
    }

    async fn start_members(self) -> Result<Cluster, Error> {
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
            Some(program) => {
                let processes = Processes::new(&program, network.clone()).await?;
                if self.refuses_kvorum && processes.title().starts_with("kvorum") {
                    let reason = "it is kvorum, which hides etcd's errors as a process; remove --program or --errors";
                    let program = program.display().to_string();
                    return Err(Error::Program { program, reason: reason.to_owned() });
                }
                Some(Arc::new(processes))
            }
            None => None,
        };
        let (names, journal) = (Names::default(), Journal::default());
        let (what, next) = ("save the trace", "give a directory that you can write to");
        let trace = self.traces.as_deref().map(TraceFile::create).transpose();
        let trace = trace.map_err(|error| Error::Io { what, error, next })?;
        let layer = Layer::new(names.clone(), journal.clone());
        layer.change(|rules| rules.has_auth = self.root_password.is_some());
        let settings = Settings {
            change: self.change,
            flags: self.flags,
            client_ports: self.client_ports,
            server: self.server,
            certificates: self
                .has_tls
                .then(|| Certificates::generate(&directory.member("")))
                .transpose()?,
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
            allows_faults_without_effect: self.allows_faults_without_effect,
            applied: Default::default(),
            disks: Arc::default(),
            history: journal.record(Timeline::new(settings.program(), String::new(), 1)),
            unmet: journal.record(UnmetFaults::default()),
            _trace: trace.map(|file| journal.record(file)),
            settings,
            changes: Arc::default(),
            acting: Default::default(),
            command: Default::default(),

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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn flags_change_only_their_fields() {
        let builder = Cluster::builder().members(1).config(|config| {
            // The first has no flag.
            (config.snapshot_send_bytes_per_sec, config.max_txn_ops) = (7, 8);
        });
        let cluster = builder.flags(["--max-request-bytes=9000"]).start().await.unwrap();
        let config = cluster.settings.prepare(1, &cluster.directory).unwrap().config;
        let fields =
            (config.snapshot_send_bytes_per_sec, config.max_txn_ops, config.max_request_bytes);
        assert_eq!(fields, (7, 8, 9000));
    }
}
