//! The service in Rust, with the crate `etcd-client`.

use std::fs;
use std::path::Path;

use super::{apart, check};

/// The package that builds the example. Its dependencies are built for other tests anyway.
const PACKAGE: &str = "third-party";

#[test]
fn the_rust_service_stops_when_its_lock_is_lost() {
    if apart::cargo_in_place("test").is_none() {
        return;
    }
    let kvorum = Path::new(env!("CARGO_MANIFEST_DIR"));
    let package = kvorum.join("tests").join(PACKAGE);
    let manifest = fs::read_to_string(package.join("Cargo.toml")).unwrap();
    let manifest = manifest
        .replace("\"../../examples/rust/", "\"")
        .replace("\"../..\"", &format!("{:?}", kvorum.display().to_string()));
    check("rust", |copy| {
        fs::write(copy.join("Cargo.toml"), &manifest).unwrap();
        fs::copy(package.join("Cargo.lock"), copy.join("Cargo.lock")).unwrap();
        let mut command = apart::cargo_in_place("test").unwrap();
        command.args(["--test", "example"]);
        command
    });
}
