//! Runs a test a second time, in a network and with mounts of its own (`unshare`). There it may use any
//! port and mount files without being root, and nothing of that is seen outside.

use std::path::PathBuf;
use std::process::Command;

use super::{again, skip};

/// The environment variable with the directory of a test that runs in its namespaces.
const INSIDE: &str = "KVORUM_TEST_NAMESPACE";

/// The directory of the test, if it runs in its namespaces. Else runs it there, and returns `None`
/// when it has passed, or when there can be no namespaces. `files` are environment variables for the
/// test that name files in its directory.
pub(crate) fn enter(files: &[(&str, &str)]) -> Option<PathBuf> {
    if let Some(directory) = std::env::var_os(INSIDE) {
        run("ip", &["link", "set", "lo", "up"]);
        return Some(directory.into());
    }
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "--net", "--"]);
        command
    };
    let probe = unshare().args(["ip", "link", "set", "lo", "up"]).output();
    if !probe.as_ref().is_ok_and(|probe| probe.status.success()) {
        skip(&again::name(), &format!("it needs unshare, ip and user namespaces: {probe:?}"));
        return None;
    }
    let directory = tempfile::Builder::new().prefix("kvorum-namespaces-").tempdir().unwrap();
    let test = again::command();
    again::passes(
        unshare()
            .arg(test.get_program())
            .args(test.get_args())
            .env(INSIDE, directory.path())
            .envs(files.iter().map(|(name, file)| (name, directory.path().join(file)))),
    );
    None
}

/// Runs a command, which must succeed.
pub(crate) fn run(program: &str, arguments: &[&str]) {
    let output = Command::new(program).args(arguments).output().unwrap();
    assert!(output.status.success(), "{program} {arguments:?}: {output:?}");
}
