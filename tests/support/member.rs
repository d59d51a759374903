//! A server of a test or a benchmark: a [`Process`] with ports and a data directory, which it keeps
//! when it is started again. Unlike a member of `kvorum::testing`, it can have any flags, no proxy
//! is in front of it, and its start may fail.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};

use super::ports::free_port;
use super::process::{Process, strings};

/// kvorum or etcd. Dropping it kills it.
pub struct TestServer {
    process: Process,
    pub name: String,
    data_dir: PathBuf,
    pub client_port: u16,
    /// 0 for a member that has no peers: it listens on any port and advertises the default.
    pub peer_port: u16,
    /// If all connections need certificates, which are in the process's directory: a port that
    /// answers `/health` and `/metrics` without.
    pub plain_port: Option<u16>,
    /// All flags but those for the fields above. A change counts from the next start on.
    pub flags: Vec<String>,
}

impl TestServer {
    /// A single member that is not started yet. In `directory`, it has its data in `data` and its
    /// log in `data.log`.
    pub fn new(program: &Path, directory: &Path, data: &str, flags: &[&str]) -> TestServer {
        TestServer {
            process: Process::new(program, directory.join(format!("{data}.log"))),
            name: "default".to_owned(),
            data_dir: directory.join(data),
            client_port: free_port(),
            peer_port: 0,
            plain_port: None,
            flags: strings(flags),
        }
    }

    /// As [`new`](Self::new), for a member of a cluster. It still needs [`initial_cluster`].
    pub fn named(program: &Path, directory: &Path, name: &str, flags: &[&str]) -> TestServer {
        let single = TestServer::new(program, directory, name, flags);
        TestServer { name: name.to_owned(), peer_port: free_port(), ..single }
    }

    /// The arguments of its next start.
    pub fn arguments(&self) -> Vec<String> {
        let (client, peer) = (self.client_url(), self.peer_url());
        let mut arguments = strings(&["--name", &self.name]);
        if !self.flags.iter().any(|flag| flag == "--in-memory") {
            arguments.extend(strings(&["--data-dir", self.data_dir.to_str().unwrap()]));
        }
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
        arguments
    }

    /// `host:port` that answers plain HTTP.
    pub fn client_address(&self) -> String {
        format!("127.0.0.1:{}", self.plain_port.unwrap_or(self.client_port))
    }

    /// The URL for clients.
    pub fn client_url(&self) -> String {
        self.url(self.client_port)
    }

    /// The URL for peers.
    pub fn peer_url(&self) -> String {
        self.url(self.peer_port)
    }

    fn url(&self, port: u16) -> String {
        let scheme = if self.plain_port.is_some() { "https" } else { "http" };
        format!("{scheme}://127.0.0.1:{port}")
    }

    /// Where the server keeps its data.
    pub fn data_dir(&self) -> PathBuf {
        self.data_dir.clone()
    }

    /// The same server, told to look for its data elsewhere from its next start on.
    pub fn move_to(&mut self, data_dir: &Path) {
        self.data_dir = data_dir.to_owned();
    }
}

/// The value of `--initial-cluster` for these members.
pub fn initial_cluster<'a>(members: impl IntoIterator<Item = &'a TestServer>) -> String {
    let entry = |member: &TestServer| format!("{}={}", member.name, member.peer_url());
    members.into_iter().map(entry).collect::<Vec<_>>().join(",")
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
