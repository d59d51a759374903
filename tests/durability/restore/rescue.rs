//! `kvorum snapshot rescue`, and data directories as the argument of `status` and `restore`.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt as _;

use kvorum_member::etcd_files::decode::{self, DecodeError};
use kvorum_member::etcd_files::file::SnapshotFile;
use kvorum_member::mvcc::Revision;
use kvorum_member::startup::rescue::{Missing, Rescued, rescue};
use kvorum_member::storage::Table;

use super::*;

/// Places that are damaged in each file, one at a time.
const PLACES_PER_FILE: usize = 6;
/// The length of a run of zeros, in bytes.
const SECTOR_BYTES: usize = 512;

type Records = BTreeMap<Revision, (bool, Bytes)>;

/// The versions in a snapshot file, its leases, and its compact revision.
fn contents(path: &Path) -> (Records, Vec<i64>, i64) {
    let file = SnapshotFile::open(path).unwrap();
    file.check_hash().unwrap();
    let mut records = Records::new();
    let rest = decode::read(&file.database().unwrap(), |revision, tombstone, kv| {
        records.insert(revision, (tombstone, kv.to_vec().into()));
        Ok::<_, DecodeError>(())
    });
    let rest = rest.unwrap();
    (records, rest.leases.iter().map(|lease| lease.id).collect(), rest.compact_revision)
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let paths = paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] });
    let mut paths: Vec<PathBuf> = paths.collect();
    paths.sort();
    paths
}

fn checksums(dir: &Path) -> Vec<(u32, PathBuf)> {
    files(dir).into_iter().map(|path| (crc32c::crc32c(&fs::read(&path).unwrap()), path)).collect()
}

/// Flips a bit in each copy of `text`, in the file whose name ends with `name`.
fn flip(dir: &Path, name: &str, text: &[u8]) {
    let named = files(dir).into_iter().filter(|path| path.to_str().unwrap().ends_with(name));
    let found = named.filter_map(|path| {
        let bytes = fs::read(&path).unwrap();
        let places = bytes.windows(text.len()).enumerate().filter(|(_, it)| *it == text);
        Some((Vec::from_iter(places.map(|(at, _)| at)), path))
            .filter(|(places, _)| !places.is_empty())
    });
    let [(places, path)] = &found.collect::<Vec<_>>()[..] else { panic!("not one {name} has it") };
    let file = fs::File::options().write(true).open(path).unwrap();
    places.iter().for_each(|at| file.write_all_at(&[text[0] ^ 1], *at as u64).unwrap());
}

async fn put(node: &Node, key: &'static str, value: Vec<u8>) -> i64 {
    let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
    KvClient::new(node.channel()).put(put).await.unwrap().into_inner().header.unwrap().revision
}

impl Stage {
    /// Creates `data` from the member `first`. Its log then lacks the entries of its checkpoint.
    fn restore_first(&self) {
        self.restore(&["first", "--data-dir", "data", "--bump-revision=0"]);
    }

    /// Stops the member `data`, and puts its first checkpoint back. Only its log has the writes then.
    fn stop_with_first_checkpoint(&self, mut node: Node) {
        assert!(node.started.terminate().success());
        self.restore(&["first", "--data-dir", "again", "--bump-revision=0"]);
        fs::remove_dir_all(self.path("data/member/ckpt-1")).unwrap();
        fs::rename(self.path("again/member/ckpt-1"), self.path("data/member/ckpt-1")).unwrap();
    }

