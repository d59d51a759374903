//! Downgrades to etcd 3.6: the same steps on etcd and kvorum, with one member and with three. The
//! answers, the error texts and the versions that clients see must be the same.
//!
//! The last tests take the data to etcd 3.6 and back to 3.7, as `docs/replace-etcd.md` describes.

#[allow(dead_code, unused_imports, reason = "these tests need a part of it")]
use std::path::Path;
use std::process::Command;

use kvorum::version::ETCD_VERSION;
use serde_json::{Value, json};
use test_common::cluster::{Ask as _, Cluster};
use test_common::judge::{self, Judges};
use test_support::member::TestServer;
use test_support::server;
use test_support::wait::until;

/// What a client sees of the versions.
async fn versions(member: &TestServer) -> Option<Value> {
    let status = member.status().await?;
    let info = status.downgrade_info?;
    let (_, version) = member.get("/version").await?;
    let (_, metrics) = member.get("/metrics").await?;
    let is_shown = |line: &&str| line.starts_with("etcd_cluster_version{") && line.ends_with(" 1");
    Some(json!({
        "server": status.version,
        "storage": status.storage_version,
        "downgrade": [info.enabled, info.target_version],
        "/version": serde_json::from_str::<Value>(&version).ok()?,
        "/metrics": metrics.lines().filter(is_shown).collect::<Vec<_>>(),
    }))
}

/// What [`versions`] returns at this cluster version, `X.Y`.
fn at(version: &str, target: &str) -> Value {
    let release = format!("{version}.0");
    json!({
        "server": ETCD_VERSION,
        "storage": release,
        "downgrade": [!target.is_empty(), target],
        "/version": {"etcdserver": ETCD_VERSION, "etcdcluster": release, "storage": release},
        "/metrics": [format!("etcd_cluster_version{{cluster_version=\"{version}\"}} 1")],
    })
}

/// Waits until all members show these versions.
async fn reached(cluster: &Cluster, expected: &Value) {
    for member in &cluster.members {
        until("the versions", || async {
            versions(member).await.filter(|versions| versions == expected)
        })
        .await;
    }
}

/// The columns of `endpoint status -w table` that are about versions.
fn columns(table: &str) -> Vec<(String, String)> {
    let rows = table.lines().filter(|line| line.contains("VERSION") || line.contains("http://"));
    let cells = |line: &str| line.split(['|', '│']).map(|cell| cell.trim().to_owned()).collect();
    let rows: Vec<Vec<String>> = rows.map(cells).collect();
    let columns = rows[0].iter().cloned().zip(rows[1].iter().cloned());
    columns.filter(|(name, _)| name.contains("VERSION") || name.contains("DOWNGRADE")).collect()
}

/// Runs the steps and returns what etcdctl said.
async fn steps(program: &Path, members: usize) -> Vec<String> {
    let mut cluster = Cluster::new(program, members, &["--downgrade-check-time=1s"], false);
    cluster.start_all().await;
    reached(&cluster, &at("3.7", "")).await;
    let mut said = Vec::new();
    let mut last = 0;
    // Each command goes to another member.
    let mut ask = async |cluster: &Cluster, arguments: &[&str]| {
        last = (last + 1) % members;
        let answer = cluster.etcdctl(last, arguments).await;
        let error = answer.error();
        said.push(format!("{arguments:?}: {:?} {}{error}", answer.code, answer.out));
    };
    for target in ["latest", "3", "3.7", "3.7.0", "3.8", "3.5", "2.6", "3.6", "3.6.0", "3.6.99"] {
        ask(&cluster, &["downgrade", "validate", target]).await;
    }
    for target in ["latest", "3.7", "3.5"] {
        ask(&cluster, &["downgrade", "enable", target]).await;
    }
    ask(&cluster, &["downgrade", "cancel"]).await;
    reached(&cluster, &at("3.7", "")).await;

    ask(&cluster, &["downgrade", "enable", "3.6"]).await;
    reached(&cluster, &at("3.6", "3.6.0")).await;
    for target in ["3.7", "3.6", "3.5"] {
        ask(&cluster, &["downgrade", "validate", target]).await;
        ask(&cluster, &["downgrade", "enable", target]).await;
    }
    ask(&cluster, &["put", "during", "the downgrade"]).await;
    ask(&cluster, &["get", "during", "--stream"]).await;

    // The versions survive a restart.
    for index in 0..members {
        cluster.members[index].restart();
    }
    reached(&cluster, &at("3.6", "3.6.0")).await;
    let table = cluster.etcdctl(0, &["endpoint", "status", "-w", "table"]).await.out;
    let json = cluster.etcdctl(0, &["endpoint", "status", "-w", "json"]).await.out;
    let json: Value = serde_json::from_str(&json).unwrap();
    let status = &json[0]["Status"];
    let shown = ["version", "storageVersion", "downgradeInfo"].map(|field| status[field].clone());

    let mut ask = async |cluster: &Cluster, arguments: &[&str]| {
        let answer = cluster.etcdctl(0, arguments).await;
        let error = answer.error();
        said.push(format!("{arguments:?}: {:?} {}{error}", answer.code, answer.out));
    };
    ask(&cluster, &["downgrade", "cancel"]).await;
    reached(&cluster, &at("3.7", "")).await;
    ask(&cluster, &["downgrade", "cancel"]).await;
    ask(&cluster, &["downgrade", "validate", "3.6"]).await;
    ask(&cluster, &["get", "during"]).await;
    said.push(format!("{:?} {shown:?}", columns(&table)));
    said
}

