//! A read is retried when its call breaks, and leaves an endpoint that is silent.

use kvorum::Error;
use test_common::frozen_clock::FrozenClock;
use tonic::Code;

use super::proxy::{BREAKS, Break, MEMBER_LIST, RANGE, RESET, SNAPSHOT, STATUS, TIME_TO_LIVE, TXN};
use super::rig::{Rig, TIMEOUT, TTL_SECS, result, status, without_response};

#[tokio::test]
async fn each_kind_of_read_is_retried_after_a_reset() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    let lease = client.lease_grant(TTL_SECS).await.unwrap();
    let for_members = client.clone();
    let for_status = client.clone();
    let reads = [
        (RANGE, without_response(client.get("key"))),
        (RANGE, without_response(client.get_prefix("key").serializable())),
        (TXN, without_response(client.txn().then(client.get("key")))),
        (TIME_TO_LIVE, without_response(async move { lease.time_to_live().await })),
        (MEMBER_LIST, without_response(async move { for_members.members().await })),
        (STATUS, without_response(async move { for_status.status().await })),
    ];
    for (method, read) in reads {
        let (mut call, read) = rig.proxy.hold(method, read).await;
        call.interrupt(RESET);
        assert_eq!(result(read).await, Ok(()), "{method}");
    }
}

#[tokio::test]
async fn a_read_is_retried_however_its_response_is_lost() {
    for endpoints in [1, 2] {
        let rig = Rig::start(endpoints).await;
        for how in BREAKS {
            let client = rig.client().await;
            let clock = FrozenClock::new();
            let (mut call, get) = rig.proxy.hold(RANGE, client.get("key")).await;
            call.apply().await;
            let put = rig.direct.put("key", "").await.unwrap();
            call.interrupt(how);
            drop(clock);
            let revision = result(get).await.map(|kv| kv.unwrap().mod_revision);
            assert_eq!(revision, Ok(put.revision), "{how:?}");
        }
    }
}

#[tokio::test]
async fn a_read_is_retried_if_only_the_status_of_its_response_is_lost() {
    let rig = Rig::start(1).await;
    for how in BREAKS {
        let (mut call, get) = rig.proxy.hold(RANGE, rig.client().await.get("key")).await;
        let response = call.apply().await;
        call.deliver(response);
        let put = rig.direct.put("key", "").await.unwrap();
        call.interrupt(how);
        let revision = result(get).await.map(|kv| kv.map(|kv| kv.mod_revision));
        assert_eq!(revision, Ok(Some(put.revision)), "{how:?}");
    }
}

#[tokio::test]
async fn a_read_that_the_server_refuses_for_good_is_not_retried() {
    let rig = Rig::start(2).await;
    let client = rig.client().await;
    let _clock = FrozenClock::new();
    let (mut call, get) = rig.proxy.hold(RANGE, client.get("key")).await;
    call.end(status(Code::PermissionDenied, Error::PermissionDenied));
    assert_eq!(result(get).await, Err(Error::PermissionDenied));
    assert_eq!(rig.proxy.count(RANGE), 1);
}

#[tokio::test]
async fn a_read_leaves_a_silent_endpoint() {
    let rig = Rig::start(2).await;
    let client = rig.client().await;
    let clock = FrozenClock::new();
    let (silent, get) = rig.proxy.hold(RANGE, client.get("key")).await;
    rig.proxy.silence(silent.endpoint());
    drop(clock);
    assert_eq!(result(get).await, Ok(None));
}

/// Behind a load balancer, the new connection can reach another member.
#[tokio::test]
async fn a_read_without_an_answer_times_out_and_the_next_one_uses_a_new_connection() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    let clock = FrozenClock::new();
    let (silent, get) = rig.proxy.hold(RANGE, client.get("key")).await;
    clock.advance(TIMEOUT).await;
    assert_eq!(result(get).await, Err(Error::Timeout));

    let (next, get) = rig.proxy.hold(RANGE, client.get("key")).await;
    assert_ne!(next.connection(), silent.connection());
    next.release();
    assert_eq!(result(get).await, Ok(None));
}

#[tokio::test]
async fn a_snapshot_is_retried_only_until_its_first_part_has_arrived() {
    let rig = Rig::start(1).await;
    let client = rig.client().await;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup");
    let save = || {
        let (client, file) = (client.clone(), file.clone());
        async move { client.save_snapshot(file).await }
    };
    let (mut call, saving) = rig.proxy.hold(SNAPSHOT, save()).await;
    call.interrupt(RESET);
    result(saving).await.unwrap();
    let complete = std::fs::read(&file).unwrap();

    rig.direct.put("key", "").await.unwrap();
    let (mut call, saving) = rig.proxy.hold(SNAPSHOT, save()).await;
    let first_part = call.apply().await;
    call.deliver(first_part);
    call.interrupt(Break::Unavailable);
    assert_eq!(result(saving).await, Err(Error::Stopped));
    assert!(std::fs::read(&file).unwrap() == complete, "the earlier backup has changed");
    assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
}
