//! A server under test: a [`Process`] with ports and a data directory, which it keeps when it is
//! started again. Unlike a member of `kvorum::testing`, it can have any flags, and its start may fail.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use super::http;
use super::ports::free_port;
use super::process::{Process, strings};
use super::wait::until_blocking;

/// kvorum or etcd. Dropping it kills it.
pub(crate) struct TestServer {
    /// The first field, so that the process has ended when `owned` is removed.
    process: Process,
    pub(crate) name: String,
    data_dir: PathBuf,
    pub(crate) client_port: u16,
    /// 0 for a member that has no peers: it listens on any port and advertises the default.
    pub(crate) peer_port: u16,
    /// If all connections need certificates, which are in the process's directory: a port that
    /// answers `/health` and `/metrics` without.
    pub(crate) plain_port: Option<u16>,
    /// All flags but those for the fields above. A change counts from the next start on.
    pub(crate) flags: Vec<String>,
    owned: Option<tempfile::TempDir>,
}

/// The server under test: `$KVORUM_TEST_BINARY` if set (another build, or an
/// etcd to try a test out on), else the `kvorum` that cargo built.
pub(crate) fn kvorum() -> PathBuf {
    std::env::var_os("KVORUM_TEST_BINARY")
        .map_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_kvorum")), PathBuf::from)
}

impl TestServer {
    /// A single member that is not started yet. In `directory`, it has its data in `data` and its
    /// log in `data.log`.
    pub(crate) fn new(program: &Path, directory: &Path, data: &str, flags: &[&str]) -> TestServer {
        TestServer {
            process: Process::new(program, directory.join(format!("{data}.log"))),
            name: "default".to_owned(),
            data_dir: directory.join(data),
            client_port: free_port(),
            peer_port: 0,
            plain_port: None,
            flags: strings(flags),
            owned: None,
        }
    }

    /// Starts `program` with etcd's flags for a single node, plus `flags`, in a directory that
    /// goes away with it, and waits until it is healthy.
    ///
    /// # Panics
    ///
    /// If it does not become healthy in time.
    pub(crate) fn start(program: &Path, flags: &[&str]) -> TestServer {
        TestServer::start_prepared(program, flags, |_| {})
    }

    /// As [`start`](Self::start), after `prepare`, which may make the data directory.
    pub(crate) fn start_prepared(
        program: &Path,
        flags: &[&str],
        prepare: impl FnOnce(&TestServer),
    ) -> TestServer {
        let directory = tempfile::Builder::new().prefix("kvorum-test-").tempdir().unwrap();
        let mut server = TestServer::new(program, directory.path(), "data", flags);
        server.owned = Some(directory);
        server.peer_port = free_port();
        server.flags.push(format!("--initial-cluster=default={}", server.peer_url()));
        prepare(&server);
        server.serve();
        server
    }

    /// Starts the process and returns at once.
    pub(crate) fn spawn(&mut self) {
        self.spawn_with(&[]);
    }

    /// The same with flags for this time only.
    pub(crate) fn spawn_with(&mut self, flags: &[&str]) {
        let (client, peer) = (self.client_url(), self.peer_url());
        let mut arguments = strings(&["--name", &self.name]);
        arguments.extend(strings(&["--data-dir", self.data_dir.to_str().unwrap()]));
        arguments.extend(strings(&["--listen-client-urls", &client]));
        arguments.extend(strings(&["--advertise-client-urls", &client]));
        arguments.extend(strings(&["--listen-peer-urls", &peer]));
        if self.peer_port != 0 {
            arguments.extend(strings(&["--initial-advertise-peer-urls", &peer]));
        }
        if let Some(port) = self.plain_port {
            arguments.push(format!("--listen-metrics-urls=http://127.0.0.1:{port}"));
        }
        arguments.extend_from_slice(&self.flags);
        arguments.extend(strings(flags));
        self.process.run(&arguments, &[]);
    }

    /// Starts the process and waits until it is healthy.
    pub(crate) fn serve(&mut self) {
        self.spawn();
        self.wait_until_healthy();
    }

    /// Kills the process if it runs, and starts it on the same ports and directory.
    pub(crate) fn restart(&mut self) {
        self.kill();
        self.serve();
    }

    /// Waits until it is healthy.
    ///
    /// # Panics
    ///
    /// If the process ends first, or does not become healthy in time.
    pub(crate) fn wait_until_healthy(&mut self) {
        if let Err(status) = self.healthy_or_ended() {
            panic!("the server ended with {status} before it was healthy");
        }
    }

    /// Waits for `GET /health` to answer 200, alarms aside, also that of a number without a
    /// name that the differential test raises. If the process ends instead: how.
    pub(crate) fn healthy_or_ended(&mut self) -> Result<(), ExitStatus> {
        let address = self.client_address();
        let path = "/health?exclude=NOSPACE&exclude=CORRUPT&exclude=9";
        until_blocking("a healthy server", || {
            if http::get(&address, path).is_ok_and(|answer| answer.status == 200) {
                return Some(Ok(()));
            }
            self.exit_status().map(Err)
        })
    }

    /// `host:port` that answers plain HTTP.
    pub(crate) fn client_address(&self) -> String {
        format!("127.0.0.1:{}", self.plain_port.unwrap_or(self.client_port))
    }

    /// The URL for clients.
    pub(crate) fn client_url(&self) -> String {
        self.url(self.client_port)
    }

    /// The URL for peers.
    pub(crate) fn peer_url(&self) -> String {
        self.url(self.peer_port)
    }

    fn url(&self, port: u16) -> String {
        let scheme = if self.plain_port.is_some() { "https" } else { "http" };
        format!("{scheme}://127.0.0.1:{port}")
    }

    /// Where the server keeps its data.
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.data_dir.clone()
    }

    /// The same server, told to look for its data elsewhere from its next start on.
    pub(crate) fn move_to(&mut self, data_dir: &Path) {
        self.data_dir = data_dir.to_owned();
    }

    /// A connection that is made when it is needed, and again when it is lost.
    pub(crate) fn channel(&self) -> Channel {
        let mut endpoint = Endpoint::from_shared(self.client_url()).unwrap().tcp_nodelay(true);
        if self.plain_port.is_some() {
            let read = |name: &str| std::fs::read(self.directory().join(name)).unwrap();
            let tls = ClientTlsConfig::new()
                .ca_certificate(Certificate::from_pem(read("ca.pem")))
                .identity(Identity::from_pem(read("client.pem"), read("client.key")));
            endpoint = endpoint.tls_config(tls).unwrap();
        }
        endpoint.connect_lazy()
    }
}

impl Deref for TestServer {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for TestServer {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}
