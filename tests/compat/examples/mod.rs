//! Runs the examples in `examples/`: services that work only while they hold a lock, and their tests.
//!
//! The test of an example kills the leader, and then lets the lock expire. It must pass. Then it is run
//! without the lines of the service that end with the comment [`REACTION`]. Now it must fail because of
//! [`TWO_WORKERS`]: otherwise, it would not notice a service that ignores the loss of its lock.
//!
//! [`bugs`] runs the programs in `examples/bugs` instead, which `kvorum run` must expose.

mod bugs;
mod download;
mod envtest;
mod failover;
mod go;
#[cfg(target_os = "linux")]
mod in_cluster;
mod node;
mod python;
mod replicated;
mod reuse;
mod rust;

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

/// The comment at the end of a line that reacts to the loss of the lock, in every language.
const REACTION: &str = "stop when the lock is lost";

/// What the test of an example prints when the service ignores the loss of its lock.
const TWO_WORKERS: &str = "two workers at the same time";

/// Tests the service in `examples/{name}`, as it is and without its reaction to the loss of the lock.
///
/// `test` returns the command that runs the example's test. It gets the directory where that will run, a
/// copy that is deleted afterwards. The command finds the path of kvorum in `KVORUM`.
fn check(name: &str, test: impl Fn(&Path) -> Command) {
    passes(name, &test);
    let copy = copy(name);
    let mut is_changed = false;
    for file in fs::read_dir(copy.path()).unwrap().map(|file| file.unwrap().path()) {
        let text = fs::read_to_string(&file).unwrap();
        let ignores = without_reaction(&text);
        is_changed |= ignores != text;
        fs::write(file, ignores).unwrap();
    }
    assert!(is_changed, "no line in examples/{name} ends with \"{REACTION}\"");
    let (passed, output) = run(copy.path(), &test);
    assert!(
        !passed && output.contains(TWO_WORKERS),
        "the service in examples/{name} was changed so that it ignores the loss of its lock. Its test \
         must fail with \"{TWO_WORKERS}\" (passed: {passed}):\n{output}"
    );
}

/// Tests the example in `examples/{name}` as it is. [`check`] describes `test`.
fn passes(name: &str, test: impl Fn(&Path) -> Command) {
    let copy = copy(name);
    let (passed, output) = run(copy.path(), test);
    assert!(passed, "the example in examples/{name} fails:\n{output}");
}

/// A copy of an example, so that tools leave nothing in the source. Directories are not copied, because
/// they are what tools left there, such as installed packages.
fn copy(name: &str) -> TempDir {
    let copy = tempfile::Builder::new().prefix("kvorum-example-").tempdir().unwrap();
    let original = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples").join(name);
    for file in fs::read_dir(original).unwrap().map(Result::unwrap) {
        if file.file_type().unwrap().is_file() {
            fs::copy(file.path(), copy.path().join(file.file_name())).unwrap();
        }
    }
    copy
}

/// Runs the test in `directory`. Returns whether it passed, and what it printed.
fn run(directory: &Path, test: impl Fn(&Path) -> Command) -> (bool, String) {
    let mut command = test(directory);
    let command = command.current_dir(directory).env("KVORUM", test_support::server::kvorum());
    let output =
        command.output().unwrap_or_else(|error| panic!("{command:?} does not start: {error}"));
    let printed = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&printed).into_owned())
}

/// The text without the lines that end with [`REACTION`].
fn without_reaction(text: &str) -> String {
    text.split_inclusive('\n').filter(|line| !line.trim_end().ends_with(REACTION)).collect()
}

/// The standard output of a command that must succeed.
pub(crate) fn printed(command: &mut Command) -> String {
    let output =
        command.output().unwrap_or_else(|error| panic!("{command:?} does not start: {error}"));
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
