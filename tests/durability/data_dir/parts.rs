//! A directory with a part of a member, as a backup script for etcd leaves it, never becomes an empty store.

use std::fs;

use kvorum::Server;

use crate::data_dir::rig::{config, copy_dir, files_below, put, soon};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_part_of_a_member_or_a_misplaced_one_is_refused() {
    let original = tempfile::tempdir().unwrap();
    let server = soon("a start", Server::start(config(original.path()))).await.unwrap();
    put(&server, "price", "right").await;
    server.client().save_snapshot(original.path().join("etcd.db")).await.unwrap();
    soon("a shutdown", server.shutdown()).await.unwrap();
    fs::write(original.path().join("etcd.wal"), "").unwrap();

    let (incomplete, misplaced) = ("put the whole directory", "Set --data-dir");
    for (from, to, advice) in [
        ("member/snap", "member/snap", incomplete),
        ("member/directory-ids", "member/directory-ids", incomplete),
        ("etcd.wal", "member/wal/0000000000000000-0000000000000000.wal", "start etcd once"),
        ("etcd.db", "db", misplaced),
        ("member/snap", "snap", misplaced),
        ("member/snap", "member", misplaced),
        ("member/snap", "member/snap/snap", misplaced),
        ("member", "default.etcd/member", misplaced),
        ("member/snap/db", "db", misplaced),
        ("member/wal", "wal", misplaced),
        ("member/wal", "", misplaced),
        ("member/ckpt-1", "ckpt-1", misplaced),
        ("etcd.db", "member.etcd/snap/db", misplaced),
        ("member", "", misplaced),
        ("member", "member/member", misplaced),
    ] {
        let volume = tempfile::tempdir().unwrap();
        let (source, target) = (original.path().join(from), volume.path().join(to));
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        if source.is_dir() {
            copy_dir(&source, &target);
        } else {
            fs::copy(&source, &target).unwrap();
        }
        let copied = files_below(volume.path());
        // A refusal must not turn the next start into one that succeeds.
        for _ in 0..2 {
            let Err(error) = soon("a start", Server::start(config(volume.path()))).await else {
                panic!("{from} as {to} has started");
            };
            assert!(error.to_string().contains(advice), "{from} as {to}: {error}");
        }
        assert!(copied.iter().all(|path| path.exists()), "{from} as {to}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_files_of_a_volume_are_no_sign_of_data() {
    let volume = tempfile::tempdir().unwrap();
    for name in ["lost+found", "member/snap", "snap", "wal"] {
        fs::create_dir_all(volume.path().join(name)).unwrap();
    }
    // The error advises to move the directory `member` away.
    fs::create_dir_all(volume.path().join("member.old/snap")).unwrap();
    fs::write(volume.path().join("member.old/snap/db"), "").unwrap();
    for name in ["db", "etcd.log", "1.log", "ckpt-1"] {
        fs::write(volume.path().join(name), "the file of another program").unwrap();
    }
    let server = soon("a start", Server::start(config(volume.path()))).await.unwrap();
    soon("a shutdown", server.shutdown()).await.unwrap();
}
