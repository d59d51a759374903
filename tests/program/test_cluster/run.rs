//! `kvorum test-cluster run`, schedules and reports of a cluster that runs, and `--listen-control-url`.

use std::path::Path;
use std::process::{Command, Output};

use rustix::process::Signal;
use serde_json::Value;

use super::common::process::{Process, strings};
use super::common::server::kvorum;
use super::common::wait::until_blocking;
use super::common::{http, judge};
use super::{has_ended, json_file, soon_gone};

fn test_cluster(directory: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(kvorum());
    command.arg("test-cluster").args(arguments).env("KVORUM", kvorum());
    command.current_dir(directory).output().unwrap()
}

/// Runs a shell script on a cluster. It has the functions `ctl` and `act`.
fn run(directory: &Path, flags: &[&str], script: &str) -> Output {
    let script = format!(
        r#"set -e; ctl() {{ "$KVORUM" etcdctl "$@"; }}; act() {{ "$KVORUM" test-cluster "$@" >/dev/null; }}; {script}"#
    );
    test_cluster(directory, &[&["run"], flags, &["--", "sh", "-c", &script]].concat())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn a_failed_command_gives_its_exit_code_and_the_schedule_that_repeats_it() {
    let directory = tempfile::tempdir().unwrap();
    // The second run fails after its first fault.
    let script = r#"[ -e once ] || exec touch once; ctl get "" --prefix
        until "$KVORUM" test-cluster report | grep -q '^[0-9].* s  [a-z]'; do sleep 0.1; done; exit 7"#;
    let output = run(directory.path(), &["--runs=5", "--seed=10", "--report=report.json"], script);
    let error = text(&output.stderr);
    assert!(output.status.code() == Some(7) && output.stdout.is_empty(), "{output:?}");
    assert!(error.contains("run 2 of 5, seed 11") && !error.contains("run 3"), "{error}");
    let first =
        kvorum::testing::Schedule::mix(11, 3).first_rounds(1).to_string().replace('\n', "; ");
    assert!(error.contains(&format!("--schedule '{first}")), "{error}");
    let report = json_file(&directory.path().join("report.json"));
    assert!(report["has_passed"] == false && report["clients"][0]["name"] == "command", "{report}");
}

#[test]
fn faults_can_begin_on_request_and_probes_write_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let script = r#"ctl put a 1; act start
        until "$KVORUM" test-cluster report | grep -q '^[0-9].*compact'; do sleep 0.1; done
        if ctl put b 2; then exit 9; fi; ctl get "" --prefix -w json"#;
    let schedule = "--schedule=at 300ms: lose-response, compact; end at 1h";
    let output = run(directory.path(), &["--members=1", "--start=request", schedule], script);
    assert!(output.status.success(), "{output:?}");
    let all: Value = serde_json::from_str(text(&output.stdout).lines().last().unwrap()).unwrap();
    assert!(all["count"] == 2 && all["header"]["revision"] == 3, "{all}");
    assert!(text(&output.stderr).contains("1 ambiguous"), "{output:?}");
}

#[test]
fn a_failed_action_fails_the_run_although_the_command_ends_before_the_schedule() {
    let directory = tempfile::tempdir().unwrap();
    let script = r#"ctl put a 1
        until "$KVORUM" test-cluster report | grep -q '^[0-9].*compact'; do sleep 0.1; done"#;
    let schedule = "--schedule=at 0s: no-leader 1s; then: compact; end at 1h";
    let output = run(directory.path(), &["--members=1", schedule], script);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(text(&output.stderr).contains("`no-leader 1s` of the schedule failed"), "{output:?}");
}

#[test]
fn signals_reach_the_command_and_nothing_is_left() {
    for signal in [Signal::TERM, Signal::KILL] {
        let directory = tempfile::tempdir().unwrap();
        let script = "trap 'exit 5' TERM; sleep 600 & echo $! > new; mv new pid; wait";
        let arguments =
            strings(&["test-cluster", "run", "--members=1", "--runs=9", "--", "sh", "-c", script]);
        let mut process = Process::start(&kvorum(), directory.path(), &arguments);
        let read =
            || std::fs::read_to_string(directory.path().join("pid")).ok()?.trim().parse().ok();
        let pid = until_blocking("the command", read);
        process.signal(signal);
        assert_eq!(process.ended().code(), (signal == Signal::TERM).then_some(5));
        soon_gone("the end of the command's child", || has_ended(pid));
    }
}

