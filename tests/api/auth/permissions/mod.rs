//! Who may call what: a table of all RPCs, with the result for each kind of client.
//!
//! The expected results are etcd's: if the judge is there, the same table is tested on etcd. Where
//! kvorum differs on purpose, the entry has a second row and a comment. An RPC without an entry
//! fails the test.

mod table;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use kvorum::pb::authpb::permission::Type;
use kvorum::pb::etcdserverpb::*;
use kvorum::{Config, Server};
use prost::Message as _;
use serde_json::{Value, json};
use test_common::cluster::Ask as _;
use test_common::judge;
use test_support::member::TestServer;
use test_support::wait::soon;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use self::table::{
    Case, IDENTITIES, Identity, LEASE, Outcome, PASSWORD, ROOTS_LEASE, Row, SESSION, campaign,
    cases,
};
use crate::auth::rig::{Caller, WIRE};

/// What the first response or the error of a call means.
fn outcome(method: &str, answer: Result<Option<Bytes>, Status>) -> Result<Outcome, String> {
    let (code, text) = match answer {
        Ok(None) => return Ok(Outcome::Silent),
        Ok(Some(response)) if method == "etcdserverpb.Watch/Watch" => {
            let response = WatchResponse::decode(response).unwrap();
            if !response.canceled {
                return Ok(Outcome::Allowed);
            }
            (None, response.cancel_reason)
        }
        Ok(Some(_)) => return Ok(Outcome::Allowed),
        Err(status) => (Some(status.code()), status.message().to_owned()),
    };
    let refusals = [
        ("etcdserver: user name is empty", Code::InvalidArgument, Outcome::NoUser),
        ("etcdserver: invalid auth token", Code::Unauthenticated, Outcome::BadToken),
        ("etcdserver: revision of auth store is old", Code::InvalidArgument, Outcome::OldToken),
        ("etcdserver: permission denied", Code::PermissionDenied, Outcome::Denied),
    ];
    let refusal = refusals.into_iter().find(|(refusal, ..)| text.ends_with(refusal));
    // Locks and elections return all errors with this code.
    let has_code = |usual| if method.starts_with("v3") { Code::Unknown } else { usual };
    match (refusal, code) {
        (Some((_, usual, outcome)), _) if code.is_none_or(|code| code == has_code(usual)) => {
            Ok(outcome)
        }
        (None, Some(Code::Unimplemented)) => Ok(Outcome::NotServed),
        (
            None,
            Some(
                Code::InvalidArgument
                | Code::NotFound
                | Code::AlreadyExists
                | Code::FailedPrecondition
                | Code::OutOfRange
                | Code::Unknown,
            ),
        ) => Ok(Outcome::Allowed),
        _ => Err(format!("{code:?} {text:?}")),
    }
}

/// A server with authentication whose tokens the test signs itself.
struct Rig {
    anyone: Caller,
    key: Vec<u8>,
    auth_revision: u64,
    /// The claim with which kvorum sees that root still has the password of a token. etcd has none.
    password_id: Value,
}

impl Rig {
    /// Prepares a new server.
    async fn new(channel: Channel, key: &[u8]) -> Rig {
        let anyone = Caller::new(channel);
        let (read, write, both) = (Type::Read, Type::Write, Type::Readwrite);
        anyone.add_user("root", "root's", &[]).await;
        anyone.add_user("plain", "plain's", &[]).await;
        let granted = [(read, "k/", "k0"), (read, "both/", "both0")];
        anyone.add_user("reader", PASSWORD, &granted).await;
        let granted = [(write, "k/", "k0"), (both, "both/", "both0")];
        anyone.add_user("writer", "writer's", &granted).await;
        anyone.put_leased(SESSION, "both/session").await;
        let mut rig = Rig { anyone, key: key.to_vec(), auth_revision: 0, password_id: Value::Null };
        rig.restore().await;
        let login = rig.anyone.login("root", "root's").await;
        let claims = URL_SAFE_NO_PAD.decode(login.token().split('.').nth(1).unwrap()).unwrap();
        rig.password_id = serde_json::from_slice::<Value>(&claims).unwrap()["password_id"].take();
        let root = rig.caller(Identity::User("root"));
        let campaign = vec![campaign().encode_to_vec().into()];
        let elected = root.open("v3electionpb.Election/Campaign", campaign).await;
        elected.unwrap().next().await.unwrap().expect("root leads");
        rig
    }

