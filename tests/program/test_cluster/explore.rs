//! `kvorum test-cluster explore`: its exit codes and files, and that `run` repeats its schedules.

use std::fs;

use super::common::judge;
use super::json_file;
use super::run::{text, with_script};

/// It counts twice if a response is lost.
const COUNTER: &str = "until n=$(ctl get n --print-value-only) && ctl put n $((n + 1)); do :; done";

#[test]
fn a_report_can_be_repeated_and_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let (path, known) = (directory.path(), directory.path().join("kvorum-explore.txt"));
    let flags = ["--faults=lose-response,kill,restart-command", "--report=r.json,r.xml,r.html"];
    fs::write(&known, "").unwrap();
    let output = with_script("explore", path, &flags, COUNTER);
    let printed = text(&output.stdout);
    assert!(output.status.code() == Some(1) && printed.contains(r#"n is "2""#), "{output:?}");
    assert!(fs::read_to_string(path.join("r.xml")).unwrap().contains(r#"tests="3" failures="3""#));
    assert!(fs::read_to_string(path.join("r.html")).unwrap().contains("Report 1: other-data n"));

    let check = format!("{COUNTER}; [ $(ctl get n --print-value-only) = 1 ] || exit 7");
    for plan in json_file(&path.join("r.json"))["plans"].as_array().unwrap() {
        let schedule = plan["schedule"].as_str().unwrap();
        let output = with_script("run", path, &["--schedule", schedule], &check);
        let is_named = text(&output.stderr).contains(&format!("--schedule '{schedule}'"));
        assert!(output.status.code() == Some(7) && is_named, "{schedule}: {output:?}");
    }

    // The earlier failure comes first, although its kind is not selected.
    let accept = printed.lines().find_map(|line| line.trim().strip_prefix("to accept:")).unwrap();
    fs::write(&known, fs::read_to_string(&known).unwrap() + accept).unwrap();
    let output =
        with_script("explore", path, &["--faults=fail-request", "--report=r.json"], COUNTER);
    let first = &json_file(&path.join("r.json"))["plans"][0];
    assert!(output.status.success() && first["verdict"] == "accepted", "{output:?}");
    assert_eq!(first["schedule"], "at the 1st put below n: lose-response");
}

#[test]
fn the_exit_code_tells_what_was_found() {
    let directory = tempfile::tempdir().unwrap();
    let alone = r#"mkdir taken; ctl put a 1 || :; sleep 0.5; rmdir taken"#;
    for (flags, script, code, part) in [
        (&["--faults=lose-response"][..], "ctl put a 1", 0, "1 passed the error on"),
        (&["--faults=lose-response"], alone, 0, "one after the other"),
        (&["--faults=lose-response", "--timeout=5s"], "ctl put a 1 || sleep 600", 1, "hang put a"),
        (&[], "echo broken; exit 3", 125, "with the exit code 3; fix that first\n| broken"),
        (&[], "true", 125, "sent no request"),
        (&["--faults=watchers"], "ctl put a 1", 125, "nothing was tested"),
        (&["--budget=1ms"], "ctl put a 1", 125, "4 left"),
        (&["--faults=pause"], "true", 2, "no kind of faults \"pause\""),
        (&["--report=r.svg"], "true", 2, ".xml"),
        (&["--shrink"], "true", 2, "not for `explore`"),
        (&["--bugdet=1s"], "true", 2, "budget"),
    ] {
        let output = with_script("explore", directory.path(), flags, script);
        let printed = text(&output.stdout) + &text(&output.stderr);
        assert!(
            output.status.code() == Some(code) && printed.contains(part),
            "{flags:?}: {printed}"
        );
    }
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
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
        output.status.code() == Some(1) && text(&output.stdout).contains("(2 reported)"),
        "{output:?}"
    );
}
