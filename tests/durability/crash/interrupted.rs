//! Interrupts a start, a restore, a defragmentation, a rescue and the installation of a snapshot at one file
//! operation, including those of sled. Nothing may be reported as damaged, and the next start must have all
//! data.
//!
//! `interrupted.c` counts the operations and interrupts one. An ordinary run takes a sample of them.
//! `KVORUM_CRASH_POINTS=1000` takes all. Each job runs with the versions in sled, and with its
//! [other layouts](Job::other_layouts).

#![cfg(all(target_os = "linux", target_env = "gnu"))]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, LazyLock};

use kvorum::pb::etcdserverpb as pb;
use kvorum::pb::etcdserverpb::auth_client::AuthClient;
use kvorum::pb::etcdserverpb::kv_client::KvClient;
use kvorum::pb::etcdserverpb::lease_client::LeaseClient;
use kvorum::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use kvorum::pb::mvccpb::KeyValue;
use kvorum_member::random::Rng;
use kvorum_member::startup::rescue::rescue;
use kvorum_member::startup::stage;
use kvorum_member::storage::Layout;
use prost::Message as _;
use rustix::process::Signal;
use tempfile::TempDir;
use test_common::cluster::Ask as _;
use test_common::disk::Disk;
use test_common::scrape::Scrape;
use test_support::member::{TestServer, initial_cluster};
use test_support::ports::free_port;
use test_support::process::strings;
use test_support::scratch::scratch;
use test_support::server::kvorum;
use test_support::wait::{soon, until, until_blocking};

use crate::crash::layouts::{cache_flag, is_in};
use crate::crash::{seeded, setting};

/// The operations that an ordinary run interrupts, for each job and each fault.
const POINTS: usize = 2;
/// The number of an operation that no job reaches.
const NEVER: usize = 1 << 30;
const DISK_BYTES: u64 = 128 << 20;
/// The key that an interrupted server is asked to write.
const LATE_KEY: &str = "late";
/// With a truncated log, only the checkpoint has the first keys.
const TRUNCATES: [&str; 2] = ["--snapshot-count=10", "--snapshot-catchup-entries=2"];

/// The layout of the member that has written the data, and the one that the flags of the interrupted one lead to.
type Layouts = [Layout; 2];
const IN_SLED: Layouts = [Layout::Sled, Layout::Sled];
const IN_FILE: Layouts = [Layout::File, Layout::File];
const TO_FILE: Layouts = [Layout::Sled, Layout::File];
const TO_SLED: Layouts = [Layout::File, Layout::Sled];

/// `interrupted.c`, which the first test that needs it compiles.
pub(super) static LIBRARY: LazyLock<PathBuf> = LazyLock::new(|| {
    let code = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/durability/crash/interrupted.c");
    // /dev/shm may not allow programs.
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let building = TempDir::new_in(directory).unwrap();
    let (built, library) = (building.path().join("built"), directory.join("interrupted.so"));
    succeeds(
        Command::new("cc").args(["-shared", "-fPIC", "-pthread", code, "-ldl", "-o"]).arg(&built),
    );
    // Another test program may be using the earlier file.
    fs::rename(built, &library).unwrap();
    library
});

/// What is interrupted. A server also gets a put.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Job {
    FirstStart,
    StartFromSnapshot,
    /// Also a defragmentation and a shutdown.
    Start,
    /// A start that rebuilds a damaged checkpoint from the log.
    Repair,
    /// A start that rewrites a checkpoint that sled cannot open.
    Rewrite,
    /// With `--wal-dir`.
    Restore,
    Defragment,
    Rescue,
    /// A start of one of three members, which is so far behind that it is sent a snapshot.
    Install,
}

