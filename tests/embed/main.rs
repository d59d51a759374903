//! Servers inside a program: several at a time, used through the typed client and through
//! in-process channels. They leave nothing behind after they stop.
//!
//! The tests inspect the whole process (threads, file descriptors, the panic hook), so they run one
//! after the other, even if the test runner uses several threads.

#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "test code")]

use std::collections::BTreeMap;
use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use kvorum::client::{Changes, Compare, Event, OpResponse};
use kvorum::config::Url;
use kvorum::pb::etcdserverpb::kv_client::KvClient;
use kvorum::pb::etcdserverpb::lease_client::LeaseClient;
use kvorum::pb::etcdserverpb::watch_client::WatchClient;
use kvorum::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum::pb::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, MemberListRequest, PutRequest, RangeRequest,
    WatchCreateRequest, WatchRequest,
};
use kvorum::pb::health::HealthCheckRequest;
use kvorum::pb::health::health_client::HealthClient;
use kvorum::server::OpenSockets;
use kvorum::{Client, Config, Error, Server, StartError};
use test_common::frozen_clock::with_frozen_clock;
use test_support::wait::{soon, until_blocking};
use tokio::task::JoinHandle;
use tokio_stream::StreamExt as _;
use tonic::Code;

/// The longest election timeout. No busy machine delays a start for so long.
const ELECTION_MAX_MS: u64 = 50_000;
const ELECTION_MAX: Duration = Duration::from_millis(ELECTION_MAX_MS);

/// Runs a test alone in the process, on a runtime of its own, and asserts that nothing is
/// left when it is over: no thread of a server, no descriptor.
fn alone<F: Future>(test: impl FnOnce() -> F) {
    alone_on(tokio::runtime::Builder::new_multi_thread().worker_threads(2), test);
}

/// Like [`alone`], on a runtime whose clock can be frozen.
fn alone_on_one_thread<F: Future>(test: impl FnOnce() -> F) {
    alone_on(&mut tokio::runtime::Builder::new_current_thread(), test);
}

fn alone_on<F: Future>(builder: &mut tokio::runtime::Builder, test: impl FnOnce() -> F) {
    static ALONE: Mutex<()> = Mutex::new(());
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    // The first runtime of a process makes a pair of sockets for signals, which stays.
    drop(tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap());
    let before = descriptors();
    let runtime = builder.enable_all().build().unwrap();
    runtime.block_on(async { soon("the test", test()).await });
    drop(runtime);
    until_blocking("all server threads to end", || server_threads().is_empty().then_some(()));
    // A thread is gone from the list a moment before what it held.
    until_blocking(&format!("no descriptor to be open beyond {before:?}"), || {
        (descriptors().len() <= before.len()).then_some(())
    });
}

/// The directories in `/proc` of this process's threads.
fn threads() -> Vec<PathBuf> {
    fs::read_dir("/proc/self/task").unwrap().map(|task| task.unwrap().path()).collect()
}

/// The names of this process's threads that belong to servers.
fn server_threads() -> Vec<String> {
    threads().iter().filter_map(|thread| server_thread_name(thread)).collect()
}

/// `None` if the thread belongs to no server, or has ended.
fn server_thread_name(thread: &Path) -> Option<String> {
    /// The position of the kernel's flags among the fields after the name.
    const FLAGS_FIELD: usize = 6;
    const PF_EXITING: u32 = 4;
    let stat = fs::read_to_string(thread.join("stat")).ok()?;
    let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
    let flags: u32 = fields.split_whitespace().nth(FLAGS_FIELD).unwrap().parse().unwrap();
    // A join returns while the kernel still lists the thread.
    if flags & PF_EXITING != 0 || !name.starts_with("kvorum-") {
        return None;
    }
    Some(name.to_owned())
}

/// What the descriptors of this process point to.
fn descriptors() -> Vec<String> {
    let links = fs::read_dir("/proc/self/fd").unwrap().filter_map(|descriptor| {
        // That of this very listing is closed by the time it is looked at.
        fs::read_link(descriptor.unwrap().path()).ok()
    });
    links.map(|link| link.display().to_string()).collect()
}

async fn start(config: Config) -> Server {
    soon("the server to start", Server::start(config)).await.unwrap()
}

async fn stop(server: Server) {
    soon("the server to stop", server.shutdown()).await.unwrap();
}

/// Fails if the shutdown waits for a timeout, such as that for open connections.
async fn stop_without_waiting(server: Server) {
    without_timeouts("the server to stop", server.shutdown()).await.unwrap();
}

/// Waits for `future` with a clock that stops after three seconds. That is enough for a backoff or an election timeout,
/// but less than a request waits for the cluster (7 s) or a shutdown for connections (5 s).
async fn without_timeouts<F: Future>(what: &str, future: F) -> F::Output {
    const STEP: Duration = Duration::from_millis(10);
    const STEPS: usize = 300;
    let clock = async {
        for _ in 0..STEPS {
            tokio::task::spawn_blocking(|| std::thread::sleep(STEP)).await.unwrap();
            tokio::time::advance(STEP).await;
        }
        std::future::pending().await
    };
    with_frozen_clock(what, async {
        tokio::select! {
            output = future => output,
            never = clock => never,
        }
    })
    .await
}

