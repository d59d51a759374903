//! How tests start a [`TestServer`] and wait for it.

use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use super::http;
use super::member::TestServer;
use super::ports::free_port;
use super::process::strings;
use super::wait::until_blocking;

/// The server under test: `$KVORUM_TEST_BINARY` if set (another build, or an
/// etcd to try a test out on), else the `kvorum` that cargo built.
pub fn kvorum() -> PathBuf {
    std::env::var_os("KVORUM_TEST_BINARY")
        .or_else(|| std::env::var_os("CARGO_BIN_EXE_kvorum"))
        .map_or_else(beside_the_tests, PathBuf::from)
}

/// Before Rust 1.94, cargo sets its variable only for the compiler. Test programs are in `deps`.
fn beside_the_tests() -> PathBuf {
    let test = std::env::current_exe().unwrap();
    test.parent().unwrap().with_file_name("kvorum")
}

/// `GET path`: status and body; `None` when nobody answers.
pub async fn get_page(address: String, path: &str) -> Option<(u16, String)> {
    let path = path.to_owned();
    let answer = tokio::task::spawn_blocking(move || http::get(&address, &path)).await.unwrap();
    answer.ok().map(|answer| (answer.status, answer.text()))
}

impl TestServer {
    /// Starts `program` with etcd's flags for a single node, plus `flags`, in a directory that
    /// goes away with it, and waits until it is healthy.
    ///
    /// # Panics
    ///
    /// If it does not become healthy in time.
    pub fn start(program: &Path, flags: &[&str]) -> TestServer {
        TestServer::start_prepared(program, flags, |_| {})
    }

    /// As [`start`](Self::start), after `prepare`, which may make the data directory.
    pub fn start_prepared(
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

    /// See [`get_page`].
    pub async fn get(&self, path: &str) -> Option<(u16, String)> {
        get_page(self.client_address(), path).await
    }

    /// Starts the process and returns at once.
    pub fn spawn(&mut self) {
        self.spawn_with(&[]);
    }

    /// The same with flags for this time only.
    pub fn spawn_with(&mut self, flags: &[&str]) {
        let arguments = [self.arguments(), strings(flags)].concat();
        self.run(&arguments, &[]);
    }

    /// Starts the process and waits until it is healthy.
    pub fn serve(&mut self) {
        self.spawn();
        self.wait_until_healthy();
    }

    /// Kills the process if it runs, and starts it on the same ports and directory.
    pub fn restart(&mut self) {
        self.kill();
        self.serve();
    }

    /// Waits until it is healthy.
    ///
    /// # Panics
    ///
    /// If the process ends first, or does not become healthy in time.
    pub fn wait_until_healthy(&mut self) {
        if let Err(status) = self.healthy_or_ended() {
            panic!("the server ended with {status} before it was healthy");
        }
    }

    /// Waits for `GET /health` to answer 200, alarms aside, also that of a number without a
    /// name that the differential test raises. If the process ends instead: how.
    pub fn healthy_or_ended(&mut self) -> Result<(), ExitStatus> {
        let address = self.client_address();
        let path = "/health?exclude=NOSPACE&exclude=CORRUPT&exclude=9";
        until_blocking("a healthy server", || {
            if http::get(&address, path).is_ok_and(|answer| answer.status == 200) {
                return Some(Ok(()));
            }
            self.exit_status().map(Err)
        })
    }
}
