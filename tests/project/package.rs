//! The packages that `cargo publish` would upload, and what `cargo install --git` finds in the
//! repository.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The crates that are published.
const CRATES: [&str; 4] = ["kvorum-member", "kvorum-server", "kvorum-testing", "kvorum"];

/// The packaged crates name each other by version. This finds them in the directory `packages`.
const PATCH: &str = r#"
[patch.crates-io]
kvorum-member = { path = "packages/kvorum-member" }
kvorum-server = { path = "packages/kvorum-server" }
kvorum-testing = { path = "packages/kvorum-testing" }
"#;

/// A project that depends on the packaged crate.
const PROJECT: &str = r#"
[package]
name = "embedder"
version = "0.1.0"
edition = "2024"

[dependencies]
kvorum = { path = "packages/kvorum", default-features = false }
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }

[workspace]
exclude = ["packages"]

[profile.dev]
debug = false
"#;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Runs a command to its end, and returns what it printed.
fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {}\n{errors}", output.status);
    String::from_utf8(output.stdout).unwrap()
}

fn cargo(directory: &Path) -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    // The packages that the tests need are already downloaded.
    cargo.current_dir(directory).env("CARGO_NET_OFFLINE", "true");
    // tests/run.sh sets it, and it would allow nightly features.
    cargo.env_remove("RUSTC_BOOTSTRAP");
    cargo
}

/// The manifests that cargo reads in a Git repository: all, except in hidden directories and `target`.
fn manifests(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let (path, name) = (entry.path(), entry.file_name());
        if name == "Cargo.toml" {
            found.push(path);
        } else if entry.file_type().unwrap().is_dir()
            && name != "target"
            && !name.to_string_lossy().starts_with('.')
        {
            manifests(&path, found);
        }
    }
}

/// `cargo install --git URL` refuses a repository in which several packages have binaries.
#[test]
fn one_package_of_the_repository_has_binaries() {
    let mut found = Vec::new();
    manifests(root(), &mut found);
    let with_binaries = found.iter().filter(|manifest| {
        let directory = manifest.parent().unwrap();
        let metadata =
            output(cargo(directory).args(["metadata", "--no-deps", "--format-version=1"]));
        let metadata: serde_json::Value = serde_json::from_str(&metadata).unwrap();
        let packages = metadata["packages"].as_array().unwrap();
        let is_own =
            |package: &&serde_json::Value| package["manifest_path"].as_str() == manifest.to_str();
        let package = packages.iter().find(is_own).unwrap();
        let targets = package["targets"].as_array().unwrap();
        targets.iter().any(|target| target["kind"][0] == "bin")
    });
    assert_eq!(with_binaries.collect::<Vec<_>>(), [&root().join("Cargo.toml")]);
    assert!(found.len() > 1, "the benchmarks are a package too");
}

/// The packages that cargo compiles for a selection, each with its features.
fn packages(selection: &[&str]) -> BTreeSet<String> {
    let mut tree = cargo(root());
    tree.args(["tree", "--prefix=none", "--format={p} {f}", "--color=never"]).args(selection);
    output(&mut tree).lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

/// `cargo bench` builds the server and the benchmarks with two commands. If a dependency of the library had other
/// features in the second, it would compile the library again.
#[test]
fn the_benchmarks_add_no_feature_to_the_dependencies_of_the_server() {
    let server = packages(&["--package=kvorum", "--edges=no-dev"]);
    let benchmarks = packages(&["--package=kvorum-bench"]);
    let changed: Vec<_> = server.difference(&benchmarks).collect();
    assert!(changed.is_empty(), "bench/Cargo.toml adds features to {changed:?}");
}

/// Otherwise these commands compile a dependency, and all crates above it, again after `cargo run`.
#[test]
fn the_tests_of_each_crate_reuse_the_build_of_cargo_run() {
    let all = packages(&["--workspace"]);
    for selection in [
        "--edges=no-dev",
        "--package=kvorum",
        "--package=kvorum-testing",
        "--package=kvorum-server",
        "--package=kvorum-member",
    ] {
        let selected = packages(&[selection]);
        let changed: Vec<_> = selected.difference(&all).collect();
        assert!(
            changed.is_empty(),
            "with {selection}, {changed:#?} lack features of the workspace: add them to tests/features/Cargo.toml"
        );
    }
}

/// The README's commands would take a minute longer.
#[test]
fn the_workspace_does_not_depend_on_kube() {
    let locked = fs::read_to_string(root().join("Cargo.lock")).unwrap();
    assert!(!locked.contains("name = \"k8s-openapi\""), "keep examples/operator outside of it");
}

/// The text of the first block of Rust in a document.
fn example(document: &str) -> &str {
    let (_, code) = document.split_once("```rust\n").unwrap();
    code.split_once("```").unwrap().0
}

#[test]
#[ignore = "compiles for minutes: just release-test"]
fn a_new_project_embeds_the_package_without_its_features() {
    let project = Path::new(env!("CARGO_TARGET_TMPDIR")).join("embedder");
    let _ = fs::remove_dir_all(project.join("packages"));
    fs::create_dir_all(project.join("src")).unwrap();

    // Uncommitted changes are packaged too.
    let mut pack = cargo(root());
    pack.arg("package").args(CRATES.map(|name| format!("--package={name}")));
    pack.args(["--no-verify", "--exclude-lockfile", "--allow-dirty", "--target-dir"]);
    output(pack.arg(project.join("target")));
    for name in CRATES {
        let package = project.join("packages").join(name);
        let archive = format!("target/package/{name}-{}.crate", env!("CARGO_PKG_VERSION"));
        fs::create_dir_all(&package).unwrap();
        let mut unpack = Command::new("tar");
        unpack.args(["--strip-components=1", "-xzf"]).arg(project.join(archive));
        output(unpack.arg("-C").arg(&package));
        assert!(package.join("LICENSE").is_file(), "{name} lacks its licence");
        assert!(!package.join("tests").exists(), "{name} has tests");
    }
    let package = project.join("packages/kvorum");
    assert!(package.join("proto/etcdserverpb/rpc.proto").is_file());

    let readme = fs::read_to_string(package.join("README.md")).unwrap();
    fs::write(project.join("Cargo.toml"), [PROJECT, PATCH].concat()).unwrap();
    fs::write(project.join("src/main.rs"), example(&readme)).unwrap();
    // The versions that are already downloaded.
    fs::copy(root().join("Cargo.lock"), project.join("Cargo.lock")).unwrap();
    let mut run = cargo(&project);
    run.args(["run", "--quiet", "--target-dir", "target"]);
    assert_eq!(output(&mut run), "b\"hello\" at revision 2\n");
}