impl Job {
    /// Its layouts besides [`IN_SLED`].
    fn other_layouts(self) -> &'static [Layouts] {
        match self {
            Job::Start | Job::Install => &[IN_FILE, TO_FILE, TO_SLED],
            // Only a checkpoint in sled is rewritten.
            Job::Rewrite => &[TO_FILE],
            // It has no such flag. `snapshot.rs` kills a restore of more than sled takes.
            Job::Restore => &[],
            // These read no versions of the earlier member, or have no such flag.
            Job::FirstStart
            | Job::StartFromSnapshot
            | Job::Repair
            | Job::Defragment
            | Job::Rescue => &[IN_FILE],
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    Kill,
    /// ENOSPC for one operation.
    FullOnce,
    /// ENOSPC from one operation on.
    Full,
    PowerCut,
}

const WITHOUT_ROOT: [Fault; 3] = [Fault::Full, Fault::FullOnce, Fault::Kill];

impl Fault {
    /// The kinds of operations at which it strikes: see `interrupted.c`. A sync does not change what a
    /// kill leaves, and only a sync changes what a power cut leaves.
    fn kinds(self) -> &'static str {
        match self {
            Fault::Kill => "gc",
            Fault::FullOnce | Fault::Full => "gs",
            Fault::PowerCut => "s",
        }
    }
}

/// Keys, leases and users.
#[derive(Debug, Default, PartialEq)]
struct Data(Vec<KeyValue>, Vec<pb::LeaseStatus>, Vec<String>);

impl Data {
    async fn of(node: &TestServer) -> Data {
        let all = pb::RangeRequest {
            key: vec![0].into(),
            range_end: vec![0].into(),
            ..pb::RangeRequest::default()
        };
        let keys = KvClient::new(node.channel()).range(all).await.unwrap();
        let leases = LeaseClient::new(node.channel()).lease_leases(pb::LeaseLeasesRequest {}).await;
        let users = AuthClient::new(node.channel()).user_list(pb::AuthUserListRequest {}).await;
        let mut leases = leases.unwrap().into_inner().leases;
        leases.sort_by_key(|lease| lease.id);
        let decode = |kv| KeyValue::decode(kv).unwrap();
        Data(
            keys.into_inner().kvs.into_iter().map(decode).collect(),
            leases,
            users.unwrap().into_inner().users,
        )
    }
}

async fn put(node: &TestServer, key: &str) -> bool {
    let (key, value) = (key.to_owned().into(), key.repeat(500).into());
    let put = pb::PutRequest { key, value, ..pb::PutRequest::default() };
    soon("a put", KvClient::new(node.channel()).put(put)).await.is_ok()
}

