//! A full disk. The server refuses writes that need space, or stops with an error that gives the
//! reason. No data is lost, and the server continues when there is space again.
//!
//! The limit for sled falls with the free space, so a member that begins there moves its versions to the version
//! file while the disk fills. On a disk of less than 64 MiB, they are never in sled.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum::pb::etcdserverpb::kv_client::KvClient;
use kvorum::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use kvorum::pb::etcdserverpb::{
    CompactionRequest, DefragmentRequest, DeleteRangeRequest, PutRequest, RangeRequest,
    StatusRequest,
};
use kvorum_member::random::Rng;
use kvorum_member::storage::{Batch, Layout, SledStorage, Storage as _, StorageError, Table};
use test_common::cluster::{Ask as _, Cluster};
use test_common::disk::Disk;
use test_common::scrape::Scrape;
use test_support::http;
use test_support::member::TestServer;
use test_support::ports::free_port;
use test_support::server::kvorum;
use test_support::wait::{POLL, WAIT_TIMEOUT, until_blocking};
use tokio::task::JoinHandle;
use tonic::{Code, Status};

use crate::crash::history::{Changes, History, PREFIX};
use crate::crash::layouts::{cache_flag, in_each_layout};
use crate::crash::load::{Load, Mix};
use crate::crash::{seeded, watcher};

/// The reserve is 4 MiB and as much as the data, the log's segment 8 MiB.
const DISK_BYTES: u64 = 256 << 20;
/// Room for three segments and a checkpoint worth making smaller.
const FILLED_DISK_BYTES: u64 = 448 << 20;
/// What is to be written anew when the disk fills meanwhile.
const DEFRAGMENTED_BYTES: i64 = 80 << 20;
/// The file of another program that fills the disk.
const OTHER: &str = "other";
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
/// With this flag, a member reads almost all values from its checkpoint.
const SMALL_CACHE: &str = "--value-cache-bytes=20000";
/// What a refusal says when the disk is the cause and not the quota, and what the member's status,
/// `/readyz?verbose` and the log say.
const DISK_FULL: &str = "is almost full";
/// Much of this and there is no space left on the disk.
const FILL_VALUE_BYTES: usize = 256 << 10;
/// How long a disk stays full while checkpoints are due every second.
const FULL_FOR: Duration = Duration::from_millis(2500);

/// Free bytes on a disk on which what is restored has no room: not for the first of its keys, not
/// for the last, not for the log.
const TOO_FEW_BYTES: [u64; 3] = [1 << 20, 12 << 20, 17 << 20];
/// And on which it has.
const ENOUGH_BYTES: u64 = 64 << 20;

/// A server on a small disk, clients' memory of it, and a watcher.
struct Rig {
    node: TestServer,
    history: Arc<History>,
    follower: JoinHandle<()>,
    rng: Rng,
    disk: Disk,
    /// What the last [`Rig::fill`] left free.
    leave_bytes: u64,
    _directory: tempfile::TempDir,
}

impl Rig {
    fn new(disk: Disk, layout: Layout) -> Rig {
        let rng = seeded();
        let directory = tempfile::tempdir().unwrap();
        let flags = ["--snapshot-count=200", "--snapshot-catchup-entries=10", &cache_flag(layout)];
        let mut node = TestServer::new(&kvorum(), directory.path(), "data", &flags);
        node.move_to(&disk.path().join("data"));
        let history = Arc::new(History::new());
        let follower = tokio::spawn(watcher::follow(node.channel(), Arc::clone(&history)));
        Rig { node, history, follower, rng, disk, leave_bytes: 0, _directory: directory }
    }

    async fn load_for(&mut self, time: Duration, mix: Mix) {
        let load = Load::start(&self.node.channel(), &self.history, mix, &mut self.rng);
        tokio::time::sleep(time).await;
        load.finish().await;
    }

    async fn verify(&mut self) {
        self.history.verify(self.node.channel(), &mut self.rng).await;
        assert!(!self.follower.is_finished(), "the watcher has failed");
        assert!(!self.node.log().contains("panicked"), "{}", self.node.log_tail());
    }

