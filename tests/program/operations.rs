//! Plants the fault of each section of docs/operations.md, and repairs it with the commands of that section.

use rustix::process::Signal;
use serde_json::{Value, json};
use test_common::cluster::{Cluster, STEADY};
use test_common::judge;
use test_common::scrape::Scrape;
use test_support::member::TestServer;
use test_support::server::kvorum;
use test_support::wait::until_blocking;

use crate::shell::Shell;

/// The scripts of a section. A test names all of them, so none is left out.
fn scripts<const N: usize>(title: &str) -> [&'static str; N] {
    scripts_of(include_str!("../../docs/operations.md"), title)
}

fn scripts_of<const N: usize>(page: &'static str, title: &str) -> [&'static str; N] {
    let mut sections = page.split("\n## ");
    let section = sections.find(|section| section.starts_with(title)).unwrap();
    let scripts = section.split("```sh\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    scripts.collect::<Vec<_>>().try_into().unwrap()
}

fn single(flags: &[&str]) -> (TestServer, Shell) {
    let server = TestServer::start(&kvorum(), flags);
    let mut shell = Shell::new(&server.client_url());
    shell.set("DATA_DIR", server.data_dir().display());
    (server, shell)
}

async fn three(flags: &[&str]) -> (Cluster, Shell) {
    let cluster = Cluster::start(flags).await;
    let urls: Vec<String> = cluster.members.iter().map(TestServer::client_url).collect();
    (cluster, Shell::new(&urls.join(",")))
}

fn top(shell: &Shell, flags: &str) -> Value {
    serde_json::from_str(&shell.ok(&format!("kvorum top -w json {flags}"))).unwrap()
}

fn row<'a>(top: &'a Value, table: &str, column: &str, name: &str) -> &'a Value {
    top[table].as_array().unwrap().iter().find(|row| row[column] == name).unwrap_or(&Value::Null)
}

#[test]
fn a_used_up_quota_is_explained_and_freed() {
    let [find, delete, free] = scripts("The quota is used up");
    let (_server, mut shell) = single(&["--quota-backend-bytes=1000000"]);
    let fill = "etcdctl put /app/config v; for n in $(seq 20); do head -c 100000 /dev/zero | etcdctl put /dumps/$n; done";
    shell.expect(fill, 1, "database space exceeded");
    until_blocking("the alarm", || {
        shell.ok("etcdctl alarm list").contains("NOSPACE").then_some(())
    });
    let found = shell.expect(find, 0, "NOSPACE");
    assert!(
        found.lines().any(|line| line.starts_with("/dumps/ ") && line.contains("900 kB")),
        "{found}"
    );
    shell.set("PREFIX", "/dumps/").ok(delete);
    shell.expect(free, 0, "is healthy");
    shell.ok("etcdctl put /app/config w");
    assert_eq!(
        row(&top(&shell, "--interval=100ms"), "prefixes", "prefix", "/dumps/"),
        &Value::Null
    );
}

