//! The security advisories of etcd that concern authentication. Each test does what the advisory
//! describes, and checks that it is refused and had no effect.
//!
//! `KVORUM_TEST_BINARY=/usr/bin/etcd` runs them on an etcd that still has the faults.

use std::fs;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvorum::pb::authpb::permission::Type;
use kvorum::pb::etcdserverpb::alarm_request::AlarmAction;
use kvorum::pb::etcdserverpb::request_op::Request as Operation;
use kvorum::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum::pb::etcdserverpb::*;
use kvorum::pb::mvccpb::Event;
use prost::Message as _;
use serde_json::json;
use test_common::cluster::Ask as _;
use test_common::last_used;
use test_support::http;
use test_support::member::TestServer;
use test_support::server::kvorum;
use tonic::Code;

use crate::auth::rig::{Caller, delete, denied, put, range, refused, txn};

/// A lease with the key `secret`.
const LEASE: i64 = 7;

/// A server on which `root` has the key `secret`, and `user` has one permission.
struct Rig {
    server: TestServer,
    nobody: Caller,
    root: Caller,
    user: Caller,
}

async fn start(granted: (Type, &'static str, &'static str)) -> Rig {
    let server = TestServer::start(&kvorum(), &["--bcrypt-cost=4"]);
    let nobody = Caller::new(server.channel());
    nobody.add_user("root", "root's", &[]).await;
    nobody.add_user("user", "user's", &[granted]).await;
    nobody.put_leased(LEASE, "secret").await;
    nobody.done("Auth/AuthEnable", AuthEnableRequest {}).await;
    let root = nobody.login("root", "root's").await;
    let user = nobody.login("user", "user's").await;
    Rig { server, nobody, root, user }
}

impl Rig {
    /// Asserts that nobody but root has changed `secret` or its lease.
    async fn assert_unchanged(&self) {
        let read = self.root.call::<RangeResponse>("KV/Range", range("\0", "\0")).await.unwrap();
        assert_eq!((read.count, read.header.unwrap().revision), (1, 2));
        let request = LeaseTimeToLiveRequest { id: LEASE, keys: true };
        let lease = self.root.call::<LeaseTimeToLiveResponse>("Lease/LeaseTimeToLive", request);
        assert_eq!(lease.await.unwrap().keys, ["secret"]);
    }
}

/// The transaction in a transaction in a transaction.
fn nested(operation: Operation) -> TxnRequest {
    let inner = txn(vec![operation]);
    txn(vec![Operation::RequestTxn(txn(vec![Operation::RequestTxn(inner)]))])
}

/// CVE-2026-33413, GHSA-q8m4-xhhv-38mg: members, alarms, leases and compactions needed no user.
#[tokio::test]
async fn members_alarms_leases_and_compactions_need_a_user() {
    let rig = start((Type::Readwrite, "k/", "k0")).await;
    let no_space = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: 0,
        alarm: AlarmType::Nospace.into(),
    };
    let compaction = CompactionRequest { revision: 2, physical: false };
    let grant = LeaseGrantRequest { id: 8, ttl: 60 };
    let (revoke, renew) = (LeaseRevokeRequest { id: LEASE }, LeaseKeepAliveRequest { id: LEASE });
    let time_to_live = LeaseTimeToLiveRequest { id: LEASE, keys: false };
    let nobody = &rig.nobody;
    for (method, result) in [
        ("MemberList", nobody.call::<()>("Cluster/MemberList", MemberListRequest::default()).await),
        ("Alarm", nobody.call("Maintenance/Alarm", no_space).await),
        ("Compact", nobody.call("KV/Compact", compaction).await),
        ("LeaseGrant", nobody.call("Lease/LeaseGrant", grant).await),
        ("LeaseRevoke", nobody.call("Lease/LeaseRevoke", revoke).await),
        ("LeaseKeepAlive", nobody.call("Lease/LeaseKeepAlive", renew).await),
        ("LeaseTimeToLive", nobody.call("Lease/LeaseTimeToLive", time_to_live).await),
        ("LeaseLeases", nobody.call("Lease/LeaseLeases", LeaseLeasesRequest {}).await),
    ] {
        assert!(result.is_err(), "{method}");
        refused(result, Code::InvalidArgument, "etcdserver: user name is empty");
    }
    let address = rig.server.client_address();
    for path in ["/v3/cluster/member/list", "/v3/lease/leases", "/v3/maintenance/alarm"] {
        let answer = http::request(&address, "POST", path, &[], b"{}").unwrap();
        assert_eq!(answer.status, 400, "{path}: {}", answer.text());
        assert!(answer.text().contains("user name is empty"), "{path}: {}", answer.text());
    }
    // A user without the role root may not do these either.
    denied(rig.user.call::<()>("Maintenance/Alarm", no_space).await);
    denied(rig.user.call::<()>("KV/Compact", compaction).await);
    denied(rig.user.call::<()>("Lease/LeaseRevoke", revoke).await);

    rig.assert_unchanged().await;
    let alarms = rig.root.call::<AlarmResponse>("Maintenance/Alarm", AlarmRequest::default()).await;
    assert_eq!(alarms.unwrap().alarms, []);
    let leases = rig.root.call::<LeaseLeasesResponse>("Lease/LeaseLeases", LeaseLeasesRequest {});
    assert_eq!(leases.await.unwrap().leases, [LeaseStatus { id: LEASE }]);
    // The first revision is not compacted.
    rig.root.done("KV/Range", RangeRequest { revision: 1, ..range("secret", "") }).await;
}

