//! A start finds what a killed process has left in the page cache, and must sync it before it relies on it.
//! Each kill here comes between a change and its sync.

use kvorum_member::storage::Layout;
use test_support::process::strings;

use super::commands::Snapshot;
use super::journal::Kind;
use super::rig::{Rig, TRUNCATES};
use crate::crash::layouts::cache_flag;

/// Starts the member after the kill. It must keep the rules, and then have nothing unsynced.
async fn restart(rig: &mut Rig) {
    rig.wait_for_kill();
    rig.serve();
    rig.put("after the kill").await;
    assert!(rig.has_logged("after the kill"));
    rig.stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_first_start_has_left_is_synced() {
    for operation in [
        "create */data",
        "create */log/wal",
        "rename *.segment",
        "write *.segment",
        "rename */CURRENT",
        "rename */directory-ids",
    ] {
        let mut rig = Rig::with_wal_dir(&[]);
        let data_dir = rig.path("new/parents/data");
        rig.node.move_to(&data_dir);
        rig.kill_after(operation);
        rig.spawn_with(&[]);
        restart(&mut rig).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_running_member_has_left_is_synced() {
    for layout in [Layout::Sled, Layout::File] {
        let mut rig = Rig::with_wal_dir(&TRUNCATES);
        rig.node.flags.push(cache_flag(layout));
        rig.serve();
        rig.put_until_truncated().await;
        rig.stop();

        // A start writes to both files without a request.
        for operation in ["write *.segment", "write */ckpt-*/db"] {
            rig.kill_after(operation);
            rig.spawn_with(&[]);
            restart(&mut rig).await;
        }

        rig.kill_after("rename */CURRENT");
        rig.serve();
        assert!(!rig.defragment().await);
        restart(&mut rig).await;
        rig.wait_for(Kind::Remove, "*/ckpt-1/db");

        // The command removes the earlier checkpoint too.
        rig.kill_after("rename */CURRENT");
        rig.serve();
        assert!(!rig.defragment().await);
        rig.wait_for_kill();
        rig.run(&strings(&["etcdutl", "defrag", &rig.flag("data-dir", "data")]));
        assert!(rig.node.ended().success());
        rig.wait_for(Kind::Remove, "*/ckpt-2/db");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_restore_or_an_import_has_left_is_synced() {
    let snapshot = Snapshot::save().await;
    let mut rig = Rig::new(&[]);
    let restore =
        ["snapshot", "restore", &snapshot.path, &rig.flag("data-dir", "new/parents/data")];
    rig.kill_after("create */data");
    rig.run(&strings(&restore));
    rig.wait_for_kill();
    rig.command(&restore);

    for operation in ["rename */CURRENT", "rename */member"] {
        let mut rig = Rig::new(&[]);
        rig.kill_after(operation);
        rig.run(&strings(&["snapshot", "restore", &snapshot.path, &rig.flag("data-dir", "data")]));
        restart(&mut rig).await;
    }
    for operation in ["rename */member.etcd", "rename */member"] {
        let mut rig = Rig::new(&[]);
        snapshot.write_as_etcd(&rig.path("data"), &rig.path("data/member/wal"));
        rig.kill_after(operation);
        rig.spawn_with(&[]);
        restart(&mut rig).await;
    }
}
