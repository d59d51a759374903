//! A restored member does not continue the history that its snapshot lacks.

use kvorum::client::Compare;
use kvorum::pb::etcdserverpb::watch_client::WatchClient;
use kvorum::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum::pb::etcdserverpb::{DefragmentRequest, WatchCreateRequest, WatchRequest};
use kvorum::{Config, Error, Server};
use test_support::wait::{WAIT_TIMEOUT, soon};

use super::*;

/// Servers of kvorum in a directory of their own.
struct Site(tempfile::TempDir);

impl Site {
    fn start(&self, data: &str, more: &[&str]) -> Node {
        Node::start(&server::kvorum(), self.0.path(), data, more)
    }

    /// Runs `kvorum snapshot`.
    fn snapshot(&self, line: &str) -> String {
        let mut command = Command::new(server::kvorum());
        command.arg("snapshot").args(line.split(' ')).current_dir(self.0.path());
        let output = command.output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success(), "{line}: {said}");
        said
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
        site.save(&node, "backup");
        let mut lost = client.put("k", "lost").await.unwrap().revision;
        // The second restore of the file must also skip the revisions of the first one.
        for data in ["second", "third"] {
            node.started.kill();
            let said = site.snapshot(&format!("restore backup --data-dir={data}"));
            assert!(said.contains("the first start raises the revision"), "{said}");
            node = site.start(data, &[cache]);
            let jump = revision(&node).await;
            assert!(jump > lost + 1, "{jump} after {lost}");
            assert_jump(&node, saved, lost, jump).await;
            site.save(&node, "jumped");
            let status = site.snapshot("status jumped --write-out=json");
            assert!(status.contains(&format!("\"revision\":{jump},")), "{status}");

            // The jump is read from the log, and then from a rewritten checkpoint.
            node.started.kill();
            node = site.start(data, &[cache]);
            assert_jump(&node, saved, lost, jump).await;
            let mut maintenance = MaintenanceClient::new(node.channel());
            maintenance.defragment(DefragmentRequest {}).await.unwrap();
            assert!(node.started.terminate().success());
            node = site.start(data, &[cache]);
            assert_jump(&node, saved, lost, jump).await;

            let client = connect(&node).await;
            lost = client.put("k", "lost").await.unwrap().revision;
            assert_eq!(lost, jump + 1);
            assert_eq!(first_event(&client, jump).await, Ok(lost));
            client.compact(lost).await.unwrap();
            assert_eq!(client.get("k").revision(saved).await.unwrap_err(), Error::Compacted);
        }
    }
}

async fn revision(node: &Node) -> i64 {
    connect(node).await.get("k").response().await.unwrap().revision
}

/// The revision of the first event of a watch on the key.
async fn first_event(client: &kvorum::Client, start_revision: i64) -> Result<i64, Error> {
    let mut watch = client.watch("k").start_revision(start_revision).await?;
    Ok(soon("an event", watch.recv()).await?.revision)
}

