//! The package that `cargo publish` would upload, and what `cargo install --git` finds in the
//! repository.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A project that depends on the package in the directory `package`.
const PROJECT: &str = r#"
[package]
name = "embedder"
version = "0.1.0"
edition = "2024"

[dependencies]
kvorum = { path = "package", default-features = false }
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }

[workspace]
exclude = ["package"]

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
    let benchmarks = packages(&["--package=kvorum-bench", "--no-default-features"]);
    let changed: Vec<_> = server.difference(&benchmarks).collect();
    assert!(changed.is_empty(), "bench/Cargo.toml adds features to {changed:?}");
}

/// Otherwise `cargo test --workspace` compiles the library and the program again after `cargo run`.
#[test]
fn the_tests_add_no_feature_to_the_dependencies_of_the_server() {
    let (run, tests) = (packages(&["--edges=no-dev"]), packages(&["--workspace"]));
    let changed: Vec<_> = run.difference(&tests).collect();
    assert!(
        changed.is_empty(),
        "add the tests' features of {changed:?} to `test-features` in bench/Cargo.toml"
    );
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
    let package = project.join("package");
    let _ = fs::remove_dir_all(&package);
    fs::create_dir_all(project.join("src")).unwrap();

    // Uncommitted changes are packaged too.
    let mut pack = cargo(root());
    pack.args(["package", "--package=kvorum", "--no-verify", "--allow-dirty", "--target-dir"]);
    output(pack.arg(project.join("target")));
    let archive = format!("kvorum-{}.crate", env!("CARGO_PKG_VERSION"));
    let archive = project.join("target/package").join(archive);
    output(Command::new("tar").arg("-xzf").arg(&archive).arg("-C").arg(&project));
    fs::rename(project.join(archive.file_stem().unwrap()), &package).unwrap();
    for path in ["README.md", "LICENSE", "proto/etcdserverpb/rpc.proto"] {
        assert!(package.join(path).is_file(), "the package lacks {path}");
    }
    assert!(!package.join("tests").exists(), "the package has tests");

    let readme = fs::read_to_string(package.join("README.md")).unwrap();
    fs::write(project.join("Cargo.toml"), PROJECT).unwrap();
    fs::write(project.join("src/main.rs"), example(&readme)).unwrap();
    // The versions that are already downloaded.
    fs::copy(root().join("Cargo.lock"), project.join("Cargo.lock")).unwrap();
    let mut run = cargo(&project);
    run.args(["run", "--quiet", "--target-dir", "target"]);
    assert_eq!(output(&mut run), "b\"hello\" at revision 2\n");
}
