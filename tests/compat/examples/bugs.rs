//! The programs in `examples/bugs`: `kvorum run` exposes each bug with its kind of faults, and the
//! corrected twin passes without a finding. `examples/bugs/campaign.py` is the long version, with the whole mix.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use super::{go, printed, python};

/// A program ends when its bug shows. On a slow machine, that can be in a later round of the mix.
const BUG_SECONDS: &str = "150";
/// Longer than the first fault.
const TWIN_SECONDS: &str = "6";

/// The first plans find these bugs. The clean runs count too: if they differ by chance, five runs of two seconds follow
/// each other.
const BUDGET: &str = "--budget=20s";

/// The name of a program, the members of its cluster, the kind of faults, and a part of its message.
///
/// One member needs much less processor time than three.
type Bug = (&'static str, &'static str, &'static str, &'static str);

const IN_GO: &[Bug] = &[
    ("lock-without-fencing", "1", "hold-renewals", "has written after holder"),
    ("lost-session", "1", "hold-renewals", "has not been registered for"),
    ("watch-from-now", "1", "cancel-watch", "bug watch-gap"),
    ("watch-compacted", "1", "compact", "bug watch-gap"),
    ("watch-without-leader", "3", "isolate", "on a member without a leader"),
];

const IN_PYTHON: &[Bug] = &[
    ("repeated_increment", "1", "lose-response", "the counter is"),
    ("no_timeout", "1", "isolate-client", "a call has blocked its loop"),
    ("leader_changed", "1", "fail-request", "given up after \"etcdserver: leader changed\""),
];

#[test]
#[ignore = "needs other languages and protoc: just test-examples"]
fn run_exposes_the_bugs_in_go_and_their_twins_pass() {
    // Kept between runs, so that go need not link it again.
    let program = Path::new(env!("CARGO_TARGET_TMPDIR")).join("bugs-example");
    printed(go::go().args(["build", "-o"]).arg(&program).current_dir(sources("go")));
    check(IN_GO, |name| vec![program.clone().into(), name.into()]);
    explore(
        &[program.into(), "watch-compacted".into()],
        "compact",
        "--seconds=2",
        "bug 1: watch-gap jobs/",
    );
}

#[test]
#[ignore = "needs other languages and protoc: just test-examples"]
fn run_exposes_the_bugs_in_python_and_their_twins_pass() {
    let environment = python::environment();
    let program = |name: &str| {
        let script = sources("python").join(format!("{name}.py"));
        // With -B, Python leaves nothing in the source.
        vec![environment.join("bin/python").into(), "-B".into(), script.into()]
    };
    check(IN_PYTHON, program);
    explore(&program("repeated_increment"), "lose-response", "--steps=2", "counter is \"3\"");
}

fn sources(language: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/bugs").join(language)
}

/// Runs all these bugs at the same time, and then each one's twin. `program` returns a command line.
fn check(bugs: &[Bug], program: impl Fn(&str) -> Vec<OsString>) {
    thread::scope(|scope| {
        for &(name, members, faults, message) in bugs {
            let program = program(name);
            scope.spawn(move || {
                let flags = ["--members", members, "--faults", faults, "--seed=1"];
                let (code, output) = run("run", &flags, &program, &["--seconds", BUG_SECONDS]);
                assert!(
                    code == Some(1) && output.contains(message),
                    "{name} must fail with {message:?} (exit code {code:?}):\n{output}"
                );
                let (code, output) =
                    run("run", &flags, &program, &["--fixed", "--seconds", TWIN_SECONDS]);
                assert_eq!(code, Some(0), "the twin of {name} fails:\n{output}");
            });
        }
    });
}

/// Checks that `explore` reports a bug without the program's own check, and not its twin.
fn explore(program: &[OsString], faults: &str, length: &str, message: &str) {
    let (code, output) =
        run("explore", &["--faults", faults, BUDGET], program, &["--no-check", length]);
    assert!(code == Some(1) && output.contains(message), "{program:?}: {output}");
    let (code, output) =
        run("explore", &["--faults", faults, BUDGET], program, &["--fixed", length]);
    assert_eq!(code, Some(0), "the twin of {program:?} is reported:\n{output}");
}

/// Runs a program on a cluster with these flags. Returns the exit code, and what both printed.
fn run(
    word: &str,
    flags: &[&str],
    program: &[OsString],
    arguments: &[&str],
) -> (Option<i32>, String) {
    let mut command = Command::new("timeout");
    command.args(["--kill-after=10s", "5m"]).arg(test_support::server::kvorum());
    command.arg(word).args(flags).arg("--").args(program).args(arguments);
    let output = command.output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    (output.status.code(), String::from_utf8_lossy(&printed).into_owned())
}