/// The address of a server's first listener.
fn address(server: &Server) -> String {
    let url = &server.client_urls()[0];
    format!("{}:{}", url.host_str().unwrap(), url.port().unwrap())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn put_request(key: &str, value: &str) -> PutRequest {
    PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        ..PutRequest::default()
    }
}

/// Uses a server in each of the ways there are, as `name`.
async fn use_all_ways(server: &Server, name: &str) {
    let client = server.client();
    client.put("name", name.to_owned()).await.unwrap();

    let mut in_process = KvClient::new(server.channel());
    in_process.put(put_request("channel", name)).await.unwrap();

    let over_tcp = tonic::transport::Endpoint::from_shared(format!("http://{}", address(server)));
    let mut over_tcp = KvClient::new(over_tcp.unwrap().connect().await.unwrap());
    over_tcp.put(put_request("tcp", name)).await.unwrap();

    for key in ["name", "channel", "tcp"] {
        assert_eq!(client.get(key).await.unwrap().unwrap().value, name.to_owned(), "{key}");
        let range = RangeRequest { key: key.into(), ..RangeRequest::default() };
        assert_eq!(in_process.range(range.clone()).await.unwrap().into_inner().count, 1);
        assert_eq!(over_tcp.range(range).await.unwrap().into_inner().count, 1);
    }
}

#[test]
fn three_servers_in_one_process_keep_to_themselves_in_memory_and_on_disk() {
    let dirs: Vec<_> = (0..3).map(|_| tempfile::tempdir().unwrap()).collect();
    let on_disk = || dirs.iter().map(|dir| Config::for_test(dir.path())).collect::<Vec<_>>();
    let in_memory: Vec<_> = (0..3).map(|_| Config::in_memory()).collect();
    for configs in [in_memory, on_disk()] {
        alone(|| async {
            let servers = together(configs.into_iter().map(start)).await;
            let names = ["red", "green", "blue"];
            let uses = servers.iter().zip(names);
            together(uses.map(|(server, name)| use_all_ways(server, name))).await;
            for (server, name) in servers.iter().zip(names) {
                assert_eq!(server.client().get("name").await.unwrap().unwrap().value, name);
            }
            let addresses: Vec<_> = servers.iter().map(address).collect();
            together(servers.into_iter().map(stop)).await;
            assert_eq!(server_threads(), Vec::<String>::new());
            for address in addresses {
                assert!(TcpStream::connect(&address).is_err(), "{address} is closed");
            }
        });
    }
    alone(|| async {
        for (config, name) in on_disk().into_iter().zip(["red", "green", "blue"]) {
            let server = start(config).await;
            let list = server.client().get_prefix("").await.unwrap();
            let values: Vec<_> = list.kvs.iter().map(|kv| text(&kv.value)).collect();
            assert_eq!(values, [name; 3], "what was on disk is there again");
            assert_eq!(list.revision, 4);
            stop(server).await;
        }
    });
}

/// Runs futures at the same time; their outputs in order.
async fn together<F: Future>(futures: impl Iterator<Item = F>) -> Vec<F::Output> {
    let mut futures: Vec<_> = futures.map(Box::pin).collect();
    let mut outputs: Vec<Option<F::Output>> = futures.iter().map(|_| None).collect();
    std::future::poll_fn(move |context| {
        let mut is_done = true;
        for (future, output) in futures.iter_mut().zip(&mut outputs) {
            if output.is_none() {
                match future.as_mut().poll(context) {
                    std::task::Poll::Ready(value) => *output = Some(value),
                    std::task::Poll::Pending => is_done = false,
                }
            }
        }
        if is_done {
            let outputs = outputs.iter_mut().map(|output| output.take().unwrap());
            std::task::Poll::Ready(outputs.collect())
        } else {
            std::task::Poll::Pending
        }
    })
    .await
}

