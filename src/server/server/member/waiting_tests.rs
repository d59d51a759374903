//! Tests that the thread of the async runtime waits neither for the state nor for the log's disk, and that
//! loops of calls let other tasks run. Each runtime has one thread.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use axum::body::Body;
use futures_util::future::join_all;
use kvorum_member::engine::{Credentials, Engine};
use kvorum_member::error::Error;
use kvorum_member::pb::authpb::Permission;
use kvorum_member::pb::authpb::permission::Type;
use kvorum_member::pb::etcdserverpb::*;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tower::ServiceExt as _;

use crate::api::http::client_router;
use crate::config::Config;
use crate::server::Server;
use crate::server::corruption_tests::{configs, start};

/// Time limit for steps that hang. It is far longer than any step takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Holds the lock of a state as a large write does, for at most [`WAIT_TIMEOUT`].
struct LongWrite(mpsc::Sender<()>, JoinHandle<bool>);

impl LongWrite {
    fn begin(server: &Server) -> LongWrite {
        let state = Arc::clone(&server.engine().shared().state);
        let ((end, ended), (locked, is_locked)) = (mpsc::channel(), mpsc::channel());
        let thread = thread::spawn(move || {
            let _state = state.write();
            locked.send(()).unwrap();
            ended.recv_timeout(WAIT_TIMEOUT).is_ok()
        });
        is_locked.recv().unwrap();
        LongWrite(end, thread)
    }

    fn end(self) {
        let _ = self.0.send(());
        assert!(self.1.join().unwrap(), "the test has waited for the write");
    }
}

/// Enables authentication, with the user "app", who may write the keys that begin with a or c.
async fn enable_auth(engine: &Engine) {
    for name in ["root", "app"].map(str::to_owned) {
        let user =
            AuthUserAddRequest { name: name.clone(), password: "p".into(), ..<_>::default() };
        engine.user_add(user).await.unwrap();
        engine.role_add(AuthRoleAddRequest { name: name.clone() }).await.unwrap();
        let grant = AuthUserGrantRoleRequest { user: name.clone(), role: name };
        engine.user_grant_role(grant).await.unwrap();
    }
    for (key, end) in [("a", "b"), ("c", "d")] {
        let (perm_type, key, range_end) = (Type::Readwrite.into(), key.into(), end.into());
        let perm = Some(Permission { perm_type, key, range_end });
        let grant = AuthRoleGrantPermissionRequest { name: "app".into(), perm };
        engine.role_grant_permission(grant).await.unwrap();
    }
    engine.auth_enable(AuthEnableRequest {}).await.unwrap();
}

async fn as_app(server: &Server) -> Engine {
    let login = AuthenticateRequest { name: "app".into(), password: "p".into() };
    let token = Some(server.engine().authenticate(login).await.unwrap().token);
    server.engine().for_client(Credentials { token, ..Credentials::default() }, None).await
}

async fn lease_with(server: &Server, keys: impl IntoIterator<Item = String>) -> i64 {
    let id = server.client().lease_grant(600).await.unwrap().id();
    for key in keys {
        server.client().put(key, "").lease(id).await.unwrap();
    }
    id
}

/// Waits until the raft thread has ticked for longer than a confirmation of the leader is valid, which is half of the
/// election timeout. A leader sends its heartbeats with these ticks.
async fn tick_until_confirmation_expires(server: &Server, config: &Config) {
    // The first tick can come at once, and the second one early if the first was late.
    let ticks = config.election_timeout / 2 / config.heartbeat_interval + 2;
    // Each tick publishes the progress, also on a follower.
    let mut progress = server.engine().shared().published.progress.subscribe();
    for _ in 0..ticks {
        timeout(WAIT_TIMEOUT, progress.changed()).await.expect("raft ticks").unwrap();
    }
}

/// Waits until a follower has received many separate messages from its leader. The calls of the test cause only a few,
/// so the others are periodic heartbeats.
async fn receive_heartbeats(follower: &Server, leader: u64) {
    const HEARTBEATS: usize = 20;
    const POLL: Duration = Duration::from_millis(20);
    let from_peers = &follower.engine().metrics().network_peer_received_bytes_total;
    let received_bytes = from_peers.with_label_values(&[format!("{leader:x}")]);
    for _ in 0..HEARTBEATS {
        let before = received_bytes.get();
        while received_bytes.get() == before {
            sleep(POLL).await;
        }
    }
}