async fn compare(members: usize) {
    let judges = judge::find();
    let kvorum = server::kvorum();
    let (theirs, ours) = tokio::join!(steps(&judges.etcd, members), steps(&kvorum, members));
    assert_eq!(theirs, ours);
    assert!(ours.iter().any(|said| said.contains("cluster has a downgrade job in progress")));
    let status = ours.last().unwrap();
    assert!(status.contains(r#"("DOWNGRADE TARGET VERSION", "3.6.0")"#), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: just test-etcd"]
async fn one_member_is_downgraded_as_in_etcd() {
    compare(1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: just test-etcd"]
async fn three_members_are_downgraded_as_in_etcd() {
    compare(3).await;
}

/// A member of 3.7 would keep the cluster from getting to 3.6.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: just test-etcd"]
async fn nobody_joins_during_a_downgrade() {
    let judges = judge::find();
    for program in [&judges.etcd, &server::kvorum()] {
        let mut cluster = Cluster::of(program, &[]).await;
        reached(&cluster, &at("3.7", "")).await;
        let enabled = cluster.etcdctl(0, &["downgrade", "enable", "3.6"]).await;
        assert_eq!(enabled.code, Some(0), "{enabled:?}");
        reached(&cluster, &at("3.6", "3.6.0")).await;
        let joins = cluster.join("m4");
        let url = cluster[joins].peer_url();
        cluster.add(0, url, true).await;
        cluster.members[joins].spawn();
        assert!(!cluster.members[joins].ended().success());
        let log = cluster[joins].log();
        assert!(log.contains("incompatible with current running cluster"), "{log}");

        cluster.etcdctl_until(0, &["downgrade", "cancel"]).await;
        until("the end of the downgrade", || async {
            versions(&cluster[0]).await.filter(|versions| versions["downgrade"][0] == false)
        })
        .await;
        cluster.members[joins].serve();
    }
}

/// The peer port tells whether a downgrade is enabled.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: just test-etcd"]
async fn the_peer_port_answers_as_etcds() {
    let judges = judge::find();
    let mut answers = Vec::new();
    for program in [&judges.etcd, &server::kvorum()] {
        let mut cluster = Cluster::new(program, 1, &[], false);
        cluster.start_all().await;
        reached(&cluster, &at("3.7", "")).await;
        let mut of_program = Vec::new();
        let address = format!("127.0.0.1:{}", cluster[0].peer_port);
        let mut ask = |method| {
            let answer =
                test_support::http::request(&address, method, "/downgrade/enabled", &[], b"")
                    .unwrap();
            assert!(method != "GET" || !answer.header("x-etcd-cluster-id").is_empty());
            let kind = answer.header("content-type").to_owned();
            of_program.push((answer.status, kind, answer.text()));
        };
        ask("GET");
        cluster.etcdctl_until(0, &["downgrade", "enable", "3.6"]).await;
        ask("GET");
        ask("POST");
        answers.push(of_program);
    }
    assert_eq!(answers[0], answers[1]);
    assert_eq!(answers[1][1].2, "true");
}

/// Restores a snapshot file for one member and serves it.
fn restored(judges: &Judges, file: &Path) -> TestServer {
    TestServer::start_prepared(&judges.etcd, &[], |server| {
        let restored = Command::new(&judges.etcdutl)
            .args(["snapshot", "restore", file.to_str().unwrap(), "--name=default"])
            .arg(format!("--data-dir={}", server.data_dir().display()))
            .arg(format!("--initial-cluster=default={}", server.peer_url()))
            .arg(format!("--initial-advertise-peer-urls={}", server.peer_url()))
            .output();
        let restored = restored.unwrap();
        assert!(restored.status.success(), "{}", String::from_utf8_lossy(&restored.stderr));
    })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: just test-etcd"]
async fn the_data_moves_to_etcd_3_6_and_after_a_cancel_to_3_7() {
    let all = judge::find_minors(&["v3.6"]);
    let (newer, older) = (&all[0].1, &all[1].1);
    let cluster = Cluster::start(&[]).await;
    let directory = tempfile::tempdir().unwrap();
    let save = async |name: &str, version: &str| {
        let file = directory.path().join(name);
        let saved = cluster.etcdctl(0, &["snapshot", "save", file.to_str().unwrap()]).await;
        assert!(saved.out.ends_with(&format!("Server version {version}\n")), "{saved:?}");
        file
    };
    let (key, value) = ("key", "written by kvorum");
    cluster[1].put(key, value).await.unwrap();
    cluster.etcdctl_until(0, &["downgrade", "enable", "3.6"]).await;
    reached(&cluster, &at("3.6", "3.6.0")).await;
    let revision = cluster[1].put(key, value).await.unwrap();
    let etcd = restored(older, &save("3.6.db", "3.6.0").await);
    let found = etcd.read(key).await.unwrap().unwrap();
    assert_eq!((found.value.as_ref(), found.mod_revision), (value.as_bytes(), revision));
    until("the versions of etcd 3.6", || async {
        let (_, version) = etcd.get("/version").await?;
        version.contains(r#""etcdcluster":"3.6.0""#).then_some(())
    })
    .await;
    let status = etcd.status().await.unwrap();
    assert!(status.version.starts_with("3.6."), "{status:?}");
    assert!(!status.downgrade_info.unwrap().enabled, "the downgrade is over");
    assert_eq!(etcd.put(key, "written by etcd").await.unwrap(), revision + 1);

    cluster.etcdctl_until(0, &["downgrade", "cancel"]).await;
    reached(&cluster, &at("3.7", "")).await;
    let revision = cluster[2].put(key, value).await.unwrap();
    let etcd = restored(newer, &save("3.7.db", "3.7.0").await);
    let found = etcd.read(key).await.unwrap().unwrap();
    assert_eq!((found.value.as_ref(), found.mod_revision), (value.as_bytes(), revision));
    assert_eq!(etcd.put(key, "written by etcd").await.unwrap(), revision + 1);
}