fn succeeds(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// The members of a cluster with these peer ports. The directory of the first one is `data`.
fn members(directory: &Path, peer_ports: [u16; 3]) -> [TestServer; 3] {
    let mut members =
        ["data", "b", "c"].map(|name| TestServer::named(&kvorum(), directory, name, &TRUNCATES));
    members.iter_mut().zip(peer_ports).for_each(|(member, port)| member.peer_port = port);
    let cluster = format!("--initial-cluster={}", initial_cluster(&members));
    for member in &mut members {
        member.flags.push(cluster.clone());
    }
    members
}

/// Writes until the two running members have dropped all present entries, so that the third one needs a snapshot.
async fn truncate_logs(mut members: [&mut TestServer; 2]) {
    // A leader can keep its log for a minute for a member that has just stopped. A restart ends that.
    for member in &mut members {
        member.kill();
        member.spawn();
    }
    for member in &mut members {
        member.wait_until_healthy();
    }
    let metric = |member: &TestServer, name| Scrape::of(&member.client_address()).value(name);
    let last_index = metric(members[0], "etcd_server_proposals_applied_total");
    for member in members {
        until("a truncated log", async || {
            let is_truncated = metric(member, "kvorum_raft_log_first_index") > last_index;
            // This put needs both logs, so the truncation is in the file afterwards.
            assert!(put(member, "filler").await);
            is_truncated.then_some(())
        })
        .await;
    }
}

/// A job and what it begins with.
struct Rig {
    job: Job,
    /// The second of its [`Layouts`].
    layout: Layout,
    /// Has the data directory `data` of a killed member, and its `snapshot`.
    source: TempDir,
    expected: Data,
    /// For [`Job::Install`], whose `source` has the directories of all [`members`].
    peer_ports: [u16; 3],
}

impl Rig {
    async fn new(job: Job, [first_layout, layout]: Layouts) -> Rig {
        let (source, peer_ports) = (scratch(), [(); 3].map(|()| free_port()));
        if job == Job::FirstStart {
            return Rig { job, layout, source, expected: Data::default(), peer_ports };
        }
        let flags = if job == Job::Repair { &[][..] } else { &TRUNCATES };
        let mut node = TestServer::new(&kvorum(), source.path(), "data", flags);
        let mut peers = Vec::new();
        if job == Job::Install {
            peers.extend(members(source.path(), peer_ports));
            node = peers.remove(0);
            peers.iter_mut().for_each(TestServer::spawn);
        }
        node.flags.push(cache_flag(first_layout));
        for life in 0..2 {
            if life > 0 {
                until("the layout", async || is_in(first_layout, &node.data_dir()).then_some(()))
                    .await;
                assert!(node.terminate().success());
            }
            // A member of a cluster misses the second half.
            match peers.pop_if(|_| life > 0) {
                Some(peer) => node = peer,
                None => node.spawn(),
            }
            node.wait_until_healthy();
            let grant = pb::LeaseGrantRequest { ttl: 90_000, id: 0 };
            LeaseClient::new(node.channel()).lease_grant(grant).await.unwrap();
            let options = Some(kvorum::pb::authpb::UserAddOptions { no_password: true });
            let user =
                pb::AuthUserAddRequest { name: format!("{life}"), options, ..Default::default() };
            AuthClient::new(node.channel()).user_add(user).await.unwrap();
            for number in 0..15 {
                assert!(put(&node, &format!("key {life} {number}")).await);
            }
        }
        if job == Job::Install {
            truncate_logs([&mut node, &mut peers[0]]).await;
        }
        let expected = Data::of(&node).await;
        node.kill();
        if matches!(job, Job::StartFromSnapshot | Job::Restore) {
            rescue(&node.data_dir(), None, &source.path().join("snapshot")).unwrap();
        }
        if job == Job::Repair {
            fs::remove_file(node.data_dir().join("member/ckpt-1/db")).unwrap();
        }
        if job == Job::Rewrite {
            fs::write(node.data_dir().join("member/ckpt-1/snap.00000000FFFFFFFF"), "invalid")
                .unwrap();
        }
        Rig { job, layout, source, expected, peer_ports }
    }

    /// The command line of `job`, with the files below `root`.
    fn arguments(&self, job: Job, root: &Path, node: &TestServer) -> Vec<String> {
        if self.job == Job::Install {
            let data_dir = format!("--data-dir={}/data", root.display());
            return [node.arguments(), vec![data_dir, cache_flag(self.layout)]].concat();
        }
        let (root, url) = (root.display(), node.client_url());
        let snapshot = self.source.path().join("snapshot");
        let snapshot = snapshot.display();
        let mut line = match job {
            Job::Rescue => format!("snapshot rescue {root}/data {root}/saved"),
            Job::Defragment => format!("etcdutl defrag --data-dir={root}/data"),
            Job::Restore => format!("snapshot restore {snapshot} --data-dir={root}/data"),
            _ => format!(
                "--data-dir={root}/data --listen-client-urls={url} --advertise-client-urls={url} \
                 --listen-peer-urls=http://127.0.0.1:0 {}",
                cache_flag(self.layout)
            ),
        };
        match self.job {
            Job::Restore => line += &format!(" --wal-dir={root}/wal"),
            Job::StartFromSnapshot => line += &format!(" --initial-snapshot={snapshot}"),
            _ => {}
        }
        line.split(' ').map(str::to_owned).collect()
    }

    /// Runs the job with a fault at operation `at`, or with none for [`NEVER`], and checks what is
    /// left. Returns the trace.
    async fn check(self: Arc<Rig>, fault: Fault, at: usize) -> String {
        let (job, directory) = (self.job, scratch());
        let mut disk = (fault == Fault::PowerCut).then(|| Disk::ext4(DISK_BYTES));
        let mut root = disk.as_ref().map_or_else(|| directory.path().join("root"), Disk::path);
        fs::create_dir_all(root.join("tmp")).unwrap();
        if !matches!(job, Job::FirstStart | Job::StartFromSnapshot | Job::Restore) {
            succeeds(Command::new("cp").arg("-a").arg(self.source.path().join("data")).arg(&root));
            rustix::fs::syncfs(fs::File::open(&root).unwrap()).unwrap();
        }
        let mut node = TestServer::new(&kvorum(), directory.path(), "kvorum", &[]);
        let mut peers = Vec::new();
        if job == Job::Install {
            peers.extend(members(directory.path(), self.peer_ports));
            node = peers.remove(0);
            for peer in &mut peers {
                let source = self.source.path().join(&peer.name);
                succeeds(Command::new("cp").arg("-a").arg(source).arg(peer.data_dir()));
                peer.spawn();
            }
            peers.iter_mut().for_each(TestServer::wait_until_healthy);
        }
        let (trace, tmp) = (directory.path().join("trace"), root.join("tmp"));
        let how = match fault {
            Fault::Kill | Fault::PowerCut => "kill",
            Fault::FullOnce => "once",
            Fault::Full => "full",
        };
        let environment = [
            ("LD_PRELOAD", LIBRARY.to_str().unwrap()),
            ("TMPDIR", tmp.to_str().unwrap()),
            ("INTERRUPT_BELOW", root.to_str().unwrap()),
            ("INTERRUPT_AT", &at.to_string()),
            ("INTERRUPT_KINDS", fault.kinds()),
            ("INTERRUPT_HOW", how),
            ("INTERRUPT_TRACE", trace.to_str().unwrap()),
        ];
        let arguments = self.arguments(job, &root, &node);
        node.run(&arguments, &environment);
        let mut is_acknowledged = false;
        let is_server = !matches!(job, Job::Restore | Job::Defragment | Job::Rescue);
        let waits_for_space = job == Job::Install
            && until_blocking("the end of the installation", || {
                let log = node.log();
                let waits = fault == Fault::Full
                    && ["No space left", "not enough disk space"]
                        .iter()
                        .any(|text| log.contains(text));
                (waits || log.contains("installed snapshot") || !node.is_running()).then_some(waits)
            });
        if waits_for_space {
            if node.is_running() {
                node.signal(Signal::TERM);
            }
        } else if is_server && node.healthy_or_ended().is_ok() {
            is_acknowledged = put(&node, LATE_KEY).await;
            if job == Job::Start {
                let mut maintenance = MaintenanceClient::new(node.channel());
                let _ = soon("an answer", maintenance.defragment(pb::DefragmentRequest {})).await;
            }
            node.signal(if job == Job::Start { Signal::TERM } else { Signal::KILL });
        }
        let has_succeeded = node.ended().success();
        let trace = fs::read_to_string(trace).unwrap();
        // The next operation, on another thread, can kill the process before that at `at` is in the trace.
        let number = |line: &str| line.split(' ').nth(1)?.parse::<usize>().ok();
        let line = trace.lines().find(|line| number(line) >= Some(at));
        println!("{job:?}, {fault:?} at {}", line.unwrap_or("no operation"));
        assert!(has_succeeded || is_acknowledged || line.is_some(), "it failed without a fault");
        // These two begin with an empty checkpoint, and are killed before it gets versions.
        if at == NEVER && !matches!(job, Job::FirstStart | Job::Repair) {
            assert!(is_in(self.layout, &root.join("data")), "it is not in {:?}", self.layout);
        }
        if let Some(before) = disk.take() {
            root = disk.insert(before.after_a_power_cut()).path();
        }

        let is_done = match job {
            Job::Rescue => root.join("saved").exists(),
            Job::Restore => {
                root.join("data/member").exists() || stage::is_complete(&root.join("data")).unwrap()
            }
            _ => true,
        };
        if !is_done {
            assert!(!has_succeeded, "it reported success, and left no result");
            let arguments = self.arguments(job, &root, &node);
            node.run(&arguments, &[]);
            assert!(node.ended().success(), "the second attempt failed");
        }
        if job == Job::Rescue {
            fs::remove_dir_all(root.join("data")).unwrap();
            let restore = strings(&["snapshot", "restore", "saved", "--data-dir=data"]);
            succeeds(Command::new(kvorum()).args(restore).current_dir(&root));
        }
        let arguments = self.arguments(Job::Start, &root, &node);
        node.run(&arguments, &[]);
        node.wait_until_healthy();
        let mut found = Data::of(&node).await;
        let has_late_key = found.0.pop_if(|last| last.key == LATE_KEY).is_some();
        assert!(has_late_key || !is_acknowledged, "an acknowledged put is lost");
        assert!(found == self.expected, "the data differs");
        let was_damaged = matches!(job, Job::Repair | Job::Rewrite);
        assert!(was_damaged || !node.log().contains("damaged"), "{}", node.log());
        trace
    }
}

async fn sweep(job: Job, layouts: &[Layouts], faults: &[Fault]) {
    let mut rng = seeded();
    for &layouts in layouts {
        println!("layouts: {layouts:?}");
        sweep_with(job, layouts, faults, &mut rng).await;
    }
}

async fn sweep_with(job: Job, layouts: Layouts, faults: &[Fault], rng: &mut Rng) {
    let rig = Arc::new(Rig::new(job, layouts).await);
    let trace = Arc::clone(&rig).check(Fault::Kill, NEVER).await;
    // A rescue writes to sled only to open a copy of a checkpoint without envelopes.
    assert!(
        trace.contains("/db\n") || job == Job::Rescue && layouts == IN_SLED,
        "sled is not in {trace}"
    );
    assert!(job != Job::Install || trace.contains("/incoming-"), "no snapshot is in {trace}");
    let mut failed = Vec::new();
    for &fault in faults {
        let counts = |line: &&str| fault.kinds().contains(&line[..1]);
        // Other jobs cover the start before a snapshot arrives.
        let start =
            trace.lines().take_while(|line| job == Job::Install && !line.contains("/incoming-"));
        let (skipped, count) = (start.filter(counts).count(), trace.lines().filter(counts).count());
        // The last point is after the last operation.
        let mut points: Vec<usize> = (skipped + 1..=count + 1).collect();
        while points.len() > setting("KVORUM_CRASH_POINTS", POINTS) {
            points.remove(rng.below(points.len()));
        }
        for at in points {
            if tokio::spawn(Arc::clone(&rig).check(fault, at)).await.is_err() {
                failed.push((fault, at));
            }
        }
    }
    assert!(failed.is_empty(), "{failed:?}");
}

/// sled writes on other threads, and does not report each of their errors to the thread that waits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_failed_write_of_sled_blocks_a_checkpoint() {
    let rig = Arc::new(Rig::new(Job::Defragment, IN_SLED).await);
    let trace = Arc::clone(&rig).check(Fault::FullOnce, NEVER).await;
    let writes: Vec<_> = trace
        .lines()
        .filter_map(|line| line.strip_suffix(" write /data/member/ckpt-2/db"))
        .collect();
    assert!(!writes.is_empty(), "{trace}");
    for write in writes {
        Arc::clone(&rig).check(Fault::FullOnce, write[2..].parse().unwrap()).await;
    }
}

