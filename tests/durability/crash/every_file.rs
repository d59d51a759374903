//! Damage in one place of one file, for every kind of file in a data directory. The member may refuse to
//! start. If it starts, it takes writes, and has them all at its next start.
//!
//! A seed determines the damage. `KVORUM_CRASH_DAMAGE_SEEDS=0..5000` runs more, and `7..8` repeats one.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use futures_util::{StreamExt as _, stream};
use kvorum::pb::etcdserverpb::kv_client::KvClient;
use kvorum::pb::etcdserverpb::lease_client::LeaseClient;
use kvorum::pb::etcdserverpb::{CompactionRequest, HashKvRequest, LeaseGrantRequest, PutRequest};
use kvorum::{Config, Server};
use kvorum_member::random::Rng;
use kvorum_member::storage::{Layout, SledStorage};
use tempfile::TempDir;
use test_common::cluster::Ask as _;
use test_common::last_used;
use test_support::member::TestServer;
use test_support::scratch::scratch;
use test_support::server::kvorum;
use test_support::wait::{soon, until_blocking};

use crate::crash::layouts::{cache_bytes, cache_flag, in_each_layout, is_in};

/// The seeds of an ordinary run, for each layout.
const SEEDS: Range<u64> = 0..28;
/// A seed mostly waits, so several run at once.
const SEEDS_AT_ONCE: usize = 4;
/// The log is truncated after so many entries, and only the checkpoint has the earlier ones.
const SNAPSHOT_COUNT: u64 = 10;
/// The beginning of a value that is replaced and compacted.
const COMPACTED: &[u8] = b"a compacted value";

fn seeds() -> Range<u64> {
    test_support::seeds::from_env("KVORUM_CRASH_DAMAGE_SEEDS").unwrap_or(SEEDS)
}

/// How the member that wrote a directory has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Killed,
    Stopped,
    /// Its last run wrote nothing, so sled has nothing to recover.
    Idle,
}

/// A file: its bytes without the zeros at its end, and its length.
type Content = (Vec<u8>, u64);

/// A data directory, and where it has its versions.
#[derive(Clone)]
struct Files(BTreeMap<PathBuf, Content>, Layout);

impl Files {
    async fn of_a_member(end: End, layout: Layout) -> Files {
        let directory = tempfile::tempdir().unwrap();
        let count = format!("--snapshot-count={SNAPSHOT_COUNT}");
        let cache = cache_flag(layout);
        let flags = [count.as_str(), "--snapshot-catchup-entries=2", &cache];
        let mut node = TestServer::new(&kvorum(), directory.path(), "data", &flags);
        let mut rng = Rng::new(0);
        for life in 0..2 {
            node.serve();
            let mut kv = KvClient::new(node.channel());
            let mut revision = 0;
            for number in 0..40 {
                let value = match number {
                    0 if life == 0 => [COMPACTED, &rng.noise(40_000)].concat(),
                    0..20 => rng.noise(number * 10),
                    _ => b"text ".repeat(number * 4),
                };
                let answer = kv.put(put(number % 25, value)).await.unwrap();
                revision = answer.into_inner().header.unwrap().revision;
            }
            // The checkpoint must get the first value before it is compacted.
            node.wait_for_log("saved snapshot");
            let grant = LeaseGrantRequest { ttl: 9000, id: 0 };
            LeaseClient::new(node.channel()).lease_grant(grant).await.unwrap();
            kv.compact(CompactionRequest { revision: revision - 10, physical: true })
                .await
                .unwrap();
            if (life, end) == (1, End::Killed) {
                node.kill();
            } else {
                assert!(node.terminate().success());
            }
        }
        assert!(is_in(layout, &node.data_dir()));
        if end == End::Idle {
            drop(SledStorage::open(&node.data_dir().join("member/ckpt-1")).unwrap());
        }
        let mut files = Files(BTreeMap::new(), layout);
        files.read(&node.data_dir(), Path::new(""));
        files
    }

