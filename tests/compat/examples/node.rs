//! The service for Node.js, with its own test runner.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{check, printed};

#[test]
#[ignore = "needs other languages and protoc: just test-examples"]
fn the_node_service_stops_when_its_lock_is_lost() {
    let packages = packages();
    check("node", |copy| {
        symlink(&packages, copy.join("node_modules")).unwrap();
        let mut command = Command::new("npm");
        command.arg("test");
        command
    });
}

/// The directory `node_modules` of the example.
pub(super) fn packages() -> PathBuf {
    // Kept between runs: only the first one downloads the packages.
    let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join("node-example");
    let source = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (packages, example) = (root.join("examples/node"), source.join("examples/node"));
    fs::create_dir_all(&packages).unwrap();
    // package.json has the relative path of the package kvorum. An earlier run may have left this link.
    let _ = fs::remove_file(root.join("clients"));
    symlink(source.join("clients"), root.join("clients")).unwrap();
    for file in ["package.json", "package-lock.json"] {
        fs::copy(example.join(file), packages.join(file)).unwrap();
    }
    let mut npm = Command::new("npm");
    npm.args(["install", "--ignore-scripts", "--no-audit", "--no-fund"]).current_dir(&packages);
    printed(&mut npm);
    packages.join("node_modules")
}
