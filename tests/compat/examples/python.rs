//! The service in Python, with pytest.

use std::path::Path;
use std::process::Command;

use super::{check, common, install};

#[test]
fn the_python_service_stops_when_its_lock_is_lost() {
    // Kept between runs: only the first one downloads the packages.
    let environment = Path::new(env!("CARGO_TARGET_TMPDIR")).join("python-example");
    let requirements =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/python/requirements.txt");
    let installed = install(Command::new("python3").args(["-m", "venv"]).arg(&environment))
        .and_then(|()| {
            let mut pip = Command::new(environment.join("bin/python"));
            pip.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "-r"]);
            install(pip.arg(requirements))
        });
    if let Err(why) = installed {
        return common::skip("the service in Python", &why);
    }
    check("python", |_| {
        // pytest has no time limit of its own. After a SIGINT it still ends the cluster.
        let mut command = Command::new("timeout");
        command.args(["--signal=INT", "2m"]).arg(environment.join("bin/pytest"));
        command
    });
}
