//! sled has the keys and values of a small store, and the version file those of a large one.

use std::fs;
use std::path::Path;

use kvorum::pb::etcdserverpb as pb;
use kvorum::{Config, Error, Server};
use kvorum_member::random::Rng;
use kvorum_member::startup::rescue::{Missing, rescue};
use kvorum_member::startup::restore::{Restore, restore};
use test_support::wait::until;

use crate::data_dir::rig::{
    checkpoint, config, configs, copy_dir, everything, hash, named, put, put_until_truncated, soon,
    start,
};
use crate::restore::as_default;

/// The limit of [`limited`], and the size of the values that are written to reach it.
const LIMIT_BYTES: u64 = 100_000;
const VALUE_BYTES: usize = 10_000;

fn limited(data_dir: &Path) -> Config {
    Config { value_cache_bytes: 2 * LIMIT_BYTES, ..config(data_dir) }
}

fn position(bytes: &[u8], text: &str) -> Option<usize> {
    bytes.windows(text.len()).position(|window| window == text.as_bytes())
}

/// Opens the checkpoint of a stopped member with sled alone.
fn assert_sled_has(data_dir: &Path, pairs: &[(&str, &str)]) {
    let dir = checkpoint(data_dir);
    assert!(!dir.join("frozen").exists());
    let db = sled::Config::new().path(dir).segment_size(4 << 20).open().unwrap();
    let records: Vec<sled::IVec> = db.iter().values().map(Result::unwrap).collect();
    for (key, value) in pairs {
        let has_both = |record: &sled::IVec| position(record, key).and(position(record, value));
        assert!(records.iter().find_map(has_both).is_some(), "sled lacks {key}");
    }
}

/// Waits until a rewrite has left one checkpoint, with or without a version file.
async fn until_moved(data_dir: &Path, has_file: bool) {
    let is_moved = || {
        let dir = checkpoint(data_dir);
        let is_rewritten = named(data_dir, "ckpt-") == [dir.clone()] && !dir.ends_with("ckpt-1");
        is_rewritten && dir.join("frozen").exists() == has_file
    };
    until("the move", async || is_moved().then_some(())).await;
}

async fn put_large(server: &Server, keys: std::ops::Range<usize>) {
    for key in keys {
        put(server, &format!("key {key}"), &key.to_string().repeat(VALUE_BYTES)[..VALUE_BYTES])
            .await;
    }
}

