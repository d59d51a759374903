//! The space that a server takes on the disk, and the pause between two servers.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use crate::servers::server::Server;

/// The directory of the raft log, for etcd and kvorum.
const WAL: &str = "wal";
/// The unit in which the kernel counts the blocks of a file.
const BLOCK_BYTES: u64 = 512;
/// How long removed files can keep a disk busy after a sync.
const DISCARDING: Duration = Duration::from_secs(4);

impl Server {
    /// The disk space of the data, without the raft log, in bytes.
    pub fn disk_bytes(&self) -> u64 {
        sum_below(&self.member.data_dir(), Some(WAL), |file| file.blocks() * BLOCK_BYTES)
    }

    /// The sum of the lengths of all data files, in bytes.
    pub fn file_bytes(&self) -> u64 {
        sum_below(&self.member.data_dir(), None, Metadata::len)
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
