//! Log files that are rotated: by the server itself, as by etcd, and by another program.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use test_common::judge;
use test_support::http;
use test_support::member::TestServer;
use test_support::server::kvorum;
use test_support::wait::until_blocking;

/// Each of these makes the server log a line.
fn cause_a_line(server: &TestServer) {
    let address = server.client_address();
    let alarm = br#"{"action":"ACTIVATE","alarm":"NOSPACE"}"#;
    let raised = http::request(&address, "POST", "/v3/maintenance/alarm", &[], alarm).unwrap();
    assert_eq!(raised.status, 200, "{}", raised.text());
    assert_eq!(http::get(&address, "/health").unwrap().status, 503);
}

/// Counts the lines of [`cause_a_line`]. A health check can also fail because the server is still starting.
fn lines(path: &Path) -> usize {
    let log = fs::read_to_string(path).unwrap_or_default();
    log.lines().filter(|line| line.contains("/health is false") && line.contains("NOSPACE")).count()
}

fn server_with_log(path: &Path) -> TestServer {
    let server = TestServer::start(&kvorum(), &[&format!("--log-outputs={}", path.display())]);
    cause_a_line(&server);
    until_blocking("the first line", || (lines(path) == 1).then_some(()));
    server
}

#[test]
fn a_log_file_that_was_moved_or_removed_is_begun_again() {
    let directory = tempfile::tempdir().unwrap();
    let (log, moved) = (directory.path().join("log"), directory.path().join("log.1"));
    let server = server_with_log(&log);
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    fs::set_permissions(&log, fs::Permissions::from_mode(0o640)).unwrap();

    fs::rename(&log, &moved).unwrap();
    cause_a_line(&server);
    until_blocking("a line in a new file", || (lines(&log) == 1).then_some(()));
    assert_eq!((lines(&moved), mode(&log)), (1, 0o640), "nothing more went to the old file");

    fs::remove_file(&log).unwrap();
    fs::write(&log, "made by another program\n").unwrap();
    cause_a_line(&server);
    until_blocking("a line in a file that was there", || (lines(&log) == 1).then_some(()));
    assert!(fs::read_to_string(&log).unwrap().starts_with("made by another program\n"));
}

#[test]
fn a_log_whose_directory_is_gone_costs_nothing_but_the_log() {
    let directory = tempfile::tempdir().unwrap();
    let logs = directory.path().join("logs");
    fs::create_dir(&logs).unwrap();
    let server = server_with_log(&logs.join("log"));
    let moved = directory.path().join("moved");
    fs::rename(&logs, &moved).unwrap();
    cause_a_line(&server);
    let log = moved.join("log");
    until_blocking("the line in the old file", || (lines(&log) == 2).then_some(()));
    // The warning follows the line that has caused it.
    let warnings = |path: &Path| fs::read_to_string(path).unwrap().matches("cannot begin").count();
    until_blocking("the warning", || (warnings(&log) > 0).then_some(()));
    fs::rename(&moved, &logs).unwrap();
    cause_a_line(&server);
    until_blocking("one more line", || (lines(&logs.join("log")) == 3).then_some(()));
    assert_eq!(warnings(&logs.join("log")), 1);
}

#[test]
#[ignore = "needs other programs: just test-tools"]
fn logrotate_needs_no_help() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let server = server_with_log(&log);
    let settings = directory.path().join("settings");
    let text = format!("{} {{\n rotate 3\n create\n compress\n delaycompress\n}}\n", log.display());
    fs::write(&settings, text).unwrap();
    fs::set_permissions(&settings, fs::Permissions::from_mode(0o644)).unwrap();
    for expected in 1..=2 {
        let rotated = Command::new("logrotate")
            .arg("--force")
            .arg("--state")
            .arg(directory.path().join("state"))
            .arg(&settings)
            .output()
            .unwrap();
        assert!(rotated.status.success(), "{}", String::from_utf8_lossy(&rotated.stderr));
        cause_a_line(&server);
        until_blocking("a line in a new file", || (lines(&log) == 1).then_some(()));
        assert_eq!(lines(&directory.path().join("log.1")), 1, "after rotation {expected}");
    }
    assert!(directory.path().join("log.2.gz").exists());
}

