//! Open watches and tokens after a change of users or roles. In etcd, they keep their earlier permissions.

use kvorum::pb::authpb::Permission;
use kvorum::pb::authpb::permission::Type;
use kvorum::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum::pb::etcdserverpb::*;
use prost::Message as _;
use test_common::cluster::Ask as _;
use test_support::member::TestServer;
use test_support::server::kvorum;
use test_support::wait::until;
use tonic::Code;

use crate::auth::rig::{Call, Caller, put, refused};
use crate::auth::users::CHEAP;

struct Rig {
    anyone: Caller,
    _server: TestServer,
    key: tempfile::NamedTempFile,
}

impl Rig {
    /// Authentication is not enabled yet. The user `app` may read the keys `a` and `b`.
    async fn start(is_jwt: bool) -> Rig {
        let key = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&key, "secret").unwrap();
        let jwt = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", key.path().display());
        let tokens = if is_jwt { &jwt } else { "--auth-token=simple" };
        let server = TestServer::start(&kvorum(), &[CHEAP, "--unsafe-no-fsync", tokens]);
        let anyone = Caller::new(server.channel());
        anyone.add_user("root", "root's", &[]).await;
        anyone.add_user("app", "app's", &[(Type::Read, "a", ""), (Type::Read, "b", "")]).await;
        Rig { anyone, _server: server, key }
    }

    async fn enable(&self) {
        self.anyone.done("Auth/AuthEnable", AuthEnableRequest {}).await;
    }

    /// With a new token, because a JWT can write no key after a change.
    async fn root(&self) -> Caller {
        self.anyone.login("root", "root's").await
    }
}

