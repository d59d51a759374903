//! `--memory-mlock` on a process that may lock its memory, and on one that may not.

#![cfg(target_os = "linux")]

use std::fs;
use std::process::Command;

use rustix::process::geteuid;
use test_support::member::TestServer;
use test_support::server::kvorum;

/// What a line of `/proc/PID/status` says, in KiB.
fn status_kib(pid: u32, name: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let value = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    value.trim_start_matches(':').trim().trim_end_matches(" kB").parse().unwrap()
}

#[test]
#[ignore = "needs root: just test-root"]
fn all_memory_is_locked() {
    let server = TestServer::start(&kvorum(), &["--memory-mlock"]);
    let (locked, used) = (status_kib(server.pid(), "VmLck"), status_kib(server.pid(), "VmRSS"));
    assert!(locked >= used && used > 0, "{locked} of {used} KiB");
    let server = TestServer::start(&kvorum(), &[]);
    assert_eq!(status_kib(server.pid(), "VmLck"), 0);
}

#[test]
fn a_server_that_could_run_out_of_locked_memory_does_not_start() {
    let directory = tempfile::tempdir().unwrap();
    let unprivileged = if geteuid().is_root() {
        "setpriv --bounding-set=-ipc_lock --inh-caps=-ipc_lock"
    } else {
        "env"
    };
    let output = Command::new("sh")
        .args(["-c", &format!("ulimit -l 64 && exec {unprivileged} \"$@\""), "sh"])
        .arg(kvorum())
        .args(["--memory-mlock", "--listen-client-urls=http://127.0.0.1:0"])
        .args([
            "--advertise-client-urls=http://127.0.0.1:0",
            "--listen-peer-urls=http://127.0.0.1:0",
        ])
        .arg("--data-dir")
        .arg(directory.path().join("data"))
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("LimitMEMLOCK=infinity"), "{said}");
}
