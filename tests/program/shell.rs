//! Runs scripts with `kvorum`, `etcdctl` and `etcdutl` on the `PATH`.

use std::path::Path;

use crate::common::process::{Process, strings};
use crate::common::server::kvorum;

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
        let (found, output) = self.run(script);
        assert!(
            found == Some(code) && output.contains(text),
            "{script}\nexit code {found:?}\n{output}"
        );
        output
    }
}