/// CVE-2026-33343, GHSA-rfx7-8w68-q57q: permissions were not checked in nested transactions.
#[tokio::test]
async fn nested_transactions_need_the_permissions_of_their_operations() {
    let rig = start((Type::Readwrite, "k/", "k0")).await;
    for operation in [
        Operation::RequestRange(range("secret", "")),
        Operation::RequestRange(range("\0", "\0")),
        Operation::RequestPut(put("secret")),
        Operation::RequestDeleteRange(delete("secret")),
    ] {
        denied(rig.user.call::<TxnResponse>("KV/Txn", nested(operation)).await);
    }
    let compare = vec![Compare { key: "secret".into(), ..Default::default() }];
    let compare = Operation::RequestTxn(TxnRequest { compare, ..Default::default() });
    denied(rig.user.call::<TxnResponse>("KV/Txn", nested(compare)).await);
    rig.assert_unchanged().await;
    rig.user.done("KV/Txn", nested(Operation::RequestPut(put("k/own")))).await;
}

/// CVE-2026-44283, GHSA-x35m-3gp4-4fh5: a put in a transaction returned the previous value to users
/// who may only write, and attached keys to any lease.
#[tokio::test]
async fn puts_in_transactions_need_permissions_for_prev_kv_and_leases() {
    let rig = start((Type::Write, "secret", "")).await;
    let previous = || Operation::RequestPut(PutRequest { prev_kv: true, ..put("secret") });
    denied(rig.user.call::<TxnResponse>("KV/Txn", txn(vec![previous()])).await);
    denied(rig.user.call::<TxnResponse>("KV/Txn", nested(previous())).await);
    let deleted = DeleteRangeRequest { prev_kv: true, ..delete("secret") };
    let deleted = || Operation::RequestDeleteRange(deleted.clone());
    denied(rig.user.call::<TxnResponse>("KV/Txn", txn(vec![deleted()])).await);
    denied(rig.user.call::<TxnResponse>("KV/Txn", nested(deleted())).await);
    rig.assert_unchanged().await;

    let rig = start((Type::Readwrite, "k/", "k0")).await;
    let leased = || Operation::RequestPut(PutRequest { lease: LEASE, ..put("k/own") });
    denied(rig.user.call::<TxnResponse>("KV/Txn", txn(vec![leased()])).await);
    denied(rig.user.call::<TxnResponse>("KV/Txn", nested(leased())).await);
    rig.assert_unchanged().await;
}

/// GHSA-xg4h-6gfc-h4m8: who may read one key could watch all keys after it.
#[tokio::test]
async fn a_watch_without_an_end_needs_permission_for_all_its_keys() {
    let rig = start((Type::Read, "k", "")).await;
    let watch = |watch_id, range_end: &'static str| {
        let (key, range_end) = ("k".into(), range_end.into());
        let create = WatchCreateRequest { key, range_end, watch_id, ..Default::default() };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }.encode_to_vec()
    };
    let requests = vec![watch(1, "\0").into(), watch(2, "").into()];
    let mut watches = rig.user.open("etcdserverpb.Watch/Watch", requests).await.unwrap();
    let mut next = async || WatchResponse::decode(watches.next().await.unwrap().unwrap()).unwrap();
    let open = next().await;
    assert!(open.canceled, "{open:?}");
    assert!(open.cancel_reason.ends_with("etcdserver: permission denied"), "{open:?}");
    let one = next().await;
    assert_eq!((one.created, one.canceled, one.watch_id), (true, false, 2));

    rig.root.done("KV/Put", put("secret")).await;
    rig.root.done("KV/Put", put("k")).await;
    let response = next().await;
    let seen: Vec<_> = response.events.iter().map(|event| Event::decode(event.clone())).collect();
    let keys: Vec<_> = seen.into_iter().map(|event| event.unwrap().kv.unwrap().key).collect();
    assert_eq!((response.watch_id, keys), (2, vec!["k".into()]));
}

