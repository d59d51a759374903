//! The service in Python, with pytest.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use super::{check, common, install};

#[test]
fn the_python_service_stops_when_its_lock_is_lost() {
    let Some(environment) = environment("the service in Python") else { return };
    check("python", |_| {
        // pytest has no time limit of its own. After a SIGINT it still ends the cluster.
        let mut command = Command::new("timeout");
        command.args(["--signal=INT", "2m"]).arg(environment.join("bin/pytest"));
        command
    });
}

/// A virtual environment with the packages of the example. Otherwise, prints that `what` is skipped.
pub(super) fn environment(what: &str) -> Option<PathBuf> {
    static INSTALLED: OnceLock<Result<(), String>> = OnceLock::new();
    // Kept between runs: only the first one downloads the packages.
    let environment = Path::new(env!("CARGO_TARGET_TMPDIR")).join("python-example");
    let installed = INSTALLED.get_or_init(|| {
        let source = Path::new(env!("CARGO_MANIFEST_DIR"));
        let requirements = source.join("examples/python/requirements.txt");
        install(Command::new("python3").args(["-m", "venv"]).arg(&environment))?;
        let mut pip = Command::new(environment.join("bin/python"));
        pip.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "-r"]);
        // pip installs a directory again each time.
        install(pip.arg(requirements).arg(source.join("clients/python")))
    });
    if let Err(why) = installed {
        common::skip(what, why);
        return None;
    }
    Some(environment)
}
