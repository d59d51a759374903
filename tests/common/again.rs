//! Runs a test a second time, in a process of its own.

use std::process::Command;

/// The environment variable that is set for a test in a process of its own.
const ALONE: &str = "KVORUM_TEST_ALONE";

/// The name of the running test. The test runner names the test's thread so.
pub fn name() -> String {
    std::thread::current().name().expect("this is the thread of a test").to_owned()
}

/// The command that runs this test alone.
pub fn command() -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", &name(), "--include-ignored", "--nocapture"]);
    command
}

/// Runs a command that runs this test, and asserts that the test has run and passed.
pub fn passes(command: &mut Command) {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && text.contains(" 1 passed;"), "{}: {text}", output.status);
}

/// Whether this test runs in a process of its own. If not, runs it in one, and returns when it has passed.
///
/// A test needs this if it expects a port or a file lock to be free as soon as it is closed. Each process that another
/// test starts has copies of all descriptors until its `exec`.
pub fn in_own_process() -> bool {
    if std::env::var_os(ALONE).is_some() {
        return true;
    }
    passes(command().env(ALONE, "1"));
    false
}
