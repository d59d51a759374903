//! The syncs of a member that is alone.

use std::fs;
use std::path::{Path, PathBuf};

use kvorum::pb::etcdserverpb as pb;
use kvorum::pb::etcdserverpb::kv_client::KvClient;
use kvorum::pb::etcdserverpb::lease_client::LeaseClient;
use kvorum_member::storage::Layout;
use test_common::cluster::Ask as _;
use test_support::wait::{soon, until_blocking};

use super::formats::SEGMENT;
use super::journal::{Kind, matches};
use super::rig::{Rig, TRUNCATES};
use super::rules::Rule;
use crate::crash::layouts::{cache_flag, is_in};

const LAYOUTS: [Layout; 2] = [Layout::Sled, Layout::File];
/// The first segment of a log has 1 MiB. The first request of this size makes the member prepare a spare, and
/// the second one does not fit.
const LARGE_REQUEST_BYTES: usize = 600_000;
/// sled splits a page with this many keys in halves.
const FULL_PAGE_KEYS: i64 = 17;

/// The segments of the log of a member without `--wal-dir`.
fn segments(rig: &Rig) -> Vec<PathBuf> {
    let entries = fs::read_dir(rig.path("data/member/wal")).unwrap();
    entries.map(|entry| entry.unwrap().path()).filter(|path| matches(SEGMENT, path)).collect()
}

/// Adds an entry to the log that does not change the store.
async fn delete_a_missing_key(rig: &Rig, key_bytes: usize) {
    let delete = pb::DeleteRangeRequest {
        key: vec![b'x'; key_bytes].into(),
        ..pb::DeleteRangeRequest::default()
    };
    soon("a deletion", KvClient::new(rig.node.channel()).delete_range(delete)).await.unwrap();
}

