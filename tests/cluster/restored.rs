//! Clusters and snapshot files: snapshots saved from followers and learners, and members restored
//! from different files.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kvorum::pb::etcdserverpb as pb;
use test_common::cluster::{Ask as _, Cluster, LONG_TIMEOUTS, get, put};
use test_support::member::TestServer;
use test_support::process::strings;
use test_support::server;
use test_support::wait::{soon, until};

/// Runs kvorum's own command in the cluster's directory.
async fn snapshot(cluster: &Cluster, arguments: Vec<String>) {
    let mut command = std::process::Command::new(server::kvorum());
    command.arg("snapshot").args(&arguments).current_dir(cluster.directory.path());
    let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {errors}");
}

/// Saves a snapshot of the first member in the cluster's directory.
async fn save(cluster: &Cluster, file: &str) {
    let mut arguments = strings(&["save", file, "--endpoints", &cluster[0].client_url()]);
    arguments.extend(strings(&LONG_TIMEOUTS));
    snapshot(cluster, arguments).await;
}

/// Makes the data directory of a member that was not started yet.
async fn restore(cluster: &Cluster, at: usize, file: PathBuf, more: &[&str]) {
    let (name, initial) = (cluster[at].name.clone(), cluster.initial());
    let mut arguments = vec!["restore".to_owned(), file.display().to_string()];
    arguments.extend(more.iter().map(|flag| flag.to_string()));
    for (flag, value) in [
        ("name", name.clone()),
        ("data-dir", name),
        ("initial-cluster", initial),
        ("initial-advertise-peer-urls", cluster[at].peer_url()),
    ] {
        arguments.push(format!("--{flag}={value}"));
    }
    snapshot(cluster, arguments).await;
}

/// Raft's logs are empty and alike; the states below them are not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_were_restored_from_different_files_refuse_each_other() {
    let mut source = Cluster::new(&server::kvorum(), 1, &[], false);
    source.start_all().await;
    for value in ["older", "newer"] {
        source[0].put("k", value).await.unwrap();
        save(&source, value).await;
    }
    let file = |name| source.directory.path().join(name);
    let mut cluster = Cluster::new(&server::kvorum(), 3, &[], false);
    for (at, name) in ["older", "newer", "newer"].into_iter().enumerate() {
        restore(&cluster, at, file(name), &[]).await;
    }
    (0..2).for_each(|at| cluster[at].spawn());
    for at in 0..2 {
        cluster[at].wait_for_log("restored from different files");
        assert!(!cluster[at].log().contains("elected leader"));
    }
    // The members with the same data are a quorum, and still refuse the other one after a restart.
    cluster[2].spawn();
    until("a write", || async { cluster[1].put("later", "v").await.ok() }).await;
    (0..3).for_each(|at| cluster[at].kill());
    cluster[0].forget_log();
    (0..3).for_each(|at| cluster[at].spawn());
    cluster[0].wait_for_log("restored from different files");

    cluster[0].kill();
    fs::remove_dir_all(cluster[0].data_dir()).unwrap();
    restore(&cluster, 0, file("newer"), &[]).await;
    cluster[0].spawn();
    for at in 0..3 {
        let found = until("a read", || async { cluster[at].read("k").await.ok() }).await;
        assert_eq!(found.unwrap().value, "newer");
    }
}

/// The others may have jumped, so the revision can be a valid one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_quorum_does_not_call_a_raised_revision_compacted() {
    let mut cluster = Cluster::start(&[]).await;
    let follower = cluster.follower().await;
    (0..3).filter(|at| *at != follower).for_each(|at| cluster[at].kill());
    let start_revision = 7_000_000_000_000;
    let create = pb::WatchCreateRequest { key: "k".into(), start_revision, ..Default::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let requests = tokio_stream::iter([pb::WatchRequest { request_union }]);
    let mut client = pb::watch_client::WatchClient::new(cluster[follower].channel());
    let mut responses = client.watch(requests).await.unwrap().into_inner();
    let error = soon("the end of the stream", responses.message()).await.unwrap_err();
    assert_eq!(error.code(), tonic::Code::Unavailable, "{error}");
}

/// Writes until it is told to stop.
async fn load(member: pb::kv_client::KvClient<tonic::transport::Channel>, stop: Arc<AtomicBool>) {
    let mut member = member;
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = format!("key {}", number % 50);
        member.put(put(&key, &format!("{number} {}", "v".repeat(2000)))).await.unwrap();
    }
}

