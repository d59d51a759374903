//! `kvorum state`, the same functions in the library, and `--initial-snapshot`.
//! `examples/envtest/controller` tests them below a Kubernetes API server.

use std::cell::Cell;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use kvorum::client::Event;
use kvorum::pb::etcdserverpb::kv_client::KvClient;
use kvorum::pb::etcdserverpb::lease_client::LeaseClient;
use kvorum::pb::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest, RangeRequest,
    RangeResponse, TxnRequest, TxnResponse,
};
use kvorum::pb::mvccpb::KeyValue;
use kvorum::saved_state::{SavedState, Selection, StateError, Store};
use kvorum::testing::Cluster;
use kvorum::{Client, Config, Error, Server};
use kvorum_member::random::Rng;
use kvorum_member::startup::recover::{self, Bootstrap, DataLocation};
use prost::Message as _;
use serde_json::{Value, json};
use test_common::cluster::Ask as _;
use test_common::judge;
use test_support::member::TestServer;
use test_support::server::kvorum;
use test_support::wait::soon;
use tonic::transport::Channel;

use crate::shell::LONG_TIMEOUT;

/// Runs kvorum in a directory. Returns its exit code, and all that it has printed.
fn run(directory: &Path, endpoint: &str, words: &str) -> (i32, String) {
    let mut command = Command::new(kvorum());
    command.args(words.split(' ')).current_dir(directory).env("ETCDCTL_ENDPOINTS", endpoint);
    let output = command.envs([LONG_TIMEOUT]).output().unwrap();
    (
        output.status.code().unwrap(),
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
    )
}

fn on(server: &TestServer, words: &str) -> (i32, String) {
    run(server.directory(), &server.client_url(), words)
}

#[track_caller]
fn ok(server: &TestServer, words: &str) -> String {
    let (code, printed) = on(server, words);
    assert_eq!(code, 0, "{words}: {printed}");
    printed
}

#[track_caller]
fn refused(server: &TestServer, words: &str, expected: &str) {
    let (code, printed) = on(server, words);
    assert!(code == 2 && printed.contains(expected), "{words}: {code}: {printed}");
}

async fn embedded() -> (Server, Client) {
    let server = Server::start(Config::in_memory()).await.unwrap();
    let client = server.client();
    (server, client)
}

/// Random puts, deletes, grants, revocations and compactions.
async fn change(channel: &Channel, rng: &mut Rng) {
    let (mut kv, mut leases) = (KvClient::new(channel.clone()), LeaseClient::new(channel.clone()));
    for _ in 0..rng.below(60) {
        let key =
            |rng: &mut Rng| format!("{}{}", ["/registry/pods/", "k"][rng.below(2)], rng.below(10));
        let id = 1 + rng.below(3) as i64;
        // Some fail, because a lease exists or does not, or because the revision is compacted.
        match rng.below(12) {
            0 => drop(leases.lease_revoke(LeaseRevokeRequest { id }).await),
            1 | 2 => drop(leases.lease_grant(LeaseGrantRequest { id, ttl: 600 }).await),
            3 => {
                let revision = everything(channel).await.0;
                drop(kv.compact(CompactionRequest { revision, physical: true }).await);
            }
            4 | 5 => {
                let range_end = if rng.below(4) == 0 { key(rng) } else { String::new() }.into();
                let delete = DeleteRangeRequest { key: key(rng).into(), range_end, prev_kv: false };
                kv.delete_range(delete).await.unwrap();
            }
            _ => {
                let (value, lease) = ("v".repeat(rng.below(3)).into(), id * rng.below(2) as i64);
                drop(
                    kv.put(PutRequest { key: key(rng).into(), value, lease, ..Default::default() })
                        .await,
                );
            }
        }
    }
}

