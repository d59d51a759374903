//! The intact directories that the sweep damages, and what is in them.

use kvorum::Config;
use kvorum::pb::etcdserverpb as pb;
use kvorum_member::random::Rng;
use kvorum_member::storage::{Layout, SledStorage};
use test_common::cluster::Ask;
use test_support::member::TestServer;
use test_support::server::kvorum;

use super::files::Files;
use crate::crash::layouts::{cache_bytes, cache_flag, is_in};

/// A member that truncates its log does so after so many entries. Only the checkpoint has the earlier ones then.
pub(super) const SNAPSHOT_COUNT: u64 = 10;
const CATCH_UP_ENTRIES: u64 = 2;
/// The beginning of a value that is replaced and compacted.
pub(super) const COMPACTED: &[u8] = b"a compacted value";

/// How the member that wrote a directory has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Killed,
    Stopped,
    /// Its last run wrote nothing, so sled has nothing to recover.
    Idle,
    /// It has stopped, and its log has all entries, so a lost checkpoint can be rebuilt.
    WithWholeLog,
}

/// All that a member has acknowledged.
#[derive(Debug, PartialEq)]
pub(super) struct Content {
    /// The revision, the hash of all keys with their history, and the compact revision.
    pub(super) hash: (i64, u32, i64),
    /// The checksum of each record that a list returns.
    keys: Vec<u32>,
    leases: Vec<i64>,
}

impl Content {
    pub(super) async fn of(member: &impl Ask) -> Content {
        let all =
            pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
        let keys = member.kv().range(all).await.expect("a list").into_inner().kvs;
        let leases =
            member.leases().lease_leases(pb::LeaseLeasesRequest {}).await.expect("the leases");
        let mut leases: Vec<i64> = leases.get_ref().leases.iter().map(|lease| lease.id).collect();
        leases.sort_unstable();
        let keys = keys.iter().map(|record| crc32c::crc32c(record)).collect();
        Content { hash: member.hash().await.expect("a hash"), keys, leases }
    }
}

pub(super) struct Source {
    pub(super) end: End,
    pub(super) layout: Layout,
    pub(super) files: Files,
    pub(super) content: Content,
}

impl Source {
    pub(super) async fn new(end: End, layout: Layout) -> Source {
        let directory = tempfile::tempdir().unwrap();
        let mut node = TestServer::new(&kvorum(), directory.path(), "data", &[&cache_flag(layout)]);
        if end != End::WithWholeLog {
            // Each source is another member.
            node.flags.push(format!("--initial-cluster-token={end:?}"));
            node.flags.push(format!("--snapshot-count={SNAPSHOT_COUNT}"));
            node.flags.push(format!("--snapshot-catchup-entries={CATCH_UP_ENTRIES}"));
        }
        // The second run leaves a checkpoint that was read and written again.
        node.serve();
        fill(&node, end, 0).await;
        // Unlike sled, the version file gets no versions at a shutdown.
        if end == End::WithWholeLog && layout == Layout::File {
            node.maintenance().defragment(pb::DefragmentRequest {}).await.unwrap();
        }
        assert!(node.terminate().success());
        node.serve();
        fill(&node, end, 1).await;
        let content = Content::of(&node).await;
        if end == End::Killed {
            node.kill();
        } else {
            assert!(node.terminate().success());
        }
        assert!(is_in(layout, &node.data_dir()));
        if end == End::Idle {
            drop(SledStorage::open(&node.data_dir().join("member/ckpt-1")).unwrap());
        }
        Source { end, layout, files: Files::read(&node.data_dir()), content }
    }

    /// The settings for a start on a copy.
    pub(super) fn config(&self, data_dir: &std::path::Path) -> Config {
        let usual = Config::default();
        let config = Config {
            value_cache_bytes: cache_bytes(self.layout),
            // A checkpoint is rebuilt from the log only with the flags that have created the member.
            initial_advertise_peer_urls: usual.initial_advertise_peer_urls,
            initial_cluster: usual.initial_cluster,
            ..Config::for_test(data_dir)
        };
        if self.end == End::WithWholeLog {
            return config;
        }
        Config {
            snapshot_count: SNAPSHOT_COUNT,
            snapshot_catchup_entries: CATCH_UP_ENTRIES,
            ..config
        }
    }
}

/// Puts, replaces, deletes and compacts keys of all sizes, and grants a lease.
async fn fill(node: &TestServer, end: End, run: u64) {
    let (mut kv, mut rng) = (node.kv(), Rng::new(run));
    for number in 0..40 {
        let value = match number {
            0 if run == 0 => [COMPACTED, &rng.noise(40_000)].concat(),
            0..20 => rng.noise(number * 10),
            // More than sled gets in one piece.
            39 => b"large ".repeat(20_000),
            _ => b"text ".repeat(number * 4),
        };
        let key = format!("key {}", number % 25).into();
        kv.put(pb::PutRequest { key, value: value.into(), ..Default::default() }).await.unwrap();
    }
    if end != End::WithWholeLog {
        // The checkpoint must get the first value before it is compacted.
        node.wait_for_log("saved snapshot");
    }
    node.leases().lease_grant(pb::LeaseGrantRequest { ttl: 9000, id: 0 }).await.unwrap();
    let deleted =
        kv.delete_range(pb::DeleteRangeRequest { key: "key 9".into(), ..Default::default() });
    let revision = deleted.await.unwrap().into_inner().header.unwrap().revision - 10;
    kv.compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();
}