/// Checks a store whose key had the revisions `saved` and `lost` before a restore, and that has jumped to `jump`.
async fn assert_jump(node: &Node, saved: i64, lost: i64, jump: i64) {
    let client = connect(node).await;
    let (_, revision, compact_revision) = node.hash_kv(0).await;
    assert_eq!((revision, compact_revision), (jump, jump));
    for start_revision in [saved, saved + 1, lost + 1, jump - 1] {
        assert_eq!(first_event(&client, start_revision).await, Err(Error::Compacted));
    }
    for (revision, value) in [(saved - 1, "earlier"), (saved, "saved"), (jump, "saved")] {
        assert_eq!(client.get("k").revision(revision).await.unwrap().unwrap().value, value);
    }
    for revision in [lost, jump - 1] {
        assert_eq!(client.get("k").revision(revision).await.unwrap_err(), Error::Compacted);
        let read = client.txn().then(client.get("k").revision(revision)).await;
        assert_eq!(read.unwrap_err(), Error::Compacted);
        let compaction = CompactionRequest { revision, physical: true };
        let refused = KvClient::new(node.channel()).compact(compaction).await.unwrap_err();
        assert!(refused.message().contains("compacted"), "{refused}");
    }
    let unchanged = client.txn().when(Compare::mod_revision("k").equal(lost)).await;
    assert!(!unchanged.unwrap().succeeded);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_large_bump_is_a_minimum_and_only_0_keeps_the_revision() {
    const HIGH: i64 = 1_000_000_000_000_000;
    let site = Site(tempfile::tempdir().unwrap());
    let first = site.start("first", &[]);
    connect(&first).await.put("k", "saved").await.unwrap();
    site.save(&first, "backup");
    let by_default = revision(&site.start("default", &["--initial-snapshot=backup"])).await;
    assert!(by_default > 1_000_000_000_000);
    for (bump, expected) in [(0, 2..=2), (100, by_default..=HIGH), (HIGH, HIGH + 2..=2 * HIGH)] {
        let compacts = bump > 0;
        site.snapshot(&format!(
            "restore backup --data-dir=restored-{bump} --bump-revision={bump} --mark-compacted={compacts}"
        ));
        let flag = format!("--initial-snapshot-bump-revision={bump}");
        for (data, flags) in [
            (format!("restored-{bump}"), vec![]),
            (format!("initial-{bump}"), vec!["--initial-snapshot=backup", &flag]),
        ] {
            let mut node = site.start(&data, &flags);
            let found = revision(&node).await;
            assert!(expected.contains(&found), "{data}: {found}");
            assert_eq!(connect(&node).await.get("k").revision(2).await.is_err(), compacts);
            node.started.kill();
            assert_eq!(revision(&site.start(&data, &flags)).await, found, "{data}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_compaction_at_the_revision_of_the_jump_frees_the_history() {
    let site = Site(tempfile::tempdir().unwrap());
    let first = site.start("first", &[]);
    let saved = connect(&first).await.put("k", "saved").await.unwrap().revision;
    site.save(&first, "backup");
    let node = site.start("second", &["--initial-snapshot=backup"]);
    let (client, jump, hash) = (connect(&node).await, revision(&node).await, node.hash_kv(0).await);
    client.compact(jump).await.unwrap();
    assert_eq!(client.compact(jump).await.unwrap_err(), Error::Compacted);
    assert_eq!(client.get("k").revision(saved).await.unwrap_err(), Error::Compacted);
    assert_eq!(node.hash_kv(0).await, hash);
}

#[tokio::test]
async fn a_request_before_the_server_is_ready_waits_for_the_jump() {
    let site = Site(tempfile::tempdir().unwrap());
    site.save(&site.start("first", &[]), "backup");
    let config = Config::in_memory().restore(site.0.path().join("backup"));
    let server = Server::start_early(config).await.unwrap();
    let client = server.client();
    let (watch, put) =
        tokio::join!(client.watch("later").into_future(), client.put("k", "v").into_future());
    assert!(put.unwrap().revision > 1_000_000_000_000);
    let later = client.put("later", "v").await.unwrap().revision;
    assert_eq!(watch.unwrap().recv().await.unwrap().revision, later);
    server.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn repeated_restores_with_the_usual_bump_never_lower_the_revision() {
    let site = Site(tempfile::tempdir().unwrap());
    site.save(&site.start("first", &[]), "old");
    let mut seen = 0;
    for (round, file) in ["old", "new-0", "old"].into_iter().enumerate() {
        let data = format!("data-{round}");
        site.snapshot(&format!(
            "restore {file} --data-dir={data} --bump-revision=1000000000 --mark-compacted"
        ));
        let node = site.start(&data, &[]);
        let written = connect(&node).await.put("k", "v").await.unwrap().revision;
        assert!(written > seen, "round {round}: {written} after {seen}");
        seen = written;
        site.save(&node, &format!("new-{round}"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_watch_from_after_a_restore_is_cancelled_on_an_earlier_directory() {
    let site = Site(tempfile::tempdir().unwrap());
    site.save(&site.start("plain", &[]), "backup");
    let raised = revision(&site.start("raised", &["--initial-snapshot=backup"])).await;
    // The revision of a restore one minute later.
    let seen = raised + 6_000_000;
    for data in ["plain", "raised"] {
        let node = site.start(data, &[]);
        let (client, current) = (connect(&node).await, revision(&node).await);
        assert_eq!(first_event(&client, seen).await, Err(Error::Compacted), "{data}");

        // Other future revisions can be watched, as in etcd. Events come after the cancellations on a stream.
        let create = |start_revision| {
            let create =
                WatchCreateRequest { key: "k".into(), start_revision, ..Default::default() };
            WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
        };
        let starts =
            [seen, current + 1000, current.max(i32::MAX.into()) + 2, i64::MAX, current + 1];
        let mut watch = WatchClient::new(node.channel());
        let mut responses =
            watch.watch(tokio_stream::iter(starts.map(create))).await.unwrap().into_inner();
        client.put("k", "v").await.unwrap();
        let mut cancelled = Vec::new();
        loop {
            let response = soon("a response", responses.message()).await.unwrap().unwrap();
            if !response.events.is_empty() {
                break;
            }
            if response.canceled {
                cancelled.push((response.watch_id, response.compact_revision >= current));
            }
        }
        assert_eq!(cancelled, [(0, true)], "{data}");
    }
}
