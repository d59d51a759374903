//! The service in Go, with etcd's own client.

use std::process::Command;

use super::{check, common, install};

#[test]
fn the_go_service_stops_when_its_lock_is_lost() {
    if is_installed("the service in Go") {
        check("go", |copy| {
            // The relative path in go.mod is wrong for a copy.
            let replace = concat!("-replace=kvorum=", env!("CARGO_MANIFEST_DIR"), "/clients/go");
            install(go().args(["mod", "edit", replace]).current_dir(copy)).unwrap();
            test()
        });
    }
}

/// Whether there is a Go. Otherwise, prints that `what` is skipped.
pub(crate) fn is_installed(what: &str) -> bool {
    let version = Command::new("go").arg("version").output();
    if let Err(error) = &version {
        common::skip(what, &format!("go does not start: {error}"));
    }
    version.is_ok()
}

/// A command that tests the package where it runs.
pub(crate) fn test() -> Command {
    let mut command = go();
    // Without -vet=off, go also analyses all dependencies, which takes longer than to build them.
    command.args(["test", "-vet=off", "-count=1", "-timeout=2m", "."]);
    command
}

/// The command `go`, without arguments.
pub(super) fn go() -> Command {
    let mut command = Command::new("go");
    // With the settings of tests/kubernetes/build.sh, go finds most packages in its cache.
    let flags = std::env::var("GOFLAGS").unwrap_or_default() + " -buildvcs=false -trimpath";
    command.env("CGO_ENABLED", "0").env("GOFLAGS", flags);
    command
}