/// Starts a server whose log is full and has old files, and waits until there are only the expected
/// files, and those that are none of its business. The time in the name of the newest one is `NOW`.
fn rotated_by(program: &Path, settings: &str, expected: &[&str]) {
    let directory = tempfile::tempdir().unwrap();
    let full = "an old line\n".repeat((1 << 20) / 12 + 1);
    fs::write(directory.path().join("a.log"), &full).unwrap();
    for name in [
        "a-2001-01-01T00-00-00.000.log",
        "a-2002-01-01T00-00-00.000.log.gz",
        "a-2003-01-01T00-00-00.000.log",
        "a-before.log",
        "a-2001-01-01T00-00-00.log",
        "b-2001-01-01T00-00-00.000.log",
    ] {
        fs::write(directory.path().join(name), "old").unwrap();
    }
    let output = format!("--log-outputs={}/a.log", directory.path().display());
    let settings = format!("--log-rotation-config-json={settings}");
    let _server = TestServer::start(program, &[&output, "--enable-log-rotation", &settings]);
    let expected: BTreeSet<String> = expected.iter().map(|name| (*name).to_owned()).collect();
    let mut found = BTreeSet::new();
    let mut fresh = None;
    until_blocking(&format!("{expected:?} of {}", program.display()), || {
        found.clear();
        let mut others = 0;
        for entry in fs::read_dir(directory.path()).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            if ["a-before.log", "a-2001-01-01T00-00-00.log", "b-2001-01-01T00-00-00.000.log"]
                .contains(&name.as_str())
            {
                others += 1;
            } else if name.starts_with("a-2") && !name.starts_with("a-200") {
                let rest = name.get("a-2026-01-02T15-04-05.123".len()..).unwrap_or_default();
                found.insert(format!("a-NOW{rest}"));
                fresh = Some(directory.path().join(name));
            } else {
                found.insert(name);
            }
        }
        assert_eq!(others, 3, "{} removed files of others", program.display());
        (found == expected).then_some(())
    });
    let fresh = fresh.expect("a file with the present time");
    let content = match fresh.extension().unwrap() == "gz" {
        true => Command::new("gzip").arg("-dc").arg(&fresh).output().unwrap().stdout,
        false => fs::read(&fresh).unwrap(),
    };
    assert!(content == full.as_bytes(), "{} is not the old log", fresh.display());
    assert!(!fs::read_to_string(directory.path().join("a.log")).unwrap().contains("an old line"));
}

judge::also_with_etcd!(a_full_log_is_rotated_as_by_etcd);
fn a_full_log_is_rotated_as_by_etcd(judges: Option<judge::Judges>) {
    let all = [
        "a.log",
        "a-NOW.log",
        "a-2001-01-01T00-00-00.000.log",
        "a-2002-01-01T00-00-00.000.log.gz",
        "a-2003-01-01T00-00-00.000.log",
    ];
    let cases = [
        (r#"{"maxsize":1}"#, &all[..]),
        (r#"{"maxsize":1,"maxage":30,"localtime":true}"#, &all[..2]),
        (
            r#"{"maxsize":1,"maxbackups":3,"compress":true}"#,
            &[
                "a.log",
                "a-NOW.log.gz",
                "a-2003-01-01T00-00-00.000.log.gz",
                "a-2002-01-01T00-00-00.000.log.gz",
            ],
        ),
    ];
    let program = judge::etcd_or_kvorum(judges);
    for (settings, expected) in cases {
        rotated_by(&program, settings, expected);
    }
    // More days than there were.
    rotated_by(&kvorum(), r#"{"maxsize":1,"maxage":9223372036854775807}"#, &all);
}

judge::also_with_etcd!(settings_that_etcd_refuses_are_refused_with_its_words);
fn settings_that_etcd_refuses_are_refused_with_its_words(judges: Option<judge::Judges>) {
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| directory.path().join(name).display().to_string();
    let single =
        "--log-outputs requires a single file path when --log-rotate-config-json is defined";
    let cases = [
        ("stderr".to_owned(), "{\"maxsize\":1}", single),
        (format!("{},{}", file("a"), file("b")), "{\"maxsize\":1}", single),
        (file("a"), "{maxsize:1}", "improperly formatted log rotation config: "),
        (file("a"), "", "improperly formatted log rotation config: "),
        (file("a"), "{\"maxsize\":\"1\"}", "invalid log rotation config: "),
        (file("a"), "[]", "invalid log rotation config: "),
    ];
    let program = &judge::etcd_or_kvorum(judges);
    for (outputs, settings, expected) in &cases {
        let output = Command::new(program)
            .current_dir(directory.path())
            .args(["--listen-peer-urls=http://127.0.0.1:0", "--enable-log-rotation"])
            .args(["--listen-client-urls=http://127.0.0.1:0"])
            .args(["--advertise-client-urls=http://127.0.0.1:0"])
            .arg(format!("--log-outputs={outputs}"))
            .arg(format!("--log-rotation-config-json={settings}"))
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{said}");
        assert!(said.contains(expected), "{} {settings}: {said}", program.display());
    }
}
