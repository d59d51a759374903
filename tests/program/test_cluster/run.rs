//! `kvorum run`, schedules and reports of a cluster that runs, and `--listen-control-url`.

use std::path::Path;
use std::process::{Command, Output};

use rustix::process::Signal;
use serde_json::Value;
use test_common::judge;
use test_support::http;
use test_support::ports::free_port;
use test_support::process::{Process, strings};
use test_support::server::kvorum;
use test_support::wait::until_blocking;

use super::{has_ended, json_file, side_by_side, soon_gone};
use crate::shell::LONG_TIMEOUT;

/// The functions of a script. `await_action` waits until the report has an action with this name.
const FUNCTIONS: &str = concat!(
    r#"ctl() { "$KVORUM" etcdctl "$@"; }; "#,
    r#"act() { "$KVORUM" test-cluster "$@" >/dev/null; }; "#,
    r#"await_action() { until "$KVORUM" test-cluster report | grep -q "^[0-9].*$1"; do sleep 0.1; done; }"#,
);

fn output_of(directory: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(kvorum());
    command.args(arguments).env("KVORUM", kvorum()).envs([LONG_TIMEOUT]);
    command.current_dir(directory).output().unwrap()
}

/// Runs a shell script with [`FUNCTIONS`] on a cluster.
fn run(directory: &Path, flags: &[&str], script: &str) -> Output {
    with_script("run", directory, flags, script)
}

/// [`run`] for this word of `kvorum test-cluster`.
pub(super) fn with_script(word: &str, directory: &Path, flags: &[&str], script: &str) -> Output {
    let script = format!("set -e; {FUNCTIONS}; {script}");
    output_of(directory, &[&[word], flags, &["--", "sh", "-c", &script]].concat())
}

pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn a_failed_command_gives_its_exit_code_and_the_schedule_that_repeats_it() {
    let directory = tempfile::tempdir().unwrap();
    // The second run fails after its first fault.
    let script =
        "[ -e once ] || exec touch once; ctl put /orders/1 paid || { echo '<lost>' >&2; exit 7; }";
    // A slow command would still run when the mix causes its next fault. A second lost response affects nothing,
    // so it stays out of the schedule.
    let flags =
        ["--members=1", "--faults=lose-response", "--runs=5", "--seed=9", "--report=report.json"];
    let output = run(directory.path(), &flags, script);
    let error = text(&output.stderr);
    assert!(output.status.code() == Some(7) && output.stdout.is_empty(), "{output:?}");
    assert!(error.contains("run 2 of 5, seed 10: failed") && !error.contains("run 3"), "{error}");
    assert!(
        error.contains("run 1 of 5, seed 9: tested nothing") && error.contains("<lost>"),
        "{error}"
    );
    assert!(error.contains("--schedule 'at the 1st put below /orders/: lose-response'"), "{error}");
    let report = json_file(&directory.path().join("report.json"));
    assert!(report["has_passed"] == false && report["clients"][0]["name"] == "command", "{report}");
    assert!(report["output"].as_str().unwrap().ends_with("<lost>"), "{report}");
}

#[test]
#[ignore = "takes long: just test-long"]
fn a_failure_is_shrunk_to_the_request_that_it_needs() {
    let directory = tempfile::tempdir().unwrap();
    // It counts twice if the response for the key b is lost.
    let script = r#"for key in a1 a2 b a3; do until ctl put $key 1; do :; done; done
        ctl get b -w fields | grep -q '"Version" : 1'"#;
    let schedule = "--schedule=at 0s: compact; at write 1: lose-response; at the first put below b: lose-response
        at the 6th write: fail-request request-timed-out; at the 99th write: kill all";
    let output =
        run(directory.path(), &["--members=1", "--shrink", "--parallel=2", schedule], script);
    let error = text(&output.stderr);
    let shrunk = "1 action, which repeats the failure in 10 of 10 runs:\n\
                  kvorum: --schedule 'at the 1st put below b: lose-response'";
    assert!(output.status.code() == Some(1) && error.contains(shrunk), "{error}");
    assert!(error.contains("the request of `at the 99th write: kill all` never came"), "{error}");
}