/// A member's hash of the keys as of a revision.
async fn hash_at(member: &TestServer, revision: i64) -> u32 {
    until("the hash", || async {
        let mut client = member.maintenance();
        let answer = client.hash_kv(pb::HashKvRequest { revision }).await.ok()?.into_inner();
        Some(answer.hash)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn what_a_follower_or_a_learner_saves_under_load_is_restored() {
    let mut cluster = Cluster::start(&[]).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let learner = cluster.join("m4");
    cluster.add(leader, cluster[learner].peer_url(), true).await;
    cluster[learner].spawn();
    let stop = Arc::new(AtomicBool::new(false));
    let loading = tokio::spawn(load(cluster[leader].kv(), Arc::clone(&stop)));
    for at in [follower, learner] {
        // What was acknowledged before is to be in the file, once the member has seen it.
        let before = cluster[leader].put("before", &cluster[at].name).await.unwrap();
        until("the member to have it", || async {
            let request = pb::RangeRequest { serializable: true, ..get("before") };
            let answer = cluster[at].kv().range(request).await.ok()?.into_inner();
            (answer.header?.revision >= before).then_some(())
        })
        .await;
        let file = format!("saved by {}", cluster[at].name);
        cluster.etcdctl_until(at, &["snapshot", "save", &file]).await;
        let mut restored = Cluster::new(&server::kvorum(), 1, &[], false);
        restore(&restored, 0, cluster.directory.path().join(&file), &["--bump-revision=0"]).await;
        restored.start_all().await;
        let answer = restored[0].kv().range(get("before")).await.unwrap().into_inner();
        let revision = answer.header.unwrap().revision;
        assert!(revision >= before, "{revision} is before {before}");
        let hashes =
            (hash_at(&restored[0], revision).await, hash_at(&cluster[leader], revision).await);
        assert_eq!(hashes.0, hashes.1, "at {revision}, of {}", cluster[at].name);
        restored[0].put("afterwards", "v").await.unwrap();
    }
    stop.store(true, Ordering::Relaxed);
    loading.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn certificates_and_signed_tokens_work_after_a_restart_and_a_restore() {
    let flags = ["--bcrypt-cost=4", "--auth-token=jwt,sign-method=ES256,priv-key=server.key"];
    let mut source = Cluster::encrypted(&server::kvorum(), &flags).await;
    for line in [
        "put mine/k v",
        "user add root:secret",
        // The name in etcdctl's certificate.
        "user add client --no-password",
        "role add client",
        "role grant-permission client read mine/ --prefix",
        "user grant-role client client",
        "auth enable",
        "--user=root:secret snapshot save saved",
    ] {
        source.etcdctl_until(0, &line.split(' ').collect::<Vec<_>>()).await;
    }
    source.members.iter_mut().for_each(|member| member.kill());
    let restored = Cluster::new(&server::kvorum(), 3, &flags, true);
    for at in 0..3 {
        restore(&restored, at, source.directory.path().join("saved"), &[]).await;
    }
    for mut cluster in [source, restored] {
        for member in &mut cluster.members {
            member.spawn();
        }
        for at in 0..3 {
            assert_eq!(cluster.etcdctl_until(at, &["get", "mine/k"]).await.out, "mine/k\nv\n");
            let put = ["--user=root:secret", "put", "other", "v"];
            let refused = cluster.etcdctl(at, &put[1..]).await;
            assert_eq!(refused.error(), "Error: etcdserver: permission denied");
            assert_eq!(cluster.etcdctl(at, &put).await.out, "OK\n");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_member_that_is_copied_over_the_old_one_has_the_data_of_the_backup() {
    let mut cluster = Cluster::new(&server::kvorum(), 1, &[], false);
    cluster.start_all().await;
    cluster[0].put("k", "right").await.unwrap();
    save(&cluster, "backup").await;
    cluster[0].put("k", "wrong").await.unwrap();
    cluster[0].restart();
    cluster[0].terminate();
    let (restored, volume) = (cluster[0].data_dir(), cluster.directory.path().join("volume"));
    fs::rename(&restored, &volume).unwrap();
    restore(&cluster, 0, "backup".into(), &[]).await;
    let member = volume.join("member");
    for name in ["diverged", "wal/0000000000000007-00000000000186a0.segment"] {
        fs::write(member.join(name), "of the old member").unwrap();
    }
    let ids = || fs::read(member.join("directory-ids")).unwrap();
    let old_ids = ids();
    let mut copy = std::process::Command::new("cp");
    assert!(copy.arg("-R").args([&restored.join("member"), &volume]).status().unwrap().success());
    cluster[0].move_to(&volume);
    cluster[0].serve();
    assert_eq!(cluster[0].read("k").await.unwrap().unwrap().value, "right");
    let new_ids = ids();
    assert_ne!(new_ids, old_ids, "other members must not take it for the old one");

    // An earlier version leaves the list in place while it writes.
    cluster[0].put("k", "later").await.unwrap();
    cluster[0].kill();
    fs::copy(restored.join("member/restored"), member.join("restored")).unwrap();
    cluster[0].serve();
    assert_eq!(cluster[0].read("k").await.unwrap().unwrap().value, "later");
    assert_eq!(ids(), new_ids);
}
