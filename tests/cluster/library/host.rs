//! What the program that embeds a member can do without harming it.

use std::pin::pin;
use std::sync::{Arc, Barrier};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use kvorum::pb::etcdserverpb::*;
use kvorum::{Config, Error, Server};
use test_support::wait::{soon, until_blocking};
use tokio::runtime::{Builder, Runtime};

use super::join::node;

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

#[test]
fn a_leader_serves_its_cluster_while_its_program_blocks_and_stops_with_its_runtime() {
    /// A busy machine causes no election within this timeout.
    const ELECTION_MS: u64 = 3_000;
    /// Longer than a follower waits for its leader, which is up to two election timeouts.
    const TTL_SECS: i64 = 7;
    let (directory, program, other) = (tempfile::tempdir().unwrap(), runtime(), runtime());
    let config = |name| Config { election_timeout: ELECTION_MS, ..node(directory.path(), name) };
    let a = program.block_on(Server::start(config("a"))).unwrap();
    let blocked = Arc::new(Barrier::new(2));
    let handler = Arc::clone(&blocked);
    program.spawn(async move { (handler.wait(), handler.wait()) });
    blocked.wait();
    let b = config("b").join(&a.peer_urls()[0]).unwrap();
    let served = other.block_on(other.spawn(soon("the second member", async {
        let b = Server::start(b).await.unwrap();
        let (client, term) = (b.client(), b.status().term);
        let lease = client.lease_grant(TTL_SECS).await.unwrap();
        client.put("key", "").lease(lease.id()).await.unwrap();
        lease.keep_alive().await.unwrap();
        while client.get("key").await.unwrap().is_some() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(b.status().term, term);
    })));
    blocked.wait();
    served.unwrap();
    drop(program);
    assert!(a.status().is_stopped && !a.status().is_leader);
}

fn without_runtime<F: IntoFuture>(call: F) -> F::Output {
    let mut call = pin!(call.into_future());
    until_blocking("the call", || {
        match call.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => Some(result),
            Poll::Pending => None,
        }
    })
}

#[test]
fn a_call_from_a_thread_without_a_runtime_does_not_panic() {
    let (directory, runtime) = (tempfile::tempdir().unwrap(), runtime());
    assert!(without_runtime(Server::start(Config::in_memory())).is_err());
    let server = runtime
        .block_on(Server::start(Config { bcrypt_cost: 4, ..Config::on_disk(directory.path()) }))
        .unwrap();
    let (client, engine, _channel) = (server.client(), server.engine(), server.channel());
    let session = runtime.block_on(client.session(60)).unwrap();
    assert!(matches!(without_runtime(client.put("key", "value")), Err(Error::NoRuntime(_))));
    // A read needs a runtime only while it must wait, for example because another thread has locked the state.
    let found =
        until_blocking("a read that need not wait", || match without_runtime(client.get("key")) {
            Err(Error::NoRuntime(_)) => None,
            other => Some(other),
        });
    assert_eq!(found, Ok(None));
    macro_rules! call {
        ($($call:expr),+ $(,)?) => {$(println!("{}", stringify!($call)); drop(without_runtime($call));)+};
    }
    let (lease, mutex) = (client.lease(session.lease_id()), client.mutex("lock"));
    call!(
        client.watch("key"),
        client.watch("key").require_leader(),
        client.view(""),
        client.txn().then(client.get("key")),
        client.compact(1),
        client.session(5),
        client.save_snapshot(directory.path().join("backup")),
        lease.keep_alive(),
        lease.time_to_live(),
        lease.revoke(),
        mutex.lock(&session),
        mutex.try_lock(&session),
        engine.status(),
        engine.hash(),
        engine.hash_kv(HashKvRequest::default()),
        engine.defragment(),
        engine.lease_leases(Default::default()),
        engine.alarm(AlarmRequest::default()),
        engine.downgrade(DowngradeRequest { version: "3.6".into(), action: 1 }),
        engine.user_add(AuthUserAddRequest {
            name: "a".into(),
            password: "b".into(),
            ..Default::default()
        }),
        engine.auth_enable(AuthEnableRequest {}),
        engine.member_promote(MemberPromoteRequest { id: 1 }),
        server.leave(),
    );
    assert!(!server.status().is_stopped);
    without_runtime(server.shutdown()).unwrap();
    without_runtime(session.lost());
}
