//! Users, roles and the enabled state move with the data: with snapshots from etcd to kvorum and back,
//! and with the data directory of an etcd that was stopped or killed.

use std::fs;
use std::path::Path;
use std::process::Command;

use test_common::judge;
use test_support::member::TestServer;
use test_support::server;
use test_support::wait::until_blocking;

use crate::auth::users::{CHEAP, etcdctl, set_up};

/// What shows users and roles, and what they may do.
const SHOWN: &[&str] = &[
    // As many as [`ROOTS`].
    "--user=root:secret auth status",
    "--user=root:secret user list",
    "--user=root:secret role list",
    "--user=root:secret user get app --detail",
    "--user=root:secret get  --prefix",
    "--user=root:secret get other --rev=2",
    "--user=app:secret get app/k",
    "--user=app:secret get other",
    "--user=app:secret user get app",
    "--user=app:wrong get app/k",
    "--user=later:secret get app/k",
    "get app/k",
];

/// The first of [`SHOWN`], which succeed.
const ROOTS: usize = 5;

fn shown(program: &Path, server: &TestServer) -> Vec<Result<String, String>> {
    SHOWN.iter().map(|line| etcdctl(program, server, line)).collect()
}

fn run(program: &Path, directory: &Path, line: &str) {
    let output = Command::new(program).args(line.split(' ')).current_dir(directory).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "needs etcd: just test-etcd"]
fn users_move_with_snapshots_in_both_directions() {
    let judges = judge::find_minors(&["v3.6", "v3.5"]);
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let client = &judges[0].1.etcdctl;
    let serve = |program: &Path, data: &str| {
        let mut server = TestServer::new(program, directory, data, &[CHEAP]);
        server.serve();
        server
    };
    let etcd = serve(&judges[0].1.etcd, "etcd");
    set_up(client, &etcd);
    let before = shown(client, &etcd);
    etcdctl(client, &etcd, "--user=root:secret snapshot save etcds").unwrap();
    for user in ["", "--user=app:secret "] {
        let refused = etcdctl(client, &etcd, &format!("{user}snapshot save refused"));
        assert!(refused.is_err(), "{user}");
    }

    run(&server::kvorum(), directory, "snapshot restore etcds --data-dir kvorum --bump-revision=0");
    let mut kvorum = serve(&server::kvorum(), "kvorum");
    assert_eq!(shown(client, &kvorum), before);
    for line in ["user add later:secret", "user grant-role later app", "put app/k 2"] {
        etcdctl(client, &kvorum, &format!("--user=root:secret {line}")).unwrap();
    }
    let after = shown(client, &kvorum);
    assert_ne!(after, before);
    for user in ["", "--user=app:secret "] {
        let refused = etcdctl(client, &kvorum, &format!("{user}snapshot save refused"));
        assert!(refused.is_err(), "{user}");
    }
    etcdctl(client, &kvorum, "--user=root:secret snapshot save first").unwrap();
    let save =
        format!("snapshot save second --user=root:secret --endpoints={}", kvorum.client_url());
    run(&server::kvorum(), directory, &save);
    kvorum.restart();
    assert_eq!(shown(client, &kvorum), after);

    for (minor, judges) in &judges {
        for file in ["first", "second"] {
            let data = format!("{minor}-{file}");
            run(&judges.etcdutl, directory, &format!("snapshot restore {file} --data-dir {data}"));
            assert_eq!(shown(client, &serve(&judges.etcd, &data)), after, "{data}");
        }
    }

    // For those who have lost root's password.
    let open = "snapshot restore first --data-dir open --disable-auth";
    run(&server::kvorum(), directory, open);
    let kvorum = serve(&server::kvorum(), "open");
    assert_eq!(etcdctl(client, &kvorum, "get app/k").unwrap(), "app/k\n2\n");
    assert_eq!(etcdctl(client, &kvorum, "user list").unwrap(), "app\nlater\nroot\n");
    etcdctl(client, &kvorum, "auth enable").unwrap();
    assert_eq!(shown(client, &kvorum), after);
}

/// How an etcd ends.
#[derive(Debug, Clone, Copy, PartialEq)]
enum End {
    Stopped,
    Killed,
    /// With a database from before the users were added.
    PowerCut,
}

#[test]
#[ignore = "needs etcd: just test-etcd"]
fn the_users_of_an_etcd_are_served_from_its_directory() {
    let judges = judge::find_minors(&["v3.6", "v3.5"]);
    let client = &judges[0].1.etcdctl;
    for (minor, judges) in &judges {
        for end in [End::Stopped, End::Killed, End::PowerCut] {
            let what = format!("{minor}, {end:?}");
            let directory = tempfile::tempdir().unwrap();
            let data = directory.path().join("data");
            let mut etcd = TestServer::new(&judges.etcd, directory.path(), "data", &[CHEAP]);
            etcd.serve();
            let [database, earlier] =
                [data.join("member/snap/db"), directory.path().join("earlier")];
            fs::copy(&database, &earlier).unwrap();
            set_up(client, &etcd);
            for line in [
                "--user=root:secret user add later:secret",
                "--user=root:secret role add gone",
                "--user=root:secret role delete gone",
                "--user=app:secret put app/k 2",
                "--user=app:secret put app/k 3",
                "--user=root:secret compaction 3",
            ] {
                // etcd 3.5 sometimes denies root's requests for a while after users were changed.
                until_blocking(line, || etcdctl(client, &etcd, line).ok());
            }
            etcdctl(client, &etcd, "--user=app:secret put other 2").unwrap_err();
            let before = until_blocking("what root may see", || {
                let shown = shown(client, &etcd);
                shown[..ROOTS].iter().all(Result::is_ok).then_some(shown)
            });
            if end == End::Stopped {
                etcd.terminate();
            } else {
                etcd.kill();
            }
            if end == End::PowerCut {
                fs::rename(&earlier, &database).unwrap();
            }
            let mut kvorum = TestServer::new(&server::kvorum(), directory.path(), "data", &[CHEAP]);
            kvorum.serve();
            assert_eq!(shown(client, &kvorum), before, "{what}");
            kvorum.restart();
            assert_eq!(shown(client, &kvorum), before, "{what}");
        }
    }
}
