//! The services in `examples/*/failover`: `kvorum failover` finds their bug, and passes them with `--fixed`.
//! `just manual` does that for the one in Go.

use std::process::Command;
use std::thread;

use super::{node, python};

const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples");

#[test]
#[ignore = "needs other languages: just test-services"]
fn the_python_service_needs_its_settings() {
    let python = python::environment().join("bin/python");
    check(
        &[python.to_str().unwrap(), "python/failover/service.py"],
        "grpc.keepalive_time_ms=10000",
    );
}

#[test]
#[ignore = "needs other languages: just test-services"]
fn the_node_service_needs_its_settings() {
    let packages = format!("NODE_PATH={}", node::packages().display());
    check(&["env", &packages, "node", "node/failover/service.js"], "grpcOptions");
}

/// `fix` is a part of the advice for this language.
fn check(service: &[&str], fix: &str) {
    let failover = |flags: &[&str], arguments: &[&str]| {
        let mut command = Command::new(test_support::server::kvorum());
        command.args(["failover", "--probe=./probe.sh", "--parallel=3"]).args(flags);
        command.arg("--").args(service).args(arguments);
        command
            .env("KVORUM", test_support::server::kvorum())
            .current_dir(EXAMPLES)
            .output()
            .unwrap()
    };
    thread::scope(|scope| {
        scope.spawn(|| {
            let output = failover(&["--faults=pause,isolate,majority"], &["--fixed"]);
            assert!(output.status.success(), "{output:?}");
        });
        let output = failover(&["--faults=pause", "--within=10s"], &[]);
        let table = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.code() == Some(1)
                && table.contains("kept its watch")
                && table.contains(fix),
            "{output:?}"
        );
    });
}
