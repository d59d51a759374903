//! Runs a test a second time, in a network and with mounts of its own (`unshare`). There it may use any
//! port and mount files without being root, and nothing of that is seen outside.

use std::path::PathBuf;
use std::process::Command;

use super::again;

/// The environment variable with the directory of a test that runs in its namespaces.
const INSIDE: &str = "KVORUM_TEST_NAMESPACE";

/// The directory of the test, if it runs in its namespaces. Else runs it there, and returns `None`
/// when it has passed. `files` are environment variables for the test that name files in its directory.
pub fn enter(files: &[(&str, &str)]) -> Option<PathBuf> {
    if let Some(directory) = std::env::var_os(INSIDE) {
        run("ip", &["link", "set", "lo", "up"]);
        return Some(directory.into());
    }
    let directory = tempfile::Builder::new().prefix("kvorum-namespaces-").tempdir().unwrap();
    let test = again::command();
    again::passes(
        Command::new("unshare")
            .args(["--map-root-user", "--mount", "--net", "--"])
            .arg(test.get_program())
            .args(test.get_args())
            .env(INSIDE, directory.path())
            .envs(files.iter().map(|(name, file)| (name, directory.path().join(file)))),
    );
    None
}

/// Runs a command, which must succeed.
pub fn run(program: &str, arguments: &[&str]) {
    let output = Command::new(program).args(arguments).output().unwrap();
    assert!(output.status.success(), "{program} {arguments:?}: {output:?}");
}
