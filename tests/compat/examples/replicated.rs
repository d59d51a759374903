//! The service of docs/embedding.md: as a cluster of its own, and as a client.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;

use crate::common::judge;
use crate::common::ports::free_port;
use crate::common::process::Process;
use crate::common::server::kvorum;
use crate::common::wait::until_blocking;

/// `just build-third-party` builds it.
const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/debug/examples/replicated");
const NAMES: [&str; 3] = ["a", "b", "c"];
const ELECTED: &str = "elected with the token ";

fn numbers(log: &Path, prefix: &str) -> Vec<u64> {
    fs::read_to_string(log)
        .unwrap()
        .lines()
        .filter_map(|line| line.strip_prefix(prefix)?.parse().ok())
        .collect()
}

#[test]
#[ignore = "needs other languages and protoc: just test-services"]
fn the_replicated_service_grows_replaces_a_node_and_restores_its_backup() {
    let directory = tempfile::tempdir().unwrap();
    let urls = NAMES.map(|_| format!("http://127.0.0.1:{}", free_port()));
    let log = |index: usize| directory.path().join(NAMES[index]);
    let data = |index: usize| log(index).with_extension("data");
    let start = |index: usize, how: &[&str]| {
        let mut command = Command::new(PROGRAM);
        command.args([NAMES[index], &urls[index]]).args(how).current_dir(&directory);
        Process::of(command.stdout(File::create(log(index)).unwrap())).unwrap()
    };
    let join = |index| start(index, &["join", &urls.join(",")]);
    let counts = |index| numbers(&log(index), "count ");
    let counts_on = |index| {
        let before = counts(index).len();
        until_blocking(&format!("two counts of {}", NAMES[index]), || {
            counts(index).get(before + 1).copied()
        })
    };
    let interrupted = |index| {
        let process = join(index);
        until_blocking("a learner", || data(index).join("member").exists().then_some(()));
        process.freeze();
        process
    };

    let mut a = start(0, &[]);
    counts_on(0);
    let mut b = interrupted(1);
    counts_on(0);
    b.kill();
    // This removes the learner of b.
    let c = interrupted(2);
    counts_on(0);
    c.signal(Signal::CONT);
    b = join(1);
    counts_on(1);

    a.kill();
    fs::remove_dir_all(data(0)).unwrap();
    a = join(0);
    counts_on(0);
    b.freeze();
    counts_on(0);
    b.signal(Signal::CONT);
    let all = counts(2);
    assert!(all.len() > 1 && all.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{all:?}");

    for mut service in [a, b, c] {
        service.signal(Signal::INT);
        assert!(service.ended().success());
    }
    let token = (0..3).flat_map(|index| numbers(&log(index), ELECTED)).max().unwrap();
    fs::remove_dir_all(data(0)).unwrap();
    let _restored = start(0, &["restore", "backup.db"]);
    assert!(counts_on(0) > 10 && numbers(&log(0), ELECTED)[0] > token.max(1_000_000_000));
}

#[test]
#[ignore = "needs other languages and protoc: just test-services"]
fn the_replicated_service_survives_a_hanging_leader_of_etcd() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = Command::new(kvorum());
    command.args(["failover", "--faults=pause-m1", "--program"]).arg(judge::find().etcd);
    command.args(["--", "sh", "-c", r#"exec "$0" a connect "$ETCDCTL_ENDPOINTS""#, PROGRAM]);
    let output = command.current_dir(&directory).output().unwrap();
    assert!(output.status.success() && directory.path().join("backup.db").exists(), "{output:?}");
}