    /// Runs `kvorum snapshot`. Returns its exit code and its output.
    fn tool(&self, arguments: &[&str]) -> (i32, String) {
        let output = self.run(&server::kvorum(), &[&["snapshot"], arguments].concat());
        let text = [output.stdout, output.stderr].concat();
        (output.status.code().unwrap(), String::from_utf8(text).unwrap())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs etcd: just test-etcd"]
async fn a_stopped_member_is_saved_completely_and_is_not_changed() {
    let mut stage = Stage::new();
    let mut node = stage.kvorum("data", &["--wal-dir=wal"]);
    fill(&node, &mut stage.rng).await;
    let (hash, leases) = (node.hash_kv(0).await, node.leases().await);
    let (code, text) = stage.tool(&["rescue", "data", "saved"]);
    assert!(code == 1 && text.contains("is in use by a server"), "{text}");
    node.started.kill();

    let before = [checksums(&stage.path("data")), checksums(&stage.path("wal"))];
    let (code, text) = stage.tool(&["rescue", "data", "saved", "--wal-dir", "wal"]);
    assert!(code == 0 && text.contains("No data was found to be missing"), "{text}");
    assert!(before == [checksums(&stage.path("data")), checksums(&stage.path("wal"))]);
    let (code, text) = stage.tool(&["rescue", "data", "saved"]);
    assert!(code == 1 && text.contains("saved exists"), "{text}");
    stage.succeeds(&stage.judges.etcdutl, &["snapshot", "restore", "saved", "--data-dir", "etcd"]);
    let etcd = stage.etcd("etcd", &[]);
    assert_eq!((etcd.hash_kv(0).await, etcd.leases().await), (hash, leases.clone()));

    // The disk of the log is lost. The checkpoint of a restored member has all writes.
    for dir in ["data", "wal"] {
        fs::remove_dir_all(stage.path(dir)).unwrap();
    }
    stage.restore(&["saved", "--data-dir=data", "--wal-dir=wal", "--bump-revision=0"]);
    assert!(stage.kvorum("data", &["--wal-dir=wal"]).started.terminate().success());
    fs::remove_dir_all(stage.path("wal")).unwrap();
    assert!(stage.refused("data", &["--wal-dir=wal"]).contains("kvorum snapshot rescue"));
    let (code, text) = stage.tool(&["restore", "data", "--data-dir", "new"]);
    assert!(
        code == 1 && text.contains("--skip-hash-check") && !stage.path("new").exists(),
        "{text}"
    );
    for source in ["data", "data/member", "data/member/snap/db"] {
        let (code, text) = stage.tool(&["status", source, "-w", "fields"]);
        assert!(code == 0 && text.contains(&format!("\"Revision\" : {}\n", hash.1)), "{text}");
        assert!(text.contains("has no raft log"), "{text}");
    }
    stage.restore(&[
        "data/member/snap/db",
        "--data-dir",
        "new",
        "--skip-hash-check",
        "--bump-revision=0",
    ]);
    let restored = stage.kvorum("new", &[]);
    assert_eq!((restored.hash_kv(0).await, restored.leases().await), (hash, leases));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs etcd: just test-etcd"]
async fn lost_values_and_writes_are_named() {
    let mut stage = Stage::new();
    let mut node = stage.kvorum("first", &[]);
    let mut value = |text: &str| [text.as_bytes(), &stage.rng.noise(3000)].concat();
    put(&node, "changed", value("EARLIER")).await;
    put(&node, "lost", value("must not return")).await;
    put(&node, "lost", value("CURRENT")).await;
    put(&node, "changed", value("intact")).await;
    assert!(node.started.terminate().success());
    stage.restore_first();
    let node = stage.kvorum("data", &[]);
    put(&node, "logged", b"intact".to_vec()).await;
    put(&node, "unknown", b"LOGGED".to_vec()).await;
    put(&node, "later\n", b"intact".to_vec()).await;
    stage.stop_with_first_checkpoint(node);
    fs::remove_dir_all(stage.path("first/member/ckpt-1")).unwrap();
    flip(&stage.path("data"), "ckpt-1/db", b"EARLIER");
    flip(&stage.path("data"), "ckpt-1/db", b"CURRENT");
    flip(&stage.path("data/member/wal"), "", b"LOGGED");

    let (code, text) = stage.tool(&["rescue", "first", "from-log"]);
    assert!(code == 0 && text.contains("revision 5, 2 keys"), "its log has everything: {text}");
    let (code, text) = stage.tool(&["rescue", "data", "saved"]);
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    assert_eq!((code, lines[0]), (3, "Snapshot saved at saved: revision 6, 2 keys"), "{text}");
    assert_eq!(lines[2], "key \"changed\": an earlier value, of revision 2");
    assert_eq!(lines[3], "key \"lost\": its current value, of revision 4");
    assert!(lines[4].starts_with("all writes after revision 6"), "{text}");
    assert_eq!(lines[5], "key \"later\\n\"");
    let (code, text) = stage.tool(&["restore", "data", "--data-dir", "new", "--skip-hash-check"]);
    assert!(code == 1 && text.contains("kvorum snapshot rescue"), "{text}");

    stage.restore(&["saved", "--data-dir", "new"]);
    stage.succeeds(&stage.judges.etcdutl, &["snapshot", "restore", "saved", "--data-dir", "etcd"]);
    for node in [stage.kvorum("new", &[]), stage.etcd("etcd", &[])] {
        let keys: Vec<Bytes> =
            node.history(6, 6).await.concat().into_iter().map(|kv| kv.key).collect();
        assert_eq!(keys, ["changed", "logged"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs etcd: just test-etcd"]
async fn a_lease_in_the_checkpoint_is_kept_if_the_log_has_lost_it() {
    let stage = Stage::new();
    let mut node = stage.kvorum("data", &[]);
    put(&node, "key", b"value".to_vec()).await;
    let ttl = 0x0001_2345;
    LeaseClient::new(node.channel()).lease_grant(LeaseGrantRequest { id: 7, ttl }).await.unwrap();
    let mut maintenance = MaintenanceClient::new(node.channel());
    maintenance.defragment(kvorum::pb::etcdserverpb::DefragmentRequest {}).await.unwrap();
    assert!(node.started.terminate().success());
    flip(&stage.path("data/member/wal"), "", &LeaseGrantRequest { id: 7, ttl }.encode_to_vec());
    rescue(&stage.path("data"), None, &stage.path("saved")).unwrap();
    assert_eq!(contents(&stage.path("saved")).1, [7]);
}

/// Whether the report says that this version may be absent.
fn is_named(missing: &Missing, at: Revision) -> bool {
    match missing {
        Missing::Value { revision, .. } => *revision == at.main,
        Missing::Revisions { from, to } => (*from..=*to).contains(&at.main),
        Missing::History(revision) => at.main <= *revision,
        Missing::Log { revision, .. } | Missing::Writes { revision, .. } => at.main > *revision,
        Missing::Leases | Missing::Auth => false,
    }
}

/// Checks that the report of an empty file does not pass it off as a later state.
fn assert_reports_nothing_left(rescued: &Rescued, what: &str) {
    let lacks_all = |missing: &Missing| matches!(missing, Missing::Writes { revision: 1, .. });
    assert_eq!((rescued.revision, rescued.keys), (1, 0), "{what}");
    assert!(rescued.missing.iter().any(lacks_all), "{what}");
}

/// The length that sled's file needs to show its first version. The pieces of large values can come before that.
/// `src/member/storage/sled_storage/envelope.rs` has the format.
fn first_version_end(file: &[u8]) -> usize {
    const FIXED_BYTES: usize = 32;
    const CHECKSUM_BYTES: usize = 4;
    let is_version =
        |start: &[u8]| start.starts_with(b"\xd7kv") && start[FIXED_BYTES] == Table::Mvcc as u8;
    let start = file.windows(FIXED_BYTES + 1).position(is_version).unwrap();
    let length = |at: usize| usize::from(u16::from_le_bytes([file[at], file[at + 1]]));
    let (key_bytes, summary_bytes) = (length(start + 24), length(start + 26));
    start + FIXED_BYTES + key_bytes + summary_bytes + CHECKSUM_BYTES
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "needs etcd: just test-etcd"]
async fn after_any_damage_nothing_is_wrong_and_all_that_is_absent_is_reported() {
    for (cache, values) in [("--value-cache-bytes=0", "db"), ("--value-cache-bytes=1", "frozen")] {
        damage_each_file(cache, values).await;
    }
}

/// With this flag, the values are in the file with that name.
async fn damage_each_file(cache: &str, values: &str) {
    let mut stage = Stage::new();
    let mut node = stage.kvorum("first", &[]);
    fill(&node, &mut stage.rng).await;
    assert!(node.started.terminate().success());
    stage.restore_first();
    let mut node = stage.kvorum("data", &[cache]);
    MaintenanceClient::new(node.channel())
        .defragment(kvorum::pb::etcdserverpb::DefragmentRequest {})
        .await
        .unwrap();
    for _ in 0..20 {
        put(&node, "key/07", stage.rng.noise(300)).await;
    }
    node.started.kill();
    let (data, saved, aside) = (stage.path("data"), stage.path("saved"), stage.path("aside"));
    assert_eq!(rescue(&data, None, &saved).unwrap().missing, []);
    let (records, leases, compact_revision) = contents(&saved);

    let mut incomplete = 0;
    for path in files(&data) {
        let intact = fs::read(&path).unwrap();
        let Some(last) = test_common::last_used(&intact) else { continue };
        let used = intact.len().min((last + 1).next_multiple_of(4096));
        let file = fs::File::options().write(true).open(&path).unwrap();
        // `snap/db` is only a marker.
        let has_values = path.ends_with(values) && !path.ends_with("snap/db");
        // Only sled's file can have both the head and all versions.
        let has_all = has_values && values == "db";
        for place in 0..PLACES_PER_FILE {
            let mut at = stage.rng.below(used);
            if place == 2 && path.extension().is_some_and(|end| end == "segment") {
                // A log whose last records are zeros from their first byte on only seems shorter.
                at |= if at + 2 * SECTOR_BYTES > last { 4 } else { 0 };
                at = at.min(used - 1);
            }
            match place {
                0 => fs::rename(&path, &aside).unwrap(),
                1 => file.set_len(at as u64).unwrap(),
                2 => file
                    .write_all_at(&[0; SECTOR_BYTES][..SECTOR_BYTES.min(used - at)], at as u64)
                    .unwrap(),
                _ => {
                    file.write_all_at(&[intact[at] ^ (1 << stage.rng.below(8))], at as u64).unwrap()
                }
            }
            fs::remove_file(&saved).unwrap();
            let what = format!("damage {place} at byte {at} of {}", path.display());
            let rescued = rescue(&data, None, &saved).expect(&what);
            let (missing, what) = (&rescued.missing, format!("{what}: {rescued:?}"));
            let (found, found_leases, found_compacted) = contents(&saved);
            for (revision, record) in &records {
                let is_named = missing.iter().any(|missing| is_named(missing, *revision));
                assert!(is_named || found.get(revision) == Some(record), "{revision:?}, {what}");
            }
            for (revision, record) in found.iter().filter(|(_, (tombstone, _))| !tombstone) {
                let is_compacted = revision.main <= compact_revision;
                assert!(
                    is_compacted || records.get(revision) == Some(record),
                    "{revision:?}, {what}"
                );
            }
            assert!(found_leases == leases || missing.contains(&Missing::Leases), "{what}");
            let lost_head = missing.iter().any(|it| matches!(it, Missing::History(_)));
            let (is_removed, is_cut) = (place == 0, place == 1);
            if has_all && (is_removed || is_cut && at < first_version_end(&intact)) {
                assert!(found.is_empty() && found_compacted == -1, "{what}");
                assert_reports_nothing_left(&rescued, &what);
            } else if lost_head {
                // It is unknown which history is complete, so none of it can be read.
                assert!(missing.contains(&Missing::History(rescued.revision)), "{what}");
                assert_eq!(found_compacted, rescued.revision, "{what}");
                // A file that was cut can end before the compact revision.
                assert!(found_compacted >= compact_revision || has_all && is_cut, "{what}");
            } else {
                assert_eq!(found_compacted, compact_revision, "{what}");
            }
            // One damaged place costs less than the file, except in the file with the values.
            assert!(has_values || found.values().any(|(gone, _)| !gone), "{what}");
            incomplete += usize::from(!missing.is_empty());
            if place == 0 {
                fs::rename(&aside, &path).unwrap();
            }
            file.write_all_at(&intact[..used], 0).unwrap();
            file.set_len(intact.len() as u64).unwrap();
        }
    }
    // sled has copies of most records, so only the loss of its file or of the log is certain to cost data.
    let least = if values == "db" { 2 } else { PLACES_PER_FILE };
    assert!(incomplete >= least, "only {incomplete} kinds of damage lost anything");
}

#[test]
fn a_rescue_that_has_lost_the_users_leaves_authentication_on_until_the_operator_turns_it_off() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let mut node = Node::start(&server::kvorum(), directory.path(), "first", &[]);
    assert!(node.started.terminate().success());
    let restored_auth = |file: &str, data: &str, disable_auth| {
        let options = Restore { disable_auth, ..as_default(&path(file), &path(data), false) };
        restore(&options, &mut |_, _| {})?;
        let state = recover::open(&disk(&path(data)), &Bootstrap::default()).unwrap().state;
        Ok::<_, RestoreError>(state.auth().is_enabled())
    };
    assert_eq!(rescue(&path("first"), None, &path("whole")).unwrap().missing, []);
    assert!(!restored_auth("whole", "data", false).unwrap());

    // The log of a restored member lacks the entries of its checkpoint.
    fs::write(path("data/member/ckpt-1/db"), "").unwrap();
    assert!(rescue(&path("data"), None, &path("part")).unwrap().missing.contains(&Missing::Auth));
    let refused = restored_auth("part", "new", false).unwrap_err().to_string();
    assert!(refused.contains("--disable-auth") && !path("new").exists(), "{refused}");
    assert!(!restored_auth("part", "new", true).unwrap());

    let flags = ["--initial-snapshot=part"];
    let mut started = test_support::member::TestServer::new(
        &server::kvorum(),
        directory.path(),
        "initial",
        &flags,
    );
    started.spawn();
    assert!(started.healthy_or_ended().is_err());
    assert!(started.log().contains("--disable-auth"), "{}", started.log());
}
