//! `kvorum failover`. The rules of its verdicts have unit tests, and `just test-services` has real clients.

use super::json_file;
use super::run::{text, with_script};

/// A service that exits at its first start if m1 is down. Only then is its timeout short.
const NEEDS_M1: &str = r#"cd "$KVORUM_TEST_DIRECTORY"
    if [ ! -e started ]; then
        touch started; echo '<first endpoint>'
        if "$KVORUM" test-cluster members | grep -q down; then timeout=--command-timeout=200ms; fi
        ETCDCTL_ENDPOINTS=${ETCDCTL_ENDPOINTS%%,*} ctl $timeout get a || exit 7
    fi
    ctl watch a"#;

/// Each verdict needs a run of twelve seconds without faults, so the other tests of verdicts are long ones.
#[test]
fn a_service_that_exits_fails() {
    let directory = tempfile::tempdir().unwrap();
    let flags = ["--faults=start", "--report=a.json,a.xml,a.html"];
    let output = with_script("failover", directory.path(), &flags, NEEDS_M1);
    let table = text(&output.stdout);
    assert!(
        output.status.code() == Some(1) && table.contains("The service exited with 7."),
        "{output:?}"
    );
    assert!(table.contains("kvorum failover --faults=start-without-m1 -- sh -c"), "{table}");
    let report = json_file(&directory.path().join("a.json"));
    assert!(report["has_passed"] == false && report["scenarios"][0]["kind"] == "exit", "{report}");
    for (file, part) in [("a.xml", "<failure message=\"The service exited"), ("a.html", "<svg")] {
        let page = std::fs::read_to_string(directory.path().join(file)).unwrap();
        assert!(
            page.contains(part) && page.contains("&lt;first") && !page.contains("<first"),
            "{page}"
        );
    }
}

#[test]
#[ignore = "takes long: just test-long"]
fn a_supervised_service_may_exit() {
    let directory = tempfile::tempdir().unwrap();
    let flags = ["--faults=start", "--supervised", "--probe=true"];
    let output = with_script("failover", directory.path(), &flags, NEEDS_M1);
    assert!(
        output.status.success() && text(&output.stdout).contains("in 1 of 1 scenarios"),
        "{output:?}"
    );
}

#[test]
#[ignore = "takes long: just test-long"]
fn the_probe_gets_only_members_that_work() {
    let directory = tempfile::tempdir().unwrap();
    let probe =
        r#"--probe=echo "$ETCDCTL_ENDPOINTS" >new; mv new last; "$KVORUM" etcdctl endpoint health"#;
    let output =
        with_script("failover", directory.path(), &["--faults=pause-m1", probe], "ctl watch a");
    assert!(output.status.success(), "{output:?}");
    let last = std::fs::read_to_string(directory.path().join("last")).unwrap();
    assert!(last.matches("http://").count() == 2, "{last}");
}

#[test]
#[ignore = "takes long: just test-long"]
fn an_invariant_must_hold_during_the_fault() {
    let directory = tempfile::tempdir().unwrap();
    // It fails only while a member is down, which is over when the recovery begins.
    let invariant =
        r#"--invariant=case $ETCDCTL_ENDPOINTS in *,*,*) ;; *) echo only two; exit 1 ;; esac"#;
    let flags = ["--faults=restart", "--probe=true", invariant, "--report=a.json"];
    let output = with_script("failover", directory.path(), &flags, "ctl watch a");
    let scenario = &json_file(&directory.path().join("a.json"))["scenarios"][0];
    assert!(output.status.code() == Some(1) && scenario["kind"] == "invariant", "{output:?}");
    assert!(scenario["cause"].as_str().unwrap().contains("only two"), "{scenario}");
}

#[test]
#[ignore = "takes long: just test-long"]
fn an_idle_service_is_undecided_whatever_its_setup_has_sent_and_gets_sigterm() {
    let directory = tempfile::tempdir().unwrap();
    let flags = ["--faults=kill-m1", "--within=1s", r#"--setup="$KVORUM" etcdctl put a prepared"#];
    let script = "trap 'touch ended; exit' TERM; ctl get a >value; sleep 600 & wait";
    let output = with_script("failover", directory.path(), &flags, script);
    assert!(
        output.status.code() == Some(125) && text(&output.stdout).contains("undecided"),
        "{output:?}"
    );
    assert_eq!(std::fs::read_to_string(directory.path().join("value")).unwrap(), "a\nprepared\n");
    assert!(directory.path().join("ended").exists());
}

#[test]
fn what_cannot_be_judged_does_not_fail_or_pass() {
    let directory = tempfile::tempdir().unwrap();
    for (flags, script, code, part) in [
        (
            &[][..],
            "ctl get a; echo wrong flag; exit 3",
            125,
            "exited with 3 before any fault; it must keep running\n| wrong flag",
        ),
        (&[], "exit 3", 125, "exited with 3 before its first request; let it use"),
        (
            &["--clients=a,b"],
            "[ $KVORUM_TEST_CLIENT = a ] && sleep 600",
            125,
            "the instance b exited with 1",
        ),
        (&["--setup=echo one; echo two; exit 4"], "true", 125, "\"one\", \"two\""),
        (&["--setup=echo no schema; exit 4"], "ctl watch a", 125, "no schema"),
        (&["--probe=./no-such-probe"], "ctl watch a", 125, "no-such-probe"),
        (&["--invariant=./no-such-check"], "ctl watch a", 125, "--invariant cannot run"),
        (
            &["--invariant=echo two; exit 1"],
            "ctl watch a",
            125,
            "without a fault (last output: \"two\")",
        ),
        (&["--timeout=1s"], "sleep 600", 125, "give a --probe"),
        (&["--timeout=2h"], "true", 2, "at most 1h"),
        (&["--timeout=1s", "--ready=true"], "sleep 600", 125, "sent no request within 1s"),
        (&["--faults=puase"], "true", 2, "did you mean pause?"),
        (&["--within=0s"], "true", 2, "from 1s to 1h"),
        (&["--members=5"], "true", 2, "--members is not for `failover`"),
        (&["--report=a.svg"], "true", 2, "end with .html"),
    ] {
        let output = with_script("failover", directory.path(), flags, script);
        assert!(
            output.status.code() == Some(code) && text(&output.stderr).contains(part),
            "{flags:?}: {output:?}"
        );
    }
}

#[test]
fn run_sends_a_service_that_no_fault_has_affected_to_failover() {
    let directory = tempfile::tempdir().unwrap();
    let flags = ["--faults=cancel-watch", "--duration=1s", "--quiet-time=1s"];
    let output = with_script("run", directory.path(), &flags, "ctl put a 1; sleep 600");
    assert!(
        output.status.code() == Some(125) && text(&output.stderr).contains("`kvorum failover`"),
        "{output:?}"
    );
}