/// CVE-2023-32082, GHSA-3p4g-rcw5-8298: `LeaseTimeToLive` returned keys that the user may not read.
#[tokio::test]
async fn the_keys_of_a_lease_are_only_for_those_who_may_read_them() {
    let rig = start((Type::Write, "secret", "")).await;
    let request = |keys| LeaseTimeToLiveRequest { id: LEASE, keys };
    denied(rig.user.call::<LeaseTimeToLiveResponse>("Lease/LeaseTimeToLive", request(true)).await);
    let time = rig.user.call::<LeaseTimeToLiveResponse>("Lease/LeaseTimeToLive", request(false));
    let time = time.await.unwrap();
    assert!(time.ttl > 0 && time.keys.is_empty(), "{time:?}");
}

/// CVE-2021-28235: passwords were in the log on disk, and in the messages of `--log-level=debug`.
#[tokio::test(flavor = "multi_thread")]
async fn passwords_and_tokens_are_neither_on_disk_nor_in_the_log() {
    let flags = ["--bcrypt-cost=4", "--log-level=debug", "--snapshot-count=5"];
    let mut server = TestServer::start(&kvorum(), &flags);
    let nobody = Caller::new(server.channel());
    nobody.add_user("root", "first-password-of-root", &[]).await;
    nobody.add_user("a-user-to-find", "password-of-the-user", &[]).await;
    nobody.done("Auth/AuthEnable", AuthEnableRequest {}).await;
    let old = nobody.login("root", "first-password-of-root").await;
    let password = "second-password-of-root".to_owned();
    let change =
        AuthUserChangePasswordRequest { name: "root".into(), password, ..Default::default() };
    old.done("Auth/UserChangePassword", change).await;
    let root = nobody.login("root", "second-password-of-root").await;
    let user = nobody.login("a-user-to-find", "password-of-the-user").await;

    // These fail, so they may be logged.
    let (name, password) = ("root".to_owned(), "a-wrong-password".to_owned());
    let wrong = AuthenticateRequest { name, password };
    nobody.call::<()>("Auth/Authenticate", wrong).await.expect_err("a wrong password");
    let (name, password) = ("a-user-to-find".to_owned(), "password-of-nobody".to_owned());
    let add = AuthUserAddRequest { name, password, ..Default::default() };
    user.call::<()>("Auth/UserAdd", add.clone()).await.expect_err("only root adds users");
    root.call::<()>("Auth/UserAdd", add).await.expect_err("the user exists");
    let address = server.client_address();
    let login = |password| {
        let body = json!({"name": "root", "password": password}).to_string();
        http::request(&address, "POST", "/v3/auth/authenticate", &[], body.as_bytes()).unwrap()
    };
    assert_eq!(login("second-password-of-root").status, 200);
    assert_eq!(login("a-wrong-password-in-json").status, 400);

    server.terminate();
    server.serve();
    server.kill();
    let mut files = Vec::new();
    read_all(server.directory(), &mut files);
    let holders = |text: &str| -> Vec<&str> {
        let has = |content: &[u8]| content.windows(text.len()).any(|part| part == text.as_bytes());
        files.iter().filter(|(_, content)| has(content)).map(|(name, _)| name.as_str()).collect()
    };
    let found = holders("a-user-to-find");
    assert!(found.iter().any(|name| name.ends_with("data.log")), "the log has names: {found:?}");
    assert!(found.iter().any(|name| name.contains("/wal/")), "so has the disk: {found:?}");
    for secret in [
        "first-password-of-root",
        "second-password-of-root",
        "password-of-the-user",
        "a-wrong-password",
        "password-of-nobody",
        old.token(),
        root.token(),
        user.token(),
    ] {
        assert_eq!(holders(secret), Vec::<&str>::new(), "{secret}");
        // Without the end, which depends on what follows.
        let encoded = STANDARD.encode(&secret.as_bytes()[..secret.len() / 3 * 3]);
        assert_eq!(holders(&encoded), Vec::<&str>::new(), "{secret} in base64");
    }
}

/// Reads all files below a directory.
fn read_all(directory: &Path, files: &mut Vec<(String, Vec<u8>)>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            read_all(&path, files);
        } else {
            let mut content = fs::read(&path).unwrap();
            // Most of a log segment is zeros, which would make each search slow.
            content.truncate(last_used(&content).map_or(0, |last| last + 1));
            files.push((path.display().to_string(), content));
        }
    }
}
