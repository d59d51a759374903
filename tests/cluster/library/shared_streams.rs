//! The one watch stream and the one renewal stream of `Client::connect`.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use kvorum::client::Watcher;
use kvorum::pb::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthUserChangePasswordRequest,
};
use kvorum::testing::{Cluster, Selector};
use kvorum::{Client, Config, Error, Server};
use test_common::cluster::address;
use test_common::frozen_clock::with_frozen_clock;
use test_common::scrape::Scrape;
use test_common::slow_link::SlowLink;
use test_support::wait::{soon, until};

async fn metric(server: &Server, name: &str) -> f64 {
    let metrics = server.client().metrics().unwrap();
    metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).unwrap_or(0.0)
}

async fn until_watchers(server: &Server, count: u32) {
    let watchers = || metric(server, "etcd_debugging_mvcc_watcher_total");
    until("the watchers", || async { (watchers().await == f64::from(count)).then_some(()) }).await;
}

/// The series that counts the calls of a method.
fn started(service: &str, method: &str, kind: &str) -> String {
    let labels = format!(r#"grpc_method="{method}",grpc_service="etcdserverpb.{service}""#);
    format!(r#"grpc_server_started_total{{{labels},grpc_type="{kind}"}}"#)
}

/// This ends the tokens of root, even if the password stays the same.
async fn change_password(cluster: &Cluster, password: &str) {
    let (name, password) = ("root".to_owned(), password.to_owned());
    let change = AuthUserChangePasswordRequest { name, password, ..Default::default() };
    cluster.client(0).engine().user_change_password(change).await.unwrap();
}

/// Unlike `Cluster::expire_tokens`, this also ends the tokens of open streams.
async fn end_tokens(cluster: &Cluster) {
    let client = cluster.client(0);
    client.engine().auth_disable(AuthDisableRequest {}).await.unwrap();
    client.engine().auth_enable(AuthEnableRequest {}).await.unwrap();
}

async fn next_revision(watcher: &mut Watcher) -> i64 {
    soon("the event", watcher.recv()).await.unwrap().revision
}

#[tokio::test]
async fn watches_renewals_and_calls_work_with_a_limit_of_one_stream() {
    let server =
        Server::start(Config { max_concurrent_streams: 1, ..Config::in_memory() }).await.unwrap();
    let client = Client::connect(server.client_urls()).await.unwrap();
    let mut watchers =
        try_join_all((0..50).map(|_| client.watch("key").into_future())).await.unwrap();
    let mut leases = Vec::new();
    for ttl in 100..150 {
        leases.push(client.lease_grant(ttl).await.unwrap());
    }
    let ttls = try_join_all(leases.iter().map(|lease| lease.keep_alive())).await.unwrap();
    assert_eq!(ttls, Vec::from_iter(100..150));
    assert_eq!(client.lease(7).keep_alive().await, Err(Error::LeaseNotFound));
    let put = client.put("key", "").await.unwrap();
    for watcher in &mut watchers {
        assert_eq!(next_revision(watcher).await, put.revision);
    }
    assert_eq!(metric(&server, &started("Watch", "Watch", "bidi_stream")).await, 1.0);

    // A watcher needs no client, and the server keeps none that was dropped.
    drop((client, leases));
    watchers.truncate(1);
    until_watchers(&server, 1).await;
    let put = server.client().put("key", "").await.unwrap();
    assert_eq!(next_revision(&mut watchers[0]).await, put.revision);
    watchers.clear();
    until_watchers(&server, 0).await;
}

#[tokio::test]
async fn an_unread_watcher_keeps_its_events_across_a_compaction() {
    let server = Server::start(Config::in_memory()).await.unwrap();
    let client = Client::connect(server.client_urls()).await.unwrap();
    let mut unread = client.watch("key").await.unwrap();
    let mut read = client.watch("key").await.unwrap();
    for _ in 0..40 {
        let put = client.put("key", vec![b'x'; 200_000]).await.unwrap();
        assert_eq!(next_revision(&mut read).await, put.revision);
    }
    client.compact(41).await.unwrap();
    for revision in 2..=41 {
        assert_eq!(next_revision(&mut unread).await, revision);
    }
}

#[tokio::test]
async fn unread_watchers_stop_receiving_at_the_limit_of_the_client_and_later_get_every_event() {
    let server = Server::start(Config::in_memory()).await.unwrap();
    let client = Client::connect(server.client_urls()).await.unwrap();
    let mut unread = try_join_all((0..8).map(|_| client.watch("key").into_future())).await.unwrap();
    let mut read = client.watch("key").await.unwrap();
    for _ in 0..40 {
        let put = client.put("key", vec![b'x'; 1 << 20]).await.unwrap();
        assert_eq!(next_revision(&mut read).await, put.revision);
    }
    until_watchers(&server, 1).await;
    for revision in 2..=41 {
        assert_eq!(next_revision(&mut unread[0]).await, revision);
    }
    // Only what is queued outlasts a compaction: about a ninth of 256 MiB.
    client.compact(41).await.unwrap();
    let mut queued = 0;
    let end = loop {
        match soon("the next event", unread[1].recv()).await {
            Ok(changes) => assert_eq!(changes.revision, 2 + queued),
            Err(end) => break end,
        }
        queued += 1;
    };
    assert_eq!(end, Error::Compacted);
    assert!((16..40).contains(&queued), "{queued}");
}

// etcd-io/etcd#20262 asks for this in Go's client.
#[tokio::test]
async fn a_quiet_watch_outlasts_a_compaction_and_a_restart() {
    let cluster = Cluster::builder().members(1).kvorum_errors().start().await.unwrap();
    let client = Client::connect(cluster.endpoints()).await.unwrap();
    let mut quiet = client.watch("quiet").await.unwrap();
    for _ in 0..3 {
        client.put("other", "").await.unwrap();
    }
    cluster.compact().await.unwrap();
    // Each request for progress is a message on the stream. The client has taken the answer to the first of these two.
    let received = started("Watch", "Watch", "bidi_stream").replace("started", "msg_received");
    let messages = async || {
        let address = address(&cluster, 0);
        tokio::task::spawn_blocking(move || Scrape::of(&address)).await.unwrap().value(&received)
    };
    let before = messages().await;
    until("two requests", || async { (messages().await >= before + 2.0).then_some(()) }).await;
    cluster.kill(0).await.unwrap();
    cluster.restart(0).await.unwrap();
    let put = cluster.client(0).put("quiet", "").await.unwrap();
    assert_eq!(next_revision(&mut quiet).await, put.revision);
}

#[tokio::test]
async fn dropped_reads_do_not_end_the_connection_of_other_calls() {
    const READS: usize = 2000;
    let server = Server::start(Config::in_memory()).await.unwrap();
    server.client().put("key", vec![b'x'; 200]).await.unwrap();
    // The responses are sent at once, and arrive after their reads were dropped.
    let mut link = SlowLink::new(200_000);
    let endpoint = link.to(server.client_urls()[0].authority().to_owned()).await;
    let client = Client::connect(endpoint).timeout(Duration::from_secs(60)).await.unwrap();
    let ranges = started("KV", "Range", "unary");
    let answered = until("the reads", || async {
        (metric(&server, &ranges).await >= READS as f64).then_some(())
    });
    let reads = async {
        join_all((0..READS).map(|_| client.get("key").into_future())).await;
    };
    tokio::select! {
        () = reads => {}
        () = answered => {}
    }
    // Its response follows all of those.
    client.put("other", "").await.unwrap();
}

#[tokio::test]
async fn an_expired_token_costs_one_login_and_no_watch() {
    let cluster = Cluster::builder()
        .kvorum_errors()
        .members(1)
        .root_password("secret")
        .start()
        .await
        .unwrap();
    let client = Client::connect(cluster.endpoints()).user("root", "secret").await.unwrap();
    let logins = async || {
        let address = address(&cluster, 0);
        let scrape = tokio::task::spawn_blocking(move || Scrape::of(&address)).await.unwrap();
        scrape.value(&started("Auth", "Authenticate", "unary"))
    };
    let mut watchers =
        try_join_all((0..30).map(|_| client.watch("key").into_future())).await.unwrap();
    let put = cluster.client(0).put("key", "").await.unwrap();
    assert_eq!(next_revision(&mut watchers[0]).await, put.revision);
    let before = logins().await;

    cluster.expire_tokens().await.unwrap();
    cluster.cancel_watch(Selector::default()).await.unwrap();
    try_join_all((0..30).map(|_| client.get("key").into_future())).await.unwrap();
    let later = cluster.client(0).put("key", "").await.unwrap();
    for watcher in &mut watchers[1..] {
        assert_eq!(next_revision(watcher).await, put.revision);
        assert_eq!(next_revision(watcher).await, later.revision);
    }
    assert_eq!(logins().await, before + 1.0);
}

#[tokio::test]
async fn a_quiet_watch_outlasts_a_compaction_when_a_new_watch_needs_a_new_token() {
    let cluster = Cluster::builder()
        .kvorum_errors()
        .members(1)
        .root_password("secret")
        .start()
        .await
        .unwrap();
    let client = Client::connect(cluster.endpoints()).user("root", "secret").await.unwrap();
    let mut quiet = client.watch("quiet").await.unwrap();
    for _ in 0..3 {
        client.put("other", "").await.unwrap();
    }
    cluster.compact().await.unwrap();
    // The server reports no progress while this watch exists.
    let _from_the_future = client.watch("quiet").start_revision(1000).await.unwrap();
    end_tokens(&cluster).await;
    let mut new = client.watch("quiet").await.unwrap();
    let put = client.put("quiet", "").await.unwrap();
    assert_eq!(next_revision(&mut new).await, put.revision);
    assert_eq!(next_revision(&mut quiet).await, put.revision);
}

#[tokio::test]
async fn a_watch_that_is_too_large_ends_no_other() {
    let server = Server::start(Config::in_memory()).await.unwrap();
    let client = Client::connect(server.client_urls()).await.unwrap();
    let too_large = || client.watch(vec![b'k'; 3_000_000]);
    assert_eq!(too_large().await.unwrap_err(), Error::RequestTooLarge);
    let mut watcher = client.watch("key").await.unwrap();
    assert_eq!(too_large().await.unwrap_err(), Error::RequestTooLarge);
    let put = client.put("key", "").await.unwrap();
    assert_eq!(next_revision(&mut watcher).await, put.revision);
}

#[tokio::test]
async fn a_slow_link_is_no_failure_and_delays_no_renewal() {
    let server = Server::start(Config::in_memory()).await.unwrap();
    let mut link = SlowLink::new(150_000);
    let mut endpoints = Vec::new();
    for _ in 0..3 {
        endpoints.push(link.to(server.client_urls()[0].authority().to_owned()).await);
    }
    let (client, lease, mut watcher) = with_frozen_clock("the setup", async {
        // The link saves up time, with which the small responses pass while the clock stands still.
        tokio::time::advance(Duration::from_millis(20)).await;
        let client = Client::connect(endpoints).timeout(Duration::from_secs(5)).await.unwrap();
        let lease = client.lease_grant(60).await.unwrap();
        let watcher = client.watch("key").require_leader().await.unwrap();
        (client, lease, watcher)
    })
    .await;
    // The event takes almost seven seconds, which is longer than the timeout.
    let put = server.client().put("key", vec![b'x'; 1_000_000]).await.unwrap();
    let calls = async {
        lease.keep_alive().await.unwrap();
        client.put("other", "").await.unwrap();
        client.watch("other").await.unwrap()
    };
    let (revision, _) = tokio::join!(next_revision(&mut watcher), calls);
    assert_eq!(revision, put.revision);
    assert_eq!(metric(&server, &started("Watch", "Watch", "bidi_stream")).await, 1.0);
}

#[tokio::test]
async fn a_login_that_fails_for_a_new_watch_ends_no_other() {
    let cluster = Cluster::builder()
        .kvorum_errors()
        .members(1)
        .root_password("secret")
        .start()
        .await
        .unwrap();
    let client = Client::connect(cluster.endpoints()).user("root", "secret").await.unwrap();
    let mut watcher = client.watch("key").await.unwrap();
    end_tokens(&cluster).await;
    let logins = Selector::default().method("authenticate");
    cluster.fail_request(Error::AuthFailed, logins).await.unwrap();
    assert_eq!(client.watch("key").await.unwrap_err(), Error::AuthFailed);
    let put = cluster.client(0).put("key", "").await.unwrap();
    assert_eq!(next_revision(&mut watcher).await, put.revision);
}

#[tokio::test]
async fn a_watch_resumes_after_a_new_password_only_if_its_client_knows_it() {
    let cluster = Cluster::builder()
        .kvorum_errors()
        .members(1)
        .root_password("secret")
        .start()
        .await
        .unwrap();
    let client = Client::connect(cluster.endpoints()).user("root", "secret").await.unwrap();
    let mut watcher = client.watch("key").await.unwrap();
    change_password(&cluster, "secret").await;
    let put = cluster.client(0).put("key", "").await.unwrap();
    assert_eq!(next_revision(&mut watcher).await, put.revision);

    change_password(&cluster, "another").await;
    cluster.client(0).put("key", "").await.unwrap();
    assert_eq!(soon("the end", watcher.recv()).await.unwrap_err(), Error::AuthFailed);
}