/// The revision, and all keys without their revisions.
async fn everything(store: &impl Store) -> (i64, Vec<KeyValue>) {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let RangeResponse { header, kvs, .. } = store.range(all).await.unwrap();
    let kvs = kvs.into_iter().map(|kv| KeyValue::decode(kv).unwrap());
    let kvs = kvs.map(|kv| KeyValue { create_revision: 0, mod_revision: 0, version: 0, ..kv });
    (header.unwrap().revision, kvs.collect())
}

judge::also_with_etcd!(async nothing_differs_after_random_changes_and_a_reset);
async fn nothing_differs_after_random_changes_and_a_reset(judges: Option<judge::Judges>) {
    let (program, seeds) = judges.map_or((kvorum(), 8), |judges| (judges.etcd, 2));
    let server = TestServer::start(&program, &["--unsafe-no-fsync"]);
    let channel = server.channel();
    for seed in 0..seeds {
        eprintln!("{}: seed {seed}", program.display());
        let mut rng = Rng::new(seed);
        change(&channel, &mut rng).await;
        ok(&server, "state save file");
        let saved = SavedState::read(server.directory().join("file")).unwrap();
        let expected = everything(&channel).await.1;
        for round in 0..3 {
            change(&channel, &mut rng).await;
            let is_same = everything(&channel).await.1 == expected;
            assert_eq!(saved.diff(&channel).await.unwrap().changes.is_empty(), is_same);
            if round == 0 {
                ok(&server, "state reset file");
            } else {
                let (saved, channel) = (saved.clone(), channel.clone());
                tokio::spawn(async move { saved.reset(&channel).await }).await.unwrap().unwrap();
            }
            assert_eq!(everything(&channel).await.1, expected);
            assert_eq!(saved.diff(&channel).await.unwrap().changes, []);
        }
    }
}

