//! Cleanup jobs find no file to delete. A member whose files are removed, replaced or truncated anyway
//! stops, and no write that it has acknowledged is lost. Without fsync, it starts empty after a removal.

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kvorum::{Config, Server};
use kvorum_member::startup::restore::{Restore, restore};
use tempfile::TempDir;
use test_support::wait::until;
use tokio::task::JoinSet;

use crate::data_dir::rig::{
    checkpoint, config, config_with_file, copy_dir, files_below, put, soon,
};

/// The beginnings and ends of names that cleanup jobs and backup tools match.
const PREFIXES: &[&str] = &["core", "cache", "tmp", "temp", ".", "#"];
const SUFFIXES: &[&str] = &[".log", ".tmp", ".temp", ".bak", ".old", ".orig", ".swp", "~", "cache"];

/// `config` or `config_with_file`.
type Configure = fn(&Path) -> Config;

/// The data directory of a stopped member whose checkpoint has versions, and whose log has two segments.
async fn used(config: Configure) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let server = soon("a start", Server::start(config(dir.path()))).await.expect("it starts");
    put(&server, "large 1", &"x".repeat(900_000)).await;
    put(&server, "large 2", &"x".repeat(200_000)).await;
    server.engine().defragment().await.unwrap();
    soon("a shutdown", server.shutdown()).await.unwrap();
    assert_eq!(segments(dir.path()).len(), 2);
    dir
}

/// Like [`used`], without the spare, which is large.
async fn to_copy(config: Configure) -> TempDir {
    let dir = used(config).await;
    let is_spare = |path: &PathBuf| path.extension().is_some_and(|end| end == "spare");
    files_below(dir.path()).into_iter().filter(is_spare).try_for_each(fs::remove_file).unwrap();
    dir
}

