//! Runs scripts with `kvorum`, `etcdctl` and `etcdutl` on the `PATH`.

use std::path::Path;

use test_support::process::{Process, strings};
use test_support::server::kvorum;

/// A variable for etcdctl and `kvorum`. The default of five seconds is too short for a busy machine. A command that
/// must time out replaces it with `--command-timeout`.
pub(crate) const LONG_TIMEOUT: (&str, &str) = ("ETCDCTL_COMMAND_TIMEOUT", "60s");

/// A working directory and variables.
pub(crate) struct Shell {
    pub(crate) directory: tempfile::TempDir,
    variables: Vec<(String, String)>,
}

impl Shell {
    pub(crate) fn new(endpoints: &str) -> Shell {
        let directory = tempfile::tempdir().unwrap();
        for name in ["kvorum", "etcdctl", "etcdutl"] {
            std::os::unix::fs::symlink(kvorum(), directory.path().join(name)).unwrap();
        }
        let path = format!("{}:{}", directory.path().display(), std::env::var("PATH").unwrap());
        let mut shell = Shell { directory, variables: Vec::new() };
        shell.set("PATH", path).set("ETCDCTL_ENDPOINTS", endpoints);
        shell.set(LONG_TIMEOUT.0, LONG_TIMEOUT.1);
        shell
    }

    pub(crate) fn set(&mut self, name: &str, value: impl ToString) -> &mut Shell {
        self.variables.push((name.to_owned(), value.to_string()));
        self
    }

    /// The script ends at the first command that fails. Begin it with `exec` to signal the command.
    pub(crate) fn start(&self, script: &str) -> Process {
        let variables: Vec<_> =
            self.variables.iter().map(|(name, value)| (&**name, &**value)).collect();
        let arguments = strings(&["-e", "-o", "pipefail", "-c", script]);
        Process::with_environment(Path::new("bash"), self.directory.path(), &arguments, &variables)
    }

    /// The exit code, and both outputs.
    pub(crate) fn run(&self, script: &str) -> (Option<i32>, String) {
        let mut process = self.start(script);
        (process.ended().code(), process.log())
    }

    #[track_caller]
    pub(crate) fn ok(&self, script: &str) -> String {
        self.expect(script, 0, "")
    }

    #[track_caller]
    pub(crate) fn expect(&self, script: &str, code: i32, text: &str) -> String {
        expect_end(self.start(script), script, code, text)
    }
}

/// Waits for a script that was started. Returns both outputs.
#[track_caller]
pub(crate) fn expect_end(mut process: Process, script: &str, code: i32, text: &str) -> String {
    let found = process.ended().code();
    let output = process.log();
    assert!(
        found == Some(code) && output.contains(text),
        "{script}\nexit code {found:?}\n{output}"
    );
    output
}