    async fn put(&self) -> Result<(), Status> {
        let put = PutRequest {
            key: format!("{PREFIX}-probe").into(),
            value: format!("{:?}", Instant::now()).into(),
            ..Default::default()
        };
        self.history.attempt(&put.value);
        let floor = self.history.told();
        let changes = Changes::from([(put.key.clone(), Some(put.value.clone()))]);
        let told = KvClient::new(self.node.channel()).put(put).await?.into_inner();
        self.history.acknowledge(told.header.expect("a header").revision, floor, changes);
        Ok(())
    }

    /// Waits until puts are refused for want of space; `false` if the server stopped.
    async fn wait_until_refused(&mut self) -> bool {
        const FILLING_MAX: Duration = Duration::from_secs(300);
        let (began, mut shrank, mut least_free) = (Instant::now(), Instant::now(), u64::MAX);
        while shrank.elapsed() < WAIT_TIMEOUT && began.elapsed() < FILLING_MAX {
            if self.node.exit_status().is_some() {
                return false;
            }
            // The server frees compacted data, which can end the shortage. The other file takes that space.
            if let Ok(other) = File::options().append(true).open(self.disk.path().join(OTHER)) {
                grow(&self.disk.path(), other, self.leave_bytes);
            }
            // A busy machine takes minutes to fill the disk.
            let free = rustix::fs::statvfs(self.disk.path()).unwrap().f_bavail;
            if free < least_free {
                (shrank, least_free) = (Instant::now(), free);
            }
            match self.put().await {
                Ok(()) => {}
                Err(status) if status.message().starts_with(NO_SPACE) => {
                    assert_eq!(status.code(), Code::ResourceExhausted);
                    assert!(status.message().len() > NO_SPACE.len(), "says that it is the disk");
                    return true;
                }
                Err(status) => println!("while the disk fills: {status}"),
            }
            tokio::time::sleep(POLL).await;
        }
        panic!("writes go on:\n{}", self.node.log_tail());
    }

    async fn wait_until_accepted(&mut self) {
        let began = Instant::now();
        while let Err(status) = self.put().await {
            assert!(began.elapsed() < WAIT_TIMEOUT, "{status}\n{}", self.node.log_tail());
            tokio::time::sleep(POLL).await;
        }
    }

    /// All that takes no space is served.
    async fn check_what_is_still_served(&mut self) {
        let mut kv = KvClient::new(self.node.channel());
        let range = RangeRequest { key: format!("{PREFIX}0001").into(), ..Default::default() };
        kv.range(range).await.expect("reads go on");
        let delete =
            DeleteRangeRequest { key: format!("{PREFIX}-none").into(), ..Default::default() };
        kv.delete_range(delete).await.expect("deletes go on");
        let revision = self.history.seen();
        self.history.ask_compaction(revision);
        let compaction = CompactionRequest { revision, physical: true };
        match kv.compact(compaction).await {
            Ok(_) => self.history.compacted(revision),
            // It went on the last time, and nothing was written since.
            Err(status) => assert_eq!(status.code(), Code::OutOfRange, "{status}"),
        }
        assert!(self.is_healthy());
        self.verify().await;
    }

    /// `GET /health`, which fails while there is an alarm.
    fn is_healthy(&self) -> bool {
        let answer = http::get(&self.node.client_address(), "/health");
        answer.is_ok_and(|answer| answer.status == 200)
    }

    /// What `etcdctl endpoint status` has in its column of errors.
    async fn status_errors(&self) -> Vec<String> {
        let mut maintenance = MaintenanceClient::new(self.node.channel());
        let status = maintenance.status(StatusRequest {}).await.expect("answers");
        status.into_inner().errors
    }

    async fn db_size(&self) -> i64 {
        let mut maintenance = MaintenanceClient::new(self.node.channel());
        maintenance.status(StatusRequest {}).await.expect("answers").into_inner().db_size
    }

    /// Another program's file that leaves this much free.
    fn fill(&mut self, leave_bytes: u64) -> PathBuf {
        let path = self.disk.path().join(OTHER);
        self.leave_bytes = leave_bytes;
        fill(&self.disk.path(), &path, leave_bytes);
        path
    }
}

/// Writes a file until no more than `leave_bytes` are free.
fn fill(disk: &Path, path: &Path, leave_bytes: u64) {
    grow(disk, File::create(path).unwrap(), leave_bytes);
}

