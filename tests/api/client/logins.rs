//! A login is retried, and so is a request that the server has refused only because of its token.

use kvorum::pb::etcdserverpb::{AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest};
use kvorum::{Client, Error};
use test_common::frozen_clock::FrozenClock;
use test_support::wait::soon;
use tonic::{Code, Status};

use super::proxy::{AUTHENTICATE, PUT, RESET};
use super::rig::{Rig, TIMEOUT, result, status};

const ROOT: &str = "root";
const PASSWORD: &str = "secret";

async fn start_with_authentication(endpoints: usize) -> Rig {
    let rig = Rig::start(endpoints).await;
    let engine = rig.direct.try_engine().unwrap();
    let user =
        AuthUserAddRequest { name: ROOT.into(), password: PASSWORD.into(), ..Default::default() };
    engine.user_add(user).await.unwrap();
    let grant = AuthUserGrantRoleRequest { user: ROOT.into(), role: ROOT.into() };
    engine.user_grant_role(grant).await.unwrap();
    engine.auth_enable(AuthEnableRequest {}).await.unwrap();
    rig
}

async fn log_in(rig: &Rig) -> Client {
    soon("the login", rig.connect().user(ROOT, PASSWORD).into_future()).await.unwrap()
}

fn invalid_token() -> Status {
    status(Code::Unauthenticated, Error::InvalidAuthToken)
}

#[tokio::test]
async fn a_write_with_an_expired_token_is_retried_also_if_the_login_is_reset() {
    let rig = start_with_authentication(1).await;
    let client = log_in(&rig).await;
    let (mut call, put) = rig.proxy.hold(PUT, client.put("key", "")).await;
    let login = rig.proxy.catch(AUTHENTICATE);
    call.end(invalid_token());
    let mut login = login.await;
    login.apply().await;
    login.interrupt(RESET);
    result(put).await.unwrap();
    assert_eq!((rig.proxy.count(AUTHENTICATE), rig.version("key").await), (3, 1));
}

#[tokio::test]
async fn a_request_whose_new_token_is_refused_too_fails() {
    let rig = start_with_authentication(1).await;
    let client = log_in(&rig).await;
    let (mut first, put) = rig.proxy.hold(PUT, client.put("key", "")).await;
    let second = rig.proxy.catch(PUT);
    first.end(invalid_token());
    second.await.end(invalid_token());
    assert_eq!(result(put).await, Err(Error::InvalidAuthToken));
    assert_eq!(rig.proxy.count(AUTHENTICATE), 2);
}

#[tokio::test]
async fn a_write_is_retried_each_time_that_users_or_roles_have_changed() {
    let rig = start_with_authentication(1).await;
    let client = log_in(&rig).await;
    let (mut call, put) = rig.proxy.hold(PUT, client.put("key", "")).await;
    for _ in 0..3 {
        let next = rig.proxy.catch(PUT);
        call.end(status(Code::InvalidArgument, Error::AuthOldRevision));
        call = next.await;
    }
    call.release();
    result(put).await.unwrap();
    assert_eq!(rig.version("key").await, 1);
}

#[tokio::test]
async fn a_late_refusal_of_the_old_token_causes_no_second_login() {
    let rig = start_with_authentication(1).await;
    let client = log_in(&rig).await;
    let (mut early, early_put) = rig.proxy.hold(PUT, client.put("key", "")).await;
    let (mut late, late_put) = rig.proxy.hold(PUT, client.put("key", "")).await;
    early.end(invalid_token());
    result(early_put).await.unwrap();
    late.end(invalid_token());
    result(late_put).await.unwrap();
    assert_eq!((rig.proxy.count(AUTHENTICATE), rig.version("key").await), (2, 2));
}

#[tokio::test]
async fn a_login_leaves_a_silent_endpoint() {
    let rig = start_with_authentication(2).await;
    let clock = FrozenClock::new();
    let (silent, connect) = rig.proxy.hold(AUTHENTICATE, rig.connect().user(ROOT, PASSWORD)).await;
    rig.proxy.silence(silent.endpoint());
    drop(clock);
    let client = result(connect).await.unwrap();
    soon("a write", client.put("key", "").into_future()).await.unwrap();
}

#[tokio::test]
async fn a_write_whose_login_has_no_answer_fails_without_ambiguity() {
    let rig = start_with_authentication(1).await;
    let client = log_in(&rig).await;
    let (mut call, put) = rig.proxy.hold(PUT, client.put("key", "")).await;
    let login = rig.proxy.catch(AUTHENTICATE);
    call.end(invalid_token());
    let _silent = login.await;
    let clock = FrozenClock::new();
    clock.advance(TIMEOUT).await;
    let error = result(put).await.unwrap_err();
    assert!(!error.is_ambiguous(), "{error}");
    assert!(error.to_string().contains("does not answer the login"), "{error}");
}