#[test]
fn the_commands_print_what_differs_and_what_they_did() {
    let server = TestServer::start(&kvorum(), &[]);
    let widget = |size: u8, manager: &str| {
        let entries = json!([{"manager": "first", "time": "2026-01-01T00:00:00Z"}, {"manager": manager, "time": "2026-01-01T00:00:00Z"}]);
        let metadata = json!({"namespace": "shop", "name": "lamp", "managedFields": entries});
        json!({"apiVersion": "v1", "kind": "Widget", "metadata": metadata, "spec": {"sizes": [1, size]}})
    };
    let put = |key: &str, value: &str| ok(&server, &format!("etcdctl put {key} {value}"));
    put("a/gone", "1");
    put("a/widget", &widget(1, "first").to_string());
    put("a/Secrets/db", "swordfish");
    put("a/log/1", "1");
    assert_eq!(
        ok(&server, "state save f --prefix a/ --exclude=a/log/"),
        "Saved 3 keys at revision 5 in f\n"
    );
    let mode = fs::metadata(server.directory().join("f")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert_eq!(ok(&server, "state diff f"), "");

    ok(&server, "etcdctl del a/gone");
    put("a/widget", &widget(2, "second").to_string());
    put("a/Secrets/db", "hunter2");
    put("a/new\x1b", "1");
    put("a/log/2", "2");
    put("b", "2");
    let expected = "~ a/Secrets/db\n    value: (hidden) -> (hidden)\n- a/gone\n+ a/new\\x1b\n\
                    ~ a/widget (Widget shop/lamp)\n    .spec.sizes[1]: 1 -> 2\n";
    assert_eq!(on(&server, "state diff f"), (1, expected.to_owned()));
    let (code, printed) = on(&server, "-w json state diff f");
    assert!(
        code == 1 && !printed.contains("swordfish") && !printed.contains("hunter2"),
        "{printed}"
    );
    let object =
        json!({"kind": "Widget", "namespace": "shop", "name": "lamp", "managers": ["second"]});
    let fields = json!([{"path": ".spec.sizes[1]", "saved": 1, "current": 2}]);
    let change =
        json!({"key": "a/widget", "change": "changed", "object": object, "fields": fields});
    assert_eq!(serde_json::from_str::<Value>(&printed).unwrap()["changes"][3], change);

    assert_eq!(
        ok(&server, "state reset f --prefix=a/g,a/n,b"),
        "deleted a/new\\x1b\nrestored a/gone\nReset: 1 deleted, 1 restored\n"
    );
    let printed: Value = serde_json::from_str(&ok(&server, "state reset f -w json")).unwrap();
    assert_eq!(
        printed,
        json!({"deleted": [], "restored": ["a/Secrets/db", "a/widget"], "passes": 1})
    );
    assert_eq!(ok(&server, "state reset f"), "Nothing had changed\n");
    assert_eq!(ok(&server, "etcdctl get a/log/2 c --keys-only"), "a/log/2\n\na/widget\n\nb\n\n");

    refused(&server, "state diff none", "cannot read none");
    refused(&server, "state diff f --prefx=a", "unknown flag");
    refused(&server, "state reset f --prefix=", "empty");
    refused(&server, "state reset f --prefix=b", "no key can be selected");
    refused(&server, "state save data.log", "it exists, and is not a saved state");
    assert!(ok(&server, "state diff f --prefix=a/*").starts_with("Warning: no key is selected"));
    refused(&server, "state save .", "not a regular file");
    refused(&server, "state diff data.log", "is not a file of `kvorum state save`");
}

#[test]
fn an_exclusion_that_cannot_be_meant_deletes_nothing() {
    let server = TestServer::start(&kvorum(), &[]);
    ok(
        &server,
        "etcdctl put /registry/apiextensions.k8s.io/customresourcedefinitions/widgets.example.com 1",
    );
    ok(&server, "state save s");
    ok(&server, "etcdctl put /registry/events/1 kept");
    ok(&server, "etcdctl put odd*/1 kept");
    ok(&server, "etcdctl put /Audit/1 kept");
    for prefix in [
        "/registry/events/*",
        "^/registry/ev",
        "'/registry/'",
        "registry/",
        "/Registry/",
        "events/",
        "/new/?",
        "Audit/",
        "/Audit/...",
        "/Audit/;/a/",
        "/registry/widgets/",
        "widgets.example.com",
    ] {
        refused(&server, &format!("state reset s --exclude {prefix}"), "no key begins with");
    }
    refused(&server, "state save t --exclude /new/*", "no key begins with");
    assert_eq!(
        ok(&server, "state reset s --exclude /registry/events/,odd*,/new/{a},/Audit"),
        "Nothing had changed\n"
    );
}

#[test]
fn a_saved_lease_object_stays_with_its_holder_unless_it_is_selected() {
    let server = TestServer::start(&kvorum(), &[]);
    for words in [
        "etcdctl put /registry/leases/a/b old",
        "state save s",
        "etcdctl put /registry/leases/a/b new",
    ] {
        ok(&server, words);
    }
    assert_eq!(
        ok(&server, "state diff s") + &ok(&server, "state reset s"),
        "Nothing had changed\n"
    );
    assert!(ok(&server, "state reset s --prefix /registry/leases").contains("1 restored"));
    ok(&server, "etcdctl del /registry/leases/a/b");
    assert!(ok(&server, "state reset s").contains("1 restored"));
}

/// Counts the values that are read. It writes the key `late` after each of so many lists, with the number of those that were left.
struct Counting(Client, Cell<usize>, Cell<usize>);

impl Store for Counting {
    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        let (is_list, response) = (request.keys_only, self.0.range(request).await?);
        self.1.set(self.1.get() + if is_list { 0 } else { response.kvs.len() });
        if is_list && self.2.get() > 0 {
            self.0.put("late", self.2.replace(self.2.get() - 1).to_string()).await?;
        }
        Ok(response)
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        Store::txn(&self.0, request).await
    }

    async fn lease_grant(&self, request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Error> {
        Store::lease_grant(&self.0, request).await
    }

    async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        Store::lease_time_to_live(&self.0, request).await
    }
}

