//! The service in Python, with pytest.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Once;

use super::{check, printed};

#[test]
#[ignore = "needs other languages and protoc: just test-examples"]
fn the_python_service_stops_when_its_lock_is_lost() {
    let environment = environment();
    check("python", |_| {
        // pytest has no time limit of its own. After a SIGINT it still ends the cluster.
        let mut command = Command::new("timeout");
        command.args(["--signal=INT", "2m"]).arg(environment.join("bin/pytest"));
        command
    });
}

/// A virtual environment with the packages of the example.
pub(super) fn environment() -> PathBuf {
    static INSTALLED: Once = Once::new();
    // Kept between runs: only the first one downloads the packages.
    let environment = Path::new(env!("CARGO_TARGET_TMPDIR")).join("python-example");
    INSTALLED.call_once(|| {
        let source = Path::new(env!("CARGO_MANIFEST_DIR"));
        let requirements = source.join("examples/python/requirements.txt");
        printed(Command::new("python3").args(["-m", "venv"]).arg(&environment));
        let mut pip = Command::new(environment.join("bin/python"));
        pip.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "-r"]);
        // pip installs a directory again each time.
        printed(pip.arg(requirements).arg(source.join("clients/python")));
    });
    environment
}