/// Runs a script on one member, unless the flags have another number.
fn assert_run_ends(flags: &[&str], script: &str, code: i32, part: &str) {
    let directory = tempfile::tempdir().unwrap();
    let output = run(directory.path(), &[&["--members=1"], flags].concat(), script);
    assert!(
        output.status.code() == Some(code) && text(&output.stderr).contains(part),
        "{flags:?}: {output:?}"
    );
}

#[test]
fn the_exit_code_tells_whether_the_command_was_tested() {
    let locked = "lease=$(ctl lease grant 600 | cut -d' ' -f2)
        printf 'create(\"lock\") = \"0\"\n\nput lock 1 --lease=%s\n\n\n' $lease | ctl txn
        act expire-lease all; ctl put work 1";
    for (flags, script, code, part) in [
        (
            &["--schedule=at 0s: lose-response prefix=b"][..],
            "ctl put a 1",
            125,
            "`lose-response prefix=b` affected nothing",
        ),
        (
            &["--schedule=at 0s: lose-response prefix=b prefix=a"],
            "! ctl put a 1",
            0,
            "affected put \"a\"",
        ),
        (&[], "true", 125, "sent no request"),
        (&["--seed=0", "--check=\"$KVORUM\" etcdctl put a 1"], "true", 125, "sent no request"),
        (
            &["--ready=true", "--duration=1s", "--quiet-time=0s", "--faults=kill"],
            "sleep 600",
            125,
            "sent no request",
        ),
        (
            &["--start=request", "--duration=1s", "--timeout=100ms"],
            "sleep 600",
            125,
            "ran for 100ms",
        ),
        (
            &["--schedule=at 0s: compact"],
            "ctl put a 1; await_action compact",
            125,
            "`compact` affected nothing",
        ),
        (&["--member-flags=--log-level=debug"], "true", 2, "for a whole process"),
        (&["--timeout=100ms", "--quiet-time=0s"], "sleep 600", 124, "within --timeout"),
        (&["--start=request"], locked, 1, "bug former-lock-holder"),
        (&["--start=request", "--known="], locked, 1, "its requests show a bug"),
        (&["--known=/nonexistent/known"], "true", 2, "cannot read /nonexistent/known"),
        (
            &["--members=2", "--member-flags=--listen-metrics-urls=http://127.0.0.1:1"],
            "true",
            2,
            "several members",
        ),
        (
            &[&format!("--program={}", kvorum().display()), "--member-flags=--snapshot-cuont=5"],
            "true",
            125,
            "snapshot-cuont",
        ),
        (&["--schedule=-"], "true", 2, "the schedule is empty"),
        (&["--duration=1h"], "true", 1, "before the end of --duration"),
        (&["--faults", "requests", "pause"], "true", 2, "belongs to no flag"),
        (&["--faults=kil"], "true", 2, "did you mean kill?"),
    ] {
        assert_run_ends(flags, script, code, part);
    }
}