#[tokio::test]
async fn a_reset_reads_what_has_changed_since_the_last_one() {
    let ((_server, client), directory) = (embedded().await, tempfile::tempdir().unwrap());
    let (store, file) =
        (Counting(client.clone(), Cell::new(0), Cell::new(0)), directory.path().join("s"));
    for number in 0..300 {
        client.put(format!("k{number}"), "saved").await.unwrap();
    }
    let saved = SavedState::save(&store, Selection::default()).await.unwrap();
    saved.write(&file).unwrap();
    client.delete_prefix("k").await.unwrap();
    saved.reset(&store).await.unwrap();
    saved.write_marks(&file);

    let reset = async || {
        client.put("k150", "changed").await.unwrap();
        let saved = SavedState::read(&file).unwrap();
        saved.read_marks(&file);
        store.1.set(0);
        assert_eq!(Vec::from_iter(saved.reset(&store).await.unwrap().restored), ["k150"]);
        store.1.get()
    };
    assert!(reset().await < 30);
    saved.write(&file).unwrap();
    assert!(reset().await >= 300, "a new file has no marks");
}

#[tokio::test]
async fn a_reset_can_wait_for_late_writes() {
    let (_server, client) = embedded().await;
    client.put("key", "saved").await.unwrap();
    let store = Counting(client.clone(), Cell::new(0), Cell::new(0));
    let saved = SavedState::save(&store, Selection::default()).await.unwrap();

    // The write follows the first list, so the first look finds nothing.
    store.2.set(1);
    let mut watcher = client.watch_prefix("late").await.unwrap();
    let deletion = soon("the deletion of the late key", async {
        loop {
            let events = watcher.recv().await.unwrap().events;
            if events.iter().any(|event| matches!(event, Event::Delete { .. })) {
                return;
            }
        }
    });
    tokio::select! {
        ended = saved.reset_until_settled(&store, Duration::from_secs(3600)) => panic!("{ended:?}"),
        () = deletion => {}
    }

    // A burst is longer than the passes of one reset.
    client.put("late", "first").await.unwrap();
    store.2.set(60);
    let settled = saved.reset_until_settled(&store, Duration::from_millis(300)).await.unwrap();
    assert!(settled.passes > 20);
    assert_eq!(Vec::from_iter(settled.deleted), ["late"]);
    assert!(store.2.get() == 0 && client.get("late").await.unwrap().is_none());
}

#[tokio::test]
async fn a_save_waits_for_late_writes_and_spares_a_reset_the_wait() {
    /// A reset reads the revision before and after its look at the store, and the heartbeat.
    const READS_BESIDE_A_LOOK: usize = 3;
    let (_server, client) = embedded().await;
    client.put("key", "saved").await.unwrap();
    let requests = Cell::new(0);
    let counted = Disturbed(client.clone(), async |_| {
        requests.set(requests.get() + 1);
        Ok(())
    });
    SavedState::save(&counted, Selection::default()).await.unwrap();
    let requests_of_a_save = requests.take();

    let late = Disturbed(client.clone(), async |_| {
        if requests.replace(requests.get() + 1) == requests_of_a_save {
            client.put("late", "saved").await?;
        }
        Ok(())
    });
    let time = Duration::from_millis(300);
    let saved = SavedState::save_when_settled(&late, Selection::default(), 3 * time).await.unwrap();
    assert!(saved.has_prefix(b"late"));

    // A heartbeat needs no time to settle, so the reset looks at the store only once.
    client.put("/registry/leases/kube-system/apiserver-a", "heartbeat").await.unwrap();
    requests.set(0);
    saved.reset(&counted).await.unwrap();
    let requests_of_a_look = requests.take();
    assert_eq!(saved.reset_until_settled(&counted, 3 * time).await.unwrap().passes, 0);
    assert!(
        requests.get() <= requests_of_a_look + READS_BESIDE_A_LOOK,
        "{requests:?}, {requests_of_a_look}"
    );

    // A write that can give a controller work needs the time to settle, even if it was undone.
    let waits = async |time| {
        let began = Instant::now();
        assert_eq!(saved.reset_until_settled(&client, time).await.unwrap().passes, 0);
        began.elapsed() >= time
    };
    for key in ["gone", "/registry/leases/shop/operator"] {
        client.put(key, "").await.unwrap();
        client.delete(key).await.unwrap();
        assert!(waits(time).await, "{key}");
    }
    assert!(waits(2 * time).await, "the last reset has waited for a shorter time");
}