    fn read(&mut self, data_dir: &Path, below: &Path) {
        for entry in fs::read_dir(data_dir.join(below)).unwrap().map(Result::unwrap) {
            let name = below.join(entry.file_name());
            if entry.path().is_dir() {
                self.read(data_dir, &name);
                continue;
            }
            let mut bytes = fs::read(entry.path()).unwrap();
            let len = bytes.len() as u64;
            // Whole pages first, because most of a segment is zeros.
            while bytes.ends_with(&[0; 4096]) {
                bytes.truncate(bytes.len() - 4096);
            }
            bytes.truncate(last_used(&bytes).map_or(0, |last| last + 1));
            bytes.shrink_to_fit();
            self.0.insert(name, (bytes, len));
        }
    }

    fn write(&self) -> TempDir {
        let directory = scratch();
        for (name, (bytes, len)) in &self.0 {
            let path = directory.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, bytes).unwrap();
            fs::File::options().write(true).open(path).unwrap().set_len(*len).unwrap();
        }
        directory
    }

    /// The bytes of the checkpoint's file with this name.
    fn of_checkpoint(&mut self, name: &str) -> &mut Vec<u8> {
        let is_meant =
            |path: &Path| path.ends_with(name) && path.to_str().unwrap().contains("ckpt-");
        &mut self.0.iter_mut().find(|(path, _)| is_meant(path)).unwrap().1.0
    }

    /// Damages one place, and says which. Consecutive seeds take each file in turn.
    fn damage(&mut self, seed: u64, rng: &mut Rng) -> String {
        let name = self.0.keys().nth(seed as usize % self.0.len()).unwrap().clone();
        let (bytes, len) = self.0.get_mut(&name).unwrap();
        let used = bytes.len().max(1);
        // Headers are at the beginning, and the latest write is at the end.
        let near = rng.below(used.min(32));
        let anywhere = rng.below(used);
        let at = rng.pick(&[near, used - 1 - near, anywhere, anywhere]);
        let mut overwrite = |at: usize, new: &[u8]| {
            bytes.resize(bytes.len().max(at + new.len()), 0);
            bytes[at..][..new.len()].copy_from_slice(new);
            *len = (*len).max(bytes.len() as u64);
        };
        let count = rng.pick(&[1, 8, 512, 4096]);
        let what = match rng.weighted(&[8, 2, 2, 1, 1, 1]) {
            0 if used > 1 => {
                bytes[at] ^= 1 << rng.below(8);
                format!("a bit of byte {at} is flipped")
            }
            0 | 1 => {
                overwrite(at, &rng.noise(count));
                format!("{count} bytes from {at} are noise")
            }
            2 => {
                overwrite(at, &vec![0; count]);
                format!("{count} bytes from {at} are zeros")
            }
            3 => {
                overwrite(used + near, &rng.noise(count));
                format!("{count} bytes of noise follow the data")
            }
            4 => {
                bytes.truncate(at);
                *len = at as u64;
                format!("it ends at byte {at}")
            }
            _ => {
                self.0.remove(&name);
                "it is missing".to_owned()
            }
        };
        format!("{}: {what}", name.display())
    }
}

fn put(number: usize, value: Vec<u8>) -> PutRequest {
    PutRequest { key: format!("key {number}").into(), value: value.into(), ..PutRequest::default() }
}

async fn start(data_dir: &Path, layout: Layout) -> Result<Server, String> {
    let config = Config {
        snapshot_count: SNAPSHOT_COUNT,
        snapshot_catchup_entries: 2,
        value_cache_bytes: cache_bytes(layout),
        ..Config::for_test(data_dir)
    };
    soon("a start", Server::start(config)).await.map_err(|error| error.to_string())
}

/// The hash of all keys with their history, and the revision.
type Hash = (u32, i64);

async fn hash(server: &Server) -> Result<Hash, String> {
    server.engine().linearizable_barrier().await.map_err(|error| error.to_string())?;
    let answer = server.engine().hash_kv(HashKvRequest { revision: 0 }).await;
    answer.map(|answer| (answer.hash, answer.hash_revision)).map_err(|error| error.to_string())
}