#[test]
#[ignore = "takes long: just test-long"]
fn the_exit_code_tells_whether_an_outage_has_affected_the_command() {
    // Each of these requests must reach the cluster before its timeout.
    let timeout = "--command-timeout=10s";
    // It uses only its first endpoint, and sends no request that another member could see.
    let refused = |member: &str| {
        format!("export ETCDCTL_ENDPOINTS=${{ETCDCTL_ENDPOINTS%%,*}}; ctl put a 1; sleep 5; act kill {member}
        [ {member} != m1 ] || ctl put a 2 {timeout} || exit 3")
    };
    let cases = [
        (
            &["--members=3", "--start=request"][..],
            refused("m1"),
            3,
            "`kill m1` affected new connections of client command to m1",
        ),
        (&["--members=3", "--start=request"], refused("m2"), 125, "`kill m2` affected nothing"),
        (
            &["--schedule=at write 1: kill all, after 2s restart all; end at 0s"],
            "until ctl put a 1; do :; done; await_action kill; ctl put a 2".to_owned(),
            0,
            "passed",
        ),
        (
            &["--schedule=at 0s: delay-request 1h"],
            format!("ctl put a late {timeout} || act quiet; ctl get a | grep late"),
            0,
            "passed",
        ),
        (
            &["--schedule=at 0s: kill all"],
            format!("while ctl get a {timeout}; do :; done; act quiet; ctl get a"),
            0,
            "fault `kill all` affected",
        ),
    ];
    side_by_side(cases, |(flags, script, code, part)| assert_run_ends(flags, &script, code, part));
}

#[test]
fn services_are_separate_clients_and_are_checked_after_the_quiet_end() {
    let directory = tempfile::tempdir().unwrap();
    let port = free_port();
    let script = r#"[ "$ETCDCTL_ENDPOINTS" = "$STORE" ]; echo "$STORE" >"$KVORUM_TEST_CLIENT"; cd "$KVORUM_TEST_DIRECTORY"
        while sleep 0.05; do ctl --endpoints="$STORE" put "$KVORUM_TEST_CLIENT" 1 >/dev/null && touch "$KVORUM_TEST_CLIENT" || :; done"#;
    let flags = [
        "--members=1",
        "--clients=one,two",
        &format!("--client-ports={port}"),
        "--endpoints-variable=STORE",
        r#"--ready=cd "$KVORUM_TEST_DIRECTORY" && ls one two"#,
        "--schedule=at 0s: kill all",
        "--duration=1s",
        "--quiet-time=100ms",
        r#"--check="$KVORUM" etcdctl --endpoints="$STORE" get two && exit 3"#,
    ];
    let output = run(directory.path(), &flags, script);
    assert!(output.status.code() == Some(3) && text(&output.stdout) == "two\n1\n", "{output:?}");
    assert!(
        ["client one:", "client two:"].iter().all(|line| text(&output.stderr).contains(line)),
        "{output:?}"
    );
    let endpoints = |name| std::fs::read_to_string(directory.path().join(name)).unwrap();
    assert!(
        endpoints("one") == format!("http://127.0.0.1:{port}\n")
            && endpoints("two") != endpoints("one")
    );
}

#[test]
fn faults_can_begin_on_request_and_probes_write_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let script = r#"ctl put a 1; act start; await_action compact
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
    let script = "ctl put a 1; await_action compact";
    let schedule = "--schedule=at 0s: no-leader 1s; then: compact; end at 1h";
    let output = run(directory.path(), &["--members=1", schedule], script);
    assert_eq!(output.status.code(), Some(125), "{output:?}");
    assert!(text(&output.stderr).contains("`no-leader 1s` of the schedule failed"), "{output:?}");
}

#[test]
fn signals_reach_the_command_and_nothing_is_left() {
    for signal in [Signal::TERM, Signal::KILL] {
        let directory = tempfile::tempdir().unwrap();
        let script = "trap 'exit 5' TERM; setsid sleep 600 & echo $! > new; mv new pid; wait";
        let arguments = strings(&["run", "--members=1", "--runs=9", "--", "sh", "-c", script]);
        let mut process = Process::start(&kvorum(), directory.path(), &arguments);
        let read =
            || std::fs::read_to_string(directory.path().join("pid")).ok()?.trim().parse().ok();
        let pid = until_blocking("the command", read);
        process.signal(signal);
        assert_eq!(process.ended().code(), (signal == Signal::TERM).then_some(5));
        soon_gone("the end of the command's child", || has_ended(pid));
    }
}

judge::also_with_etcd!(members_have_flags_tls_and_authentication);
fn members_have_flags_tls_and_authentication(judges: Option<judge::Judges>) {
    let program = judges.map(|judges| format!("--program={}", judges.etcd.display()));
    let last = program.as_deref().unwrap_or("--errors=etcd");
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
    assert!(matches!(errors[..], ["too many requests", _, "request is too large"]), "{output:?}");
    assert!(text(&output.stderr).contains("requests, 3 failed"), "{output:?}");
}

