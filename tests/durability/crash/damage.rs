//! Damaged files. A torn end, which a crash leaves, is repaired. Any other damage is refused with
//! an error that names the file, and nothing is changed. The operator sees no panic, and no server
//! starts after it silently lost data.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Buf as _;
use kvorum::pb::etcdserverpb::kv_client::KvClient;
use kvorum::pb::etcdserverpb::lease_client::LeaseClient;
use kvorum::pb::etcdserverpb::{LeaseGrantRequest, PutRequest};
use kvorum_member::log::{Identity, Log, LogError, Options, Recovered};
use kvorum_member::random::Rng;
use kvorum_member::storage::Layout;
use rustix::process::Signal;
use tempfile::TempDir;
use test_common::cluster::Ask as _;
use test_common::last_used;
use test_support::member::TestServer;
use test_support::server::kvorum;
use test_support::wait::until;

use crate::crash::history::History;
use crate::crash::layouts::{cache_flag, in_each_layout, is_in};
use crate::crash::load::{Load, Mix};
use crate::crash::{seeded, setting, watcher};

/// Damaged copies that the server is started on in an ordinary run, for each kind of
/// damage; `KVORUM_CRASH_SAMPLES` for more.
const SAMPLES: usize = 4;
const SEGMENT_HEADER_BYTES: u64 = 4096;
const RECORD_HEADER_BYTES: usize = 24;
/// The writes of one load.
const WRITES: usize = 100;

/// The directory with a copy of a killed server's checkpoint from before its first write.
const FIRST_CHECKPOINT: &str = "first-checkpoint";

/// What a server left behind, and what was in it.
struct Remains {
    directory: TempDir,
    history: Arc<History>,
    layout: Layout,
}

impl Remains {
    /// Of a server that was killed, or stopped in an orderly way.
    async fn of_a_server(killed: bool, mix: Mix, layout: Layout, rng: &mut Rng) -> Remains {
        let directory = tempfile::tempdir().unwrap();
        let mut node = TestServer::new(&kvorum(), directory.path(), "data", &[&cache_flag(layout)]);
        let history = Arc::new(History::new());
        let follower = tokio::spawn(watcher::follow(node.channel(), Arc::clone(&history)));
        node.serve();
        if killed {
            node.freeze();
            copy_dir(
                &node.data_dir().join("member/ckpt-1"),
                &directory.path().join(FIRST_CHECKPOINT),
            );
            node.signal(Signal::CONT);
        } else {
            // So that there is a checkpoint with something in it, and later writes.
            let first = synced(&node);
            write(&node, &history, mix, rng).await;
            let is_written = || synced(&node) != first && is_in(layout, &node.data_dir());
            until("a checkpoint", async || is_written().then_some(())).await;
        }
        write(&node, &history, mix, rng).await;
        // The last record is always in doubt, and the load's last one may be most of the log.
        let mut leases = LeaseClient::new(node.channel());
        for _ in 0..2 {
            let grant = LeaseGrantRequest { ttl: 1000, id: 0 };
            leases.lease_grant(grant).await.expect("a lease");
        }
        if killed {
            node.kill();
        } else {
            assert!(node.terminate().success());
        }
        follower.abort();
        Remains { directory, history, layout }
    }

    fn copy(&self) -> Copy {
        let directory = tempfile::tempdir().unwrap();
        copy_dir(&self.directory.path().join("data"), &directory.path().join("data"));
        Copy { directory, layout: self.layout }
    }
}

async fn write(node: &TestServer, history: &Arc<History>, mix: Mix, rng: &mut Rng) {
    let enough = history.acknowledged() + WRITES;
    let load = Load::start(&node.channel(), history, mix, rng);
    until("enough writes", async || (history.acknowledged() >= enough).then_some(())).await;
    load.finish().await;
    history.verify(node.channel(), rng).await;
}

/// The count of the first checkpoint's synced writes. `None` after a rewrite has replaced it.
fn synced(node: &TestServer) -> Option<Vec<u8>> {
    fs::read(node.data_dir().join("member/ckpt-1/synced")).ok()
}

/// A copy to be damaged.
struct Copy {
    directory: TempDir,
    layout: Layout,
}

impl Copy {
    fn member(&self) -> PathBuf {
        self.directory.path().join("data/member")
    }