#[test]
fn a_user_needs_permission_only_for_the_selected_keys() {
    let server = TestServer::start(&kvorum(), &["--bcrypt-cost=4"]);
    for words in [
        "user add root:r",
        "user grant-role root root",
        "user add ann:a",
        "role add own",
        "role grant-permission own readwrite own/ --prefix",
        "user grant-role ann own",
        "auth enable",
    ] {
        ok(&server, &format!("etcdctl {words}"));
    }
    refused(&server, "state save f --user=ann:a", "permission denied");
    ok(&server, "state save f --user=ann:a --prefix=own/");
    ok(&server, "etcdctl put own/key 1 --user=ann:a");
    refused(&server, "state reset f", "user name is empty");
    assert!(ok(&server, "state reset f --user=ann:a").starts_with("deleted own/key\n"));
}

#[test]
fn another_cluster_is_refused_even_with_the_same_id() {
    let mut server = TestServer::start(&kvorum(), &["--in-memory"]);
    ok(&server, "etcdctl put key saved");
    ok(&server, "state save f");
    for (flag, writes, expected) in [
        ("--in-memory", &[][..], "another cluster with the same ID"),
        ("--in-memory", &["key saved", "own 1"], "another cluster with the same ID"),
        ("--in-memory", &["key other"], "another cluster with the same ID"),
        ("--in-memory", &["own 1", "key other"], "another cluster with the same ID"),
        ("--in-memory", &["own 1", "own 2"], "another cluster with the same ID"),
        ("--in-memory", &["key other", "key again"], "another cluster with the same ID"),
        ("--initial-cluster-token=other", &["key other"], "and this is cluster "),
    ] {
        server.flags.push(flag.to_owned());
        server.restart();
        writes.iter().for_each(|write| drop(ok(&server, &format!("etcdctl put {write}"))));
        refused(&server, "state reset f", expected);
        assert_eq!(on(&server, "state diff f").0, 1);
        ok(&server, "state reset f --allow-other-cluster");
        assert_eq!(ok(&server, "etcdctl get a z"), "key\nsaved\n");
    }
}

#[tokio::test]
async fn an_empty_state_resets_only_its_own_store() {
    let ((_server, client), (_other_server, other)) = (embedded().await, embedded().await);
    let saved = SavedState::save(&client, Selection::default()).await.unwrap();
    SavedState::save(&other, Selection::default()).await.unwrap();
    for store in [&client, &other] {
        let revision = store.put("work", "precious").await.unwrap().revision;
        store.compact(revision).await.unwrap();
    }
    assert!(matches!(saved.reset(&other).await, Err(StateError::OtherCluster { .. })));
    assert!(other.get("work").await.unwrap().is_some());
    // A later save keeps the identity.
    SavedState::save(&client, Selection::default()).await.unwrap();
    assert_eq!(saved.reset(&client).await.unwrap().deleted.len(), 1);
}

#[tokio::test]
async fn a_file_of_the_last_release_without_keys_opens_and_empties_no_store() {
    let (_server, client) = embedded().await;
    client.put("work", "precious").await.unwrap();
    // The cluster ID, the revision 1, and a selection of all keys.
    let mut bytes = b"kvorum state 1\n\x08".to_vec();
    prost::encoding::encode_varint(client.status().await.unwrap().cluster_id, &mut bytes);
    bytes.extend(b"\x10\x01\x1a\x00");
    bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, bytes).unwrap();
    let saved = SavedState::read(&file).unwrap();
    assert!(matches!(saved.reset(&client).await, Err(StateError::OtherCluster { .. })));
    assert_eq!(saved.allow_other_cluster().reset(&client).await.unwrap().deleted.len(), 1);
}

