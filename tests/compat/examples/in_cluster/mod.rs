//! What `kvorum kubernetes` gives a program that expects a pod: the files of a service account, the endpoints of the
//! API server, and the calls of an APIService.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use test_support::ports::free_port;

use super::envtest::assets;
use super::run;

fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/examples/in_cluster").join(name)
}

/// `kvorum kubernetes`, with a limit for the scripts that wait for a condition.
fn kubernetes() -> Command {
    let mut command = Command::new("timeout");
    command.arg("5m").arg(test_support::server::kvorum()).arg("kubernetes");
    command.env("KUBEBUILDER_ASSETS", assets());
    command
}

#[test]
#[ignore = "needs curl, Python, namespaces and a kube-apiserver: just test-envtest"]
fn an_aggregated_api_server_runs_with_the_configuration_of_a_pod() {
    let (directory, port) = (tempfile::tempdir().unwrap(), free_port().to_string());
    let (_, output) = run(directory.path(), |directory| {
        let mut command = kubernetes();
        command.args(["--in-cluster", "--service-account=shop/gauges", "--controllers", "--tls"]);
        command.arg(format!("--webhook=shop/gauges:6443={port},shop/gauges:8443=1"));
        command.arg("--apply").arg(script("gauges.yaml"));
        command.args(["--", "sh"]).arg(script("pod.sh")).arg(&port);
        command.env("TMPDIR", directory).env("https_proxy", "http://127.0.0.1:1");
        command.env_remove("no_proxy").env_remove("NO_PROXY");
        command
    });
    assert!(output.contains("\nall checks have passed"), "{output}");
    assert!(output.contains("give kvorum --webhook shop/other:443=PORT"), "{output}");
}

#[test]
#[ignore = "needs curl and a kube-apiserver: just test-envtest"]
fn the_endpoints_follow_the_flags_of_the_api_server() {
    let directory = tempfile::tempdir().unwrap();
    let config = "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresources:\n\
        - {resources: [secrets], providers: [{aesgcm: {keys: [{name: a, secret: MDEyMzQ1Njc4OWFiY2RlZg==}]}}]}";
    fs::write(directory.path().join("encryption.yaml"), config).unwrap();
    let flags = "--bind-address=127.0.0.2 --etcd-prefix=other/ --encryption-provider-config=encryption.yaml";
    let check = r#"set -ex
        address=$(kubectl get endpoints kubernetes -o jsonpath='{..ip}:{..port}')
        curl -fsS --noproxy '*' --cacert "$KVORUM_KUBERNETES_DIRECTORY/ca.crt" "https://$address/readyz"
        kubectl get endpointslices kubernetes"#;
    let (passed, output) = run(directory.path(), |_| {
        let mut command = kubernetes();
        command.args(["--api-server-flags", flags, "--", "sh", "-c", check]);
        command
    });
    assert!(passed && output.contains("address=127.0.0.2:"), "{output}");
}

#[test]
#[ignore = "needs unshare, Python and namespaces: just test-envtest"]
fn the_files_of_a_pod_change_nothing_else_and_a_system_without_namespaces_is_named() {
    let directory = tempfile::tempdir().unwrap();
    let (passed, output) = run(directory.path(), |_| {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh"]).arg(script("mounts.sh"));
        command
    });
    assert!(passed, "{output}");
}
