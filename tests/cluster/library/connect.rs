//! `Client::connect`, and the calls for operation.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvorum::pb::etcdserverpb::MemberListRequest;
use kvorum::testing::{Cluster, Selector};
use kvorum::{Client, Config, Error, Server};
use test_common::frozen_clock::with_frozen_clock;
use test_support::wait::{soon, until};
use tokio::time::advance;

use crate::testing::steady;

/// The timeout of a client whose calls must time out. Those that must succeed have a frozen clock.
const SHORT_TIMEOUT: Duration = Duration::from_millis(500);

/// Puts a key, holds the response, and lets the client's timeout end when the write is applied. It needs a frozen clock.
async fn put_until_timeout(cluster: &Cluster, client: &Client) -> Error {
    let mut watcher = cluster.client(0).watch("held").await.unwrap();
    cluster.apply(&"hold-response".parse().unwrap()).await.unwrap();
    let time_out = async {
        watcher.recv().await.unwrap();
        advance(2 * SHORT_TIMEOUT).await;
    };
    let (put, ()) = tokio::join!(client.put("held", "").into_future(), time_out);
    put.unwrap_err()
}

#[tokio::test]
async fn a_watch_and_a_session_continue_on_another_member() {
    let cluster = Cluster::builder().etcd_errors().start().await.unwrap();
    let client = Client::connect(cluster.endpoints()).await.unwrap();
    let (mut watcher, session) =
        (client.watch("key").await.unwrap(), client.session(10).await.unwrap());
    for (member, fault) in ["pause m1", "isolate m2", "kill m3"].into_iter().enumerate() {
        cluster.apply(&fault.parse().unwrap()).await.unwrap();
        cluster.leader().await.unwrap();
        let put = cluster.client((member + 1) % 3).put("key", fault).await.unwrap();
        assert_eq!(soon(fault, watcher.recv()).await.unwrap().revision, put.revision);
        assert_eq!(client.get("key").await.unwrap().unwrap().value, fault);
        cluster.quiet().await.unwrap();
    }
    assert!(!session.is_lost());
}

#[tokio::test]
async fn a_write_is_sent_once_and_its_error_tells_whether_it_may_have_happened() {
    let cluster = Cluster::builder().members(1).kvorum_errors().start().await.unwrap();
    let twice = [cluster.endpoints(), cluster.endpoints()].concat();
    let client = with_frozen_clock("the ambiguous writes", async {
        let client = Client::connect(twice).timeout(SHORT_TIMEOUT).await.unwrap();
        cluster.apply(&"lose-response".parse().unwrap()).await.unwrap();
        assert!(client.put("lost", "").await.unwrap_err().is_ambiguous());
        assert_eq!(client.get("lost").await.unwrap().unwrap().version, 1);
        assert!(put_until_timeout(&cluster, &client).await.is_ambiguous());
        assert_eq!(client.get("held").await.unwrap().unwrap().version, 1);
        client
    })
    .await;
    cluster.kill(0).await.unwrap();
    client.get("key").await.unwrap_err();
    let unsent = client.put("key", "").await.unwrap_err();
    assert!(matches!(unsent, Error::Unreachable(_)) && !unsent.is_ambiguous(), "{unsent}");
}

#[tokio::test]
async fn it_logs_in_again_over_tls_and_saves_a_backup() {
    let cluster = Cluster::builder()
        .kvorum_errors()
        .members(1)
        .tls()
        .root_password("secret")
        .start()
        .await
        .unwrap();
    let files = cluster.certificates().unwrap();
    let connect = Client::connect(cluster.endpoints().join(", "))
        .ca_file(&files.ca)
        .certificate(&files.cert, &files.key);
    assert_eq!(connect.clone().user("root", "wrong").await.unwrap_err(), Error::AuthFailed);
    let client = connect.user("root", "secret").await.unwrap();
    assert!(!format!("{client:?}").contains("secret"));
    let mut watcher = client.watch("key").await.unwrap();
    let put = client.put("key", "1").await.unwrap();
    watcher.recv().await.unwrap();
    cluster.expire_tokens().await.unwrap();
    cluster.cancel_watch(Selector::default()).await.unwrap();
    cluster.client(0).put("key", "2").await.unwrap();
    assert_eq!(soon("the event", watcher.recv()).await.unwrap().revision, put.revision + 1);

    let file = cluster.scratch_directory().unwrap().join("backup");
    client.save_snapshot(&file).await.unwrap();
    let restored = Server::start(Config::in_memory().restore(file)).await.unwrap();
    let read = restored.client().get("key").response().await.unwrap();
    assert_eq!((read.kvs[0].mod_revision, &read.kvs[0].value[..]), (put.revision + 1, &b"2"[..]));
}