fn segments(data_dir: &Path) -> Vec<PathBuf> {
    let mut found = files_below(&data_dir.join("member/wal"));
    found.retain(|path| path.extension().is_some_and(|end| end == "segment"));
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_name_in_a_used_directory_is_one_that_cleanup_jobs_match() {
    let dir = used(config_with_file).await;
    // A start adds files.
    let server = soon("a start", Server::start(config_with_file(dir.path()))).await.unwrap();
    soon("a shutdown", server.shutdown()).await.unwrap();
    for path in files_below(dir.path()) {
        for name in path.strip_prefix(dir.path()).unwrap() {
            let name = name.to_str().unwrap().to_lowercase();
            let is_matched = PREFIXES.iter().any(|prefix| name.starts_with(prefix))
                || SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
            assert!(!is_matched, "{}", path.display());
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Harm {
    Removed,
    Replaced,
    Truncated,
}

impl Harm {
    fn strike(self, path: &Path) {
        let other = path.with_file_name("other");
        match self {
            // In one step, so that the error is always about the directory.
            Harm::Removed if path.is_dir() => {
                fs::rename(path, &other).and_then(|()| fs::remove_dir_all(&other))
            }
            Harm::Removed => fs::remove_file(path),
            Harm::Replaced if path.ends_with("CURRENT") => fs::write(path, "ckpt-1\n"),
            Harm::Replaced => fs::copy(path, &other).and_then(|_| fs::rename(&other, path)),
            Harm::Truncated => {
                OpenOptions::new().write(true).open(path).and_then(|file| file.set_len(0))
            }
        }
        .unwrap();
    }
}

/// Harms the file or directory `name` in a copy of `used`. The member is being written to, or stops at
/// once.
async fn survives(used: PathBuf, name: &str, harm: Harm, stops: bool) {
    let what = format!("{name} {harm:?}");
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("data");
    copy_dir(&used, &data_dir);
    let config = if name == "frozen" { config_with_file } else { config };
    let server = soon(&what, Server::start(config(&data_dir))).await.unwrap();
    let path = match name {
        "sealed segment" => segments(&data_dir).remove(0),
        "last segment" => segments(&data_dir).remove(1),
        "data directory" => data_dir.clone(),
        "member" => data_dir.join(name),
        "checkpoint" => checkpoint(&data_dir),
        "wal" | "CURRENT" => data_dir.join("member").join(name),
        _ => checkpoint(&data_dir).join(name),
    };
    let mut last = put(&server, "counter", "").await;
    harm.strike(&path);
    let writes = async {
        while let Ok(answer) = server.client().put("counter", "").await {
            last = answer.revision;
            if stops {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    soon(&format!("the member to refuse writes: {what}"), writes).await;
    let stopped = soon(&format!("the shutdown: {what}"), server.shutdown()).await;
    let error = stopped.expect_err(&what).to_string();
    assert!(error.contains(path.to_str().unwrap()), "{what}: {error}");
    assert!(error.contains(&format!("was {harm:?}").to_lowercase()), "{what}: {error}");

    let mut config = config(&data_dir);
    if name.ends_with("segment") && harm == Harm::Removed {
        assert!(error.contains("start the member again"), "{what}: {error}");
    } else {
        if name == "member" {
            let refused = Server::start(config.clone()).await.map(drop).unwrap_err().to_string();
            assert!(refused.contains("has saved its data in"), "{refused}");
        }
        config.data_dir = restore_saved(&error, dir.path());
    }
    has_all_writes(config, last, &what).await;
}

/// Restores the snapshot file that an error names, which must be below `dir`. Returns the new data directory.
fn restore_saved(error: &str, dir: &Path) -> PathBuf {
    let file = error.split("snapshot file ").nth(1).and_then(|rest| rest.split(". ").next());
    let restored = Restore {
        file: file.expect(error).into(),
        data_dir: dir.join("restored"),
        wal_dir: None,
        name: "default".into(),
        initial_cluster: vec![("default".into(), vec!["http://localhost:2380".into()])],
        cluster_token: "restored".into(),
        skip_hash_check: false,
        bump_revision: None,
        disable_auth: false,
    };
    assert!(restored.file.starts_with(dir), "{error}");
    restore(&restored, &mut |_, _| {}).expect(error);
    restored.data_dir
}

/// Checks that a member starts with the keys of [`used`], and with the counter at this revision.
async fn has_all_writes(config: Config, revision: i64, what: &str) {
    let server = soon(what, Server::start(config)).await.expect(what);
    let found = server.client().get_prefix("").await.unwrap();
    assert!(found.revision >= revision && found.kvs.len() == 3, "{what}");
    soon(what, server.shutdown()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_member_that_loses_a_file_stops_and_saves_what_it_has_acknowledged() {
    let (in_sled, in_file) = (to_copy(config).await, to_copy(config_with_file).await);
    let mut cases = JoinSet::new();
    let mut add = |names: &[&'static str], harm| {
        for name in names {
            let used = if *name == "frozen" { &in_file } else { &in_sled };
            cases.spawn(survives(used.path().into(), name, harm, false));
        }
    };
    add(&["sealed segment", "last segment", "CURRENT", "db", "frozen", "conf"], Harm::Removed);
    add(&["wal", "checkpoint", "member", "data directory"], Harm::Removed);
    add(&["last segment", "CURRENT", "frozen", "synced"], Harm::Replaced);
    add(&["sealed segment", "last segment"], Harm::Truncated);
    cases.join_all().await;
}

/// Two threads can find the loss. The check of the files stops the member. The next checkpoint, if it comes first,
/// cannot read sled's pages and is rewritten from memory, so the member goes on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_write_is_lost_if_sleds_file_is_truncated_between_writes() {
    let dir = to_copy(config).await;
    let server = soon("a start", Server::start(config(dir.path()))).await.unwrap();
    let damaged = checkpoint(dir.path());
    let mut last = put(&server, "counter", "").await;
    Harm::Truncated.strike(&damaged.join("db"));
    let writes = async {
        while checkpoint(dir.path()) == damaged {
            let Ok(answer) = server.client().put("counter", "").await else { break };
            last = answer.revision;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    soon("the member to find the loss", writes).await;
    let mut config = config(dir.path());
    match soon("a shutdown", server.shutdown()).await {
        Ok(()) => assert_ne!(checkpoint(dir.path()), damaged),
        Err(error) => {
            let error = error.to_string();
            assert!(error.contains("db was truncated"), "{error}");
            config.data_dir = restore_saved(&error, dir.path());
        }
    }
    has_all_writes(config, last, "the second start").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_loss_just_before_a_shutdown_is_found() {
    let used = to_copy(config).await;
    for name in ["last segment", "data directory"] {
        survives(used.path().into(), name, Harm::Removed, true).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_whose_values_are_lost_says_that_it_cannot_save_them() {
    let dir = used(config_with_file).await;
    let data_dir = dir.path().to_owned();
    let server = soon("a start", Server::start(config_with_file(&data_dir))).await.unwrap();
    Harm::Truncated.strike(&checkpoint(&data_dir).join("frozen"));
    let error = soon("the error", server.wait_for_failure()).await.to_string();
    assert!(error.contains("frozen was truncated"), "{error}");
    assert!(error.contains("No snapshot file could be saved"), "{error}");
    soon("a shutdown", server.shutdown()).await.unwrap_err();
    assert_eq!(fs::read_dir(&data_dir).unwrap().count(), 1, "an incomplete file is left");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_saves_its_values_if_sleds_file_is_truncated() {
    for kept_bytes in [0, (1 << 20) + 1] {
        let dir = used(config).await;
        let server = soon("a start", Server::start(config(dir.path()))).await.unwrap();
        // A checkpoint after the truncation would repair it.
        let commits = &server.engine().metrics().disk_backend_commit_duration_seconds;
        until("the checkpoint of the start", async || {
            (commits.get_sample_count() > 0).then_some(())
        })
        .await;
        let file = OpenOptions::new().write(true).open(checkpoint(dir.path()).join("db")).unwrap();
        // As if sled had written to its end afterwards.
        let bytes = file.metadata().unwrap().len();
        file.set_len(kept_bytes).and_then(|()| file.set_len(bytes)).unwrap();
        let error = soon("the error", server.wait_for_failure()).await.to_string();
        assert!(error.contains("db was truncated"), "{error}");
        soon("a shutdown", server.shutdown()).await.unwrap_err();
        let server = soon("a start", Server::start(config(&restore_saved(&error, dir.path()))));
        let server = server.await.unwrap();
        assert_eq!(server.client().get_prefix("").await.unwrap().kvs.len(), 2);
        soon("a shutdown", server.shutdown()).await.unwrap();
    }
}

fn disposable(data_dir: &Path) -> Config {
    Config { unsafe_no_fsync: true, ..config(data_dir) }
}

/// Starts and stops a member without fsync. Returns how many keys it had.
async fn keys_of(config: Config) -> Result<usize, String> {
    let server = soon("a start", Server::start(config)).await.map_err(|error| error.to_string())?;
    let count = server.client().get_prefix("").await.unwrap().kvs.len();
    soon("a shutdown", server.shutdown()).await.unwrap();
    Ok(count)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_fsync_saves_nothing_and_starts_empty() {
    for stops in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let server = soon("a start", Server::start(disposable(dir.path()))).await.unwrap();
        put(&server, "key", "value").await;
        Harm::Removed.strike(&dir.path().join("member"));
        if !stops {
            soon("the error", server.wait_for_failure()).await;
        }
        // Its last checkpoint may fail.
        let _ = soon("a shutdown", server.shutdown()).await;
        assert_eq!(files_below(dir.path()), [] as [PathBuf; 0]);
        assert_eq!(keys_of(disposable(dir.path())).await, Ok(0));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_fsync_a_partly_removed_directory_is_empty_and_a_wrong_flag_removes_nothing() {
    let used = to_copy(config).await;
    let parts = ["CURRENT", "ckpt-2/db", "wal"];
    for removed in (0..1_u32 << parts.len()).filter(|removed| removed.count_ones() >= 2) {
        let dir = tempfile::tempdir().unwrap();
        copy_dir(used.path(), dir.path());
        for (_, name) in parts.iter().enumerate().filter(|(bit, _)| removed >> bit & 1 == 1) {
            Harm::Removed.strike(&dir.path().join("member").join(name));
        }
        assert_eq!(keys_of(disposable(dir.path())).await, Ok(0), "{removed:03b}");
    }
    let other = tempfile::tempdir().unwrap();
    let wal_dir = Some(other.path().join("wal"));
    keys_of(Config { wal_dir, ..disposable(used.path()) }).await.unwrap_err();
    let wal_dir = Some(used.path().join("member/wal"));
    keys_of(Config { wal_dir, ..disposable(other.path()) }).await.unwrap_err();
    // A backup may leave out the empty lock file.
    for name in ["LOCK", "CURRENT"] {
        Harm::Removed.strike(&used.path().join("member").join(name));
    }
    assert_eq!(keys_of(disposable(used.path())).await, Ok(2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_members_own_changes_are_no_loss() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("data");
    let config = Config { snapshot_count: 2, snapshot_catchup_entries: 1, ..config(&data_dir) };
    let server = soon("a start", Server::start(config)).await.unwrap();
    let (began, first) = (Instant::now(), segments(&data_dir).remove(0));
    // New segments, truncations and rewrites, during several checks.
    until("a truncation", async || {
        let revision = put(&server, "key", &"x".repeat(100_000)).await;
        server.client().compact(revision).await.unwrap();
        server.engine().defragment().await.unwrap();
        (began.elapsed().as_secs() >= 3 && !first.exists()).then_some(())
    })
    .await;
    soon("a shutdown", server.shutdown()).await.unwrap();
}