#[test]
fn the_typed_handle_reads_and_writes() {
    alone(|| async {
        let server = start(Config::in_memory()).await;
        let client = server.client();

        assert_eq!(client.get("a/1").await.unwrap(), None);
        assert_eq!(client.put("a/1", "one").await.unwrap().revision, 2);
        let put = client.put(String::from("a/1"), b"uno".to_vec()).prev_kv().await.unwrap();
        assert_eq!((put.revision, text(&put.prev_kv.unwrap().value)), (3, "one".to_owned()));
        assert_eq!(client.get("a/1").revision(2).await.unwrap().unwrap().value, "one");
        assert_eq!(client.get("a/1").serializable().await.unwrap().unwrap().value, "uno");
        assert_eq!(client.get("a/1").revision(9).await, Err(Error::FutureRevision));
        assert_eq!(client.get("").await, Err(Error::EmptyKey));

        for key in ["a/2", "a/3", "a/4", "b/1"] {
            client.put(key, key).await.unwrap();
        }
        // A list by pages, all of one moment.
        let first = client.get_prefix("a/").limit(3).await.unwrap();
        assert_eq!((first.kvs.len(), first.count, first.more, first.revision), (3, 4, true, 7));
        client.put("a/5", "too late").await.unwrap();
        let next = client.get_prefix("a/").revision(first.revision).after(&first.kvs[2].key);
        let next = next.keys_only().await.unwrap();
        assert_eq!((next.kvs.len(), next.more), (1, false));
        assert_eq!((&next.kvs[0].key[..], &next.kvs[0].value[..]), (&b"a/4"[..], &b""[..]));
        let from_the_start = client.get_prefix("b/").after(b"a/7").await.unwrap();
        assert_eq!(from_the_start.kvs.len(), 1, "a page does not begin before its prefix");

        let deleted = client.delete("a/1").prev_kv().await.unwrap();
        assert_eq!((deleted.deleted, text(&deleted.prev_kvs[0].value)), (1, "uno".to_owned()));
        assert_eq!(client.delete("a/1").await.unwrap().deleted, 0);
        assert_eq!(client.delete_prefix("a/").await.unwrap().deleted, 4);
        assert_eq!(client.get_prefix("").keys_only().await.unwrap().kvs.len(), 1);

        let now = client.get_prefix("").await.unwrap().revision;
        client.compact(now).await.unwrap();
        assert_eq!(client.compact(now).await, Err(Error::Compacted));
        assert_eq!(client.get("b/1").revision(2).await, Err(Error::Compacted));
        stop(server).await;
    });
}

#[test]
fn the_typed_handle_has_transactions() {
    alone(|| async {
        let server = start(Config::in_memory()).await;
        let client = server.client();
        let register = || {
            client
                .txn()
                .when(Compare::create_revision("k").equal(0))
                .then(client.put("k", "v"))
                .then(client.get("k"))
                .otherwise(client.delete("k").prev_kv())
                .otherwise(client.txn().then(client.get_prefix("")))
        };
        let first = register().await.unwrap();
        assert!(first.succeeded);
        let [OpResponse::Put(put), OpResponse::Get(get)] = &first.responses[..] else {
            panic!("{first:?}")
        };
        assert_eq!((put.revision, &get.kvs[0].value[..]), (2, &b"v"[..]), "it reads its write");

        let second = register().await.unwrap();
        assert!(!second.succeeded);
        let [OpResponse::Delete(delete), OpResponse::Txn(inner)] = &second.responses[..] else {
            panic!("{second:?}")
        };
        assert_eq!((delete.deleted, &delete.prev_kvs[0].value[..]), (1, &b"v"[..]));
        assert!(inner.succeeded, "there was no condition");
        assert!(matches!(&inner.responses[..], [OpResponse::Get(get)] if get.kvs.is_empty()));

        client.put("n", "5").lease(0).await.unwrap();
        for (compare, holds) in [
            (Compare::value("n").equal("5"), true),
            (Compare::value("n").not_equal("5"), false),
            (Compare::value("n").greater("4"), true),
            (Compare::value("n").less("4"), false),
            (Compare::version("n").equal(1), true),
            (Compare::mod_revision("n").greater(3), true),
            (Compare::lease("n").equal(0), true),
            (Compare::value("none").not_equal("5"), false),
        ] {
            let compared = client.txn().when(compare.clone()).await.unwrap();
            assert_eq!(compared.succeeded, holds, "{compare:?}");
        }
        let twice = client.txn().then(client.put("k", "1")).then(client.put("k", "2")).await;
        assert_eq!(twice, Err(Error::DuplicateKey));
        stop(server).await;
    });
}

#[test]
fn the_typed_handle_watches() {
    alone(|| async {
        let server = start(Config::in_memory()).await;
        let client = server.client();
        client.put("w/1", "before").await.unwrap();
        let mut live = client.watch_prefix("w/").prev_kv().await.unwrap();
        assert_eq!(live.revision(), 2);

        client.put("x", "elsewhere").await.unwrap();
        let both = client.txn().then(client.put("w/1", "a")).then(client.put("w/2", "b"));
        both.await.unwrap();
        client.delete("w/1").await.unwrap();

        let changes = live.recv().await.unwrap();
        assert_eq!((changes.revision, changes.events.len()), (4, 2), "one revision, not split");
        assert!(matches!(&changes.events[0],
            Event::Put { kv, prev_kv: Some(prev) } if kv.value == "a" && prev.value == "before"));
        assert!(matches!(&changes.events[1], Event::Put { kv, prev_kv: None } if kv.value == "b"));
        let changes = live.recv().await.unwrap();
        assert_eq!((changes.revision, changes.events[0].key()), (5, &"w/1".into()));
        assert!(matches!(&changes.events[..],
            [Event::Delete { prev_kv: Some(prev), .. }] if prev.value == "a"));

        // The past comes in one response, and is told revision by revision all the same.
        let past = client.watch_prefix("w/").start_revision(2).await.unwrap();
        let past: Vec<Changes> = past.take(3).map(Result::unwrap).collect().await;
        let revisions: Vec<_> = past.iter().map(|changes| changes.revision).collect();
        assert_eq!(revisions, [2, 4, 5]);

        // A future that is dropped has taken nothing.
        let mut one = client.watch("w/9").await.unwrap();
        for _ in 0..100 {
            assert!(tokio::time::timeout(Duration::ZERO, one.recv()).await.is_err());
        }
        client.put("w/9", "nine").await.unwrap();
        assert_eq!(one.recv().await.unwrap().events.len(), 1);

        client.compact(5).await.unwrap();
        let mut gone = client.watch("w/1").start_revision(2).await.unwrap();
        assert_eq!(gone.recv().await, Err(Error::Compacted));
        assert_eq!(gone.next().await, Some(Err(Error::Compacted)));
        assert_eq!(gone.next().await, None, "a stream ends");

        let often = Config {
            watch_progress_notify_interval: Duration::from_millis(100),
            ..Config::in_memory()
        };
        let other = start(often).await;
        let mut idle = other.client().watch("k").progress_notify().await.unwrap();
        let progress = idle.recv().await.unwrap();
        assert_eq!(progress, Changes { revision: 1, events: Vec::new() });
        stop(other).await;
        stop(server).await;
    });
}