#[tokio::test]
async fn heartbeats_probes_metrics_and_renewals_continue_during_a_long_write() {
    let cheap = |config| Config { bcrypt_cost: 4, ..config };
    let configs: Vec<Config> = configs(3).into_iter().map(cheap).collect();
    let servers = start(&configs).await;
    let few = lease_with(&servers[0], ["a", "c"].map(str::to_owned)).await;
    enable_auth(servers[0].engine()).await;
    let many = lease_with(&servers[0], (0..20).map(|number| format!("a{number}"))).await;
    let mut apps = Vec::new();
    for server in &servers {
        apps.push(as_app(server).await);
    }
    let before = servers[0].engine().raft_status();

    let writes: Vec<_> = servers.iter().map(LongWrite::begin).collect();
    let mut waiting = JoinSet::new();
    for server in &servers {
        let [writer, reader, watcher] = [(); 3].map(|()| server.client());
        waiting.spawn(async move { writer.put("k", "v").await.map(drop) });
        waiting.spawn(async move { reader.get("k").serializable().await.map(drop) });
        waiting.spawn(
            async move { watcher.watch("a").start_revision(1).await?.recv().await.map(drop) },
        );
        let engine = server.engine().clone();
        waiting.spawn(async move { engine.begin_snapshot().await.map(drop) });
    }
    let renew_and_probe = async || {
        for (server, app) in servers.iter().zip(&apps) {
            for lease in [few, many] {
                assert_eq!(app.lease_keep_alive(lease).await.unwrap().ttl, 600);
            }
            app.status().await.unwrap();
            let engine = server.engine();
            let router =
                client_router(Arc::new(engine.clone()), engine.metrics().clone(), WAIT_TIMEOUT);
            for path in ["/livez", "/readyz", "/health", "/metrics", "/version"] {
                let request = http::Request::get(path).body(Body::empty()).unwrap();
                assert_eq!(router.clone().oneshot(request).await.unwrap().status(), 200, "{path}");
            }
        }
    };
    renew_and_probe().await;
    let members = servers.iter().zip(&configs);
    let ticks = members.map(|(server, config)| tick_until_confirmation_expires(server, config));
    let followers = servers.iter().filter(|server| server.engine().member_id() != before.leader);
    let heartbeats = followers.map(|follower| receive_heartbeats(follower, before.leader));
    let (_, heard) = tokio::join!(join_all(ticks), timeout(WAIT_TIMEOUT, join_all(heartbeats)));
    assert_eq!(heard.expect("heartbeats reach the followers").len(), 2);
    // The first renewal now needs a round of heartbeats.
    renew_and_probe().await;
    assert!(waiting.try_join_next().is_none(), "these calls need the state");
    writes.into_iter().for_each(LongWrite::end);
    for result in timeout(WAIT_TIMEOUT, waiting.join_all()).await.unwrap() {
        result.unwrap();
    }
    // All servers must still run: the others notice at once when their leader is dropped.
    for server in &servers {
        let now = server.engine().raft_status();
        assert_eq!((now.leader, now.term), (before.leader, before.term));
    }
}