    fn wal(&self) -> PathBuf {
        self.member().join("wal")
    }

    fn current(&self) -> PathBuf {
        self.member().join("CURRENT")
    }

    /// The checkpoint's name.
    fn counts(&self) -> String {
        fs::read_to_string(self.current()).unwrap().lines().next().unwrap().to_owned()
    }

    fn checkpoint(&self) -> PathBuf {
        self.member().join(self.counts())
    }

    /// Starts a server here. If it does not come up, what it says is checked for what
    /// every refusal must be, and returned.
    fn start(&self, flags: &[&str]) -> Result<TestServer, String> {
        let mut node = TestServer::new(&kvorum(), self.directory.path(), "data", flags);
        node.spawn_with(&[&cache_flag(self.layout)]);
        let serves = node.healthy_or_ended();
        // sled panics on damage that it did not expect, which is caught, but not unsaid.
        let log = node.log();
        let panics = log.lines().filter(|line| line.contains("panicked at"));
        assert!(panics.into_iter().all(|line| line.contains("sled")), "{}", node.log_tail());
        match serves {
            Ok(()) => Ok(node),
            Err(status) => {
                assert_eq!(status.code(), Some(1), "{}", node.log_tail());
                Err(node.log())
            }
        }
    }

    /// Starts a server that must refuse in these words, and changes nothing in doing so.
    fn assert_refused(&self, flags: &[&str], words: &[&str]) {
        for attempt in 0..2 {
            let said = self.start(flags).err().unwrap_or_else(|| panic!("starts: {words:?}"));
            for word in words {
                assert!(said.contains(word), "attempt {attempt}: {word:?} is not in {said}");
            }
        }
    }
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy_dir(&path, &target);
        } else {
            fs::copy(&path, &target).unwrap();
        }
    }
}

fn segments(wal: &Path) -> Vec<PathBuf> {
    let segments = fs::read_dir(wal).unwrap().map(|entry| entry.unwrap().path());
    let mut segments: Vec<_> = segments
        .filter(|path| path.extension().is_some_and(|extension| extension == "segment"))
        .collect();
    segments.sort();
    segments
}

fn last_segment(wal: &Path) -> PathBuf {
    segments(wal).pop().unwrap()
}

/// The offset up to which later records of a segment prove that it was synced, and the end of its last
/// record with data. (The format is in `src/member/log/mod.rs`.)
fn proved_and_written(segment: &Path) -> (u64, u64) {
    let bytes = fs::read(segment).unwrap();
    let (mut proved, mut written) = (SEGMENT_HEADER_BYTES, SEGMENT_HEADER_BYTES);
    let mut at = SEGMENT_HEADER_BYTES as usize;
    while let Some(mut header) = bytes.get(at..at + RECORD_HEADER_BYTES) {
        let (magic, payload_bytes) = (header.get_u32_le(), header.get_u32_le());
        if magic == 0 {
            break;
        }
        proved = proved.max(header.get_u64_le());
        at += RECORD_HEADER_BYTES + payload_bytes as usize;
        if payload_bytes > 0 {
            written = at as u64;
        }
    }
    (proved, written)
}

/// Where its records end.
fn records_end(segment: &Path) -> u64 {
    let bytes = fs::read(segment).unwrap();
    let last = last_used(&bytes).unwrap();
    // Records are padded to multiples of 8.
    (last as u64 + 1).next_multiple_of(8)
}

fn flip(path: &Path, offset: u64, mask: u8) {
    let file = OpenOptions::new().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ mask], offset).unwrap();
}

fn zero(path: &Path, offset: u64, bytes: usize) {
    let file = OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(&vec![0; bytes], offset).unwrap();
}

