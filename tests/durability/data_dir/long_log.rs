//! A start reads and applies a long log in steps, so its memory does not depend on the log's size.

use std::fs;
use std::path::Path;

use kvorum::pb::etcdserverpb as pb;
use kvorum::{Config, Server};
use test_support::member::TestServer;
use test_support::server::kvorum;

use crate::data_dir::rig::{checkpoint, config, copy_dir, hash, put, soon};

const VALUE_BYTES: usize = 1 << 20;

/// Runs `write` on a new member, and then gives the member its first checkpoint back. So all entries are
/// committed and none is applied. Returns the hash of the state.
async fn only_in_the_log(config: &Config, write: impl AsyncFnOnce(&Server)) -> (u32, i64, i64) {
    let start = async || soon("a start", Server::start(config.clone())).await.unwrap();
    soon("a shutdown", start().await.shutdown()).await.unwrap();
    let (first, kept) = (checkpoint(&config.data_dir), config.data_dir.join("kept"));
    let current = config.data_dir.join("member/CURRENT");
    let name = fs::read(&current).unwrap();
    copy_dir(&first, &kept);
    let server = start().await;
    write(&server).await;
    let hash = hash(&server).await;
    soon("a shutdown", server.shutdown()).await.unwrap();
    fs::remove_dir_all(checkpoint(&config.data_dir)).unwrap();
    fs::rename(kept, first).unwrap();
    fs::write(current, name).unwrap();
    hash
}

async fn put_large(server: &Server, count: usize) {
    let value = "x".repeat(VALUE_BYTES);
    for number in 0..count {
        put(server, &format!("key {number}"), &value).await;
    }
}

/// The most memory that a server has used when it is healthy and has answered a read, in MiB.
#[cfg(target_os = "linux")]
fn peak_of_start(dir: &Path, data: &str) -> usize {
    let mut server = TestServer::new(&kvorum(), dir, data, &["--value-cache-bytes=2097152"]);
    server.serve();
    let status = fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
    assert!(server.terminate().success());
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim_end_matches("kB").trim().parse::<usize>().unwrap() >> 10
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_needs_at_most_64_mib_for_its_log() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { unsafe_no_fsync: true, ..config(&dir.path().join("data")) };
    let before = only_in_the_log(&config, async |server| put_large(server, 100).await).await;
    let empty = peak_of_start(dir.path(), "empty");
    // The first start applies the entries. The second finds them in the checkpoint.
    for life in 0..2 {
        let peak = peak_of_start(dir.path(), "data");
        eprintln!("life {life}: {peak} MiB, and {empty} MiB without data");
        assert!(peak <= empty + 64, "life {life}: {peak} MiB, and {empty} MiB without data");
    }
    let server = soon("a start", Server::start(config)).await.unwrap();
    assert_eq!(hash(&server).await, before);
    soon("a shutdown", server.shutdown()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_of_the_members_in_a_long_log_take_effect() {
    let dir = tempfile::tempdir().unwrap();
    let config = config(&dir.path().join("data"));
    let before = only_in_the_log(&config, async |server| {
        let peer_ur_ls = vec![format!("http://127.0.0.1:{}", test_support::ports::free_port())];
        server
            .engine()
            .member_add(pb::MemberAddRequest { peer_ur_ls, is_learner: true })
            .await
            .unwrap();
        put_large(server, 10).await;
    })
    .await;
    let forced =
        Config { force_new_cluster: true, data_dir: dir.path().join("forced"), ..config.clone() };
    copy_dir(&config.data_dir, &forced.data_dir);
    for (config, count) in [(config, 2), (forced, 1)] {
        let server = soon("a start", Server::start(config)).await.unwrap();
        if count == 2 {
            assert_eq!(hash(&server).await, before);
        } else {
            // The revision of a forced member jumps, which changes the hash. The log does not say that the last write
            // is committed, so that write follows the jump.
            let jump = hash(&server).await.2;
            for (key, revision) in [("key 8", before.1 - 1), ("key 9", jump + 1)] {
                let found = server.client().get(key).await.unwrap().unwrap();
                assert_eq!((found.mod_revision, found.value.len()), (revision, VALUE_BYTES));
            }
        }
        let list = server.engine().member_list(pb::MemberListRequest { linearizable: true }).await;
        let members = list.unwrap().members;
        assert_eq!(members.len(), count);
        soon("a shutdown", server.shutdown()).await.unwrap();
    }
}