#[test]
fn the_typed_handle_has_leases() {
    alone(|| async {
        let server = start(Config::in_memory()).await;
        let client = server.client();
        let lease = client.lease_grant(100).await.unwrap();
        assert_eq!(lease.ttl_secs(), 100);
        client.put("l/1", "v").lease(lease.id()).await.unwrap();
        client.put("l/2", "v").lease(lease.id()).await.unwrap();
        let again = client.lease(lease.id());
        assert_eq!(again.keep_alive().await, Ok(100));
        let left = again.time_to_live().await.unwrap();
        assert!((1..=100).contains(&left.ttl_secs), "{left:?}");
        assert_eq!((left.granted_ttl_secs, left.keys.len()), (100, 2));
        assert_eq!(lease.revoke().await, Ok(4));
        assert_eq!(client.get_prefix("l/").await.unwrap().kvs, []);
        assert_eq!(lease.revoke().await, Err(Error::LeaseNotFound));
        assert_eq!(lease.keep_alive().await, Err(Error::LeaseNotFound));
        assert_eq!(lease.time_to_live().await, Err(Error::LeaseNotFound));
        assert_eq!(client.put("k", "v").lease(7).await, Err(Error::LeaseNotFound));
        assert!(client.lease_grant(1).await.unwrap().ttl_secs() > 1, "too short, and raised");
        stop(server).await;
    });
}

/// Every call that waits is answered, with success or with [`Error::Stopped`]. None times out.
async fn assert_answered(calls: Vec<JoinHandle<Result<(), Error>>>) {
    for call in calls {
        match call.await.unwrap() {
            Ok(()) | Err(Error::Stopped) => {}
            Err(error) => panic!("{error}"),
        }
    }
}

fn many_calls(client: &Client) -> Vec<JoinHandle<Result<(), Error>>> {
    let call = |number: usize| {
        let client = client.clone();
        tokio::spawn(async move {
            client.put(format!("k{number}"), vec![0; 1000]).await?;
            client.get(format!("k{number}")).await?;
            client.put(format!("k{number}"), "again").await.map(drop)
        })
    };
    (0..500).map(call).collect()
}

/// The error of a call that must fail without waiting for anything.
fn immediate_error<T>(call: impl IntoFuture<Output = Result<T, Error>>) -> Option<Error> {
    // Otherwise tokio could make the call yield to other tasks.
    tokio::task::unconstrained(call.into_future()).now_or_never()?.err()
}

/// A server that has stopped says so, to everybody, at once.
fn assert_stopped(client: &Client) {
    let stopped = Some(Error::Stopped);
    assert_eq!(immediate_error(client.put("k", "v")), stopped);
    assert_eq!(immediate_error(client.get("k")), stopped);
    assert_eq!(immediate_error(client.get("k").serializable()), stopped);
    assert_eq!(immediate_error(client.get_prefix("")), stopped);
    assert_eq!(immediate_error(client.txn().then(client.get("k"))), stopped);
    assert_eq!(immediate_error(client.watch("k")), stopped);
    assert_eq!(immediate_error(client.lease_grant(60)), stopped);
    assert_eq!(immediate_error(client.lease(1).keep_alive()), stopped);
}

#[test]
fn a_shutdown_ends_watches_and_answers_everybody() {
    let dir = tempfile::tempdir().unwrap();
    for config in [Config::in_memory(), Config::for_test(dir.path())] {
        alone_on_one_thread(|| async {
            let server = start(config).await;
            let client = server.client();
            let mut watcher = client.watch_prefix("").await.unwrap();
            let calls = many_calls(&client);
            assert_eq!(watcher.recv().await.unwrap().revision, 2, "they are under way");
            stop_without_waiting(server).await;
            assert_answered(calls).await;
            while watcher.recv().await.is_ok() {}
            assert_eq!(watcher.recv().await, Err(Error::Stopped));
            assert_stopped(&client);
        });
    }
}