fn grow(disk: &Path, mut file: File, leave_bytes: u64) {
    // Something a file system does not compress away or keep in the inode.
    let piece = vec![0x5a; 1 << 20];
    loop {
        let stat = rustix::fs::statvfs(disk).unwrap();
        let spare = (stat.f_bavail * stat.f_frsize).saturating_sub(leave_bytes);
        let bytes = piece.len().min(usize::try_from(spare).unwrap());
        if bytes == 0 || file.write_all(&piece[..bytes]).is_err() {
            break;
        }
    }
    // What could not be allocated need not be there.
    let _ = file.sync_all();
}

in_each_layout!(what_takes_space_is_refused_until_there_is_some, as root);
async fn what_takes_space_is_refused_until_there_is_some(layout: Layout) {
    let mut rig = Rig::new(Disk::ext4(DISK_BYTES), layout);
    rig.node.serve();
    rig.load_for(Duration::from_millis(500), Mix::Everything).await;
    for leave_bytes in [4 << 20, 3 << 20] {
        let other = rig.fill(leave_bytes);
        assert!(rig.wait_until_refused().await, "{}", rig.node.log_tail());
        rig.load_for(Duration::from_millis(300), Mix::Everything).await;
        rig.check_what_is_still_served().await;
        let began = Instant::now();
        let (errors, ready) = loop {
            let errors = rig.status_errors().await;
            let ready = http::get(&rig.node.client_address(), "/readyz?verbose").unwrap();
            let refused =
                Scrape::of(&rig.node.client_address()).value("kvorum_disk_writes_refused");
            if !errors.is_empty() && ready.text().contains("disk_space") && refused == 1.0 {
                break (errors, ready);
            }
            assert!(began.elapsed() < WAIT_TIMEOUT, "{errors:?}, {}, {refused}", ready.text());
            assert!(rig.wait_until_refused().await, "{}", rig.node.log_tail());
        };
        let [error] = &errors[..] else { panic!("not one error: {errors:?}") };
        let disk = rig.disk.path().display().to_string();
        assert!(error.contains(DISK_FULL) && error.contains(&disk), "{error}");
        assert_eq!(ready.status, 200, "{}", ready.text());
        assert!(ready.text().contains(&format!("[!]disk_space warning: the disk of {disk}")));
        fs::remove_file(other).unwrap();
        rig.wait_until_accepted().await;
        assert_eq!(rig.status_errors().await, Vec::<String>::new());
        let ready = http::get(&rig.node.client_address(), "/readyz?verbose").unwrap();
        assert!(!ready.text().contains("disk_space"), "{}", ready.text());
        rig.load_for(Duration::from_millis(300), Mix::Everything).await;
        rig.verify().await;
    }
    rig.node.restart();
    rig.verify().await;
}

in_each_layout!(a_disk_filled_by_writing_is_emptied_by_defragmenting, as root);
async fn a_disk_filled_by_writing_is_emptied_by_defragmenting(layout: Layout) {
    let mut rig = Rig::new(Disk::ext4(FILLED_DISK_BYTES), layout);
    rig.node.serve();
    let mix = Mix::Fill(FILL_VALUE_BYTES);
    let load = Load::start(&rig.node.channel(), &rig.history, mix, &mut rig.rng);
    assert!(rig.wait_until_refused().await, "{}", rig.node.log_tail());
    load.finish().await;
    // The compaction reaches only as far as the watcher has read, so that must catch up first.
    rig.verify().await;
    rig.check_what_is_still_served().await;
    let mut maintenance = MaintenanceClient::new(rig.node.channel());
    maintenance.defragment(DefragmentRequest {}).await.expect("defragments");
    rig.wait_until_accepted().await;
    rig.load_for(Duration::from_millis(300), Mix::Everything).await;
    rig.verify().await;
    rig.node.restart();
    rig.verify().await;
}

