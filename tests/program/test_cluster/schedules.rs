//! `kvorum test-cluster --schedule`: what it refuses before the run, and reports that are not lost.

use std::path::Path;
use std::process::{Command, Output};

use test_support::process::{Process, strings};
use test_support::server::kvorum;
use test_support::wait::until_blocking;

use super::json_file;

/// Runs the command to its end.
fn run(directory: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(kvorum());
    command.arg("test-cluster").args(arguments).current_dir(directory).output().unwrap()
}

fn error(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn a_report_that_cannot_be_written_is_refused_before_the_run() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::create_dir(directory.path().join("directory.html")).unwrap();
    for path in ["missing/report.html", "directory.html"] {
        let report = format!("--report={path}");
        let output = run(directory.path(), &["--schedule=at 100ms: heal", &report]);
        let error = error(&output);
        assert!(error.contains(&format!("cannot write the report {path}: ")), "{error}");
        assert!(output.status.code() == Some(1) && output.stdout.is_empty(), "{output:?}");
    }
    // The check leaves nothing, and no earlier report survives a failed start.
    std::fs::write(directory.path().join("old.html"), "old").unwrap();
    std::os::unix::fs::symlink("new.html", directory.path().join("link.html")).unwrap();
    for path in ["new.html", "old.html", "link.html"] {
        let report = format!("--report={path}");
        let output = run(directory.path(), &["--members=0", "--schedule=end at 1s", &report]);
        assert!(error(&output).contains("a test cluster has 1 to 9 members"), "{output:?}");
    }
    assert!(!directory.path().join("new.html").exists());
    assert!(
        !directory.path().join("old.html").exists()
            && directory.path().join("link.html").is_symlink()
    );
}

#[test]
fn a_report_that_can_no_longer_be_written_is_printed() {
    let directory = tempfile::tempdir().unwrap();
    let reports = directory.path().join("reports");
    std::fs::create_dir(&reports).unwrap();
    let schedule = "--schedule=at 0s: kill leader, after 100ms restart all; end at 1h";
    let arguments = ["test-cluster", schedule, "--report=reports/report.html", "--output=c.json"];
    let mut process = Process::start(&kvorum(), directory.path(), &strings(&arguments));
    json_file(&directory.path().join("c.json"));
    std::fs::remove_dir(&reports).unwrap();
    until_blocking("the kill", || {
        let report = run(directory.path(), &["--control=c.json", "report"]).stdout;
        String::from_utf8_lossy(&report).contains("kill leader (m").then_some(())
    });
    assert_eq!(process.terminate().code(), Some(1));
    let log = process.log();
    assert!(log.contains("cannot write the report reports/report.html: "), "{log}");
    assert!(log.contains("kill leader (m"), "{log}");
}

/// In CI, the variable with the schedule may not be set.
#[test]
fn an_empty_schedule_starts_no_cluster() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("faults.txt"), "# nothing yet\r\n").unwrap();
    for schedule in ["", " \n", "faults.txt"] {
        let output = run(directory.path(), &["--schedule", schedule]);
        let error = error(&output);
        assert!(
            error.contains("the schedule is empty") && error.contains("at 5s: kill"),
            "{error}"
        );
        assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
    }
}

#[test]
fn an_action_that_fails_is_an_error_after_the_report() {
    let directory = tempfile::tempdir().unwrap();
    // As PowerShell saves it.
    let schedule = "\u{feff}at 100ms: kill m1, pause m1\r\n".encode_utf16();
    let schedule: Vec<u8> = schedule.flat_map(u16::to_le_bytes).collect();
    std::fs::write(directory.path().join("faults.txt"), schedule).unwrap();
    let output = run(directory.path(), &["--schedule=faults.txt", "--report=report.json"]);
    assert!(error(&output).contains("`pause m1` of the schedule failed: "), "{output:?}");
    assert!(!output.status.success() && directory.path().join("report.json").exists());

    let output = run(directory.path(), &["--schedule=fault.txt"]);
    assert!(error(&output).contains("fault.txt: there is no such file"), "{output:?}");
}
