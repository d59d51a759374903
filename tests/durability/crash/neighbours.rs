//! Several servers in one process, of which some have a disk that hangs or is full. They all share sled's lock and
//! its threads.

use std::io::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

use bytes::Bytes;
use kvorum::{Config, Server};
use kvorum_member::storage::{Batch, Layout, SledStorage, Storage, StorageError, Table};
use test_common::disk::{Disk, Frozen};
use test_support::scratch::scratch;
use test_support::wait::{WAIT_TIMEOUT, soon, until};
use tokio::time::timeout;

use crate::crash::layouts::{cache_bytes, in_each_layout};

/// More than sled has threads.
const HANGING_SERVERS: usize = 8;

async fn start(dir: &Path, layout: Layout) -> Server {
    let mut config = Config::on_disk(dir).without_sockets();
    config.value_cache_bytes = cache_bytes(layout);
    Server::start(config).await.unwrap()
}

/// The number of this process's checkpoint threads that wait in the kernel, and cannot be interrupted.
fn blocked_checkpoint_threads() -> usize {
    let mut count = 0;
    for task in fs::read_dir("/proc/self/task").unwrap() {
        // A thread may end meanwhile.
        let stat = fs::read_to_string(task.unwrap().path().join("stat")).unwrap_or_default();
        if stat.contains("(kvorum-checkpoi) D") {
            count += 1;
        }
    }
    count
}

/// Freezes the disk between a write to each server and its checkpoint, which follows after a second. Returns `None` if
/// the freeze came too late for that.
async fn freeze(disk: &Disk, servers: &[Server]) -> Option<Frozen> {
    for server in servers {
        server.client().put("key", "value").await.unwrap();
    }
    let frozen = disk.freeze();
    let all_hang = || blocked_checkpoint_threads() >= servers.len();
    let hung = until("the checkpoints", async || all_hang().then_some(()));
    timeout(Duration::from_secs(5), hung).await.ok()?;
    Some(frozen)
}

in_each_layout!(a_frozen_disk_blocks_no_other_server, as root);
async fn a_frozen_disk_blocks_no_other_server(layout: Layout) {
    let (disk, other_dir) = (Disk::ext4(2 << 30), scratch());
    let mut hanging = Vec::new();
    for number in 0..HANGING_SERVERS {
        hanging.push(start(&disk.path().join(number.to_string()), layout).await);
    }
    let other = start(other_dir.path(), layout).await;

    let frozen = until("all checkpoints to hang", async || freeze(&disk, &hanging).await).await;

    let restarts = async {
        let mut other = other;
        for number in 0..10 {
            other.client().put(number.to_string(), "value").await.unwrap();
            other.shutdown().await.unwrap();
            other = start(other_dir.path(), layout).await;
        }
        other.shutdown().await.unwrap();
    };
    soon("the restarts of the other server", restarts).await;

    drop(frozen);
    for server in hanging {
        server.client().put("key", "value").await.unwrap();
        server.shutdown().await.unwrap();
    }
}

fn write_version(storage: &mut SledStorage, number: u64, bytes: usize) -> Result<(), StorageError> {
    let version = (Bytes::copy_from_slice(&number.to_be_bytes()), vec![7; bytes].into());
    storage.append_versions(&mut std::iter::once(version))?;
    let mut batch = Batch::new();
    batch.put(Table::Head, "head", vec![7; bytes]);
    storage.write(batch)?;
    storage.sync()
}

/// Writes to a new checkpoint whose disk has just become full, until that fails. Then closes the checkpoint.
fn write_until_full(disk: &Path, bytes: usize) -> StorageError {
    let (dir, ballast) = (disk.join(bytes.to_string()), disk.join("ballast"));
    let mut storage = SledStorage::open(&dir).unwrap();
    write_version(&mut storage, 0, bytes).unwrap();
    let mut file = fs::File::create(&ballast).unwrap();
    while file.write_all(&[0; 4096]).is_ok() {}
    let error = (1..).find_map(|number| write_version(&mut storage, number, bytes).err());
    drop(storage);
    // Removing the file would not free its space while a new child of another test still has its descriptor.
    file.set_len(0).unwrap();
    fs::remove_dir_all(dir).unwrap();
    error.unwrap()
}

/// sled does not wake the waiting thread after each failed write. The sizes make the disk become full in different
/// writes.
#[test]
#[ignore = "needs root: just test-root"]
fn a_failed_write_ends_while_another_checkpoint_writes() {
    static IS_DONE: AtomicBool = AtomicBool::new(false);
    let (disk, other_dir) = (Disk::tmpfs(1 << 20), scratch());
    let mut other = SledStorage::open(other_dir.path()).unwrap();
    let neighbour = thread::spawn(move || {
        let mut number = 0;
        while !IS_DONE.load(Ordering::Relaxed) {
            write_version(&mut other, number, 100).unwrap();
            number += 1;
        }
        number
    });
    for bytes in 1..200 {
        let (path, (ended, result)) = (disk.path(), mpsc::channel());
        thread::spawn(move || ended.send(write_until_full(&path, bytes)));
        let error = result.recv_timeout(WAIT_TIMEOUT).expect("the write ends");
        assert!(error.is_full(), "{bytes} bytes: {error}");
    }
    IS_DONE.store(true, Ordering::Relaxed);
    assert!(neighbour.join().unwrap() > 0);
}