macro_rules! sweeps {
    ($($name:ident: $job:ident),*) => {$(
        mod $name {
            use super::{Fault, IN_SLED, Job, WITHOUT_ROOT, sweep};

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn after_a_kill_or_a_full_disk() {
                sweep(Job::$job, &[IN_SLED], &WITHOUT_ROOT).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            #[ignore = "takes long: just test-long"]
            async fn in_the_other_layouts() {
                sweep(Job::$job, Job::$job.other_layouts(), &WITHOUT_ROOT).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            #[ignore = "needs root: just test-root"]
            async fn after_a_power_cut() {
                let layouts = [&[IN_SLED], Job::$job.other_layouts()].concat();
                sweep(Job::$job, &layouts, &[Fault::PowerCut]).await;
            }
        }
    )*};
}

sweeps!(
    an_interrupted_first_start_is_completed: FirstStart,
    an_interrupted_start_from_a_snapshot_is_completed: StartFromSnapshot,
    an_interrupted_start_loses_nothing: Start,
    an_interrupted_repair_loses_nothing: Repair,
    an_interrupted_rewrite_of_an_unreadable_checkpoint_loses_nothing: Rewrite,
    an_interrupted_defragmentation_loses_nothing: Defragment,
    an_interrupted_rescue_is_complete_or_can_be_repeated: Rescue,
    an_interrupted_installation_of_a_snapshot_loses_nothing: Install
);

/// A restore has no other layouts.
mod an_interrupted_restore_is_complete_or_can_be_repeated {
    use super::{Fault, IN_SLED, Job, WITHOUT_ROOT, sweep};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn after_a_kill_or_a_full_disk() {
        sweep(Job::Restore, &[IN_SLED], &WITHOUT_ROOT).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs root: just test-root"]
    async fn after_a_power_cut() {
        sweep(Job::Restore, &[IN_SLED], &[Fault::PowerCut]).await;
    }
}