/// A stream whose watches have the IDs 1, 2 and so on.
async fn watch(caller: &Caller, keys: &[&'static str]) -> Call {
    let requests = keys.iter().zip(1..).map(|(&key, watch_id)| {
        let create = WatchCreateRequest { key: key.into(), watch_id, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        request.encode_to_vec().into()
    });
    let mut call = caller.open("etcdserverpb.Watch/Watch", requests.collect()).await.unwrap();
    for _ in keys {
        let response = next(&mut call).await;
        assert!(response.created && !response.canceled, "{response:?}");
    }
    call
}

async fn next(call: &mut Call) -> WatchResponse {
    WatchResponse::decode(call.next().await.unwrap().unwrap()).unwrap()
}

const NO_PERMISSION: &str =
    "kvorum: the user may no longer read a watched key: grant the permission, and watch again";
const NO_LOGIN: &str =
    "kvorum: authentication was enabled, or the password has changed: log in again";

/// Writes the key `a`, and expects the stream to end instead of having that event.
async fn assert_ends_at_next_event(rig: &Rig, call: &mut Call, text: &str) {
    rig.root().await.done("KV/Put", put("a")).await;
    refused(call.next().await, Code::Unavailable, text);
}

async fn assert_event(call: &mut Call, watch_id: i64) {
    let response = next(call).await;
    assert_eq!((response.watch_id, response.events.len()), (watch_id, 1), "{response:?}");
}

fn new_password(name: &str) -> AuthUserChangePasswordRequest {
    let (name, password) = (name.to_owned(), "new".to_owned());
    AuthUserChangePasswordRequest { name, password, ..Default::default() }
}

#[tokio::test]
async fn a_stream_ends_at_the_first_event_that_its_user_may_not_read() {
    for is_jwt in [false, true] {
        let rig = Rig::start(is_jwt).await;
        rig.enable().await;
        let mut watches = watch(&rig.anyone.login("app", "app's").await, &["a", "b"]).await;
        let (role, key) = ("app".to_owned(), "a".into());
        let revoke = AuthRoleRevokePermissionRequest { role, key, ..Default::default() };
        rig.root().await.done("Auth/RoleRevokePermission", revoke).await;
        rig.root().await.done("KV/Put", put("b")).await;
        assert_event(&mut watches, 2).await;
        assert_ends_at_next_event(&rig, &mut watches, NO_PERMISSION).await;
    }
}

#[tokio::test]
async fn a_watch_outlives_a_replaced_permission_and_an_unchanged_password() {
    for is_jwt in [false, true] {
        let rig = Rig::start(is_jwt).await;
        rig.enable().await;
        let app = rig.anyone.login("app", "app's").await;
        let mut watches = watch(&app, &["a"]).await;
        let (role, key) = ("app".to_owned(), "a".into());
        let revoke = AuthRoleRevokePermissionRequest { role, key, ..Default::default() };
        rig.root().await.done("Auth/RoleRevokePermission", revoke).await;
        let perm = Some(Permission {
            perm_type: Type::Read.into(),
            key: "a".into(),
            range_end: "z".into(),
        });
        let grant = AuthRoleGrantPermissionRequest { name: "app".to_owned(), perm };
        rig.root().await.done("Auth/RoleGrantPermission", grant).await;
        let same =
            AuthUserChangePasswordRequest { password: "app's".to_owned(), ..new_password("app") };
        rig.root().await.done("Auth/UserChangePassword", same).await;
        rig.root().await.done("KV/Put", put("a")).await;
        assert_event(&mut watches, 1).await;
        app.done("Auth/AuthStatus", AuthStatusRequest {}).await;
    }
}

#[tokio::test]
async fn a_watch_ends_with_the_password_or_the_user() {
    for is_jwt in [false, true] {
        let rig = Rig::start(is_jwt).await;
        rig.enable().await;
        let mut old = watch(&rig.anyone.login("app", "app's").await, &["a"]).await;
        rig.root().await.done("Auth/UserChangePassword", new_password("app")).await;
        assert_ends_at_next_event(&rig, &mut old, NO_LOGIN).await;

        let mut new = watch(&rig.anyone.login("app", "new").await, &["a"]).await;
        let delete = AuthUserDeleteRequest { name: "app".to_owned() };
        rig.root().await.done("Auth/UserDelete", delete).await;
        assert_ends_at_next_event(&rig, &mut new, NO_PERMISSION).await;
    }
}

#[tokio::test]
async fn a_watch_without_a_user_ends_when_authentication_is_enabled() {
    let rig = Rig::start(false).await;
    let mut watches = watch(&rig.anyone, &["a"]).await;
    rig.anyone.done("Auth/RoleAdd", AuthRoleAddRequest { name: "other".to_owned() }).await;
    rig.anyone.done("KV/Put", put("a")).await;
    assert_event(&mut watches, 1).await;
    rig.enable().await;
    assert_ends_at_next_event(&rig, &mut watches, NO_LOGIN).await;
}

#[tokio::test]
async fn a_watch_outlives_its_token_and_the_change_of_another_role() {
    let rig = Rig::start(true).await;
    rig.enable().await;
    let app = rig.anyone.login("app", "app's").await;
    let mut watches = watch(&app, &["a"]).await;
    // A new key invalidates the token as its expiry does, and needs no short lifetime that a busy machine could miss.
    std::fs::write(&rig.key, "another secret").unwrap();
    until("the end of the token", || async {
        app.call::<()>("Auth/AuthStatus", AuthStatusRequest {}).await.err()
    })
    .await;
    rig.root().await.done("Auth/RoleAdd", AuthRoleAddRequest { name: "other".to_owned() }).await;
    rig.root().await.done("KV/Put", put("a")).await;
    assert_event(&mut watches, 1).await;
}

#[tokio::test]
async fn a_jwt_survives_other_changes_but_not_that_of_its_password() {
    let rig = Rig::start(true).await;
    rig.enable().await;
    let root = rig.root().await;
    root.add_user("other", "other's", &[]).await;
    root.done("Maintenance/Snapshot", SnapshotRequest {}).await;
    root.done("Auth/UserChangePassword", new_password("root")).await;

    let user = AuthUserAddRequest { name: "late".to_owned(), ..Default::default() };
    for result in [
        root.call::<()>("Maintenance/Snapshot", SnapshotRequest {}).await,
        root.call::<()>("Auth/UserAdd", user.clone()).await,
    ] {
        refused(result, Code::InvalidArgument, "etcdserver: revision of auth store is old");
    }
    rig.anyone.login("root", "new").await.done("Auth/UserAdd", user).await;
}
