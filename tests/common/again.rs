//! Runs a test a second time, in a process of its own.

use std::process::Command;

/// The name of the running test. The test runner names the test's thread so.
pub(crate) fn name() -> String {
    std::thread::current().name().expect("this is the thread of a test").to_owned()
}

/// The command that runs this test alone.
pub(crate) fn command() -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", &name(), "--include-ignored", "--nocapture"]);
    command
}

/// Runs a command that runs this test, and asserts that the test has run and passed.
pub(crate) fn passes(command: &mut Command) {
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && text.contains(" 1 passed;"), "{}: {text}", output.status);
}
