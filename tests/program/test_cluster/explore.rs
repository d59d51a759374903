//! `kvorum explore`: its exit codes and files, and that `run` repeats its schedules.

use std::fs;
use std::process::Command;

use test_common::judge;
use test_support::server::kvorum;

use super::run::{text, with_script};
use super::{json_file, side_by_side};
use crate::shell::LONG_TIMEOUT;

/// It counts twice if a response is lost.
const COUNTER: &str = "until n=$(ctl get n --print-value-only) && ctl put n $((n + 1)); do :; done";

/// Writes a key with a lease of an hour.
const LONG_LEASE: &str =
    r#"ctl put a 1 --lease="$(ctl lease grant 3600 | cut -d " " -f 2)"; ctl get a"#;

#[test]
#[ignore = "takes long: just test-long"]
fn a_report_can_be_repeated_and_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let (path, known) = (directory.path(), directory.path().join("kvorum-explore.txt"));
    let flags = ["--faults=lose-response,kill,restart-command", "--report=r.json,r.xml,r.html"];
    fs::write(&known, "").unwrap();
    let output = with_script("explore", path, &flags, COUNTER);
    let printed = text(&output.stdout);
    assert!(output.status.code() == Some(1) && printed.contains(r#"n is "2""#), "{output:?}");
    let junit = fs::read_to_string(path.join("r.xml")).unwrap();
    assert!(junit.contains(r#"tests="3" failures="3""#), "{junit}");
    assert!(fs::read_to_string(path.join("r.html")).unwrap().contains("Bug 1: other-data n"));

    let check = format!("{COUNTER}; [ $(ctl get n --print-value-only) = 1 ] || exit 7");
    for plan in json_file(&path.join("r.json"))["plans"].as_array().unwrap() {
        let schedule = plan["schedule"].as_str().unwrap();
        let output = with_script("run", path, &["--schedule", schedule], &check);
        let is_named = text(&output.stderr).contains(&format!("--schedule '{schedule}'"));
        assert!(output.status.code() == Some(7) && is_named, "{schedule}: {output:?}");
    }

    let repeat = printed.lines().find_map(|line| line.trim().strip_prefix("repeat:")).unwrap();
    let repeat = repeat.trim().replacen("kvorum", "\"$KVORUM\"", 1);
    let output = Command::new("sh")
        .args(["-c", &repeat])
        .env("KVORUM", kvorum())
        .envs([LONG_TIMEOUT])
        .current_dir(path)
        .output()
        .unwrap();
    assert!(
        output.status.code() == Some(1) && text(&output.stdout).contains("1 tried"),
        "{output:?}"
    );

    // The earlier failure comes first, although its kind is not selected.
    let accept = printed.lines().find_map(|line| line.trim().strip_prefix("to accept:")).unwrap();
    fs::write(&known, fs::read_to_string(&known).unwrap() + accept).unwrap();
    let output =
        with_script("explore", path, &["--faults=fail-request", "--report=r.json"], COUNTER);
    let first = &json_file(&path.join("r.json"))["plans"][0];
    assert!(output.status.success() && first["verdict"] == "accepted", "{output:?}");
    assert_eq!(first["schedule"], "at the 1st put below n: lose-response");
}

/// Explores a script, which must leave no file.
fn assert_exploration_ends(flags: &[&str], script: &str, code: i32, part: &str) {
    let directory = tempfile::tempdir().unwrap();
    let output = with_script("explore", directory.path(), flags, script);
    let printed = text(&output.stdout) + &text(&output.stderr);
    assert!(output.status.code() == Some(code) && printed.contains(part), "{flags:?}: {printed}");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0, "{flags:?}");
}

#[test]
fn the_exit_code_tells_that_nothing_was_tested() {
    for (flags, script, code, part) in [
        (
            &[][..],
            "ctl get a; echo broken; exit 3",
            125,
            "with the exit code 3; fix that first\n| broken",
        ),
        (&[], "true", 125, "sent no request"),
        (&[], "false", 125, "fix that first. It sent no request; let it use"),
        (&["--schedule=at 1s: heal"], "true", 2, "is no plan"),
        (&["--faults=pause"], "true", 2, "no kind of faults \"pause\""),
        (&["--report=r.svg"], "true", 2, ".xml"),
        (&["--shrink"], "true", 2, "not for `explore`"),
        (&["--bugdet=1s"], "true", 2, "budget"),
    ] {
        assert_exploration_ends(flags, script, code, part);
    }
}

#[test]
#[ignore = "takes long: just test-long"]
fn the_exit_code_tells_what_was_found() {
    let records = "ctl put a done || ctl put a failed";
    for (flags, script, code, part) in [
        (&["--faults=lose-response"][..], "ctl put a 1", 0, "undecided, in 1 plan"),
        (&["--faults=lose-response", "--strict"], "ctl put a 1", 1, "request timed out"),
        (&["--faults=fail-request"], records, 0, "undecided, in 1 plan: other-data a"),
        (
            &["--faults=fail-request", "--strict", "--test-name=t"],
            records,
            1,
            "accept exactly other-data a in test t",
        ),
        (&["--schedule=at the 1st txn: lose-response"], "ctl put a 1", 0, "were tried instead"),
        (&["--faults=watchers"], "ctl put a 1", 125, "nothing was tested"),
        (
            &["--budget=1ms", "--faults=lose-response,kill"],
            "ctl put a 1",
            125,
            "incomplete: 2 of 2 plans",
        ),
        // Neither budget is enough for the expiry of this lease.
        (
            &["--faults=lose-response,hold-renewals"],
            LONG_LEASE,
            125,
            "the exploration is incomplete",
        ),
        (&["--faults=lose-response,hold-renewals", "--budget=5m"], LONG_LEASE, 0, "1 not tried"),
    ] {
        assert_exploration_ends(flags, script, code, part);
    }
}

#[test]
#[ignore = "takes long: just test-long"]
fn hangs_timeouts_and_runs_that_disturb_each_other_are_recognized() {
    // The times are long, so that on a busy machine the runs still overlap, and those without faults end in time.
    let alone = "mkdir taken; ctl put a 1 || :; sleep 4; rmdir taken";
    let cases = [
        (&["--faults=lose-response"][..], alone, 0, "one after the other"),
        (&["--faults=lose-response", "--timeout=15s"], "ctl put a 1 || sleep 600", 1, "hang put a"),
        // After seven seconds, the cluster would answer with etcd's timeout.
        (&["--faults=hold-response"], "ctl --command-timeout=5s put a 1", 0, "deadline exceeded"),
    ];
    side_by_side(cases, |(flags, script, code, part)| {
        assert_exploration_ends(flags, script, code, part)
    });
}

#[test]
fn the_wrong_command_names_the_right_one_and_a_wrong_flag_exits_with_2() {
    let directory = tempfile::tempdir().unwrap();
    for (word, flag, script, right) in [
        ("explore", "--timeout=500ms", "ctl put a 1; sleep 600", "`kvorum failover`"),
        ("failover", "--faults=kill", "ctl put a 1", "`kvorum explore`"),
        ("run", "--faults=cancel-watch", "ctl put a 1", "`kvorum explore`"),
    ] {
        let output = with_script(word, directory.path(), &[flag], script);
        assert!(
            output.status.code() == Some(125) && text(&output.stderr).contains(right),
            "{output:?}"
        );
        for flag in [
            "--nothing",
            "--member-flags=--nothing",
            "--program=/no/file",
            "--clients=a/b",
            "--report=/no/a.xml",
            "--known=/no/file",
            "--schedule=nofile",
        ] {
            let output = with_script(word, directory.path(), &[flag], "true");
            assert_eq!(output.status.code(), Some(2), "{word} {flag}: {output:?}");
        }
    }
}

#[test]
#[ignore = "takes long: just test-long"]
fn a_check_finds_a_lock_that_a_failed_command_has_left() {
    let directory = tempfile::tempdir().unwrap();
    let is_free = r#"--check=[ -z "$("$KVORUM" etcdctl get lock)" ]"#;
    let has_result = r#"--check=[ -n "$("$KVORUM" etcdctl get work)" ]"#;
    let work = "ctl put lock me; ctl put work 1; ctl del lock";
    let careful = format!("trap 'ctl del lock' EXIT; {work}");
    for (check, script, code) in [(is_free, work, 1), (is_free, &careful, 0), (has_result, work, 0)]
    {
        let output =
            with_script("explore", directory.path(), &["--faults=fail-request", check], script);
        assert_eq!(output.status.code(), Some(code), "{check} {script}: {output:?}");
    }
}

#[test]
fn a_report_shows_the_output_from_its_fault_on_and_no_old_one_survives() {
    let directory = tempfile::tempdir().unwrap();
    let script =
        format!("seq -f early%g 50; {}; seq 100", COUNTER.replace("do :", "do echo a.go:41"));
    let flags = ["--faults=lose-response", "--report=r.xml", "--report=r.html"];
    let printed = text(&with_script("explore", directory.path(), &flags, &script).stdout);
    assert!(
        printed.contains("\n             a.go:41\n") && !printed.contains("early1\n"),
        "{printed}"
    );
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 2);
    let cached = "ctl put a 1; if [ ! -e done ]; then touch done; ctl put b 1; fi";
    let output = with_script("explore", directory.path(), &flags, cached);
    assert!(
        output.status.code() == Some(125) && text(&output.stderr).contains("-count=1"),
        "{output:?}"
    );
    assert!(!directory.path().join("r.xml").exists());
}

#[test]
#[ignore = "needs etcd: just test-etcd"]
fn a_failed_read_reaches_a_program_with_the_go_client() {
    let directory = tempfile::tempdir().unwrap();
    let etcdctl = judge::find().etcdctl;
    // The original refuses a flag whose variable is set too.
    let script = format!(
        "ctl put a 1; unset ETCDCTL_COMMAND_TIMEOUT; echo \"a is $({} --command-timeout=1s get a --print-value-only)\"",
        etcdctl.display()
    );
    let output = with_script("explore", directory.path(), &["--faults=fail-request"], &script);
    assert!(text(&output.stdout).contains("bug 1: wrong-answer range a"), "{output:?}");
}

#[test]
#[ignore = "needs etcd: just test-etcd"]
fn etcd_confirms_a_report() {
    let etcd = judge::find().etcd;
    let (directory, program) =
        (tempfile::tempdir().unwrap(), format!("--program={}", etcd.display()));
    let output = with_script(
        "explore",
        directory.path(),
        &[&program, "--faults=lose-response,kill"],
        COUNTER,
    );
    assert!(
        output.status.code() == Some(1) && text(&output.stdout).contains("(2 with a bug)"),
        "{output:?}"
    );
}