async fn compact(server: &Server) {
    let revision = put(server, "compacted", "here").await;
    server.engine().compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sled_has_the_keys_of_a_stopped_member_and_of_a_restored_one() {
    let dir = tempfile::tempdir().unwrap();
    let [first, restored, backup] = ["first", "restored", "backup"].map(|it| dir.path().join(it));
    let pairs = [("fruit/apple", "green"), ("fruit/cherry", "dark red")];
    let server = Server::start(config(&first)).await.unwrap();
    for (key, value) in pairs {
        put(&server, key, value).await;
    }
    server.client().save_snapshot(&backup).await.unwrap();
    server.shutdown().await.unwrap();
    assert_sled_has(&first, &pairs);

    let server = Server::start(config(&restored).restore(&backup)).await.unwrap();
    server.shutdown().await.unwrap();
    assert_sled_has(&restored, &pairs);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sled_has_the_keys_of_a_snapshot_from_the_leader() {
    let dir = tempfile::tempdir().unwrap();
    let configs = configs(3, dir.path());
    // A leader can keep its log for a minute for a member that has just stopped. So the third one has never run.
    let servers = start(&configs[..2]).await;
    put(&servers[0], "missed key", "missed value").await;
    for server in &servers {
        put_until_truncated(server, 30).await;
    }
    let late = start(&configs[2..]).await.remove(0);
    until_moved(&configs[2].data_dir, false).await;
    for server in [late].into_iter().chain(servers) {
        server.shutdown().await.unwrap();
    }
    assert_sled_has(&configs[2].data_dir, &[("missed key", "missed value")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn versions_leave_sled_above_the_limit_and_return_below_half_of_it() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path();
    let server = Server::start(limited(data_dir)).await.unwrap();
    put_large(&server, 0..8).await;
    server.shutdown().await.unwrap();
    assert_sled_has(data_dir, &[("key 7", "7777")]);

    let server = Server::start(limited(data_dir)).await.unwrap();
    put_large(&server, 8..12).await;
    let expected = hash(&server).await;
    until_moved(data_dir, true).await;
    assert_eq!(hash(&server).await, expected);

    for (deleted, has_file) in [("key 1", true), ("key ", false)] {
        server.client().delete_prefix(deleted).await.unwrap();
        put_large(&server, 0..1).await;
        compact(&server).await;
        let expected = (hash(&server).await, everything(&server).await.kvs);
        // The first rewrite chooses the layout, and the second one keeps it.
        for _ in 0..2 {
            server.engine().defragment().await.unwrap();
            assert_eq!(checkpoint(data_dir).join("frozen").exists(), has_file);
            assert!((hash(&server).await, everything(&server).await.kvs) == expected);
        }
    }
    server.shutdown().await.unwrap();
    assert_sled_has(data_dir, &[("key 0", "0000")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compacted_versions_do_not_push_a_small_store_out_of_sled() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(Config { snapshot_count: 1, ..limited(dir.path()) }).await.unwrap();
    let is_rewritten = async || {
        put_large(&server, 0..1).await;
        compact(&server).await;
        let current = checkpoint(dir.path());
        assert!(!current.join("frozen").exists());
        (!current.ends_with("ckpt-1") && !current.ends_with("ckpt-2")).then_some(())
    };
    until("two rewrites", is_rewritten).await;
    server.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn db_size_counts_the_data_and_not_sleds_copies() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(config(dir.path())).await.unwrap();
    for _ in 0..10 {
        put_large(&server, 0..10).await;
    }
    compact(&server).await;
    server.shutdown().await.unwrap();
    let server = Server::start(config(dir.path())).await.unwrap();
    for values in [100, 10] {
        let db_size = server.engine().status().await.unwrap().db_size as usize;
        assert_eq!(db_size / VALUE_BYTES, values, "{db_size}");
        server.engine().defragment().await.unwrap();
    }
    server.shutdown().await.unwrap();
}

/// A stopped member whose log cannot replace its checkpoint, because it was restored. Returns its hash.
async fn stopped_member(data_dir: &Path) -> (u32, i64, i64) {
    let (empty, backup) =
        (Server::start(Config::in_memory()).await.unwrap(), data_dir.with_extension("db"));
    empty.client().save_snapshot(&backup).await.unwrap();
    empty.shutdown().await.unwrap();
    let server = Server::start(config(data_dir).restore(backup)).await.unwrap();
    put(&server, "replaced", "COMPACTED VALUE").await;
    put(&server, "replaced", "CURRENT VALUE").await;
    compact(&server).await;
    for number in 0..200 {
        put(&server, &format!("key {number}"), &"value ".repeat(number)).await;
    }
    let hash = hash(&server).await;
    server.shutdown().await.unwrap();
    hash
}

/// Flips a bit in each copy of a text in sled's file. Returns the file.
fn damage_each_copy(data_dir: &Path, text: &str) -> Vec<u8> {
    let path = checkpoint(data_dir).join("db");
    let mut bytes = fs::read(&path).unwrap();
    assert!(position(&bytes, text).is_some());
    while let Some(at) = position(&bytes, text) {
        bytes[at] ^= 1;
    }
    fs::write(path, &bytes).unwrap();
    bytes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_value_matters_only_if_it_is_needed() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("data");
    let expected = stopped_member(&data_dir).await;
    damage_each_copy(&data_dir, "COMPACTED VALUE");
    let server = Server::start(config(&data_dir)).await.unwrap();
    assert_eq!(hash(&server).await, expected);
    server.shutdown().await.unwrap();

    let damaged = damage_each_copy(&data_dir, "CURRENT VALUE");
    let error = Server::start(config(&data_dir)).await.map(drop).unwrap_err().to_string();
    assert!(error.contains("is damaged") && error.contains("snapshot rescue"), "{error}");
    assert!(fs::read(checkpoint(&data_dir).join("db")).unwrap() == damaged, "sled has changed it");
    let rescued = rescue(&data_dir, None, &dir.path().join("saved")).unwrap();
    let (.., compacted) = expected;
    let lost = Missing::Value { key: "replaced".into(), revision: compacted - 1, is_current: true };
    assert_eq!((rescued.keys, rescued.missing), (201, vec![lost]));
}

/// Restores a snapshot file, and counts its keys at each of these revisions.
async fn count_at(file: &Path, bump_revision: u64, revisions: &[i64]) -> Vec<Result<i64, Error>> {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path().join("data");
    // A rescue that has lost the users leaves authentication on.
    let options = Restore {
        bump_revision: Some(bump_revision),
        disable_auth: true,
        ..as_default(file, &data_dir, false)
    };
    restore(&options, &mut |_, _| {}).unwrap();
    let server = Server::start(config(&data_dir)).await.unwrap();
    let mut counts = Vec::new();
    for &revision in revisions {
        let (key, range_end) = (vec![0].into(), vec![0].into());
        let range = pb::RangeRequest { key, range_end, revision, ..Default::default() };
        counts.push(server.engine().range(range).await.map(|found| found.count));
    }
    server.shutdown().await.unwrap();
    counts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rescue_without_the_compact_revision_serves_no_earlier_revision() {
    let dir = tempfile::tempdir().unwrap();
    let [data_dir, headless, empty] = ["data", "headless", "empty"].map(|it| dir.path().join(it));
    let (_, revision, compacted) = stopped_member(&data_dir).await;

    // The key of the head, after the number of its table.
    damage_each_copy(&data_dir, "\x01head");
    let rescued = rescue(&data_dir, None, &headless).unwrap();
    assert!(rescued.missing.contains(&Missing::History(revision)), "{rescued:?}");
    let counts = count_at(&headless, 0, &[compacted - 1, revision - 1, revision]).await;
    assert_eq!(counts, [Err(Error::Compacted), Err(Error::Compacted), Ok(202)]);

    fs::remove_file(checkpoint(&data_dir).join("db")).unwrap();
    let rescued = rescue(&data_dir, None, &empty).unwrap();
    assert_eq!((rescued.revision, rescued.keys), (1, 0));
    let reports_all = matches!(
        rescued.missing[..],
        [Missing::Leases, Missing::Auth, Missing::Writes { revision: 1, .. }]
    );
    assert!(reports_all, "{rescued:?}");
    // No revision is left that the file could call compacted.
    for (bump_revision, error) in
        [(0, Error::FutureRevision), (2 * revision.unsigned_abs(), Error::Compacted)]
    {
        let counts = count_at(&empty, bump_revision, &[compacted - 1, revision]).await;
        assert_eq!(counts, [Err(error.clone()), Err(error)]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_wrong_bit_costs_at_most_one_key() {
    let seed = test_support::seeds::single();
    let (dir, mut rng) = (tempfile::tempdir().unwrap(), Rng::new(seed));
    let source = dir.path().join("source");
    let expected = stopped_member(&source).await;
    let intact = fs::read(checkpoint(&source).join("db")).unwrap();
    for round in 0..10 {
        let (data_dir, mut bytes) = (dir.path().join(round.to_string()), intact.clone());
        copy_dir(&source, &data_dir);
        let at = rng.below(bytes.len());
        bytes[at] ^= 1 << rng.below(8);
        fs::write(checkpoint(&data_dir).join("db"), bytes).unwrap();
        match soon("a start", Server::start(config(&data_dir))).await {
            Ok(server) => {
                assert_eq!(hash(&server).await, expected, "byte {at}");
                server.shutdown().await.unwrap();
            }
            Err(error) => {
                let rescued = rescue(&data_dir, None, &data_dir.join("saved")).unwrap();
                let is_reported = rescued.keys == 202 || !rescued.missing.is_empty();
                assert!(rescued.keys >= 201 && is_reported, "byte {at}: {error}: {rescued:?}");
            }
        }
    }
}