#[tokio::test]
async fn a_reset_works_after_all_leases_have_expired() {
    let cluster = Cluster::start(1).await.unwrap();
    let client = cluster.client(0);
    let saved = SavedState::save(&client, Selection::default()).await.unwrap();
    client.lease_grant(60).await.unwrap();
    client.put("key", "value").await.unwrap();
    cluster.expire_lease("all").await.unwrap();
    cluster.advance_clock(Duration::from_secs(365 * 24 * 3600)).await.unwrap();
    assert_eq!(saved.reset(&client).await.unwrap().deleted.len(), 1);
}

#[tokio::test]
async fn a_damaged_or_cut_file_is_refused() {
    let (_server, client) = embedded().await;
    client.put("key", "value").await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("file");
    SavedState::save(&client, Selection::default()).await.unwrap().write(&path).unwrap();
    let whole = fs::read(&path).unwrap();
    let error_of = |bytes: &[u8]| {
        fs::write(&path, bytes).unwrap();
        SavedState::read(&path).unwrap_err().to_string()
    };
    for at in 0..whole.len() {
        assert!(error_of(&whole[..at]).contains("damaged or incomplete"), "cut at {at}");
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        assert!(error_of(&flipped).contains("/file is "), "flipped at {at}");
    }
    assert!(error_of(&[&whole, &b"\n"[..]].concat()).contains("damaged"));
    assert!(error_of(b"kvorum state 2\nnew").contains("newer format"));
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn kubernetes_gets_one_key_per_revision_in_the_order_of_dependencies() {
    let (_server, client) = embedded().await;
    let put = async |name: &str, uid: u8, size: u8| {
        let value = json!({"metadata": {"uid": uid}, "size": size}).to_string();
        client.put(format!("/registry/{name}"), value).await.unwrap().revision
    };
    let kinds =
        ["namespaces", "apiextensions.k8s.io/customresourcedefinitions", "pods", "services/specs"];
    for kind in kinds {
        put(&format!("{kind}/again"), 1, 1).await;
    }
    put("ranges/updated", 1, 1).await;
    let saved = SavedState::save(&client, Selection::default()).await.unwrap();
    for kind in kinds {
        put(&format!("{kind}/again"), 2, 1).await;
    }
    client.put("compact_rev_key", "1").await.unwrap();
    for own in ["masterleases/a", "peerserverleases/a", "leases/kube-system/apiserver-a"] {
        put(own, 1, 1).await;
    }
    let mut revision = put("ranges/updated", 1, 2).await;
    client.compact(revision).await.unwrap();
    let mut watcher = client.watch_prefix("").start_revision(revision + 1).await.unwrap();
    assert_eq!(saved.reset(&client).await.unwrap().passes, 1);

    let mut events = Vec::new();
    let last = everything(&client).await.0;
    while revision < last {
        for event in watcher.recv().await.unwrap().events {
            revision += 1;
            let (sign, key) = match event {
                Event::Put { kv, .. } => ("+", kv.key),
                Event::Delete { key, .. } => ("-", key),
            };
            events.push(format!("{sign}{}", &String::from_utf8_lossy(&key)[10..13]));
        }
    }
    // As many events as revisions, and each write has a revision.
    assert_eq!(events.join(" "), "-ser -pod -api -nam +nam +ran +api +pod +ser");
    assert_eq!(revision, last);
}

/// A store in which something happens before each request, which gets `true` for a write.
struct Disturbed<F>(Client, F);

impl<F: AsyncFn(bool) -> Result<(), Error>> Store for Disturbed<F> {
    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        self.1(false).await.and(self.0.range(request).await)
    }
    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        self.1(true).await?;
        Store::txn(&self.0, request).await
    }
    async fn lease_grant(&self, request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Error> {
        Store::lease_grant(&self.0, request).await
    }
    async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        self.0.lease_time_to_live(request).await
    }
}

