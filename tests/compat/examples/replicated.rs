//! The service of docs/embedding.md: as a cluster of its own, and as a client.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;
use test_common::judge;
use test_support::ports::free_port;
use test_support::process::Process;
use test_support::server::kvorum;
use test_support::wait::until_blocking;

/// `just build-third-party` builds it.
const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/debug/examples/replicated");
const NAMES: [&str; 4] = ["a", "b", "c", "d"];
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
fn the_replicated_service_grows_replaces_a_node_shrinks_and_restores_its_backup() {
    let directory = tempfile::tempdir().unwrap();
    let members = NAMES.map(|name| format!("{name}=http://127.0.0.1:{}", free_port()));
    let log = |index: usize| directory.path().join(NAMES[index]);
    let data = |index: usize| log(index).with_extension("data");
    let start = |index: usize, count: usize, how: &[&str]| {
        let mut command = Command::new(PROGRAM);
        command.args([NAMES[index], &members[..count].join(",")]).args(how).current_dir(&directory);
        Process::of(command.stdout(File::create(log(index)).unwrap())).unwrap()
    };
    let counts = |index| numbers(&log(index), "count ");
    let counts_on = |index| {
        let before = counts(index).len();
        until_blocking(&format!("two counts of {}", NAMES[index]), || {
            counts(index).get(before + 1).copied()
        })
    };

    let [mut a, b, c] = [0, 1, 2].map(|index| start(index, 3, &[]));
    let before = counts_on(0);
    a.kill();
    fs::remove_dir_all(data(0)).unwrap();
    a = start(0, 3, &[]);
    assert!(counts_on(0) >= before, "the first node has created an empty cluster");
    b.freeze();
    counts_on(0);
    b.signal(Signal::CONT);

    let mut d = start(3, 4, &[]);
    until_blocking("a learner", || data(3).join("member").exists().then_some(()));
    d.freeze();
    counts_on(0);
    d.kill();
    d = start(3, 4, &[]);
    counts_on(3);
    d.signal(Signal::USR1);
    assert!(d.ended().success());
    // With four members, the other two would have no quorum.
    b.freeze();
    counts_on(0);
    b.signal(Signal::CONT);
    until_blocking("a second backup", || counts(0).last().filter(|count| **count > 11).copied());
    let all = counts(2);
    assert!(all.len() > 1 && all.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{all:?}");

    for (mut service, signal) in [(a, Signal::INT), (b, Signal::TERM), (c, Signal::TERM)] {
        service.signal(signal);
        assert!(service.ended().success());
    }
    let tokens = || (0..3).flat_map(|index| numbers(&log(index), ELECTED)).max().unwrap();
    let token = tokens();
    // The service goes on to write backups.
    fs::rename(directory.path().join("backup.db"), directory.path().join("kept.db")).unwrap();
    (0..3).for_each(|index| fs::remove_dir_all(data(index)).unwrap());
    let _restored = [0, 1, 2].map(|index| start(index, 3, &["restore", "kept.db"]));
    assert!(counts_on(0) > 10 && tokens() > token.max(1_000_000_000));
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
