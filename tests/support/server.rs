//! How tests start a [`TestServer`], wait for it, and connect to it.

use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use super::http;
pub(crate) use super::member::TestServer;
use super::ports::free_port;
use super::process::strings;
use super::wait::until_blocking;

/// The server under test: `$KVORUM_TEST_BINARY` if set (another build, or an
/// etcd to try a test out on), else the `kvorum` that cargo built.
pub(crate) fn kvorum() -> PathBuf {
    std::env::var_os("KVORUM_TEST_BINARY")
        .map_or_else(|| PathBuf::from(env!("CARGO_BIN_EXE_kvorum")), PathBuf::from)
}

impl TestServer {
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
        let arguments = [self.arguments(), strings(flags)].concat();
        self.run(&arguments, &[]);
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
