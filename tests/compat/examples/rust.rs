//! The service in Rust, with the crate `etcd-client`.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::check;

/// The package that builds the example. Its dependencies are built for other tests anyway.
const PACKAGE: &str = "third-party";

#[test]
#[ignore = "needs other languages and protoc: just test-examples"]
fn the_rust_service_stops_when_its_lock_is_lost() {
    let kvorum = Path::new(env!("CARGO_MANIFEST_DIR"));
    let package = kvorum.join("tests").join(PACKAGE);
    let manifest = fs::read_to_string(package.join("Cargo.toml")).unwrap();
    let manifest = manifest
        .replace("\"../../examples/rust/", "\"")
        .replace("\"../features\"", &format!("{:?}", kvorum.join("tests/features")))
        .replace("\"../..\"", &format!("{:?}", kvorum.display().to_string()));
    check("rust", |copy| {
        fs::write(copy.join("Cargo.toml"), &manifest).unwrap();
        fs::copy(package.join("Cargo.lock"), copy.join("Cargo.lock")).unwrap();
        // `just build-third-party` has built the dependencies there, without the variable of tests/run.sh.
        let mut command = Command::new(env!("CARGO"));
        command.args(["test", "--locked", "--test", "example", "--target-dir"]);
        command.arg(kvorum.join("target")).env_remove("RUSTC_BOOTSTRAP");
        // Outside the checkout, cargo does not find the profile with which they were built.
        command.arg("--config").arg(kvorum.join(".cargo/config.toml"));
        command
    });
}