#[test]
fn members_have_flags_tls_and_authentication() {
    let etcd = judge::find("members_have_flags_tls_and_authentication").map(|judges| judges.etcd);
    let program = etcd.map(|etcd| format!("--program={}", etcd.display()));
    for last in ["--errors=etcd"].into_iter().chain(program.as_deref()) {
        let directory = tempfile::tempdir().unwrap();
        let script = r#"ctl put a 1; act compact; act fail-request too-many-requests --prefix 'b c'
            for refused in "ctl put b\ c 1" "ETCDCTL_USER= ctl get a" "ctl put a $(printf %02000d 0)"; do
                (eval "$refused") 2>&1 | grep '^Error'
            done"#;
        let flags = [
            "--members=1",
            "--start=request",
            "--tls",
            "--root-password=p w",
            "--member-flags=--max-request-bytes 1000",
            last,
        ];
        let output = run(directory.path(), &flags, script);
        let printed = text(&output.stdout);
        let errors: Vec<&str> =
            printed.lines().filter_map(|line| line.strip_prefix("Error: etcdserver: ")).collect();
        assert!(
            matches!(errors[..], ["too many requests", _, "request is too large"]),
            "{output:?}"
        );
        assert!(text(&output.stderr).contains("requests, 3 failed"), "{output:?}");
    }
}

#[test]
fn a_running_cluster_takes_schedules_and_reports_all_faults() {
    let directory = tempfile::tempdir().unwrap();
    let program = format!("--program={}", kvorum().display());
    let arguments = strings(&["test-cluster", &program, "--output=c.json"]);
    let _cluster = Process::start(&kvorum(), directory.path(), &arguments);
    let addresses = json_file(&directory.path().join("c.json"));
    let on_it = |arguments: &[&str]| {
        test_cluster(directory.path(), &[&["--control=c.json"], arguments].concat())
    };
    let schedule = "--schedule=at 100ms: no-leader 500ms";
    let output = on_it(&[schedule, "--max-unavailable=400ms"]);
    assert!(text(&output.stdout).contains("no-leader 500ms"), "{output:?}");
    assert!(
        output.status.code() == Some(1) && text(&output.stderr).contains("unavailable for"),
        "{output:?}"
    );
    assert!(text(&on_it(&[schedule, "--members=1"]).stderr).contains("--members is not for"));

    // The cluster finds its leader without knowing the password.
    let endpoint = format!("--endpoints={}", addresses["endpoints"][0].as_str().unwrap());
    for words in [&["user", "add", "root:secret"][..], &["auth", "enable"]] {
        let output =
            Command::new(kvorum()).args(["etcdctl", &endpoint]).args(words).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    assert!(on_it(&["kill-leader"]).status.success() && on_it(&["leader"]).status.success());
    assert!(text(&on_it(&["compact"]).stderr).contains("--root-password"));
    assert!(on_it(&["report", "--report=all.json"]).status.success());
    let report = json_file(&directory.path().join("all.json"));
    let actions = report["actions"].as_array().unwrap().iter().map(|action| &action["action"]);
    assert!(actions.eq(["no-leader 500ms", "kill leader", "compact"].iter()), "{report}");
}

#[test]
fn a_single_server_offers_faults_only_on_request_and_only_on_loopback() {
    let directory = tempfile::tempdir().unwrap();
    let flags = [
        "--data-dir=data",
        "--listen-urls-file=urls.json",
        "--listen-client-urls=http://127.0.0.1:0",
        "--listen-peer-urls=http://127.0.0.1:0",
    ];
    let start = |url| {
        Process::with_environment(
            &kvorum(),
            directory.path(),
            &strings(&flags),
            &[("ETCD_LISTEN_CONTROL_URL", url)],
        )
    };
    let mut refused = start("http://0.0.0.0:0");
    assert!(refused.ended().code() == Some(1) && refused.log().contains("only on 127.0.0.1"));

    let mut server = start("http://127.0.0.1:0");
    let urls = json_file(&directory.path().join("urls.json"));
    let post = |url: &Value, path: &str, body: &str| {
        let address = url.as_str().unwrap().trim_start_matches("http://");
        http::request(address, "POST", path, &[], body.as_bytes()).unwrap()
    };
    let (control, client, key) = (&urls["control"], &urls["client_urls"][0], r#"{"key":"YSBi"}"#);
    assert_eq!(post(control, "/lose-response?prefix=a+b&method=put", "").status, 200);
    assert_eq!(post(client, "/v3/kv/put", key).status, 503);
    assert_eq!(post(control, "/restart/m1", "").status, 200);
    assert!(post(client, "/v3/kv/range", key).text().contains(r#""count":"1""#));
    assert!(
        post(control, "/add-client/a", "")
            .text()
            .starts_with(r#"{"endpoints":["http://127.0.0.1:"#)
    );
    for (path, status) in
        [("/hold-watch?count=2", 400), ("/isolate-client/b", 404), ("/expire-lease//a", 404)]
    {
        assert_eq!(post(control, path, "").status, status, "{path}");
    }
    assert!(server.terminate().success() && directory.path().join("data/member").exists());
}