async fn grant(rig: &Rig, id: i64) {
    let request = pb::LeaseGrantRequest { ttl: 90_000, id };
    soon("a lease", LeaseClient::new(rig.node.channel()).lease_grant(request)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_is_acknowledged_only_after_the_log_is_synced() {
    let mut rig = Rig::new(&[]);
    // With slow syncs, an early answer arrives before its sync is in the journal.
    rig.variables.push(("INTERRUPT_SYNC_MS", "30".to_owned()));
    rig.serve();
    for number in 0..5 {
        let key = format!("acknowledged {number}");
        rig.put(&key).await;
        assert!(rig.has_logged(&key), "{key} is not durable");
    }
    rig.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checkpoints_truncations_and_rewrites_are_synced_in_order() {
    for (layout, other) in [(Layout::Sled, Layout::File), (Layout::File, Layout::Sled)] {
        let mut rig = Rig::with_wal_dir(&TRUNCATES);
        rig.node.flags.push(cache_flag(layout));
        rig.serve();
        rig.wait_for(Kind::Rename, "*/directory-ids");
        rig.wait_for(Kind::Rename, "*/snap/db");
        rig.put_until_truncated().await;
        assert!(rig.defragment().await);
        rig.wait_for(Kind::Remove, "*/ckpt-1");
        rig.put_until_truncated().await;
        // The shutdown writes this key to the checkpoint.
        rig.put("last").await;
        rig.stop();
        assert!(is_in(layout, &rig.node.data_dir()));

        rig.node.flags.push(cache_flag(other));
        rig.serve();
        rig.wait_for(Kind::Rename, "*/CURRENT");
        rig.put_until_truncated().await;
        rig.stop();
        assert!(is_in(other, &rig.node.data_dir()));
        for rule in [
            Rule::SyncBeforeRename,
            Rule::SyncBeforeNextChange,
            Rule::CheckpointBeforeCurrent,
            Rule::CurrentBeforeRemoval,
            Rule::CheckpointBeforeCounter,
            Rule::SyncBeforeBatch,
            Rule::NoPageAfterBatch,
            Rule::NamesBeforeRecord,
            Rule::SyncBeforeClaim,
        ] {
            assert!(rig.applied(rule) > 0, "{rule:?} was never applied");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn versions_that_overflow_to_the_version_file_are_synced_in_order() {
    const CACHE_BYTES: usize = 20_000;
    let mut rig = Rig::new(&TRUNCATES);
    rig.node.flags.push(format!("--value-cache-bytes={CACHE_BYTES}"));
    rig.serve();
    rig.put_until_truncated().await;
    assert!(is_in(Layout::Sled, &rig.node.data_dir()));
    rig.put(&"k".repeat(CACHE_BYTES)).await;
    rig.put_until_truncated().await;
    rig.wait_for(Kind::Create, "*/frozen");
    rig.wait_for(Kind::Remove, "*/ckpt-1");
    rig.stop();
}

/// sled splits a full page at the next access. Each checkpoint here adds one lease to a page, so that access is the
/// read with which the next checkpoint prepares its batch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_that_a_read_has_split_is_synced_before_the_next_batch() {
    const MIDDLE_ID: i64 = 500;
    for layout in LAYOUTS {
        let mut rig = Rig::new(&["--snapshot-count=1", &cache_flag(layout)]);
        rig.serve();
        // These leases keep other records out of the page. A batch that writes one would split the page itself.
        for id in 1..=FULL_PAGE_KEYS {
            grant(&rig, id).await;
            grant(&rig, 2 * MIDDLE_ID + id).await;
        }
        // The page is split at least three times.
        for id in MIDDLE_ID..MIDDLE_ID + 2 * FULL_PAGE_KEYS {
            let before = rig.applied(Rule::SyncBeforeBatch);
            grant(&rig, id).await;
            // A checkpoint is due after two entries.
            delete_a_missing_key(&rig, 1).await;
            until_blocking("a batch", || {
                (rig.applied(Rule::SyncBeforeBatch) > before).then_some(())
            });
        }
        rig.stop();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_and_removed_segments_are_synced_in_order() {
    let mut rig = Rig::new(&[]);
    rig.serve();
    delete_a_missing_key(&rig, LARGE_REQUEST_BYTES).await;
    rig.wait_for(Kind::Rename, "*.spare");
    delete_a_missing_key(&rig, LARGE_REQUEST_BYTES).await;
    assert_eq!(rig.count(Kind::Rename, SEGMENT), 2);
    rig.stop();

    // The first released format has no marker, and another extension for segments.
    fs::remove_dir_all(rig.path("data/member/snap")).unwrap();
    for segment in segments(&rig) {
        fs::rename(&segment, segment.with_extension("log")).unwrap();
    }
    rig.node.flags.extend(TRUNCATES.map(str::to_owned));
    rig.serve();
    assert_eq!(rig.count(Kind::Rename, SEGMENT), 2);
    assert_eq!(rig.count(Kind::Rename, "*/snap/db"), 1);
    rig.put_until_truncated().await;
    rig.put_until_truncated().await;
    rig.wait_for(Kind::Remove, SEGMENT);
    rig.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repaired_checkpoint_is_synced_before_it_is_used() {
    // The first damage is repaired from the log, and the second one by a rewrite.
    let damages: [fn(&Path); 2] = [
        |checkpoint| fs::remove_file(checkpoint.join("db")).unwrap(),
        |checkpoint| fs::write(checkpoint.join("snap.00000000FFFFFFFF"), "invalid").unwrap(),
    ];
    for layout in LAYOUTS {
        for damage in damages {
            let mut rig = Rig::with_wal_dir(&[]);
            rig.serve();
            rig.put("key").await;
            rig.stop();
            damage(&rig.path("data/member/ckpt-1"));
            rig.node.flags.push(cache_flag(layout));
            rig.serve();
            rig.wait_for(Kind::Create, "*/healing");
            rig.wait_for(Kind::Rename, "*/CURRENT");
            rig.stop();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_segment_is_put_back_durably() {
    let mut rig = Rig::new(&[]);
    rig.serve();
    fs::remove_file(&segments(&rig)[0]).unwrap();
    assert!(!rig.node.ended().success());
    assert_eq!(rig.count(Kind::Rename, SEGMENT), 2);
    rig.assert_synced();
}

/// The certificates come first, so their directory also creates those above the data directory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_start_with_auto_tls_syncs_all_new_directories() {
    let mut rig = Rig::new(&["--peer-auto-tls"]);
    rig.node.flags.push("--listen-peer-urls=https://127.0.0.1:0".to_owned());
    let data_dir = rig.path("new/parents/data");
    rig.node.move_to(&data_dir);
    rig.serve();
    assert_eq!(rig.count(Kind::Rename, "*.pem"), 2);
    rig.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_messages_are_removed_only_after_their_compressed_copy_is_synced() {
    let settings = r#"--log-rotation-config-json={"maxsize": 1, "compress": true}"#;
    let mut rig = Rig::new(&["--enable-log-rotation", settings]);
    fs::write(rig.path("messages-2001-01-01T00-00-00.000.log"), "old").unwrap();
    let output = rig.flag("log-outputs", "messages.log");
    rig.node.flags.push(output);
    rig.serve();
    rig.wait_for(Kind::Remove, "*/messages-2001-*.log");
    assert_eq!(rig.applied(Rule::CopyBeforeRemoval), 1);
    rig.stop();
}