in_each_layout!(a_disk_filled_during_defragmentation_loses_nothing, as root);
/// Another program takes all there is while the checkpoint is written anew: the one before
/// goes on counting, whoever asked is told, and nobody has to restart anything.
async fn a_disk_filled_during_defragmentation_loses_nothing(layout: Layout) {
    let mut rig = Rig::new(Disk::ext4(FILLED_DISK_BYTES), layout);
    rig.node.serve();
    // So much that writing it takes a while, and so little that it would fit twice.
    let load = Load::start(&rig.node.channel(), &rig.history, Mix::Fill(64 << 10), &mut rig.rng);
    let began = Instant::now();
    while rig.db_size().await < DEFRAGMENTED_BYTES {
        assert!(began.elapsed() < WAIT_TIMEOUT, "{}", rig.node.log_tail());
        tokio::time::sleep(POLL).await;
    }
    load.finish().await;
    let mut maintenance = MaintenanceClient::new(rig.node.channel());
    let defragmented =
        tokio::spawn(async move { maintenance.defragment(DefragmentRequest {}).await });
    let checkpoints = || {
        let member = rig.disk.path().join("data/member");
        let names = fs::read_dir(member).unwrap().flatten().map(|entry| entry.file_name());
        names.filter(|name| name.to_string_lossy().starts_with("ckpt-")).count()
    };
    while checkpoints() < 2 && !defragmented.is_finished() {
        tokio::time::sleep(POLL).await;
    }
    let other = rig.fill(0);
    match tokio::time::timeout(WAIT_TIMEOUT, defragmented).await.expect("an answer").unwrap() {
        Ok(_) => println!("done before the disk was full"),
        Err(status) => {
            assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
            assert!(status.message().starts_with(NO_SPACE), "{status}");
        }
    }
    assert!(rig.wait_until_refused().await, "{}", rig.node.log_tail());
    rig.check_what_is_still_served().await;
    fs::remove_file(other).unwrap();
    rig.wait_until_accepted().await;
    let mut maintenance = MaintenanceClient::new(rig.node.channel());
    maintenance.defragment(DefragmentRequest {}).await.expect("defragments");
    rig.load_for(Duration::from_millis(300), Mix::Everything).await;
    rig.verify().await;
    rig.node.restart();
    rig.verify().await;
}

in_each_layout!(a_file_system_that_does_not_say_its_size_is_not_full, as root);
/// ramfs reports zero blocks, of which zero are free, as many file systems in user space do.
async fn a_file_system_that_does_not_say_its_size_is_not_full(layout: Layout) {
    let mut rig = Rig::new(Disk::ramfs(), layout);
    let stat = rustix::fs::statvfs(rig.disk.path()).unwrap();
    assert_eq!((stat.f_blocks, stat.f_bavail), (0, 0));
    rig.node.serve();
    // For longer than it takes to look at the disk, and to write a checkpoint.
    rig.load_for(Duration::from_millis(1500), Mix::Everything).await;
    rig.put().await.expect("writes are accepted");
    assert_eq!(rig.status_errors().await, Vec::<String>::new());
    let mut maintenance = MaintenanceClient::new(rig.node.channel());
    maintenance.defragment(DefragmentRequest {}).await.expect("defragments");
    rig.verify().await;
    rig.node.restart();
    rig.verify().await;
}

/// A checkpoint of less than `REWRITE_FLOOR_BYTES` is usually not rewritten. When the disk is short of
/// space it is, and the space is there for new writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root: just test-root"]
async fn a_compaction_frees_space_on_an_almost_full_disk() {
    const VALUE_BYTES: usize = 64 << 10;
    let disk = Disk::tmpfs(128 << 20);
    let directory = tempfile::tempdir().unwrap();
    let mut node = TestServer::new(&kvorum(), directory.path(), "data", &[]);
    node.move_to(&disk.path().join("data"));
    node.serve();
    let mut kv = KvClient::new(node.channel());
    let mut revision = 0;
    for _ in 0..100 {
        let value = Rng::new(7).noise(VALUE_BYTES).into();
        let put = PutRequest { key: "k".into(), value, ..Default::default() };
        revision = kv.put(put).await.unwrap().into_inner().header.unwrap().revision;
    }
    let mut maintenance = MaintenanceClient::new(node.channel());
    let mut size =
        async || maintenance.status(StatusRequest {}).await.unwrap().into_inner().db_size;
    let began = Instant::now();
    while size().await < 90 * VALUE_BYTES as i64 {
        assert!(began.elapsed() < WAIT_TIMEOUT, "the checkpoint is not written");
        tokio::time::sleep(POLL).await;
    }
    // Enough for a small checkpoint, and less than twice the reserve.
    fill(&disk.path(), &disk.path().join(OTHER), 6 << 20);
    kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    let began = Instant::now();
    while size().await > 10 * VALUE_BYTES as i64 {
        assert!(began.elapsed() < WAIT_TIMEOUT, "the space is not freed:\n{}", node.log_tail());
        // The log's truncation frees space too, which would end the shortage.
        let other = File::options().append(true).open(disk.path().join(OTHER)).unwrap();
        grow(&disk.path(), other, 6 << 20);
        tokio::time::sleep(POLL).await;
    }
}