#[tokio::test]
async fn a_reset_survives_interruptions_and_compactions_and_names_keys_that_keep_changing() {
    let (_server, client) = embedded().await;
    // More than a page.
    for number in 0..600 {
        client.put(format!("key{number}"), "saved").await.unwrap();
    }
    let calls = Cell::new(0);
    let compacting = Disturbed(client.clone(), async |_| {
        if calls.replace(calls.get() + 1) == 1 {
            client.compact(client.put("key0", "saved").await?.revision).await?;
        }
        Ok(())
    });
    let saved = SavedState::save(&compacting, Selection::default()).await.unwrap();
    let expected = everything(&client).await.1;
    assert_eq!(saved.key_count(), 600);

    client.delete_prefix("key1").await.unwrap();
    calls.set(0);
    let failing = Disturbed(client.clone(), async |is_write| {
        if is_write && calls.replace(calls.get() + 1) >= 70 { Err(Error::Stopped) } else { Ok(()) }
    });
    assert!(matches!(
        saved.reset(&failing).await,
        Err(StateError::Write { error: Error::Stopped, .. })
    ));
    calls.set(0);
    assert!((1..111).contains(&saved.reset(&compacting).await.unwrap().restored.len()));
    assert_eq!(everything(&client).await.1, expected);

    let writing = Disturbed(client.clone(), async |_| client.put("busy", "").await.map(drop));
    let error = saved.reset(&writing).await.unwrap_err().to_string();
    assert!(error.contains("keeps changing these keys: busy. "), "{error}");
}

/// Returns a server with a key, a history and a lease, and the flag for its snapshot.
fn with_snapshot() -> (TestServer, String) {
    let source = TestServer::start(&kvorum(), &[]);
    let lease = ok(&source, "etcdctl lease grant 600").split(' ').nth(1).unwrap().to_owned();
    ok(&source, "etcdctl put key old");
    ok(&source, &format!("etcdctl put key saved --lease={lease}"));
    ok(&source, "snapshot save first.db");
    let flag = format!("--initial-snapshot={}", source.directory().join("first.db").display());
    (source, flag)
}

#[test]
fn only_a_member_without_data_starts_from_the_initial_snapshot() {
    let (source, flag) = with_snapshot();
    let leases = ok(&source, "etcdctl lease list");
    ok(&source, "state save f");
    let diff = format!("state diff {}", source.directory().join("f").display());
    for (place, after_restart) in [("--in-memory", "saved"), ("--in-memory=false", "new")] {
        let mut server = TestServer::start(&kvorum(), &[place, &flag]);
        ok(&server, &diff);
        assert_eq!(ok(&server, "etcdctl get key --rev=2"), "key\nold\n");
        assert_eq!(ok(&server, "etcdctl lease list"), leases);
        assert!(ok(&server, "etcdctl member list").contains(&server.peer_url()));
        ok(&server, "etcdctl put key new");
        ok(&server, "etcdctl defrag");
        server.restart();
        assert_eq!(ok(&server, "etcdctl get key"), format!("key\n{after_restart}\n"));
        assert_eq!(server.log().contains("ignored --initial-snapshot"), after_restart == "new");
    }

    // A wrong file leaves no empty member, which would ignore the correct one.
    let mut server = TestServer::new(&kvorum(), source.directory(), "other", &[]);
    server.spawn_with(&[&flag.replace("first.db", "f")]);
    assert!(server.healthy_or_ended().is_err());
    assert!(server.log().contains("cannot start from --initial-snapshot"), "{}", server.log());
    server.kill();
    server.spawn_with(&[&flag]);
    server.wait_until_healthy();
    ok(&server, &diff);
}

#[test]
fn a_forced_member_that_starts_from_the_initial_snapshot_needs_no_peers() {
    let (source, flag) = with_snapshot();
    let mut server =
        TestServer::named(&kvorum(), source.directory(), "a", &[&flag, "--force-new-cluster"]);
    let silent = TestServer::named(&kvorum(), source.directory(), "b", &[]);
    server.flags.push(format!("--initial-cluster=a={},b={}", server.peer_url(), silent.peer_url()));
    server.serve();
    assert_eq!(ok(&server, "etcdctl get key"), ok(&source, "etcdctl get key"));
}