#[test]
fn a_client_leaves_an_endpoint_that_hangs_within_three_seconds() {
    alone_on_one_thread(|| async {
        let server = start(Config::in_memory()).await;
        // The kernel accepts connections for this socket, as it does for a process that is stopped.
        let hanging = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoints = format!("{},{}", hanging.local_addr().unwrap(), address(&server));
        let put = async { Client::connect(endpoints.as_str()).await?.put("k", "v").await };
        without_timeouts("the write", put).await.unwrap();
        hanging.set_nonblocking(true).unwrap();
        assert!(hanging.accept().is_ok(), "the client has not tried the first endpoint");
        stop(server).await;
    });
}

#[test]
fn a_server_that_is_dropped_stops_too() {
    let dir = tempfile::tempdir().unwrap();
    let configs = || [Config::in_memory(), Config::for_test(dir.path())];
    for config in configs() {
        alone(|| async {
            let server = start(config).await;
            let address = address(&server);
            let client = server.client();
            client.put("kept", "yes").await.unwrap();
            let mut watcher = client.watch("k0").await.unwrap();
            let calls = many_calls(&client);
            drop(server);
            assert_answered(calls).await;
            while watcher.recv().await.is_ok() {}
            assert_eq!(watcher.recv().await, Err(Error::Stopped));
            soon("its threads to end", async {
                while !server_threads().is_empty() {
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
            })
            .await;
            assert_stopped(&client);
            soon("its socket to close", async {
                while TcpStream::connect(&address).is_ok() {
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
            })
            .await;
        });
    }
    alone(|| async {
        let server = start(Config::for_test(dir.path())).await;
        assert_eq!(server.client().get("kept").await.unwrap().unwrap().value, "yes");
        stop(server).await;
    });
}

#[test]
fn open_streams_do_not_hold_up_a_shutdown() {
    alone_on_one_thread(|| async {
        let server = start(Config::in_memory()).await;
        let over_tcp =
            tonic::transport::Endpoint::from_shared(format!("http://{}", address(&server)));
        let over_tcp = over_tcp.unwrap().connect().await.unwrap();
        let mut readers = Vec::new();
        for channel in [server.channel(), over_tcp] {
            let mut leases = LeaseClient::new(channel.clone());
            let grant = LeaseGrantRequest { ttl: 60, id: 0 };
            let id = leases.lease_grant(grant).await.unwrap().into_inner().id;
            let requests = tokio_stream::once(LeaseKeepAliveRequest { id });
            let requests = requests.chain(tokio_stream::pending());
            let mut alive = leases.lease_keep_alive(requests).await.unwrap().into_inner();
            assert_eq!(alive.message().await.unwrap().unwrap().ttl, 60);

            let mut health = HealthClient::new(channel.clone());
            let health = health.watch(HealthCheckRequest::default()).await;
            let mut health = health.unwrap().into_inner();
            assert!(health.message().await.unwrap().is_some());

            let create = WatchCreateRequest { key: "k".into(), ..WatchCreateRequest::default() };
            let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let requests = tokio_stream::once(create).chain(tokio_stream::pending());
            let watch = WatchClient::new(channel).watch(requests).await;
            let mut watch = watch.unwrap().into_inner();
            assert!(watch.message().await.unwrap().unwrap().created);

            readers.push(tokio::spawn(async move {
                assert_eq!(alive.message().await.unwrap_err().code(), Code::Unavailable);
                assert_eq!(health.message().await.unwrap_err().code(), Code::Unavailable);
                assert_eq!(watch.message().await.unwrap_err().code(), Code::Unavailable);
            }));
        }
        // Neither does a connection without a call.
        let mut idle = KvClient::connect(server.client_urls()[0].to_string()).await.unwrap();
        idle.put(put_request("other", "v")).await.unwrap();
        stop_without_waiting(server).await;
        for reader in readers {
            reader.await.unwrap();
        }
    });
}

// etcd #14110: a client that gives up makes the member panic while it applies.
#[test]
fn calls_that_are_dropped_do_no_harm() {
    alone(|| async {
        let server = start(Config::in_memory()).await;
        let client = server.client();
        const CALLS: usize = 200;
        for number in 0..CALLS {
            // Polled once, at different depths of the call, and dropped.
            let put = client.put(format!("k{number}"), "v");
            let _ = tokio::time::timeout(Duration::ZERO, put).await;
            let _ = tokio::time::timeout(Duration::ZERO, client.get_prefix("k")).await;
            let _ = tokio::time::timeout(Duration::ZERO, client.watch("k")).await;
            let _ = tokio::time::timeout(Duration::ZERO, client.lease_grant(60)).await;
        }
        // Behind all of them in the log.
        let last = client.put("last", "v").await.unwrap().revision;
        let kept = client.get_prefix("k").await.unwrap();
        assert!(kept.kvs.len() <= CALLS);
        assert_eq!(last, 2 + kept.count, "a put has happened wholly or not at all");
        for kv in &kept.kvs {
            assert_eq!((&kv.value[..], kv.version), (&b"v"[..], 1), "and once");
        }
        stop(server).await;
    });
}

/// What a start that must fail says.
async fn refused(config: Config) -> StartError {
    let before = threads();
    let failed = soon("the server to fail", Server::start(config)).await;
    let error = failed.err().unwrap();
    let new = threads().into_iter().filter(|thread| !before.contains(thread));
    let running: Vec<String> = new.filter_map(|thread| server_thread_name(&thread)).collect();
    assert!(running.is_empty(), "{running:?} run after: {error}");
    error
}

#[test]
fn a_start_that_fails_says_why_and_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    alone(|| async {
        let server = start(Config::for_test(&dir.path().join("taken"))).await;

        let url = format!("http://{}", address(&server));
        let taken = Config {
            listen_client_urls: vec![url.parse().unwrap()],
            ..Config::for_test(&dir.path().join("other"))
        };
        let error = refused(taken).await;
        assert!(matches!(error, StartError::Listen(_)), "{error:?}");
        assert!(error.to_string().contains(&url), "{error}");
        assert!(!dir.path().join("other").exists(), "nothing was written");

        let error = refused(Config::for_test(&dir.path().join("taken"))).await;
        assert!(matches!(error, StartError::Open(_)), "{error:?}");
        let text = error.to_string();
        assert!(text.contains("in use by another server") && text.contains("taken"), "{text}");
        use_all_ways(&server, "the first one").await;

        fs::write(dir.path().join("file"), "not a directory").unwrap();
        let error = refused(Config::for_test(&dir.path().join("file"))).await;
        assert!(error.to_string().contains("--data-dir"), "{error}");

        let wrong = Config { election_timeout: 1, ..Config::in_memory() };
        let error = refused(wrong).await;
        assert!(error.to_string().contains("election-timeout"), "{error}");

        let missing = Config {
            listen_client_urls: vec!["https://127.0.0.1:0".parse().unwrap()],
            cert_file: Some(dir.path().join("no.crt")),
            key_file: Some(dir.path().join("no.key")),
            ..Config::in_memory()
        };
        let error = refused(missing).await;
        assert!(error.to_string().contains("no.crt"), "{error}");
        stop(server).await;
    });
}

#[test]
fn a_start_that_is_dropped_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    // Dropped at many depths: after 0, 100, 200 … microseconds.
    for step in 0..40 {
        let config = || Config::for_test(&dir.path().join(step.to_string()));
        alone(|| async {
            let time_limit = Duration::from_micros(100 * step);
            for config in [config(), Config::in_memory()] {
                drop(tokio::time::timeout(time_limit, Server::start(config)).await);
            }
        });
        if step % 10 == 0 {
            alone(|| async {
                let server = start(config()).await;
                server.client().put("k", "v").await.unwrap();
                stop(server).await;
            });
        }
    }
}

