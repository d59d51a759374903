//! A restored member does not continue the history that its snapshot lacks.

use kvorum::Error;
use kvorum::client::Compare;

use super::*;
use crate::common::wait::WAIT_TIMEOUT;

/// Servers of kvorum in a directory of their own.
struct Site(tempfile::TempDir);

impl Site {
    fn start(&self, data: &str, more: &[&str]) -> Node {
        Node::start(&server::kvorum(), self.0.path(), data, more)
    }

    /// Runs `kvorum snapshot`.
    fn snapshot(&self, line: &str) {
        let mut command = Command::new(server::kvorum());
        command.arg("snapshot").args(line.split(' ')).current_dir(self.0.path());
        let output = command.output().unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn save(&self, node: &Node, file: &str) {
        self.snapshot(&format!("save {file} --endpoints=127.0.0.1:{}", node.port));
    }
}

async fn connect(node: &Node) -> kvorum::Client {
    let endpoint = format!("127.0.0.1:{}", node.port);
    kvorum::Client::connect(endpoint.as_str()).timeout(WAIT_TIMEOUT).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_log_from_before_the_restore_is_refused() {
    let site = Site(tempfile::tempdir().unwrap());
    let mut node = site.start("data", &["--wal-dir=wal-0"]);
    connect(&node).await.put("k", "saved").await.unwrap();
    site.save(&node, "backup");
    // In the second round, the old log is that of a restored member too.
    for round in 0..2 {
        connect(&node).await.put("k", "lost").await.unwrap();
        node.started.kill();
        let (old, new) = (format!("--wal-dir=wal-{round}"), format!("--wal-dir=wal-{}", round + 1));
        let (data, plain) = (format!("data-{round}"), format!("plain-{round}"));
        site.snapshot(&format!("restore backup --data-dir={data} {new}"));
        site.snapshot(&format!("restore backup --data-dir={plain}"));
        for data in [&plain, &data, &data] {
            let mut refused = Node::spawn(&server::kvorum(), site.0.path(), data, &[&old]);
            assert!(!refused.started.ended().success());
            assert!(refused.started.log().contains("is from before the restore"), "{data}");
        }
        site.start(&data, &[&new]).started.kill();
        node = site.start(&data, &[&new]);
        assert_eq!(connect(&node).await.get("k").await.unwrap().unwrap().value, "saved");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn no_client_takes_a_write_after_a_restore_for_one_that_it_has_seen() {
    for cache in ["--value-cache-bytes=0", "--value-cache-bytes=1"] {
        let site = Site(tempfile::tempdir().unwrap());
        let mut node = site.start("first", &[cache]);
        let client = connect(&node).await;
        client.put("k", "earlier").await.unwrap();
        let saved = client.put("k", "saved").await.unwrap().revision;
        let hash = node.hash_kv(0).await;
        site.save(&node, "backup");
        let mut lost = client.put("k", "lost").await.unwrap().revision;
        // The second restore of the file must also skip the revisions of the first one.
        for data in ["second", "third"] {
            node.started.kill();
            site.snapshot(&format!("restore backup --data-dir={data}"));
            // The gap does not depend on the start that has proposed it.
            site.start(data, &[cache]).started.kill();
            node = site.start(data, &[cache]);
            let client = connect(&node).await;
            assert_eq!(node.hash_kv(0).await, hash);
            assert_eq!(first_event(&client, lost + 1).await, Err(Error::Compacted));
            let mut resumed = client.watch("k").start_revision(saved + 1).await.unwrap();
            let new = client.put("k", "new").await.unwrap().revision;
            assert_eq!(resumed.recv().await.unwrap().revision, new);
            assert!(new > lost + 1, "{new} after {lost}");
            assert_gap(&client, saved, lost, new).await;

            assert!(node.started.terminate().success());
            node = site.start(data, &[cache]);
            let client = connect(&node).await;
            assert_gap(&client, saved, lost, new).await;
            site.save(&node, &format!("{data}-backup"));
            site.snapshot(&format!("restore {data}-backup --data-dir={data}-copy"));
            let copy = site.start(&format!("{data}-copy"), &[cache]);
            assert_gap(&connect(&copy).await, saved, lost, new).await;

            lost = client.put("k", "lost").await.unwrap().revision;
            assert_eq!(lost, new + 1);
        }
    }
}

/// The revision of the first event of a watch on the key.
async fn first_event(client: &kvorum::Client, start_revision: i64) -> Result<i64, Error> {
    Ok(client.watch("k").start_revision(start_revision).await?.recv().await?.revision)
}

/// Checks a store whose key had the revisions `saved` and `lost` before a restore, and has `new` since.
async fn assert_gap(client: &kvorum::Client, saved: i64, lost: i64, new: i64) {
    assert_eq!(first_event(client, lost + 1).await, Err(Error::Compacted));
    assert_eq!(first_event(client, saved).await, Ok(saved));
    for start_revision in [saved + 1, new - 1, new] {
        assert_eq!(first_event(client, start_revision).await, Ok(new));
    }
    for (revision, value) in [(saved - 1, "earlier"), (saved, "saved"), (new - 1, "saved")] {
        assert_eq!(client.get("k").revision(revision).await.unwrap().unwrap().value, value);
    }
    assert_eq!(client.get("k").revision(lost).await.unwrap_err(), Error::Compacted);
    let read = client.txn().then(client.get("k").revision(lost)).await;
    assert_eq!(read.unwrap_err(), Error::Compacted);
    let unchanged = client.txn().when(Compare::mod_revision("k").equal(lost)).await;
    assert!(!unchanged.unwrap().succeeded);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_initial_snapshot_skips_revisions_and_an_explicit_bump_does_not() {
    let site = Site(tempfile::tempdir().unwrap());
    site.save(&site.start("first", &[]), "backup");
    site.snapshot("restore backup --data-dir=zero --bump-revision=0");
    site.snapshot("restore backup --data-dir=bumped --bump-revision=100 --mark-compacted");
    let first_write = async |data, more: &[&str]| {
        let node = site.start(data, more);
        connect(&node).await.put("k", "v").await.unwrap().revision
    };
    assert_eq!(first_write("zero", &[]).await, 2);
    assert_eq!(first_write("bumped", &[]).await, 101);
    assert!(first_write("initial", &["--initial-snapshot=backup"]).await > 1_000_000_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_compaction_to_a_revision_of_the_gap_can_be_read_and_watched_from() {
    let site = Site(tempfile::tempdir().unwrap());
    let first = site.start("first", &[]);
    connect(&first).await.put("k", "saved").await.unwrap();
    site.save(&first, "backup");
    site.snapshot("restore backup --data-dir=second");
    let node = site.start("second", &[]);
    let client = connect(&node).await;
    let new = client.put("k", "new").await.unwrap().revision;
    client.compact(new - 1000).await.unwrap();
    assert_eq!(client.get("k").revision(new - 1000).await.unwrap().unwrap().value, "saved");
    assert_eq!(first_event(&client, new - 1000).await, Ok(new));
}
