//! What the packages of other languages must have in common with the program.

use std::fs;

use crate::sources::root;

const OF_PROGRAM: &str = "src/program/test_cluster/other_clusters.rs";

/// The lines of the kubeconfig that leads to no cluster.
fn kubeconfig(file: &str) -> Vec<String> {
    let text = fs::read_to_string(root().join(file)).unwrap();
    let lines = text.split_once("\napiVersion: v1\n").unwrap().1.lines();
    lines.take_while(|line| line.contains(": ")).map(str::to_owned).collect()
}

/// The quoted names in the list that begins with `name`.
fn list(file: &str, name: &str) -> Vec<String> {
    let text = fs::read_to_string(root().join(file)).unwrap();
    let lines = text.split_once(name).unwrap().1.lines().skip(1);
    lines.map_while(|line| line.split(['"', '\'']).nth(1)).map(str::to_owned).collect()
}

/// A package hides them before any program runs, so each has its own list and its own kubeconfig.
#[test]
fn all_packages_hide_the_same_variables_of_real_clusters() {
    let expected = list(OF_PROGRAM, "const OF_KUBERNETES");
    assert!(expected.iter().any(|name| name == "KUBERNETES_SERVICE_HOST"));
    for (file, name) in [
        ("clients/go/controlplane/realcluster.go", "var ofOtherClusters"),
        ("clients/node/real-cluster.js", "const OF_OTHER_CLUSTERS"),
        ("clients/python/src/kvorum/_real_cluster.py", "OF_OTHER_CLUSTERS ="),
        ("clients/rust/src/real_cluster.rs", "const OF_OTHER_CLUSTERS"),
    ] {
        assert_eq!(list(file, name), expected, "{file}");
        assert_eq!(kubeconfig(file), kubeconfig(OF_PROGRAM), "{file}");
    }
}

/// Users find their upgrade steps by the version, however they have installed kvorum.
#[test]
fn all_packages_and_samples_have_the_version_of_the_program() {
    let version = env!("CARGO_PKG_VERSION");
    for (file, expected) in [
        ("CHANGELOG.md", format!("## {version}")),
        ("clients/node/package.json", format!(r#""version": "{version}","#)),
        ("clients/python/pyproject.toml", format!(r#"version = "{version}""#)),
        ("clients/rust/Cargo.toml", format!(r#"version = "{version}""#)),
        ("config/compose.yaml", format!("image: kvorum:{version}")),
        ("config/kubernetes-statefulset.yaml", format!("image: kvorum:{version}")),
        ("config/kubernetes-static-pod.yaml", format!("image: kvorum:{version}")),
        ("docs/installation.md", format!("kvorum:{version}")),
        ("docs/statefulset.md", format!("image: kvorum:{version}")),
        ("package.json", format!(r#""version": "{version}","#)),
    ] {
        let text = fs::read_to_string(root().join(file)).unwrap();
        assert!(text.contains(&expected), "{file} lacks {expected}");
    }
}