#[test]
fn an_interrupted_start_from_the_initial_snapshot_is_completed() {
    let (source, _) = with_snapshot();
    let bootstrap = Bootstrap {
        initial_cluster: vec![("a".to_owned(), vec!["http://127.0.0.1:1".to_owned()])],
        name: "a".to_owned(),
        cluster_version: "3.7.0".to_owned(),
        initial_snapshot: Some(source.directory().join("first.db")),
        ..Bootstrap::default()
    };
    // The log is that of before the copy, or that of after it. The checkpoint is incomplete.
    for initial_snapshot in [None, bootstrap.initial_snapshot.clone()] {
        let directory = tempfile::tempdir().unwrap();
        let place = DataLocation::Disk {
            data_dir: directory.path().to_owned(),
            wal_dir: None,
            fsync: false,
        };
        drop(recover::open(&place, &Bootstrap { initial_snapshot, ..bootstrap.clone() }).unwrap());
        fs::remove_file(directory.path().join("member/CURRENT")).unwrap();
        fs::write(directory.path().join("member/ckpt-1/db"), "").unwrap();
        let opened = recover::open(&place, &bootstrap).unwrap();
        assert_eq!((opened.is_new, opened.state.store().revision()), (true, 3));
    }
}

#[tokio::test]
async fn a_diff_explains_each_change() {
    let (_server, client) = embedded().await;
    let long = "x".repeat(200);
    let values = [
        ("binary", "\0a".to_owned(), "\0bc".to_owned()),
        ("long", format!("{long}a{long}"), format!("{long}b")),
        ("null", r#"{"a":null}"#.to_owned(), "{}".to_owned()),
        ("spaces", "[1]".to_owned(), "[ 1]".to_owned()),
        ("tokens", r#"{"aaa":1}"#.to_owned(), r#"{"bbb":1}"#.to_owned()),
    ];
    for (key, value, _) in values.clone() {
        client.put(key, value).await.unwrap();
    }
    let saved = SavedState::save(&client, Selection::default()).await.unwrap();
    for (key, _, value) in values {
        client.put(key, value).await.unwrap();
    }
    let diff = saved.diff(&client).await.unwrap();
    let text = diff.to_string();
    let (before, after) = (&long[..30], &long[..89]);
    assert_eq!(
        text.lines().skip(1).step_by(2).map(str::trim).collect::<Vec<_>>(),
        [
            "value: (2 bytes) -> (3 bytes)",
            &format!("value: ...{before}a{after}... -> ...{before}b\""),
            ".a: null -> (none)",
            r#"value: "[1]" -> "[ 1]""#,
            "value: (hidden) -> (hidden)",
        ]
    );
    assert_eq!(diff.to_json()["changes"][2]["fields"], json!([{"path": ".a", "saved": null}]));
    let shown = saved.show_secrets().diff(&client).await.unwrap().to_string();
    assert!(shown.contains(".aaa: 1 -> (none)") && !shown.contains("(hidden)"), "{shown}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_starts_from_the_initial_snapshot_and_gets_a_new_member() {
    let (source, flag) = with_snapshot();
    let cluster = Cluster::builder().kvorum_errors().flags([flag]).start().await.unwrap();
    cluster.client(0).put("other", "1").await.unwrap();
    cluster.add_member().await.unwrap();
    let endpoints = cluster.endpoints().join(",");
    assert_eq!(run(source.directory(), &endpoints, "state save f").0, 0);
    cluster.client(3).delete("key").await.unwrap();
    cluster.kill(0).await.unwrap();
    cluster.wait_for_leader_other_than(0).await.unwrap();
    assert_eq!(run(source.directory(), &endpoints, "state reset f").0, 0);
    assert_eq!(cluster.client(3).get("key").await.unwrap().unwrap().value, "saved");
}
