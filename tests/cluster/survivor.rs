//! `kvorum snapshot save` at a member that has no quorum.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use test_common::cluster::{Ask as _, Cluster};
use test_support::member::TestServer;
use test_support::server::kvorum;
use test_support::wait::{WAIT_TIMEOUT, until_blocking};

const OFFERED: &str = "`kvorum snapshot save` works while other clients wait";

/// Runs the program's own etcdctl, and gives it time for an election.
fn etcdctl(member: &TestServer, line: &str) {
    until_blocking(line, || {
        let mut command = Command::new(kvorum());
        command.args(["etcdctl", "--command-timeout=30s", "--endpoints", &member.client_url()]);
        command.args(line.split(' ')).output().unwrap().status.success().then_some(())
    });
}

fn save(member: &TestServer, file: &Path, flags: &[&str]) -> Output {
    let mut save = Command::new(kvorum());
    save.args(["snapshot", "save", "--command-timeout=1s", "--endpoints", &member.client_url()]);
    save.args(flags).arg(file).output().unwrap()
}

/// Repeats the command until it prints these words, because its timeout is short.
fn save_until(member: &TestServer, file: &Path, flags: &[&str], words: &str) -> String {
    until_blocking(words, || {
        let Output { stdout, stderr, .. } = save(member, file, flags);
        let said = String::from_utf8([stdout, stderr].concat()).unwrap();
        said.contains(words).then_some(said)
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_root_saves_a_snapshot_and_other_clients_wait_for_the_quorum() {
    let mut cluster = Cluster::start(&["--bcrypt-cost=4"]).await;
    cluster[0].put("order", "paid").await.unwrap();
    for line in ["user add root:secret", "user add app:secret", "auth enable"] {
        etcdctl(&cluster[0], line);
    }
    cluster[0].terminate();
    (1..3).for_each(|at| cluster[at].kill());
    cluster[0].spawn();
    cluster[0].wait_for_log(OFFERED);

    // The first request is the preface of HTTP/2 with empty settings. The last one could come from a web page.
    let requests: [&[u8]; 4] = [
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0",
        b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n",
        b"POST /etcdserverpb.KV/Range HTTP/1.1\r\nhost: a\r\nte: trailers\r\n\r\n",
        b"POST /etcdserverpb.Maintenance/Snapshot HTTP/1.1\r\nhost: a\r\n\r\n",
    ];
    let waiting = requests.map(|request| {
        let mut stream = TcpStream::connect(cluster[0].client_address()).unwrap();
        stream.write_all(request).unwrap();
        stream
    });
    let file = cluster.directory.path().join("last.db");
    for (flags, refusal) in [
        (&[][..], "user name is empty"),
        (&["--user=root:wrong"], "authentication failed"),
        (&["--user=app:secret"], "permission denied"),
        (&["--auth-jwt-token=forged"], "invalid auth token"),
    ] {
        save_until(&cluster[0], &file, flags, refusal);
        assert!(!file.exists(), "{flags:?}");
    }
    let said = save_until(&cluster[0], &file, &["--user=root:secret"], "Snapshot saved");
    assert!(said.contains("can lack the last writes"), "{said}");
    let status = Command::new(kvorum()).args(["snapshot", "status"]).arg(&file).output().unwrap();
    let status = String::from_utf8(status.stdout).unwrap();
    assert_eq!(status.split(", ").nth(1), Some("2"), "{status}");

    for mut stream in &waiting {
        stream.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
        assert_eq!(stream.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    }
    cluster[1].spawn();
    for mut stream in &waiting {
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        stream.read_exact(&mut [0]).unwrap();
    }
    until_blocking("a save with a leader", || {
        save(&cluster[0], &file, &["--user=root:secret"]).status.success().then_some(())
    });
    assert!(cluster[0].terminate().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_save_without_a_leader_writes_its_file_and_has_an_exit_code_of_its_own() {
    let mut cluster = Cluster::start(&[]).await;
    (1..3).for_each(|at| cluster[at].kill());
    let file = cluster.directory.path().join("backup.db");
    for is_restarted in [false, true] {
        if is_restarted {
            cluster[0].terminate();
            cluster[0].spawn();
        }
        let output = until_blocking("the exit code 3", || {
            let _ = std::fs::remove_file(&file);
            Some(save(&cluster[0], &file, &[])).filter(|output| output.status.code() == Some(3))
        });
        assert!(String::from_utf8(output.stderr).unwrap().contains("has no leader"));
        assert!(file.exists());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_has_never_served_gives_no_snapshot() {
    let flags = ["--heartbeat-interval=10", "--election-timeout=100"];
    let mut cluster = Cluster::new(&kvorum(), 3, &flags, false);
    cluster[0].spawn();
    cluster[0].wait_for_log("starting a member");
    let file = cluster.directory.path().join("backup.db");
    assert!(!save(&cluster[0], &file, &[]).status.success());
    assert!(!file.exists() && !cluster[0].log().contains(OFFERED));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_has_crashed_just_after_auth_enable_gives_no_snapshot_without_a_login() {
    let mut cluster = Cluster::start(&["--bcrypt-cost=4"]).await;
    // Two members are a quorum only together, so both logs have each acknowledged entry.
    cluster[2].kill();
    for line in ["user add root:secret", "auth enable"] {
        etcdctl(&cluster[0], line);
    }
    (0..2).for_each(|at| cluster[at].kill());
    cluster[0].spawn();
    cluster[0].wait_for_log("no leader");
    let file = cluster.directory.path().join("last.db");
    assert!(!save(&cluster[0], &file, &[]).status.success());
    assert!(!file.exists());
}
