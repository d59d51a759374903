//! The directory, the ports and the command line of one member.
//!
//! etcd and kvorum get the same flags: a name, addresses, the data directory and the log level.

use std::fs::{self, Metadata};
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use kvorum::random::Rng;

use crate::error::Failure;
use crate::servers::cgroup::Cgroup;

/// These ports are below those of outgoing connections, which could take a member's port while it
/// is down.
const PORTS: std::ops::Range<u16> = 10_000..32_000;
/// The directory of the raft log, for etcd and kvorum.
const WAL: &str = "wal";
/// The unit in which the kernel counts the blocks of a file.
const BLOCK_BYTES: u64 = 512;
/// How long removed files can keep a disk busy after a sync.
const DISCARDING: Duration = Duration::from_secs(4);

/// A directory and ports for a member. The directory is removed when this is dropped.
pub struct Place {
    name: String,
    directory: PathBuf,
    endpoint: String,
    peer_url: String,
    /// The file through which the member joins its cgroup.
    cgroup: Option<PathBuf>,
    flags: &'static [&'static str],
}

impl Drop for Place {
    fn drop(&mut self) {
        let _removed = fs::remove_dir_all(&self.directory);
    }
}

impl Place {
    /// Creates a directory below `parent`, and chooses free ports.
    pub fn below(parent: &Path) -> Result<Place, Failure> {
        let [client, peer] = free_ports()?;
        Place::with_ports(parent, client, peer)
    }

    /// Creates a directory below `parent`, for a member with these ports.
    pub fn with_ports(parent: &Path, client: u16, peer: u16) -> Result<Place, Failure> {
        let name = format!("member-{client}");
        let directory = parent.join(&name);
        fs::create_dir_all(&directory)?;
        let (endpoint, peer_url) =
            (format!("127.0.0.1:{client}"), format!("http://127.0.0.1:{peer}"));
        Ok(Place { name, directory, endpoint, peer_url, cgroup: None, flags: &[] })
    }

    /// Lets the member run in `cgroup`.
    pub fn within(mut self, cgroup: &Cgroup) -> Place {
        self.cgroup = Some(cgroup.processes());
        self
    }

    /// Gives the member more flags.
    pub fn with_flags(mut self, flags: &'static [&'static str]) -> Place {
        self.flags = flags;
        self
    }

    /// `host:port` for clients.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// A file or directory in its directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// The data directory. The member or a restore creates it.
    pub fn data(&self) -> PathBuf {
        self.path("data")
    }

    /// The file for the member's output.
    pub fn log(&self) -> PathBuf {
        self.path("log")
    }

    /// The member's part of `--initial-cluster`.
    pub fn initial_cluster_entry(&self) -> String {
        format!("{}={}", self.name, self.peer_url)
    }

    /// The flags that identify the member and its cluster, for a server or a restore.
    pub fn identity(&self, initial_cluster: &str) -> Vec<String> {
        let flags = [
            ["--name", self.name.as_str()],
            ["--initial-advertise-peer-urls", &self.peer_url],
            ["--initial-cluster", initial_cluster],
        ];
        flags.into_iter().flatten().map(str::to_owned).collect()
    }

    /// The command that runs `program` as this member.
    pub fn command(&self, program: &Path, initial_cluster: &str) -> Command {
        let mut command = Command::new(program);
        if let Some(processes) = &self.cgroup {
            // It joins before the program starts, which may size its caches by the limit.
            command = Command::new("sh");
            command.args(["-c", r#"echo $$ > "$0" && exec "$@""#]).arg(processes).arg(program);
        }
        let client_url = format!("http://{}", self.endpoint);
        command
            .args(self.identity(initial_cluster))
            .arg("--data-dir")
            .arg(self.data())
            .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &self.peer_url, "--log-level", "error"])
            .args(self.flags);
        command
    }

    /// The disk space of the data, without the raft log, in bytes.
    pub fn disk_bytes(&self) -> u64 {
        sum_below(&self.data(), Some(WAL), |file| file.blocks() * BLOCK_BYTES)
    }

    /// The sum of the lengths of all data files, in bytes.
    pub fn file_bytes(&self) -> u64 {
        sum_below(&self.data(), None, Metadata::len)
    }
}

/// Adds up `size` of the files below `directory`, except for entries with the name `skip`. Files that
/// are removed meanwhile count as 0.
fn sum_below(directory: &Path, skip: Option<&str>, size: fn(&Metadata) -> u64) -> u64 {
    let Ok(entries) = fs::read_dir(directory) else { return 0 };
    entries
        .flatten()
        .filter(|entry| skip.is_none_or(|name| entry.file_name() != name))
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => sum_below(&entry.path(), skip, size),
            Ok(metadata) => size(&metadata),
            Err(_) => 0,
        })
        .sum()
}

/// Gives the disk time to discard the files of earlier servers. That can block all syncs for
/// hundreds of milliseconds, which would count as the latency of the next server.
pub async fn wait_for_idle_disk() {
    rustix::fs::sync();
    tokio::time::sleep(DISCARDING).await;
}

/// Distinct ports that are not in use.
pub fn free_ports<const N: usize>() -> Result<[u16; N], Failure> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
    let mut random = Rng::new(u64::from(now.subsec_nanos()) ^ u64::from(std::process::id()) << 32);
    // Each port stays bound until the end, so that none is chosen twice.
    let mut held = Vec::new();
    for _ in PORTS {
        if held.len() == N {
            break;
        }
        let offset = random.next() % PORTS.len() as u64;
        held.extend(TcpListener::bind(("127.0.0.1", PORTS.start + offset as u16)));
    }
    let ports: Vec<u16> = held
        .iter()
        .map(|listener| listener.local_addr().map(|address| address.port()))
        .collect::<Result<_, _>>()?;
    ports.try_into().map_err(|_| "too few ports are free".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_ports_are_distinct_and_below_the_ephemeral_ports() {
        let ports: [u16; 6] = free_ports().expect("ports");
        for (index, port) in ports.iter().enumerate() {
            assert!(PORTS.contains(port));
            assert!(!ports[..index].contains(port));
        }
    }
}