/// Small disks serve small data, however often it is written: neither the log nor old versions fill
/// them as long as clients compact.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root: just test-root"]
async fn a_small_disk_serves_small_data() {
    for disk in [Disk::tmpfs(50 << 20), Disk::tmpfs(16 << 20)] {
        let total_bytes =
            rustix::fs::statvfs(disk.path()).map(|stat| stat.f_blocks * stat.f_frsize);
        let total_bytes = total_bytes.unwrap();
        let directory = tempfile::tempdir().unwrap();
        let mut node = TestServer::new(&kvorum(), directory.path(), "data", &[]);
        node.move_to(&disk.path().join("data"));
        node.serve();
        let mut kv = KvClient::new(node.channel());
        let (value, mut written_bytes) = (Rng::new(7).noise(64 << 10), 0);
        // Less than `--snapshot-count` writes, and more than the disk takes.
        while written_bytes < 2 * total_bytes {
            let put = PutRequest {
                key: format!("{}", written_bytes % 7).into(),
                value: value.clone().into(),
                ..Default::default()
            };
            let answer = kv.put(put).await.unwrap_or_else(|status| {
                panic!(
                    "after {written_bytes} of {total_bytes} bytes: {status}\n{}",
                    node.log_tail()
                )
            });
            let revision = answer.into_inner().header.expect("a header").revision;
            written_bytes += value.len() as u64;
            if revision % 16 == 0 {
                let compaction = CompactionRequest { revision, physical: true };
                kv.compact(compaction).await.expect("compacts");
            }
        }
        node.restart();
        let range = RangeRequest { key: "0".into(), ..Default::default() };
        let found = KvClient::new(node.channel()).range(range).await.unwrap().into_inner();
        assert_eq!(found.count, 1);
        drop(node);
    }
}

/// The disk is full to the last byte from one moment to the next.
async fn full_at_once(mut rig: Rig) {
    rig.node.serve();
    rig.load_for(Duration::from_millis(300), Mix::Everything).await;
    let mix = Mix::Fill(64 << 10);
    let load = Load::start(&rig.node.channel(), &rig.history, mix, &mut rig.rng);
    let other = rig.fill(0);
    let refused = rig.wait_until_refused().await;
    if refused {
        tokio::time::sleep(FULL_FOR).await;
        load.finish().await;
        if rig.node.exit_status().is_none() {
            rig.verify().await;
        }
    } else {
        load.stop().await;
    }
    if rig.node.exit_status().is_some() {
        let status = rig.node.ended();
        assert!(!status.success(), "{status}");
        assert!(rig.node.log_tail().contains("space"), "{}", rig.node.log_tail());
        println!("stopped");
    }
    fs::remove_file(other).unwrap();
    if !rig.node.is_running() {
        rig.node.restart();
    }
    rig.wait_until_accepted().await;
    rig.load_for(Duration::from_millis(1500), Mix::Everything).await;
    rig.verify().await;
    rig.node.restart();
    rig.verify().await;
}

in_each_layout!(a_disk_full_at_once_loses_nothing, as root);
async fn a_disk_full_at_once_loses_nothing(layout: Layout) {
    let rig = Rig::new(Disk::ext4(DISK_BYTES), layout);
    full_at_once(rig).await;
}

in_each_layout!(a_memory_disk_full_at_once_loses_nothing, as root);
async fn a_memory_disk_full_at_once_loses_nothing(layout: Layout) {
    let rig = Rig::new(Disk::tmpfs(DISK_BYTES), layout);
    full_at_once(rig).await;
}

in_each_layout!(a_server_started_on_a_full_disk_says_so_or_serves, as root);
async fn a_server_started_on_a_full_disk_says_so_or_serves(layout: Layout) {
    let mut rig = Rig::new(Disk::ext4(DISK_BYTES), layout);
    rig.node.serve();
    rig.load_for(Duration::from_millis(1500), Mix::Everything).await;
    rig.node.kill();
    let other = rig.fill(0);
    rig.node.forget_log();
    rig.node.spawn();
    if let Err(status) = rig.node.healthy_or_ended() {
        assert!(!status.success());
        assert!(rig.node.log().contains("space"), "{}", rig.node.log_tail());
        println!("refused to start");
    } else {
        assert!(rig.is_healthy());
        assert!(rig.wait_until_refused().await, "{}", rig.node.log_tail());
        rig.verify().await;
    }
    fs::remove_file(other).unwrap();
    if !rig.node.is_running() {
        rig.node.restart();
    }
    rig.wait_until_accepted().await;
    rig.verify().await;
}