#[tokio::test]
async fn a_renewal_needs_the_permission_for_the_current_keys_of_its_lease() {
    let server = Server::start(Config { bcrypt_cost: 4, ..Config::in_memory() }).await.unwrap();
    let before_auth = lease_with(&server, ["b".to_owned()]).await;
    enable_auth(server.engine()).await;
    let (client, app) = (server.client(), as_app(&server).await);
    let renew = async |id| app.lease_keep_alive(id).await.map(drop);
    assert_eq!(renew(before_auth).await, Err(Error::PermissionDenied));
    for count in [1, 20] {
        let keys = (0..count).flat_map(|number| [format!("a{number}"), format!("c{number}")]);
        let id = lease_with(&server, keys).await;
        assert_eq!(renew(id).await, Ok(()));
        client.put("b", "").lease(id).await.unwrap();
        assert_eq!(renew(id).await, Err(Error::PermissionDenied));
        client.delete("b").await.unwrap();
        assert_eq!(renew(id).await, Ok(()));
    }
    server.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_revocation_that_is_denied_leaves_the_lease_renewable() {
    let server = Server::start(Config { bcrypt_cost: 4, ..Config::in_memory() }).await.unwrap();
    let id = lease_with(&server, ["b".to_owned()]).await;
    enable_auth(server.engine()).await;
    let (request, root) = (LeaseRevokeRequest { id }, server.engine());
    assert_eq!(as_app(&server).await.lease_revoke(request).await, Err(Error::PermissionDenied));
    assert_eq!(root.lease_keep_alive(id).await.unwrap().ttl, 600);
    root.lease_revoke(request).await.unwrap();
    assert_eq!(root.lease_keep_alive(id).await.unwrap().ttl, 0);
    server.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_read_does_not_wait_for_a_whole_series_of_long_writes() {
    let server = Server::start(Config::in_memory()).await.unwrap();
    let (state, is_over) = (Arc::clone(&server.engine().shared().state), Arc::new(()));
    let is_running = Arc::downgrade(&is_over);
    let writer = thread::spawn(move || {
        while is_running.strong_count() > 0 {
            let _state = state.write();
            thread::sleep(Duration::from_millis(20));
        }
    });
    for _ in 0..10 {
        sleep(Duration::from_millis(5)).await;
        timeout(WAIT_TIMEOUT, server.client().get("k")).await.unwrap().unwrap();
    }
    drop(is_over);
    writer.join().unwrap();
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn without_fsync_the_thread_of_a_caller_does_not_write_the_log() {
    const VALUE_BYTES: usize = 32 << 10;
    let written_here = || {
        let counts = std::fs::read_to_string("/proc/thread-self/io").ok()?;
        counts.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse::<usize>().ok())
    };
    let dir = tempfile::tempdir().unwrap();
    let config = Config { unsafe_no_fsync: true, ..Config::on_disk(dir.path()).without_sockets() };
    let server = Server::start(config).await.unwrap();
    let before = written_here().expect(
        "there is no /proc/thread-self/io: run this test on a kernel with CONFIG_TASK_IO_ACCOUNTING",
    );
    for _ in 0..20 {
        // The threads fall asleep.
        sleep(Duration::from_millis(5)).await;
        server.client().put("k", vec![0; VALUE_BYTES]).await.unwrap();
    }
    assert!(written_here().unwrap() - before < VALUE_BYTES);
    server.shutdown().await.unwrap();
}

/// Repeats a call until another task has run.
async fn assert_yields<T>(what: &str, mut call: impl AsyncFnMut() -> T) {
    const CALLS_MAX: usize = 1000;
    let has_run = Arc::new(AtomicBool::new(false));
    let other = Arc::clone(&has_run);
    tokio::spawn(async move { other.store(true, Ordering::Relaxed) });
    for _ in 0..CALLS_MAX {
        call().await;
        if has_run.load(Ordering::Relaxed) {
            return;
        }
    }
    panic!("a loop of {what} lets no other task run");
}

#[tokio::test]
async fn a_loop_of_calls_lets_other_tasks_run() {
    let server = Server::start(Config::in_memory().without_sockets()).await.unwrap();
    let (client, engine) = (server.client(), server.engine().clone());
    let session = client.session(60).await.unwrap();
    let (lease, mut watcher) = (client.lease(1), client.watch("k").await.unwrap());
    let mut statuses = server.status_changes();
    macro_rules! each_yields {
        ($($call:expr,)+) => { $(assert_yields(stringify!($call), async || $call.await).await;)+ };
    }
    let mut server = Some(server);
    for _running_and_stopped in 0..2 {
        each_yields! {
            client.get("k"),
            client.get("k").serializable(),
            client.get(""),
            client.get_prefix("k"),
            client.put("other", "v"),
            client.put("", "v"),
            client.delete(""),
            client.txn().then(client.get("k")),
            client.compact(0),
            client.lease_grant(i64::MAX),
            client.watch("k"),
            lease.keep_alive(),
            lease.time_to_live(),
            lease.revoke(),
            engine.status(),
            engine.linearizable_barrier(),
            engine.member_list(<_>::default()),
            engine.member_add(<_>::default()),
            engine.member_remove(<_>::default()),
            engine.move_leader(<_>::default()),
            engine.lease_leases(<_>::default()),
            engine.user_list(<_>::default()),
            engine.authenticate(<_>::default()),
            engine.downgrade(<_>::default()),
            engine.range_stream(<_>::default()),
        }
        if let Some(server) = server.take() {
            server.shutdown().await.unwrap();
        }
    }
    each_yields! { watcher.recv(), session.lost(), statuses.recv(), }
}
