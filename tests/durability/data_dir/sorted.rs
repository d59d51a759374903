//! A rewrite sorts the old versions by key, in a running member and in a stopped one.

use std::fs;
use std::path::Path;

use kvorum::Server;
use kvorum::pb::etcdserverpb as pb;
use kvorum_member::startup::rescue::{Missing, rescue};
use test_support::wait::until;

use crate::data_dir::rig::{checkpoint, config_with_file, everything, hash, put};

/// With values of 32 KiB, these fill three runs.
const KEYS: usize = 300;
const PREFIX: &[u8] = b"/namespace-";

/// How often the namespace changes from one key of the version file to the next.
fn changes_of_namespace(data_dir: &Path) -> usize {
    let file = fs::read(checkpoint(data_dir).join("frozen")).unwrap();
    let keys = file.windows(PREFIX.len() + 1).filter_map(|bytes| bytes.strip_prefix(PREFIX));
    let mut namespaces: Vec<&[u8]> = keys.collect();
    assert!(namespaces.len() >= KEYS, "the file has {} keys", namespaces.len());
    namespaces.dedup();
    namespaces.len() - 1
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewrite_sorts_old_versions_and_changes_no_result() {
    for is_running in [true, false] {
        let dir = tempfile::TempDir::new().unwrap();
        let server = Server::start(config_with_file(dir.path())).await.unwrap();
        for number in 0..KEYS {
            // Random bytes do not compress, so the keys can be found in the file.
            let mut value = vec![0; 32 << 10];
            getrandom::fill(&mut value).unwrap();
            let key = format!("/namespace-{}/{number}", number % 2).into();
            let request = pb::PutRequest { key, value: value.into(), ..Default::default() };
            server.engine().put(request).await.unwrap();
        }
        let revision = put(&server, "compacted", "here").await;
        server.engine().compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();
        put(&server, "compacted", "before").await;
        // A shutdown leaves the last writes in the raft log.
        let path = checkpoint(dir.path()).join("frozen");
        let has_last =
            || fs::read(&path).unwrap().windows(6).rev().take(999).any(|it| it == b"before");
        until("the checkpoint", || std::future::ready(has_last().then_some(()))).await;
        let expected = (hash(&server).await, everything(&server).await.kvs);
        if is_running {
            server.engine().defragment().await.unwrap();
            assert!((hash(&server).await, everything(&server).await.kvs) == expected);
        }
        server.shutdown().await.unwrap();
        if !is_running {
            assert_eq!(changes_of_namespace(dir.path()), KEYS - 1);
            kvorum_member::startup::defragment::defragment(dir.path()).unwrap();
        }
        assert_eq!(changes_of_namespace(dir.path()), 5, "two namespaces in each of three runs");
        let server = Server::start(config_with_file(dir.path())).await.unwrap();
        assert!((hash(&server).await, everything(&server).await.kvs) == expected);
        server.shutdown().await.unwrap();
        assert_a_rescue_loses_one_value(dir.path());
    }
}

/// The index loses the first run, and the version file a block of the second. So each version is still known.
fn assert_a_rescue_loses_one_value(data_dir: &Path) {
    for (name, at) in [("index", 100), ("frozen", 5 << 20)] {
        let path = checkpoint(data_dir).join(name);
        let mut bytes = fs::read(&path).unwrap();
        bytes[at] ^= 1;
        fs::write(path, bytes).unwrap();
    }
    // A complete log would replace the checkpoint.
    fs::remove_dir_all(data_dir.join("member/wal")).unwrap();
    let mut missing = rescue(data_dir, None, &data_dir.join("saved")).unwrap().missing;
    missing.retain(|it| !matches!(it, Missing::Log { .. } | Missing::Writes { .. }));
    assert!(matches!(missing[..], [Missing::Value { .. }]), "{missing:?}");
}