/// sled itself runs into the end of the disk: nothing that was synced is lost, and once
/// there is space the same process goes on with the same file.
#[test]
#[ignore = "needs root: just test-root"]
fn a_checkpoint_that_ran_into_the_end_of_its_disk_is_opened_anew() {
    let disks = |layout| [(layout, Disk::tmpfs(48 << 20)), (layout, Disk::ext4(64 << 20))];
    for (layout, disk) in [Layout::Sled, Layout::File].into_iter().flat_map(disks) {
        let path = disk.path().join("checkpoint");
        let mut storage = SledStorage::open_or_create(&path, layout).unwrap();
        let put = |storage: &mut SledStorage, number: u32| {
            let mut batch = Batch::new();
            let value = vec![number as u8; 300 << 10];
            batch.put(Table::Lease, number.to_be_bytes().to_vec(), value);
            storage.write(batch)?;
            storage.sync()
        };
        for number in 0..10 {
            put(&mut storage, number).unwrap();
        }
        let other = disk.path().join(OTHER);
        fill(&disk.path(), &other, 0);
        let mut synced = 10;
        let error = loop {
            match put(&mut storage, synced) {
                Ok(()) => synced += 1,
                Err(error) => break error,
            }
            assert!(synced < 1000);
        };
        println!("full after {synced} values: {error}");
        assert!(error.is_full(), "{error:?}");
        assert!(matches!(put(&mut storage, synced), Err(StorageError::Failed { .. })));
        let may_be_reopened = storage.may_be_reopened();
        drop(storage);
        fs::remove_file(other).unwrap();
        assert!(may_be_reopened);
        let mut storage = SledStorage::open(&path).unwrap();
        for number in 0..synced + 10 {
            if number >= synced {
                put(&mut storage, number).unwrap();
            }
            let value = storage.get(Table::Lease, &number.to_be_bytes()).unwrap().unwrap();
            assert!(value.len() == 300 << 10 && value.iter().all(|&byte| byte == number as u8));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root: just test-root"]
async fn a_restore_says_what_to_do_and_leaves_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name);
    let mut node = TestServer::new(&kvorum(), directory.path(), "data", &[]);
    node.serve();
    let mut kv = KvClient::new(node.channel());
    for number in 0..64 {
        let value = Rng::new(number).noise(FILL_VALUE_BYTES);
        let key = format!("key {number}");
        let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
        kv.put(put).await.unwrap();
    }
    let run = |arguments: &[&str]| {
        let output = Command::new(kvorum()).arg("snapshot").args(arguments).output();
        let output = output.unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    let saved = at("saved");
    let saved = saved.to_str().unwrap();
    let (is_saved, said) = run(&["save", saved, &format!("--endpoints={}", node.client_url())]);
    assert!(is_saved, "{said}");
    let disk = Disk::tmpfs(ENOUGH_BYTES);
    let data_dir = disk.path().join("data");
    let restore = ["restore", saved, "--data-dir", data_dir.to_str().unwrap()];
    let wal_dir = disk.path().join("wal");
    let with_wal_dir = [&restore[..], &["--wal-dir", wal_dir.to_str().unwrap()]].concat();
    let attempts = TOO_FEW_BYTES.into_iter().flat_map(|bytes| [(bytes, false), (bytes, true)]);
    for (free_bytes, has_wal_dir) in attempts {
        if has_wal_dir {
            // As an attempt leaves them that was killed before it began the log.
            fs::create_dir_all(data_dir.join("member.new")).unwrap();
            fs::create_dir(&wal_dir).unwrap();
        }
        let filler = disk.path().join("filler");
        fs::write(&filler, vec![1; (ENOUGH_BYTES - free_bytes) as usize]).unwrap();
        let (is_restored, said) = run(if has_wal_dir { &with_wal_dir } else { &restore });
        println!("{free_bytes} bytes free: {said}");
        assert!(!is_restored, "{free_bytes} bytes are enough");
        let of_disk = disk.path();
        for words in [of_disk.to_str().unwrap(), "No space left", "Free space", "run this again"] {
            assert!(said.contains(words), "{free_bytes}: {words:?} is not in {said}");
        }
        assert!(!said.contains("start the member") && !said.contains("panicked"), "{said}");
        fs::remove_file(&filler).unwrap();
        if has_wal_dir {
            // They were there before; this fails if anything is in them.
            fs::remove_dir(&data_dir).unwrap();
            fs::remove_dir(&wal_dir).unwrap();
        }
        assert_eq!(fs::read_dir(disk.path()).unwrap().count(), 0, "something is left");
    }
    let (is_restored, said) = run(&restore);
    assert!(is_restored, "{said}");
}

/// The data is larger than the disk, but its checkpoint is not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root: just test-root"]
async fn a_member_catches_up_if_the_compressed_data_fits_its_disk() {
    const DISK_MIB: usize = 24;
    let disk = Disk::tmpfs((DISK_MIB as u64) << 20);
    let directory = tempfile::tempdir().unwrap();
    let flags = ["--snapshot-count=5", "--snapshot-catchup-entries=1", SMALL_CACHE];
    let mut members = ["a", "b", "late"].map(|name| {
        let mut member = TestServer::new(&kvorum(), directory.path(), name, &flags);
        (member.name, member.peer_port) = (name.to_owned(), free_port());
        member
    });
    let cluster = members.each_ref().map(|member| format!("{}={}", member.name, member.peer_url()));
    for member in &mut members {
        member.flags.push(format!("--initial-cluster={}", cluster.join(",")));
    }
    let [a, b, late] = &mut members;
    b.spawn();
    a.serve();
    // The small values let both members truncate their logs.
    let lens = [[1 << 20; DISK_MIB + 1], [1; DISK_MIB + 1]].concat();
    for (number, len) in lens.iter().enumerate() {
        let (key, value) = (number.to_string().into(), vec![7; *len].into());
        let (put, began) = (PutRequest { key, value, ..PutRequest::default() }, Instant::now());
        while let Err(error) = KvClient::new(a.channel()).put(put.clone()).await {
            assert!(began.elapsed() < WAIT_TIMEOUT, "{error}");
            tokio::time::sleep(POLL).await;
        }
    }
    for member in [&*a, &*b] {
        let first_index =
            || Scrape::of(&member.client_address()).value("kvorum_raft_log_first_index");
        until_blocking("a truncated log", || (first_index() > DISK_MIB as f64).then_some(()));
    }
    late.move_to(&disk.path().join("data"));
    late.serve();
    let (key, range_end) = (vec![0].into(), vec![0].into());
    let count = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    let found = KvClient::new(late.channel()).range(count).await.unwrap().into_inner();
    assert_eq!(found.count, lens.len() as i64);
    assert!(late.log().contains("received a snapshot"), "{}", late.log_tail());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root: just test-root"]
async fn a_snapshot_is_refused_before_its_transfer_until_it_fits_once() {
    let disk = Disk::tmpfs(40 << 20);
    let flags = ["--snapshot-count=5", "--snapshot-catchup-entries=1"];
    let mut cluster = Cluster::new(&kvorum(), 3, &flags, false);
    cluster[0].spawn();
    cluster[1].serve();
    let (leader, mut rng) = (cluster.leader().await, Rng::new(1));
    let value: Vec<u8> = (0..1 << 17).flat_map(|_| rng.next().to_le_bytes()).collect();
    for number in 0..20 {
        let value = value.clone().into();
        let put = PutRequest { key: number.to_string().into(), value, ..PutRequest::default() };
        cluster[leader].kv().put(put).await.unwrap();
    }
    // Returns when the checkpoint has all data.
    cluster[leader].maintenance().defragment(DefragmentRequest {}).await.unwrap();
    fill(&disk.path(), &disk.path().join(OTHER), 16 << 20);
    let late = &mut cluster[2];
    late.move_to(&disk.path().join("data"));
    late.spawn();
    late.wait_for_log("too little disk space");
    assert!(!late.log().contains("receiving a snapshot"), "{}", late.log_tail());
    fs::remove_file(disk.path().join(OTHER)).unwrap();
    late.wait_until_healthy();
    assert_eq!(late.log().matches("receiving a snapshot").count(), 1);
    cluster.equal().await;
}