#[test]
fn the_program_may_change_its_working_directory() {
    let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    alone(|| async {
        let before = std::env::current_dir().unwrap();
        std::env::set_current_dir(&first).unwrap();
        let server = start(Config::on_disk("data")).await;
        std::env::set_current_dir(&second).unwrap();
        server.engine().defragment().await.unwrap();
        stop(server).await;
        std::env::set_current_dir(before).unwrap();
    });
    assert_eq!(fs::read_dir(&second).unwrap().count(), 0);
}

#[test]
fn one_thread_is_enough() {
    let dir = tempfile::tempdir().unwrap();
    for config in [Config::in_memory(), Config::for_test(dir.path())] {
        alone_on_one_thread(|| async {
            let server = start(config).await;
            use_all_ways(&server, "alone").await;
            stop_without_waiting(server).await;
        });
    }
}

#[test]
fn a_server_may_be_dropped_after_its_runtime() {
    let client = Mutex::new(None);
    alone_on_one_thread(|| async {
        // Its tasks end with this runtime, which is shut down first.
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
        let server = runtime.spawn(start(Config::in_memory())).await.unwrap();
        *client.lock().unwrap() = Some(server.client());
        runtime.shutdown_background();
        drop(server);
    });
    let client = client.into_inner().unwrap().unwrap();
    alone_on_one_thread(|| async {
        assert_stopped(&client);
    });
}

#[test]
fn a_server_whose_runtime_has_ended_says_so() {
    alone(|| async {
        let first_test = std::thread::spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(start(Config::in_memory()))
        });
        let server = first_test.join().unwrap();
        let client = server.client();
        client.put("key", "value").await.unwrap();
        let cause = client.lease_grant(5).await.unwrap_err();
        assert!(matches!(cause, Error::RuntimeEnded(_)), "{cause:?}");
        assert_eq!(client.watch("key").await.unwrap_err(), cause);
        let mut kv = KvClient::connect(server.client_urls()[0].to_string()).await.unwrap();
        let status = kv.range(RangeRequest::default()).await.unwrap_err();
        assert_eq!(
            (status.code(), status.message()),
            (Code::FailedPrecondition, &*cause.to_string())
        );
        drop(kv);
        stop(server).await;
    });
}