#[tokio::test]
async fn a_shared_view_follows_a_restore_and_tells_when_it_is_stale() {
    let cluster = Cluster::builder().members(1).kvorum_errors().start().await.unwrap();
    let client = Client::connect(cluster.endpoints()).await.unwrap();
    let view = client.watch("key").require_leader().view().await.unwrap().share();
    cluster.save_snapshot().await.unwrap();
    soon("the change", view.wait_for(client.put("key", "1").await.unwrap().revision))
        .await
        .unwrap();
    assert_eq!(view.clone().list().unwrap().count, 1);
    cluster.kill(0).await.unwrap();
    until("an error", || async { (view.get("key") == Err(Error::NoLeader)).then_some(()) }).await;
    cluster.restore_snapshot().await.unwrap();
    until("the restored keys", || async { (view.get("key") == Ok(None)).then_some(()) }).await;
}

#[tokio::test]
async fn calls_that_need_a_server_in_this_process_return_errors() {
    let server = Server::start(Config::in_memory()).await.unwrap();
    assert!(server.client().metrics().unwrap().contains("etcd_server_has_leader 1"));
    let client = Client::connect(server.client_urls()).await.unwrap();
    let error = client.try_engine().unwrap_err();
    assert_eq!(
        [client.metrics().unwrap_err(), client.snapshot().unwrap_err()],
        [error.clone(), error.clone()]
    );
    assert_eq!(client.engine().member_list(MemberListRequest::default()).await.unwrap_err(), error);
    for wrong in ["", "ftp://a:1", "http://user:secret@a:1"] {
        assert!(
            matches!(Client::connect(wrong).await, Err(Error::InvalidSettings(text)) if !text.contains("secret"))
        );
    }
}

#[tokio::test]
async fn errors_are_those_of_a_server_in_this_process() {
    let server = Server::start(Config::in_memory()).await.unwrap();
    let errors = async |client: Client| {
        vec![
            client.put("key", vec![b'x'; 1_600_000]).await.unwrap_err(),
            client.put("key", vec![b'x'; 3_000_000]).await.unwrap_err(),
            client.put("key", vec![b'x'; 30_000_000]).await.unwrap_err(),
            client.put("", "").await.unwrap_err(),
            client.put("key", "").lease(7).await.unwrap_err(),
            client.get("key").revision(100).await.unwrap_err(),
            client.lease(7).keep_alive().await.unwrap_err(),
            client.lease(7).time_to_live().await.unwrap_err(),
            client.watch("key").start_revision(-1).await.unwrap_err(),
            client.watch_range("b", "a").await.unwrap_err(),
        ]
    };
    let remote = errors(Client::connect(server.client_urls()).await.unwrap()).await;
    assert_eq!(remote, errors(server.client()).await);
    assert_eq!(remote[..3], [const { Error::RequestTooLarge }; 3]);
    assert!(!remote.iter().any(Error::is_temporary), "{remote:?}");
}

#[tokio::test]
async fn after_a_write_has_timed_out_the_next_call_goes_elsewhere() {
    let cluster = steady(3).await;
    // No health check is overdue either, so nothing else moves the client to another endpoint.
    with_frozen_clock("the calls", async {
        let client = Client::connect(cluster.endpoints()).timeout(SHORT_TIMEOUT).await.unwrap();
        client.put("key", "").await.unwrap();
        let before = client.status().await.unwrap().member_id;
        assert_eq!(put_until_timeout(&cluster, &client).await, Error::Timeout);
        assert_ne!(client.status().await.unwrap().member_id, before);
    })
    .await;
}

