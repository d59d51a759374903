//! Runs kubectl as the administrator.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use crate::program::test_cluster::process::{Output, Process, Variables};

/// Time for a program or a CRD to get ready.
pub(super) const START_MAX: Duration = Duration::from_secs(120);
/// An error has the first so many lines that kubectl has written.
const ERROR_LINES_MAX: usize = 30;
/// kubectl remembers the resources there. The command must not get this cache, because it lacks later CRDs.
const OWN_CACHE: &str = "apply-cache";

pub(super) struct Kubectl {
    pub(super) program: PathBuf,
    /// That of the control plane.
    pub(super) directory: PathBuf,
    pub(super) variables: Variables,
}

impl Kubectl {
    /// Returns its standard output, or why it has failed.
    pub(super) async fn run(&self, arguments: &[&str]) -> Result<String, String> {
        let (file, errors) = (self.directory.join("kubectl-output"), Output::new(false, true));
        // An `Output` keeps only the end of a long text.
        let shell = [
            "/bin/sh".into(),
            "-c".into(),
            r#"exec "$@" >"$0""#.into(),
            file.clone(),
            self.program.clone(),
        ];
        let mut cache = OsString::from("--cache-dir=");
        cache.push(self.directory.join(OWN_CACHE));
        let arguments = arguments.iter().map(OsString::from).chain([cache]);
        let words = shell.map(OsString::from).into_iter().chain(arguments);
        let variables = super::variables::of_kubectl(self.variables.clone());
        let process = Process::start(&Vec::from_iter(words), &variables, &errors, true);
        let code = process.map_err(|error| format!("cannot start kubectl: {error}"))?.ended().await;
        if code == 0 {
            return fs::read_to_string(file)
                .map_err(|error| format!("cannot read the output of kubectl: {error}"));
        }
        let errors = errors.all().await;
        let mut lines: Vec<&str> =
            errors.lines().filter(|line| !line.starts_with("Warning: ")).collect();
        if lines.len() > ERROR_LINES_MAX {
            lines.splice(ERROR_LINES_MAX.., ["(further errors are not shown; fix these first)"]);
        }
        Err(lines.join("\n"))
    }
}
