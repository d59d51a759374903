//! The audit log: who changed users, roles or members, and who was denied a request.

use std::pin::pin;

use bytes::Bytes;
use kvorum::pb::authpb::Permission;
use kvorum::pb::etcdserverpb::*;
use kvorum::{Config, Error, Server};
use test_support::log::TestLog;
use test_support::wait::{soon, until};
use tonic::transport::Endpoint;

use crate::auth::rig::{Caller, denied, put};

/// What is logged on the thread of the test, on which the server runs too.
struct Log(TestLog);

impl Log {
    fn capture() -> Log {
        Log(TestLog::capture())
    }

    /// The lines of the audit log with these words.
    fn lines(&self, words: &str) -> Vec<String> {
        let log = self.0.text();
        let lines = log.lines().filter(|line| line.contains("kvorum::audit"));
        lines.filter(|line| line.contains(words)).map(str::to_owned).collect()
    }

    /// The only line with these words.
    #[track_caller]
    fn line(&self, words: &str) -> String {
        let mut lines = self.lines(words);
        assert_eq!(lines.len(), 1, "{words}: {lines:#?}");
        lines.remove(0)
    }
}

async fn start() -> Server {
    let config = Config { bcrypt_cost: 4, ..Config::in_memory() };
    soon("the server to start", Server::start(config)).await.unwrap()
}

#[tokio::test]
async fn each_change_and_each_denied_request_has_a_line_with_its_user() {
    let log = Log::capture();
    let server = start().await;
    let url = server.client_urls()[0].to_string();
    let anyone = Caller::new(Endpoint::from_shared(url).unwrap().connect_lazy());
    anyone.add_user("root", "old", &[]).await;
    anyone.add_user("plain", "plain's", &[]).await;
    anyone.done("Auth/AuthEnable", AuthEnableRequest {}).await;
    let root = anyone.login("root", "old").await;

    // This is about the request, not about the client.
    let nobody = AuthUserDeleteRequest { name: "nobody".to_owned() };
    root.call::<()>("Auth/UserDelete", nobody).await.unwrap_err();
    assert_eq!(log.lines("denied request"), Vec::<String>::new());
    denied(anyone.login("plain", "plain's").await.call::<()>("KV/Put", put("k")).await);
    let line = log.line("denied request");
    assert!(line.contains("user=\"plain\"") && line.contains("permission denied"), "{line}");

    // These end the token of the client.
    let (name, password) = ("root".to_owned(), "new".to_owned());
    let change = AuthUserChangePasswordRequest { name, password, ..Default::default() };
    root.done("Auth/UserChangePassword", change).await;
    anyone.login("root", "new").await.done("Auth/AuthDisable", AuthDisableRequest {}).await;
    for change in ["user_change_password", "auth_disable"] {
        let line = log.line(&format!("change=\"{change}\""));
        assert!(line.contains("user=\"root\"") && line.contains("remote="), "{line}");
    }
    server.shutdown().await.unwrap();
}

#[tokio::test]
async fn the_line_of_a_permission_has_its_type_and_range() {
    let log = Log::capture();
    let server = start().await;
    let (engine, role) = (server.engine(), || "app".to_owned());
    engine.role_add(AuthRoleAddRequest { name: role() }).await.unwrap();
    let (key, range_end) = (Bytes::from("a/"), Bytes::from("a0"));
    let perm = Some(Permission { perm_type: 2, key: key.clone(), range_end: range_end.clone() });
    let grant = AuthRoleGrantPermissionRequest { name: role(), perm };
    engine.role_grant_permission(grant).await.unwrap();
    let revoke = AuthRoleRevokePermissionRequest { role: role(), key, range_end };
    engine.role_revoke_permission(revoke).await.unwrap();
    log.line("subject=\"READWRITE on [a/, a0) to role app\"");
    log.line("subject=\"[a/, a0) from role app\"");
    server.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_change_whose_client_has_gone_has_a_line() {
    let log = Log::capture();
    let server = start().await;
    {
        let request = AuthRoleAddRequest { name: "new".to_owned() };
        let mut call = pin!(server.engine().role_add(request));
        tokio::select! {
            biased;
            _ = &mut call => panic!("the change must take a while"),
            () = std::future::ready(()) => {}
        }
    }
    let line = until("the line", || async { log.lines("change=\"role_add\"").pop() }).await;
    assert!(line.contains("subject=\"new\""), "{line}");
    server.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_change_with_an_unknown_result_has_a_line_that_says_so() {
    let log = Log::capture();
    let server = start().await;
    let engine = server.engine().clone();
    server.shutdown().await.unwrap();
    let request = AuthRoleAddRequest { name: "new".to_owned() };
    assert_eq!(engine.role_add(request).await.err(), Some(Error::Stopped));
    let line = log.line("may have changed");
    assert!(line.contains("change=\"role_add\"") && line.contains("subject=\"new\""), "{line}");
}
