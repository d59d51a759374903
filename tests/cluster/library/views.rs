//! Views, and watches that require a leader.

use kvorum::Error;
use kvorum::client::{Event, View};
use kvorum::testing::{Builder, Cluster};
use test_support::server::kvorum;
use test_support::wait::{soon, until};
use tokio_stream::StreamExt as _;

use super::single;

/// The next events as text: key, previous value and value.
async fn next(view: &mut View) -> Vec<String> {
    let text = |event: &Event| {
        let (before, now) = match event {
            Event::Put { kv, prev_kv } => (prev_kv, kv.value.escape_ascii().to_string()),
            Event::Delete { prev_kv, .. } => (prev_kv, String::new()),
        };
        let before = before.clone().unwrap_or_default().value;
        format!("{} {}>{now}", event.key().escape_ascii(), before.escape_ascii())
    };
    soon("changes", view.recv()).await.unwrap().events.iter().map(text).collect()
}

#[tokio::test]
async fn a_view_reports_the_differences_after_a_compaction() {
    let (server, client) = single().await;
    for key in ["v/changed", "v/deleted", "v/same", "other"] {
        client.put(key, "1").await.unwrap();
    }
    let mut view = client.view("v/").await.unwrap();
    assert_eq!((view.iter().len(), view.revision()), (3, 5));
    for (key, value) in [("v/changed", "2"), ("v/changed", "3"), ("v/new", "1")] {
        client.put(key, value).await.unwrap();
    }
    let revision = client.delete("v/deleted").await.unwrap().revision;
    client.compact(revision).await.unwrap();
    assert_eq!(next(&mut view).await, ["v/deleted 1>", "v/changed 1>3", "v/new >1"]);
    assert_eq!(view.revision(), revision);

    client.put("v/new", "2").await.unwrap();
    assert_eq!(next(&mut view).await, ["v/new 1>2"]);
    assert!(view.iter().eq(&client.get_prefix("v/").await.unwrap().kvs));
    assert_eq!(view.get("v/new").unwrap().value, "2");
    server.shutdown().await.unwrap();
    assert_eq!(soon("the end", view.recv()).await, Err(Error::Stopped));
}

#[tokio::test]
async fn a_view_that_requires_a_leader_reports_its_loss_once_and_resumes() {
    check_loss_of_leader(Cluster::builder().kvorum_errors()).await;
}

#[tokio::test]
async fn a_view_of_a_process_reports_the_loss_of_its_leader_once_and_resumes() {
    // The cluster cannot tell processes to keep their leader on a busy machine.
    let builder = Cluster::builder().program(kvorum()).flags(["--election-timeout=1500"]);
    check_loss_of_leader(builder).await;
}

async fn check_loss_of_leader(builder: Builder) {
    let cluster = builder.start().await.unwrap();
    let follower = (cluster.leader().await.unwrap() + 1) % 3;
    let other = cluster.client((follower + 1) % 3);
    let watch = || cluster.client(follower).watch_prefix("v/").require_leader();
    let watcher = until("a watch", || async { watch().await.ok() }).await;
    let mut view = until("a view", || async { watch().view().await.ok() }).await;
    until("a put", || async { other.put("v/key", "1").await.ok() }).await;
    while view.get("v/key").is_none() {
        let _ = soon("the put", view.recv()).await;
    }
    cluster.isolate(follower).await.unwrap();
    let mut end = watcher.filter_map(Result::err);
    assert_eq!(soon("the end", end.next()).await, Some(Error::NoLeader));
    assert_eq!(soon("the error", view.recv()).await, Err(Error::NoLeader));
    assert_eq!(watch().await.unwrap_err(), Error::NoLeader);

    until("a put", || async { other.put("v/key", "2").await.ok() }).await;
    let (events, healed) = tokio::join!(biased; next(&mut view), cluster.heal());
    healed.unwrap();
    assert_eq!(events, ["v/key 1>2"]);
}
