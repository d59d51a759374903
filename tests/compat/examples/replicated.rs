//! The service of docs/embedding.md, as three processes.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;

use crate::common::ports::free_port;
use crate::common::process::Process;
use crate::common::wait::until_blocking;

const NAMES: [&str; 3] = ["a", "b", "c"];

#[test]
#[ignore = "needs other languages and protoc: just test-examples"]
fn the_replicated_service_counts_on_after_its_elected_process_is_killed() {
    // `just build-third-party` builds it.
    let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("target/debug/examples/replicated");
    let directory = tempfile::tempdir().unwrap();
    let members = NAMES.map(|name| format!("{name}=http://127.0.0.1:{}", free_port())).join(",");
    let log = |index: usize| directory.path().join(NAMES[index]);
    let start = |index: usize| {
        let mut command = Command::new(&program);
        command.args([NAMES[index], &members]).current_dir(&directory);
        Process::of(command.stdout(File::create(log(index)).unwrap())).unwrap()
    };
    let printed = |index: usize| fs::read_to_string(log(index)).unwrap();
    let counts = |index: usize| -> Vec<u32> {
        printed(index)
            .lines()
            .filter_map(|line| line.strip_prefix("count ")?.parse().ok())
            .collect()
    };

    let mut services = [0, 1, 2].map(start);
    let is_elected = |index: &usize| printed(*index).lines().any(|line| line == "elected");
    let elected = until_blocking("an election", || (0..3).find(is_elected));
    let other = (elected + 1) % 3;
    until_blocking("a count", || counts(other).pop());
    services[elected].kill();
    until_blocking("the next election", || (0..3).filter(|one| *one != elected).find(is_elected));
    services[elected] = start(elected);
    let resumed = until_blocking("a count after the restart", || counts(elected).pop());
    until_blocking("the same count", || counts(other).contains(&resumed).then_some(()));
    let all = counts(other);
    assert!(all.len() > 1 && all.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{all:?}");

    for service in &mut services {
        service.signal(Signal::INT);
        assert!(service.ended().success());
    }
}