#[test]
fn a_running_cluster_takes_schedules_and_reports_all_faults() {
    let directory = tempfile::tempdir().unwrap();
    let program = format!("--program={}", kvorum().display());
    let arguments = strings(&["test-cluster", &program, "--output=c.json"]);
    let _cluster = Process::start(&kvorum(), directory.path(), &arguments);
    let addresses = json_file(&directory.path().join("c.json"));
    let on_it = |arguments: &[&str]| {
        output_of(directory.path(), &[&["test-cluster", "--control=c.json"], arguments].concat())
    };
    // The outage is far above the limit, because probes that are late measure only a part of it.
    let schedule = "--schedule=at 100ms: no-leader 3s";
    let output = on_it(&[schedule, "--max-unavailable=400ms"]);
    assert!(text(&output.stdout).contains("no-leader 3s"), "{output:?}");
    assert!(
        output.status.code() == Some(1) && text(&output.stderr).contains("unavailable for"),
        "{output:?}"
    );
    assert!(text(&on_it(&[schedule, "--members=1"]).stderr).contains("--members is not for"));

    // The cluster finds its leader without knowing the password.
    let endpoint = format!("--endpoints={}", addresses["endpoints"][0].as_str().unwrap());
    for words in [&["user", "add", "root:secret"][..], &["auth", "enable"]] {
        let output = Command::new(kvorum())
            .args(["etcdctl", "--command-timeout=1m", &endpoint])
            .args(words)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    assert!(on_it(&["kill-leader"]).status.success() && on_it(&["leader"]).status.success());
    assert!(text(&on_it(&["compact"]).stderr).contains("--root-password"));
    assert!(on_it(&["report", "--report=all.json"]).status.success());
    let report = json_file(&directory.path().join("all.json"));
    let actions = report["actions"].as_array().unwrap().iter().map(|action| &action["action"]);
    assert!(actions.eq(["no-leader 3s", "kill leader", "compact"].iter()), "{report}");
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

#[test]
fn a_server_with_test_members_loses_its_leader_behind_one_url() {
    let directory = tempfile::tempdir().unwrap();
    let script = r#"ETCD_TEST_MEMBERS=3 "$KVORUM" --listen-client-urls=http://127.0.0.1:0 --listen-urls-file=urls.json --exit-with-parent &
        until [ -e urls.json ] || ! kill -0 $!; do sleep 0.05; done
        export ETCDCTL_ENDPOINTS=$(sed 's/.*"client_urls":\["\([^"]*\)".*/\1/' urls.json) KVORUM_TEST_CLUSTER=urls.json
        "$KVORUM" etcdctl put a kept; "$KVORUM" test-cluster kill leader; "$KVORUM" test-cluster leader
        for _ in 1 2 3; do until "$KVORUM" etcdctl get a; do :; done; done; kill $!; wait"#;
    let mut alone = Command::new("sh");
    let alone = alone
        .args(["-ec", script])
        .env("KVORUM", kvorum())
        .envs([LONG_TIMEOUT])
        .current_dir(directory.path())
        .output()
        .unwrap();
    // No API server gets ready, so the schedule does not begin, and only the script causes a fault.
    let below_run = run(directory.path(), &["--schedule=at 0s: kill all"], script);
    assert!(text(&below_run.stderr).contains("fault `kill leader` affected"), "{below_run:?}");
    for output in [alone, below_run] {
        assert!(
            output.status.success() && text(&output.stdout).matches("kept").count() == 3,
            "{output:?}"
        );
    }
}

/// Takes two numbers with a compare-and-swap. After a lost response it skips one, which a sequence may do.
const GENERATOR: &str = r#"ctl put ids/7 1
    for _ in 1 2; do
        answer=
        until [ "${answer%%ESS*}" = SUCC ]; do
            id=$(ctl get ids/7 --print-value-only)
            until answer=$(printf 'value("ids/7") = "%s"\n\nput ids/7 %s\n\n\n' $id $((id + 1)) | ctl txn); do :; done
        done
    done"#;

#[test]
fn a_bug_is_accepted_by_the_line_that_the_run_prints() {
    const LINE: &str = "accept exactly applied-twice ids/*";
    let others = "accept applied-twice orders/*\naccept no-requests *";
    let cases = [
        ("kvorum-explore.txt", others, None, 1, LINE),
        ("kvorum-explore.txt", LINE, None, 0, "(1 accepted bug)"),
        ("other.txt", "accept applied-twice *", Some("--known=other.txt"), 0, "(1 accepted bug)"),
        ("kvorum-explore.txt", "accept applied-twic *", None, 2, "did you mean applied-twice"),
    ];
    side_by_side(cases, |(file, content, flag, code, part)| {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join(file), content).unwrap();
        let mut flags = vec!["--members=1", "--schedule=at the 1st txn below ids/: lose-response"];
        flags.extend(flag);
        let output = run(directory.path(), &flags, GENERATOR);
        assert_eq!(output.status.code(), Some(code), "{content}: {output:?}");
        assert!(text(&output.stderr).contains(part), "{content}: {output:?}");
    });
}

#[test]
fn the_command_gets_no_variable_that_selects_another_cluster() {
    let mut command = Command::new(kvorum());
    command.args(["run", "--members=1", "--schedule=end at 1s", "--endpoints-variable=ETCD_URLS"]);
    let of_stores = ["ETCDCTL_DISCOVERY_SRV", "ETCDCTL_ENDPOINTS", "ETCD_HOST", "ETCD_URLS"];
    for name in
        of_stores.into_iter().chain(["KUBECONFIG", "KUBE_CONFIG", "KUBERNETES_SERVICE_HOST"])
    {
        command.env(name, "real.invalid");
    }
    let output = command.env("ETCDCTL_API", "3").args(["--", "env"]).output().unwrap();
    let variables = String::from_utf8(output.stdout).unwrap();
    assert!(!variables.contains("real.invalid"), "{variables}");
    assert!(variables.contains("ETCDCTL_API=3\n") && variables.contains("ETCD_URLS=http://"));
    assert!(variables.contains("\nKUBE_CONFIG=/"), "{variables}");
    assert!(variables.contains("ETCDCTL_ENDPOINTS=http://127.0.0.1:"), "{variables}");
    assert!(variables.contains("ETCD_HOST=kvorum-hides-your-store.invalid\n"), "{variables}");
}

#[test]
fn each_tool_keeps_a_variable_that_names_its_ports() {
    side_by_side(["run", "explore", "failover"], |tool| {
        let directory = tempfile::tempdir().unwrap();
        let [first, second, third] = [(); 3].map(|()| free_port());
        let own = format!("127.0.0.1:{first}");
        let mut command = Command::new(kvorum());
        command.args([tool, &format!("--client-ports={first},{second},{third}")]);
        if tool == "explore" {
            command.arg("--members=3");
        }
        command.args(["--", "sh", "-c", r#"echo "$ETCD_ENDPOINTS $ETCD_URL" >seen"#]);
        command.env("ETCD_ENDPOINTS", &own).env("ETCD_URL", "http://127.0.0.1:2379");
        let output = command.current_dir(directory.path()).output().unwrap();
        let seen = std::fs::read_to_string(directory.path().join("seen")).unwrap_or_default();
        let expected = format!("{own} http://kvorum-hides-your-store.invalid:2379\n");
        assert_eq!(seen, expected, "{tool}: {output:?}");
    });
}

#[test]
fn scripts_find_no_kubernetes_cluster_before_there_is_a_control_plane() {
    let directory = tempfile::tempdir().unwrap();
    let flags = ["--members=1", "--schedule=end at 1s", r#"--ready=cat "$KUBECONFIG" >seen 2>&1"#];
    let output = run(directory.path(), &flags, "until [ -s seen ]; do sleep 0.1; done");
    let seen = std::fs::read_to_string(directory.path().join("seen")).unwrap();
    assert!(seen.contains("kvorum-hides-your-cluster.invalid"), "{seen}: {output:?}");
}

#[test]
fn the_command_has_the_users_limit_of_open_files() {
    let script =
        r#"ulimit -Sn 256; "$0" run --members=1 --schedule='end at 1s' -- sh -c 'ulimit -n; env'"#;
    let output = Command::new("sh").args(["-c", script]).arg(kvorum()).output().unwrap();
    let printed = text(&output.stdout);
    assert!(printed.starts_with("256\n") && !printed.contains("OPEN_FILES"), "{output:?}");
}
