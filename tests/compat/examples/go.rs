//! The service in Go, with etcd's own client.

use std::process::Command;

use super::{check, printed};

#[test]
#[ignore = "needs other languages and protoc: just test-examples"]
fn the_go_service_stops_when_its_lock_is_lost() {
    check("go", |copy| {
        // The relative path in go.mod is wrong for a copy.
        let replace = concat!("-replace=kvorum=", env!("CARGO_MANIFEST_DIR"), "/clients/go");
        printed(go().args(["mod", "edit", replace]).current_dir(copy));
        let mut command = go();
        // Without -vet=off, go also analyses all dependencies, which takes longer than to build them.
        command.args(["test", "-vet=off", "-count=1", "-timeout=2m", "."]);
        command
    });
}

/// The command `go`, without arguments.
pub(super) fn go() -> Command {
    let mut command = Command::new("go");
    // With the settings of tests/kubernetes/build.sh, go finds most packages in its cache.
    let flags = std::env::var("GOFLAGS").unwrap_or_default() + " -buildvcs=false -trimpath";
    command.env("CGO_ENABLED", "0").env("GOFLAGS", flags);
    command
}