    /// Enables authentication and grants the leases, if a call has ended that.
    async fn restore(&mut self) {
        let status =
            || self.anyone.call::<AuthStatusResponse>("Auth/AuthStatus", AuthStatusRequest {});
        if !status().await.unwrap().enabled {
            self.anyone.done("Auth/AuthEnable", AuthEnableRequest {}).await;
        }
        self.auth_revision = status().await.unwrap().auth_revision;
        let root = self.caller(Identity::User("root"));
        for (id, key) in [(LEASE, "k/leased"), (ROOTS_LEASE, "root/leased")] {
            let request = LeaseTimeToLiveRequest { id, keys: false };
            let lease =
                root.call::<LeaseTimeToLiveResponse>("Lease/LeaseTimeToLive", request).await;
            if lease.unwrap().ttl < 0 {
                root.put_leased(id, key).await;
            }
        }
    }

    fn caller(&self, identity: Identity) -> Caller {
        let (current, hour) = (self.auth_revision, 3600);
        let token = |key, user, revision, lives_secs| {
            token(key, user, revision, lives_secs, &self.password_id)
        };
        self.anyone.with_token(match identity {
            Identity::Nobody => None,
            Identity::Invalid => Some(token(b"another key".as_slice(), "root", current, hour)),
            Identity::Expired => Some(token(&self.key, "root", current, -60)),
            Identity::Old => Some(token(&self.key, "root", current - 1, hour)),
            Identity::User(name) => Some(token(&self.key, name, current, hour)),
        })
    }

    /// Sends all requests as all identities. Returns what differs from the rows.
    async fn differences(&mut self, row: fn(&Case) -> Row) -> Vec<String> {
        let members = self.caller(Identity::User("root"));
        let members =
            members.call::<MemberListResponse>("Cluster/MemberList", MemberListRequest::default());
        let peer_urls = members.await.unwrap().members.remove(0).peer_ur_ls;
        let mut differences = Vec::new();
        for case in cases(&peer_urls) {
            for (identity, expected) in IDENTITIES.into_iter().zip(row(&case)) {
                let call =
                    self.caller(identity).open(&case.method, vec![case.request.clone()]).await;
                let answer = match call {
                    Ok(mut call) => call.next().await,
                    Err(status) => Err(status),
                };
                let outcome = outcome(&case.method, answer);
                if outcome != Ok(expected) {
                    differences.push(format!(
                        "{identity:?}: {outcome:?}, not {expected:?}: {}",
                        case.shown
                    ));
                }
                if outcome == Ok(Outcome::Allowed)
                    && case.method.ends_with("AuthDisable") | case.method.ends_with("LeaseRevoke")
                {
                    self.restore().await;
                }
            }
        }
        differences
    }
}

/// A token as etcd and kvorum issue them.
fn token(key: &[u8], user: &str, revision: u64, lives_secs: i64, password_id: &Value) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() as i64;
    let header = json!({"alg": "HS256", "typ": "JWT"});
    let claims = json!({
        "username": user, "revision": revision, "password_id": password_id, "exp": now + lives_secs
    });
    let [header, claims] = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
    let message = format!("{header}.{claims}");
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), message.as_bytes());
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
}

/// Writes a key file. Returns the key and the value of `--auth-token` that selects it.
fn key_file(directory: &Path) -> (&'static [u8], String) {
    let (key, path) = (b"the key of the servers in this test", directory.join("key"));
    std::fs::write(&path, key).unwrap();
    (key, format!("jwt,sign-method=HS256,priv-key={}", path.display()))
}

#[test]
fn every_rpc_has_an_entry() {
    let listed: BTreeSet<String> = cases(&[]).into_iter().map(|case| case.method).collect();
    assert_eq!(WIRE.methods().difference(&listed).collect::<Vec<_>>(), Vec::<&String>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn kvorum_allows_each_identity_what_the_table_says() {
    let directory = tempfile::tempdir().unwrap();
    let (key, auth_token) = key_file(directory.path());
    let config = Config { auth_token, bcrypt_cost: 4, ..Config::in_memory() };
    let server = soon("the server to start", Server::start(config)).await.unwrap();
    let url = server.client_urls()[0].to_string();
    let channel = Endpoint::from_shared(url).unwrap().connect_lazy();
    let differences = Rig::new(channel, key).await.differences(|case| case.kvorum).await;
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    server.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: just test-etcd"]
async fn etcd_allows_each_identity_what_the_table_says() {
    let judges = judge::find();
    let directory = tempfile::tempdir().unwrap();
    let (key, auth_token) = key_file(directory.path());
    let flags = ["--bcrypt-cost=4", &format!("--auth-token={auth_token}")];
    let server = TestServer::start(&judges.etcd, &flags);
    let differences = Rig::new(server.channel(), key).await.differences(|case| case.etcd).await;
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