fn open_log(dir: &Path) -> Result<Recovered, LogError> {
    let identity = Identity::default();
    let options =
        Options { dir: dir.to_owned(), segment_bytes: 1 << 20, fsync: false, identity, reaches: 0 };
    Log::open(options).map(|(_, recovered)| recovered)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tail_torn_at_any_byte_is_repaired() {
    let mut rng = seeded();
    let remains = Remains::of_a_server(true, Mix::Fill(40), Layout::Sled, &mut rng).await;
    let copy = remains.copy();
    let segment = last_segment(&copy.wal());
    let end = records_end(&segment);
    let intact = fs::read(&segment).unwrap();
    let whole = open_log(&copy.wal()).unwrap();
    assert_eq!(whole.repaired, None);

    // Every byte of the last records, by the log alone.
    let from = end.saturating_sub(500).max(SEGMENT_HEADER_BYTES);
    let mut fewest = whole.entries.len();
    for at in (from..end).rev() {
        zero(&segment, at, (end - at) as usize);
        let found = open_log(&copy.wal()).unwrap_or_else(|error| panic!("at {at}: {error}"));
        assert!(found.entries.len() <= fewest, "at {at}: entries are back");
        assert_eq!(found.entries, whole.entries[..found.entries.len()], "at {at}");
        fewest = found.entries.len();
        let file = OpenOptions::new().write(true).open(&segment).unwrap();
        file.write_all_at(&intact[at as usize..end as usize], at).unwrap();
    }
    assert!(fewest < whole.entries.len(), "nothing was torn");

    // Some of them by the server.
    for sample in 0..setting("KVORUM_CRASH_SAMPLES", SAMPLES) {
        let copy = remains.copy();
        // If the kill was late, the checkpoint has the torn entries, and the server must refuse to start.
        let has_first_checkpoint = sample % 2 == 0;
        if has_first_checkpoint {
            fs::remove_dir_all(copy.checkpoint()).unwrap();
            copy_dir(&remains.directory.path().join(FIRST_CHECKPOINT), &copy.checkpoint());
        }
        let segment = last_segment(&copy.wal());
        let at = from + rng.next() % (end - from);
        zero(&segment, at, (end - at) as usize);
        match copy.start(&[]) {
            Ok(mut node) => {
                let revision = remains.history.assert_holds_a_past(node.channel()).await;
                println!("torn at {at} of {end}: at revision {revision}");
                assert!(node.terminate().success());
            }
            Err(said) => {
                assert!(!has_first_checkpoint, "{said}");
                assert!(said.contains("the database holds entries up to"), "{said}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flipped_byte_in_the_log_is_refused() {
    let mut rng = seeded();
    for killed in [true, false] {
        let remains = Remains::of_a_server(killed, Mix::Everything, Layout::Sled, &mut rng).await;
        let wal = remains.directory.path().join("data/member/wal");
        let (proved, written) = proved_and_written(&last_segment(&wal));
        assert!(killed || proved >= written, "an orderly stop proves only {proved} of {written}");
        // Damage behind that looks like a torn write. The last segment can have nothing else.
        let has_proof = |segment: &PathBuf| proved_and_written(segment).0 > SEGMENT_HEADER_BYTES;
        let segment = segments(&wal).into_iter().rfind(has_proof).unwrap();
        let (proved, written) = proved_and_written(&segment);
        let bytes = proved.min(written) - SEGMENT_HEADER_BYTES;
        let name = segment.file_name().unwrap().to_str().unwrap();
        for _ in 0..setting("KVORUM_CRASH_SAMPLES", SAMPLES) {
            let copy = remains.copy();
            let offset = SEGMENT_HEADER_BYTES + rng.next() % bytes;
            println!("killed: {killed}, byte {offset} of {written} in {name} is flipped");
            flip(&copy.wal().join(name), offset, 1 << rng.below(8));
            let said = copy.start(&[]).err().expect("it is refused");
            for word in ["raft log", name, "is damaged at byte", "restore a snapshot"] {
                assert!(said.contains(word), "{word:?} is not in {said}");
            }
            let (_, rest) = said.split_once("is damaged at byte ").unwrap();
            let told: u64 = rest.split(':').next().unwrap().parse().unwrap();
            assert!(told <= offset, "byte {offset} was flipped, and {told} is told");
        }
    }
}

/// Not only in the middle: once nothing was written for a moment, damage to the last record is no write
/// that kill -9 cut short.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flipped_byte_of_the_last_write_before_a_kill_is_refused() {
    const VALUE: &[u8] = b"acknowledged";
    let directory = tempfile::tempdir().unwrap();
    let copy = Copy { directory, layout: Layout::Sled };
    let mut node = copy.start(&[]).expect("it starts");
    let request = PutRequest { key: "k".into(), value: VALUE.into(), ..PutRequest::default() };
    KvClient::new(node.channel()).put(request).await.unwrap();
    let segment = last_segment(&copy.wal());
    let find = || {
        // The records of a new member take less than this, and the rest is zeros.
        let mut bytes = vec![0; 4 * SEGMENT_HEADER_BYTES as usize];
        fs::File::open(&segment).unwrap().read_exact_at(&mut bytes, 0).unwrap();
        let value = bytes.windows(VALUE.len()).position(|window| window == VALUE);
        let behind = value.expect("it was acknowledged") + VALUE.len();
        (behind, last_used(&bytes[behind..]).map_or(0, |last| last + 1))
    };
    // The command's own header is behind the value, and then the next record's.
    until("a record that proves the last write", async || (find().1 >= 40).then_some(())).await;
    node.kill();
    flip(&segment, find().0 as u64 - 1, 1);
    copy.assert_refused(&[], &["raft log", "is damaged at byte", "later ones prove"]);
}

in_each_layout!(a_missing_file_is_missed);
async fn a_missing_file_is_missed(layout: Layout) {
    let mut rng = seeded();
    let remains = Remains::of_a_server(false, Mix::Everything, layout, &mut rng).await;

    // What the only checkpoint is called can be told without a file that says it.
    type Lose = fn(&Copy);
    let losses: [Lose; 2] = [
        |copy| fs::remove_file(copy.current()).unwrap(),
        |copy| fs::write(copy.current(), "").unwrap(),
    ];
    for lose in losses {
        let words = "CURRENT was damaged or missing. It now names the only database";
        let copy = remains.copy();
        let name = copy.counts();
        lose(&copy);
        let node = copy.start(&[]).unwrap();
        assert!(node.log().contains(words), "{words:?} is not in {}", node.log_tail());
        remains.history.verify_copy(node.channel(), &mut rng).await;
        drop(node);
        assert!(copy.counts() == name, "the checkpoint is the one that it was");
    }

    // What the log can bring back is brought back.
    let losses: [(Lose, &str); 4] = [
        (|copy| fs::write(copy.current(), "ckpt-99\n").unwrap(), "ckpt-99"),
        (|copy| fs::remove_dir_all(copy.checkpoint()).unwrap(), "it is missing"),
        (|copy| fs::remove_file(copy.checkpoint().join("synced")).unwrap(), "synced"),
        (|copy| fs::remove_file(copy.checkpoint().join("db")).unwrap(), "is damaged"),
    ];
    for (lose, words) in losses {
        let copy = remains.copy();
        lose(&copy);
        match copy.start(&[]) {
            Ok(node) => {
                assert!(node.log().contains(words), "{words:?} is not in {}", node.log_tail());
                remains.history.verify_copy(node.channel(), &mut rng).await;
            }
            // Under a heavy load the log was truncated.
            Err(said) => assert!(said.contains(words) && said.contains("restore"), "{said}"),
        }
    }

    let copy = remains.copy();
    let db = copy.checkpoint().join("db");
    fs::remove_dir_all(copy.wal()).unwrap();
    copy.assert_refused(&[], &["raft log", "is missing", "put the missing files back"]);
    fs::remove_file(copy.current()).unwrap();
    copy.assert_refused(&[], &["CURRENT is missing", "put the missing files back"]);
    assert!(db.exists(), "the checkpoint is left alone");

    let copy = remains.copy();
    let elsewhere = copy.directory.path().join("elsewhere");
    let flag = format!("--wal-dir={}", elsewhere.display());
    copy.assert_refused(&[&flag], &["raft log", "is missing", "--wal-dir"]);

    let copy = remains.copy();
    fs::remove_file(last_segment(&copy.wal())).unwrap();
    copy.assert_refused(&[], &["raft log", "is missing"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_members_log_is_refused() {
    let mut rng = seeded();
    let remains = Remains::of_a_server(false, Mix::Everything, Layout::Sled, &mut rng).await;
    let copy = remains.copy();
    let other = tempfile::tempdir().unwrap();
    let flags = ["--initial-cluster-token=another"];
    let mut node = TestServer::new(&kvorum(), other.path(), "data", &flags);
    node.serve();
    assert!(node.terminate().success());
    fs::remove_dir_all(copy.wal()).unwrap();
    copy_dir(&other.path().join("data/member/wal"), &copy.wal());
    let said = copy.start(&[]).err().expect("it is refused");
    assert!(said.contains("is of member") || said.contains("the log ends there"), "{said}");
}