/// Starts a member, writes enough to truncate its log, and starts it again. Returns what it had at first,
/// or why it refused to start.
async fn serve(files: &Files, what: &str) -> Result<Hash, String> {
    let directory = files.write();
    let is_refusal = |error: &String| assert!(!error.contains("invariant"), "{what}: {error}");
    let server = start(directory.path(), files.1).await.inspect_err(is_refusal)?;
    let fail =
        |error: &dyn std::fmt::Display| -> ! { panic!("{what}: it started, and then: {error}") };
    let found = hash(&server).await.unwrap_or_else(|error| fail(&error));
    for number in 0..3 * SNAPSHOT_COUNT as usize {
        let putting = soon("a put", server.engine().put(put(number, b"afterwards".to_vec())));
        putting.await.unwrap_or_else(|error| fail(&error));
    }
    let written = hash(&server).await.unwrap_or_else(|error| fail(&error));
    soon("a shutdown", server.shutdown()).await.unwrap_or_else(|error| fail(&error));
    let server = start(directory.path(), files.1).await.unwrap_or_else(|error| fail(&error));
    assert_eq!(hash(&server).await, Ok(written), "{what}");
    soon("a shutdown", server.shutdown()).await.unwrap_or_else(|error| fail(&error));
    Ok(found)
}

in_each_layout!(a_member_that_starts_despite_damage_starts_again);
async fn a_member_that_starts_despite_damage_starts_again(layout: Layout) {
    let mut sources = Vec::new();
    for end in [End::Killed, End::Stopped, End::Idle] {
        let files = Files::of_a_member(end, layout).await;
        let whole = serve(&files, "no damage").await.unwrap();
        sources.push((end, files, whole));
    }
    let check = async |seed: u64| {
        let mut rng = Rng::new(seed);
        let (end, files, whole) = &sources[rng.below(sources.len())];
        let mut files = files.clone();
        let what = files.damage(seed, &mut rng);
        let what = format!(
            "KVORUM_CRASH_DAMAGE_SEEDS={seed}..{}: {end:?}, {:?}, {what}",
            seed + 1,
            files.1
        );
        let found = serve(&files, &what).await;
        println!("{what}: {found:?}");
        let Ok(found) = found else { return false };
        // After a kill, a log that has lost its end looks like one whose last write was interrupted.
        assert!(found == *whole || *end == End::Killed && what.contains("/wal/"), "{what}");
        true
    };
    let started: Vec<bool> =
        stream::iter(seeds()).map(check).buffer_unordered(SEEDS_AT_ONCE).collect().await;
    let served = started.iter().filter(|has_started| **has_started).count();
    let refused = started.len() - served;
    println!("{served} served, {refused} refused");
    // sled has copies of most records, so little damage is a reason to refuse.
    let refused_min = if layout == Layout::Sled { 1 } else { 6 };
    assert!(seeds() != SEEDS || served > 10 && refused >= refused_min, "the seeds are one-sided");
}

/// sled accepts writes then, and lacks them when it is opened again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_header_of_sleds_segment_loses_nothing() {
    for layout in [Layout::Sled, Layout::File] {
        let mut files = Files::of_a_member(End::Idle, layout).await;
        let whole = serve(&files, "no damage").await.unwrap();
        files.of_checkpoint("db")[3] ^= 1;
        assert_eq!(serve(&files, "a bit in the header").await, Ok(whole));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_in_a_compacted_value_is_removed() {
    let mut files = Files::of_a_member(End::Idle, Layout::File).await;
    let whole = serve(&files, "no damage").await.unwrap();
    let versions = files.of_checkpoint("frozen");
    let at = versions.windows(COMPACTED.len()).position(|bytes| bytes == COMPACTED).unwrap();
    versions[at] ^= 1;
    assert_eq!(serve(&files, "a bit in a compacted value").await, Ok(whole));

    let directory = files.write();
    let server = start(directory.path(), files.1).await.unwrap();
    let damaged =
        directory.path().join(files.0.keys().find(|path| path.ends_with("frozen")).unwrap());
    tokio::task::block_in_place(|| {
        until_blocking("a rewrite", || (!damaged.exists()).then_some(()))
    });
    assert_eq!(hash(&server).await, Ok(whole));
    server.shutdown().await.unwrap();
}