#[tokio::test]
async fn a_member_that_has_a_leader_but_applies_nothing_leaves_no_view_behind() {
    // With a long election timeout, the member that is added still reports its leader when it is cut off.
    let is_started = Arc::new(AtomicBool::new(false));
    let is_added = Arc::clone(&is_started);
    let patient = move |config: &mut Config| {
        if is_added.load(Ordering::Relaxed) {
            config.election_timeout = 50_000;
        }
    };
    let cluster =
        Cluster::builder().kvorum_errors().members(2).config(patient).start().await.unwrap();
    is_started.store(true, Ordering::Relaxed);
    let behind = cluster.add_member().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let endpoints = [behind, leader].map(|member| cluster.endpoints()[member].clone());
    let mut views = Vec::new();
    for endpoints in [&endpoints[..], &endpoints[..1]] {
        let client = Client::connect(endpoints).await.unwrap();
        let view = client.watch("key").require_leader().view().await.unwrap().share();
        let put = client.put("key", "old").await.unwrap();
        soon("the change", view.wait_for(put.revision)).await.unwrap();
        views.push(view);
    }
    cluster.isolate(behind).await.unwrap();
    let put = cluster.client(leader).put("key", "new").await.unwrap();
    soon("the other endpoint", views[0].wait_for(put.revision)).await.unwrap();
    assert_eq!(soon("an error", views[1].wait_for(put.revision)).await, Err(Error::NoLeader));
    assert!(cluster.client(behind).status().await.unwrap().leader.is_some());
    cluster.heal().await.unwrap();
    until("the change", || async { views[1].get("key").ok()?.filter(|kv| kv.value == "new") })
        .await;
}

#[tokio::test]
async fn a_test_cluster_counts_no_health_check_as_a_request() {
    let cluster = Cluster::builder().members(1).kvorum_errors().start().await.unwrap();
    // With several endpoints, a health check comes before the first write.
    let client =
        Client::connect([cluster.endpoints(), cluster.endpoints()].concat()).await.unwrap();
    client.put("key", "").await.unwrap();
    assert_eq!(cluster.report().clients().iter().map(|client| client.requests).sum::<u64>(), 1);
}

#[tokio::test]
async fn a_peer_port_among_the_endpoints_is_skipped() {
    let cluster = Cluster::builder().members(1).kvorum_errors().start().await.unwrap();
    let peer_url = cluster.client(0).members().await.unwrap().remove(0).peer_urls.remove(0);
    let client = Client::connect([peer_url.clone(), cluster.endpoints().remove(0)]).await.unwrap();
    client.put("key", "").await.unwrap();
    let error = Client::connect(peer_url).await.unwrap().put("key", "").await.unwrap_err();
    assert!(!error.is_ambiguous() && error.to_string().contains("not a peer port"), "{error}");
}

#[tokio::test]
async fn debug_output_has_no_password() {
    let builder = Cluster::builder().members(1).kvorum_errors().root_password("hunter2");
    let mut shown = format!("{builder:?}");
    let cluster = builder.start().await.unwrap();
    let connect = Client::connect(cluster.endpoints()).user("root", "hunter2");
    shown += &format!("{cluster:?} {connect:?}");
    let client = connect.await.unwrap();
    let (session, watcher) =
        (client.session(60).await.unwrap(), client.watch("key").await.unwrap());
    let config = Config { join_user: "root:hunter2".to_owned(), ..Config::in_memory() };
    shown += &format!("{client:?} {session:?} {watcher:?} {config:?}");
    assert!(shown.contains(&cluster.endpoints()[0]) && !shown.contains("hunter2"), "{shown}");
}

#[tokio::test]
async fn each_request_names_the_host_and_port_of_its_endpoint() {
    /// A server that keeps the host of its first request. Returns its URL with this host.
    async fn recorder(host: &str) -> (String, Arc<OnceLock<String>>) {
        let first = Arc::new(OnceLock::new());
        let recorded = Arc::clone(&first);
        let router = axum::Router::new().fallback(async move |request: axum::extract::Request| {
            recorded.get_or_init(|| match request.uri().authority() {
                Some(authority) => authority.to_string(),
                None => request.headers()["host"].to_str().unwrap().to_owned(),
            });
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{host}:{}", listener.local_addr().unwrap().port());
        tokio::spawn(axum::serve(listener, router).into_future());
        (url, first)
    }
    for host in ["localhost", "127.0.0.1"] {
        let (url, first) = recorder(host).await;
        // The server does not know gRPC, so the result does not matter.
        let connecting = tokio::spawn(Client::connect(&url).into_future());
        let named = until("a request", || async { first.get() }).await;
        assert_eq!(format!("http://{named}"), url);
        connecting.abort();
    }

    let (url, first) = recorder("127.0.0.1").await;
    kvorum_server::transport::connector::get(&url, None, "/version").await.unwrap();
    assert_eq!(format!("http://{}", first.get().unwrap()), url);
}