#[test]
fn a_fixed_port_is_free_after_the_end_of_the_runtime() {
    alone(|| async {
        // No other test takes a port of this address.
        let address = TcpListener::bind("127.0.0.77:0").unwrap().local_addr().unwrap();
        let url: Url = format!("http://{address}").parse().unwrap();
        let mut config = Config::in_memory();
        (config.listen_client_urls, config.advertise_client_urls) = (vec![url.clone()], vec![url]);
        let same = config.clone();
        let first_test = std::thread::spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(start(same))
        });
        let first = first_test.join().unwrap();
        stop(start(config).await).await;
        stop(first).await;
    });
}

#[test]
fn a_paused_clock_does_not_pass_requests_and_lets_leases_expire() {
    const HOUR: Duration = Duration::from_secs(3600);
    // The time limit of `alone` needs a real clock.
    alone(|| async {
        let paused = std::thread::spawn(|| {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            builder.enable_all().start_paused(true).build().unwrap().block_on(async {
                let directory = tempfile::tempdir().unwrap();
                let server = start(Config::on_disk(directory.path())).await;
                let client = server.client();
                tokio::time::advance(HOUR).await;
                let mut watcher = client.watch("key").await.unwrap();
                for _ in 0..20 {
                    client.put("key", "value").await.unwrap();
                    soon("the event", watcher.recv()).await.unwrap();
                }
                let writer = async { while client.put("other", "value").await.is_ok() {} };
                let ended = tokio::time::timeout(Duration::from_millis(200), writer).await;
                ended.expect_err("the clock moves while one request follows the other");
                let lease = client.lease_grant(60).await.unwrap();
                client.put("key", "value").lease(lease.id()).await.unwrap();
                for (pause, is_there) in [(50, true), (50, true), (70, false)] {
                    lease.keep_alive().await.unwrap();
                    tokio::time::sleep(Duration::from_secs(pause)).await;
                    assert_eq!(client.get("key").await.unwrap().is_some(), is_there);
                }
                stop(server).await;

                let cluster =
                    kvorum::testing::Cluster::builder().kvorum_errors().start().await.unwrap();
                let leader = soon("a leader", cluster.leader()).await.unwrap();
                soon("the kill", cluster.kill(leader)).await.unwrap();
                cluster.client((leader + 1) % 3).put("key", "value").await.unwrap();
                assert!(cluster.connect((leader + 2) % 3).get("key").await.unwrap().is_some());
            });
        });
        paused.join().unwrap();
    });
}

#[test]
fn an_advanced_clock_ends_the_first_lease_of_a_new_server() {
    // The first grant races with the task that sets the deadlines of a new leader.
    const ROUNDS: usize = 100;
    async fn key_stays(starts_early: bool) -> bool {
        let config = Config::in_memory().without_sockets();
        let server = if starts_early {
            let server = Server::start_early(config).await.unwrap();
            server.ready().await.unwrap();
            server
        } else {
            start(config).await
        };
        let client = server.client();
        let lease = client.lease_grant(10).await.unwrap();
        client.put("key", "value").lease(lease.id()).await.unwrap();
        tokio::time::advance(Duration::from_secs(60)).await;
        // This is shorter than the TTL, so a lease that has missed the first step still exists afterwards.
        tokio::time::sleep(Duration::from_secs(9)).await;
        let stays = client.get("key").await.unwrap().is_some();
        stop(server).await;
        stays
    }
    alone(|| async {
        let paused = std::thread::spawn(|| {
            for round in 0..ROUNDS {
                for starts_early in [false, true] {
                    let mut builder = tokio::runtime::Builder::new_current_thread();
                    let runtime = builder.enable_all().start_paused(true).build().unwrap();
                    let stays = runtime.block_on(key_stays(starts_early));
                    assert!(!stays, "round {round}, starts early: {starts_early}");
                }
            }
        });
        paused.join().unwrap();
    });
}

#[test]
fn a_server_starts_while_the_clock_stands_still() {
    // The election races with the start of the member's tasks.
    const ROUNDS: usize = 100;
    alone_on_one_thread(|| async {
        for _ in 0..ROUNDS {
            let starting = start(Config::in_memory().without_sockets());
            stop(with_frozen_clock("the start", starting).await).await;
        }
    });
}

#[test]
fn the_panic_hook_stays_the_programs() {
    static PANICS: AtomicUsize = AtomicUsize::new(0);
    let panic_once = || {
        let before = PANICS.load(Ordering::SeqCst);
        std::thread::spawn(|| panic!("on purpose")).join().unwrap_err();
        assert_eq!(PANICS.load(Ordering::SeqCst), before + 1, "the hook is the one that was set");
    };
    alone(|| async {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(|_| {
            PANICS.fetch_add(1, Ordering::SeqCst);
        }));
        let server = start(Config::in_memory()).await;
        panic_once();
        use_all_ways(&server, "calm").await;
        stop(server).await;
        panic_once();
        std::panic::set_hook(before);
        assert_eq!(PANICS.load(Ordering::SeqCst), 2, "nothing else panicked");
    });
}