#[test]
fn a_growing_disk_is_explained_and_freed() {
    let [find, free] = scripts("The disk fills");
    let (server, shell) = single(&[]);
    shell.ok("for n in $(seq 8); do head -c 1000000 /dev/urandom | etcdctl put /job/state; done; etcdctl put k v");
    let found = shell.ok(find);
    assert!(
        found.lines().any(|line| line.starts_with("/job/state ") && line.contains("8.0 MB")),
        "{found}"
    );
    // `du` fails if the server removes a file meanwhile.
    let du = |path: &str| {
        let (_, bytes) = shell.run(&format!("du -csB1 $DATA_DIR/{path} | tail -1 | cut -f1"));
        bytes.trim().parse::<f64>().ok()
    };
    until_blocking("the values in the checkpoint", || (du("member/ckpt-*")? > 8e6).then_some(()));
    until_blocking("the size in the metric", || {
        let bytes = Scrape::of(&server.client_address()).sum("kvorum_disk_used_bytes");
        ((bytes / du("")? - 1.0).abs() < 0.01).then_some(())
    });
    shell.ok(free);
    until_blocking("a smaller checkpoint", || (du("member/ckpt-*")? < 3e6).then_some(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_member_is_named() {
    let [find, move_leader] = scripts("A member is slow");
    let (mut cluster, mut shell) = three(&[STEADY]).await;
    let leader = cluster.leader().await;
    let [slow, other] = [1, 2].map(|step| &cluster.members[(leader + step) % 3]);
    let before = top(&shell, "--interval=100ms");
    let id = |member: &TestServer| {
        row(&before, "members", "name", &member.name)["id"].as_str().unwrap().to_owned()
    };
    slow.freeze();
    shell.ok("etcdctl put k v");
    let leader = &cluster.members[leader];
    leader.wait_for_log("a follower is behind the leader");
    shell.set("LOG", format!("{}.log", leader.data_dir().display()));
    let found = shell.expect(find, 0, &format!(r#""remote-peer-id":"{}""#, id(slow)));
    assert!(
        found.lines().any(|line| line.starts_with(&slow.name) && line.contains("does not answer")),
        "{found}"
    );
    let lag = format!("kvorum_follower_lag_seconds{{To=\"{}\"}}", id(slow));
    assert!(Scrape::of(&leader.client_address()).value(&lag) >= 0.5);
    // Only the leader knows the lag, and `top` gives other members than its endpoint little time to answer.
    let after = top(&shell, &format!("--interval=100ms --endpoints={}", leader.client_url()));
    assert!(row(&after, "members", "name", &slow.name)["lag_ms"].as_u64() >= Some(500), "{after}");
    shell.set("MEMBER_ID", id(other)).expect(move_leader, 0, "Leadership transferred");
    slow.signal(Signal::CONT);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_member_continues_after_the_quorum_is_lost() {
    let [save, check] = scripts("The quorum is lost");
    let (mut cluster, mut shell) = three(&["--bcrypt-cost=4"]).await;
    shell.ok("etcdctl put k v; etcdctl user add root:secret; etcdctl user add bob:other; etcdctl auth enable");
    shell.set("SURVIVOR", cluster.members[0].client_url()).set("ETCDCTL_USER", "root:secret");
    shell.ok("etcdctl --endpoints=$SURVIVOR get k");
    cluster.members[1..].iter_mut().for_each(|member| member.kill());
    let survivor = &mut cluster.members[0];
    let has_leader =
        || Scrape::of(&survivor.client_address()).value("etcd_server_has_leader") == 1.0;
    until_blocking("the loss of the leader", || (!has_leader()).then_some(()));
    for (user, error) in
        [("root:wrong", "authentication failed"), ("bob:other", "permission denied")]
    {
        shell.expect(
            &format!("etcdctl --endpoints=$SURVIVOR --user={user} snapshot save stolen.db"),
            5,
            error,
        );
    }
    shell.expect(
        "etcdctl --endpoints=$SURVIVOR --command-timeout=5s endpoint status",
        2,
        "needs a leader",
    );
    shell.expect(save, 0, "Snapshot saved");
    survivor.kill();
    // The second start has the flag because it was left in a template.
    let revisions = [(); 2].map(|()| {
        survivor.spawn_with(&["--force-new-cluster"]);
        survivor.wait_until_healthy();
        let read = shell.ok("etcdctl --endpoints=$SURVIVOR get k -w json");
        survivor.kill();
        serde_json::from_str::<serde_json::Value>(&read).unwrap()["header"]["revision"]
            .as_i64()
            .unwrap()
    });
    assert!(revisions[0] > 1_000_000_000_000 && revisions[1] == revisions[0], "{revisions:?}");
    survivor.serve();
    assert_eq!(shell.expect(check, 0, "is healthy").matches("started").count(), 1);
    assert_eq!(shell.ok("etcdctl get k"), "k\nv\n");
}

/// Destroys the first record of the raft log.
const DAMAGE: &str = "dd if=/dev/urandom of=$(ls $DATA_DIR/member/wal/*.segment | head -1) bs=8 seek=8 count=8 conv=notrunc";

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_member_is_replaced() {
    let [replace] = scripts("A member is damaged");
    let (mut cluster, mut shell) = three(&[]).await;
    let at = cluster.follower().await;
    let member = &mut cluster.members[at];
    let id = row(&top(&shell, "--interval=100ms"), "members", "name", &member.name)["id"].clone();
    shell.set("MEMBER_ID", id.as_str().unwrap()).set("DATA_DIR", member.data_dir().display());
    shell.set("NAME", &member.name).set("PEER_URL", member.peer_url()).ok("etcdctl put k v");
    member.terminate();
    shell.ok(DAMAGE);
    member.spawn();
    assert!(!member.ended().success());
    for command in replace.lines() {
        until_blocking(command, || {
            let (code, said) = shell.run(command);
            assert!(code == Some(0) || said.contains("unhealthy cluster"), "{command}: {said}");
            (code == Some(0)).then_some(())
        });
    }
    member.spawn_with(&["--initial-cluster-state=existing"]);
    member.wait_until_healthy();
    assert_eq!(shell.ok(&format!("etcdctl --endpoints={} get k", member.client_url())), "k\nv\n");
}

#[test]
fn a_damaged_single_member_is_rescued() {
    let [rescue, restore] =
        scripts_of(include_str!("../../docs/backup.md"), "Rescue a data directory");
    let (mut server, mut shell) = single(&[]);
    shell.ok("etcdctl put k v; etcdctl defrag");
    server.terminate();
    shell.ok(DAMAGE);
    server.spawn();
    assert!(!server.ended().success());
    shell.ok(rescue);
    shell.set("NAME", &server.name).set("PEER_URL", server.peer_url()).ok(restore);
    server.serve();
    assert_eq!(shell.ok("etcdctl get k"), "k\nv\n");
}

/// A server, which is etcd if there are judges, and its shell.
fn either(judges: Option<judge::Judges>) -> (TestServer, Shell) {
    let flags = ["--heartbeat-interval=10", "--election-timeout=100"];
    let server = TestServer::start(&judge::etcd_or_kvorum(judges), &flags);
    let shell = Shell::new(&server.client_url());
    (server, shell)
}

judge::also_with_etcd!(an_earlier_value_is_found_and_written_again);
fn an_earlier_value_is_found_and_written_again(judges: Option<judge::Judges>) {
    let [find, put_back] = scripts("An earlier value of a key");
    let page = include_str!("../../docs/operations.md");
    let example = page.split_once("```text\n").unwrap().1.split_once("```").unwrap().0;
    let (_server, mut shell) = either(judges);
    shell.set("KEY", "/app/config").set("REVISION", 2).ok(
        r#"etcdctl put $KEY '{"replicas":1}'; etcdctl put $KEY '{"replicas":0}'; etcdctl put /app/password hunter2
           etcdctl put /app/$'\e' $'\e\n'; etcdctl put other v; etcdctl del $KEY; etcdctl put other w"#,
    );
    assert_eq!(shell.ok(find), example);
    let all = shell.ok("kvorum history --prefix /app/");
    assert!(all.contains("(hidden)") && !all.contains("hunter2") && !all.contains('\x1b'), "{all}");
    assert!(shell.ok("kvorum history --show-secrets /app/password").contains("hunter2"));
    shell.ok(put_back);
    assert_eq!(shell.ok("etcdctl get --print-value-only $KEY"), "{\"replicas\":1}\n");
    let lines =
        shell.ok("etcdctl compaction 5 >/dev/null; kvorum history $KEY -w json 2>/dev/null");
    let changes = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let changes: Value = changes.map(|line| json!([line["revision"], line["change"]])).collect();
    assert_eq!(changes, json!([[3, "added"], [7, "deleted"], [9, "added"]]));
    assert_eq!(shell.ok("kvorum history $KEY --rev=7").matches("revision").count(), 2);
    shell.expect("kvorum history /app/", 0, "No revisions found");
}

judge::also_with_etcd!(top_finds_the_same_keys_and_writes_on_kvorum_and_etcd);
fn top_finds_the_same_keys_and_writes_on_kvorum_and_etcd(judges: Option<judge::Judges>) {
    let (_server, shell) = either(judges);
    shell.ok(r"(echo; seq -f 'put /registry/pods/%g v' 100; echo) | etcdctl txn
               head -c 90000 /dev/zero | etcdctl put /dumps/$'\e[2J'");
    let _writer = shell.start("while etcdctl put /leases/a v; do :; done");
    let found = until_blocking("a write in the interval", || {
        Some(top(&shell, ""))
            .filter(|top| top["prefixes"][0]["writes_per_second"].as_f64() > Some(0.0))
    });
    assert_eq!(found["members"][0]["role"], "leader");
    assert_eq!(row(&found, "prefixes", "prefix", "/registry/pods/")["keys"], 100);
    assert_eq!(found["largest_keys"][0]["key"], r"/dumps/\u{1b}[2J");
    assert_eq!(found["most_written_keys"][0]["key"], "/leases/a");
    assert_eq!(top(&shell, "--prefix=/reg --interval=100ms")["prefixes"][0]["keys"], 100);
}

#[test]
fn root_sees_the_clients_and_the_log_names_their_requests() {
    let (server, mut shell) = single(&["--bcrypt-cost=4", "--log-level=debug"]);
    shell.ok("etcdctl user add root:secret; etcdctl user add bob:other; etcdctl role add app; etcdctl user grant-role bob app
              etcdctl role grant-permission --prefix app readwrite /app/; etcdctl put /private/k v; etcdctl auth enable");
    let _writer = shell
        .start(r"while etcdctl --user=bob:other put /app/$'\n\xc2\x9b' classified; do :; done");
    shell.set("ETCDCTL_USER", "root:secret");
    until_blocking("bob among the clients", || {
        (row(&top(&shell, ""), "clients", "user", "bob")["prefix"] == "/app/").then_some(())
    });
    shell.set("ETCDCTL_USER", "bob:other").expect("kvorum top", 1, "permission denied");
    let own = top(&shell, "--prefix=/app/");
    assert_eq!((&own["clients"], &own["prefixes"][0]["keys"]), (&json!([]), &json!(1)));

    let line: Value = until_blocking("the put in the log", || {
        let log = server.log();
        let line = log.lines().find(|line| line.contains("KV/Put") && line.contains("/app/"))?;
        serde_json::from_str(line).ok()
    });
    assert_eq!(
        [&line["user"], &line["key"], &line["request_size_bytes"]],
        [&json!("bob"), &json!(r"/app/\n\xc2\x9b"), &json!(22)]
    );
    assert!(line["remote"].as_str().unwrap().starts_with("127.0.0.1:"));
    let log = server.log();
    assert!(!log.contains("classified") && !log.contains("secret"));
}