#[test]
fn in_memory_a_server_is_ready_at_once() {
    alone_on_one_thread(|| async {
        let config = Config { election_timeout: ELECTION_MAX_MS, ..Config::in_memory() };
        let began = Instant::now();
        let server = without_timeouts("the start", Server::start(config)).await.unwrap();
        assert!(began.elapsed() < ELECTION_MAX, "it has waited for an election");
        assert!(server.status().is_ready && server.status().is_leader);
        server.client().put("k", "v").await.unwrap();
        stop_without_waiting(server).await;
    });
}

#[test]
fn clients_are_told_ports_they_can_connect_to() {
    let dir = tempfile::tempdir().unwrap();
    alone(|| async {
        for config in [Config::in_memory(), Config::for_test(dir.path())] {
            let server = start(config).await;
            assert_eq!(advertised(&server).await, [format!("http://{}", address(&server))]);
            stop(server).await;
        }
        // What is not port 0 is told as it is written.
        let config = Config {
            advertise_client_urls: ["http://db.example:2379", "http://localhost:0"]
                .map(|url| url.parse().unwrap())
                .to_vec(),
            listen_client_urls: vec!["http://127.0.0.1:0".parse().unwrap(); 2],
            ..Config::for_test(dir.path())
        };
        let server = start(config).await;
        let second = server.client_urls()[1].port().unwrap();
        let expected = ["http://db.example:2379".to_owned(), format!("http://localhost:{second}")];
        assert_eq!(advertised(&server).await, expected);
        stop(server).await;
    });
}

async fn advertised(server: &Server) -> Vec<String> {
    let members = server.engine().member_list(MemberListRequest::default()).await.unwrap();
    members.members[0].client_ur_ls.clone()
}

#[test]
fn a_directory_is_free_when_shutdown_returns() {
    let dir = tempfile::tempdir().unwrap();
    alone(|| async {
        for start_number in 1..=5 {
            let server = start(Config::for_test(dir.path())).await;
            let put = server.client().put("starts", start_number.to_string()).await.unwrap();
            assert_eq!(put.revision, 1 + start_number);
            stop(server).await;
            assert_eq!(open_below(dir.path()), Vec::<String>::new());
        }
    });
}

/// Descriptors of files below a directory.
fn open_below(dir: &Path) -> Vec<String> {
    let dir = dir.display().to_string();
    descriptors().into_iter().filter(|path| path.starts_with(&dir)).collect()
}

#[test]
fn handles_may_outlive_their_server() {
    alone_on_one_thread(|| async {
        let server = Arc::new(start(Config::in_memory()).await);
        let (client, mut channel) = (server.client(), KvClient::new(server.channel()));
        channel.put(put_request("k", "v")).await.unwrap();
        stop_without_waiting(Arc::into_inner(server).unwrap()).await;
        assert_stopped(&client);
        let status = channel.put(put_request("k", "v")).await.unwrap_err();
        assert_eq!(status.code(), Code::Unavailable, "{status:?}");
    });
}

/// Starts the three members of a new cluster, each in a task, on sockets that already accept connections.
fn start_on_open_sockets(election_ms: u64) -> Vec<JoinHandle<Result<Server, StartError>>> {
    let sockets = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let url = |socket: &TcpListener| -> Url {
        format!("http://{}", socket.local_addr().unwrap()).parse().unwrap()
    };
    let name = |index: usize| format!("m{index}");
    let cluster = sockets.iter().enumerate();
    let cluster: BTreeMap<String, Vec<Url>> =
        cluster.map(|(index, socket)| (name(index), vec![url(socket)])).collect();
    let starts = sockets.into_iter().enumerate().map(|(index, socket)| {
        let config = Config {
            name: name(index),
            initial_advertise_peer_urls: vec![url(&socket)],
            initial_cluster: cluster.clone(),
            election_timeout: election_ms,
            ..Config::in_memory()
        };
        let open = OpenSockets { peers: vec![socket.into()], ..OpenSockets::default() };
        tokio::spawn(Server::start_on(open, config))
    });
    starts.collect()
}

#[test]
fn a_new_cluster_starts_on_open_sockets() {
    alone(|| async {
        let servers = join_all(start_on_open_sockets(500)).await;
        join_all(servers.into_iter().map(|server| stop(server.unwrap().unwrap()))).await;
    });
}

/// Each member asks the others whether there is a cluster. With a frozen clock, it would wait at a socket that does not
/// answer until the connection times out, which takes longer than an election timeout.
#[test]
fn members_of_a_new_cluster_do_not_wait_for_each_other_at_open_sockets() {
    // A member starts raft after its question.
    let have_asked = || {
        let raft = server_threads().into_iter().filter(|name| name == "kvorum-raft");
        (raft.count() >= 3).then_some(())
    };
    alone_on_one_thread(|| async {
        let began = Instant::now();
        with_frozen_clock("the questions", async {
            let starts = start_on_open_sockets(ELECTION_MAX_MS);
            let asked = move || until_blocking("the raft threads of all members", have_asked);
            tokio::task::spawn_blocking(asked).await.unwrap();
            starts.iter().for_each(JoinHandle::abort);
        })
        .await;
        assert!(began.elapsed() < ELECTION_MAX, "a connection has timed out");
    });
}
