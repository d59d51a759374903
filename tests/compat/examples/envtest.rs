//! The examples that start a kube-apiserver on kvorum: with the envtest of controller-runtime, and with a
//! script.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use super::run;

/// Where envtest finds the kube-apiserver.
const KUBE_APISERVER: &str = "TEST_ASSET_KUBE_APISERVER";

/// The directory of the kube-apiserver.
pub(super) fn assets() -> PathBuf {
    let path = env::var_os(KUBE_APISERVER);
    let path = path
        .unwrap_or_else(|| panic!("set {KUBE_APISERVER} to a kube-apiserver, beside a kubectl"));
    Path::new(&path).parent().unwrap().to_owned()
}

/// Runs a command in a directory of `examples`. It must leave no temporary file.
pub(super) fn run_in(example: &str, command: impl Fn() -> Command) -> (bool, String) {
    let temporary = tempfile::tempdir().unwrap();
    let result = run(&Path::new(env!("CARGO_MANIFEST_DIR")).join("examples").join(example), |_| {
        let mut command = command();
        // An API server can take longer than the default on a busy machine.
        command.env("TMPDIR", temporary.path()).env("KUBEBUILDER_CONTROLPLANE_START_TIMEOUT", "2m");
        command
    });
    let left: Vec<_> = fs::read_dir(temporary.path()).unwrap().map(Result::unwrap).collect();
    assert!(
        left.is_empty(),
        "{example} left {left:?}. envtest leaves k8s_test_framework_* if it repeats a start that has failed or timed out; \
         set KUBEBUILDER_ATTACH_CONTROL_PLANE_OUTPUT=true to see why. The output:\n{}",
        result.1
    );
    result
}

/// Runs the tests of a package in Go, which `just build-envtest` has built.
fn go_test(example: &str, flags: &[&str]) -> (bool, String) {
    let name = example.rsplit('/').next().unwrap();
    run_in(example, || {
        let mut command =
            Command::new(format!("{}/target/envtest/{name}.test", env!("CARGO_MANIFEST_DIR")));
        command.args(["-test.v", "-test.timeout=20m"]).args(flags);
        command.env("TEST_ASSET_ETCD", test_support::server::kvorum());
        command
    })
}

#[test]
#[ignore = "needs Go and a kube-apiserver: just test-envtest"]
fn envtest_runs_on_kvorum_with_resets_and_faults() {
    let (passed, output) = go_test("envtest", &[]);
    assert!(passed, "{output}");

    let test = |flags: &[&str]| go_test("envtest/controller", flags);
    let (passed, output) = test(&["-members"]);
    assert!(passed && !output.contains("--- SKIP"), "{output}");
    let (_, output) = test(&["-test.run=StaleCache", "-test.count=3", "-trusts-cache"]);
    for line in ["--- FAIL", "s controller.test[test] create Widget default/lamp ", ".db --at "] {
        assert_eq!(output.matches(line).count(), 3, "{line}: {output}");
    }
    assert!(
        output.matches("s manager/widget create ConfigMap default/lamp-").count() >= 6,
        "{output}"
    );
}

#[test]
#[ignore = "needs Go and a kube-apiserver: just test-envtest"]
fn explore_finds_the_bugs_of_controllers_and_their_twins_pass() {
    let (passed, output) = go_test("envtest/explore", &[]);
    assert!(passed && output.contains("--- PASS: TestChild"), "{output}");
}

#[test]
#[ignore = "needs Go and a kube-apiserver: just test-envtest"]
fn the_script_starts_a_control_plane_that_can_be_reset() {
    let assets = assets();
    let script = r#"set -e; state=$(dirname "$KUBECONFIG")/state; kvorum state save "$state"
        kubectl create namespace shop; kubectl delete namespace shop --wait=false
        kvorum state diff "$state" || kvorum state reset "$state"; kubectl create namespace shop"#;
    let (passed, output) = run_in("kubernetes", || {
        let mut command = Command::new("bash");
        command.args(["up.sh", "sh", "-c", script]).env("KUBEBUILDER_ASSETS", &assets);
        // kubectl writes its cache there.
        command.env("HOME", env!("CARGO_TARGET_TMPDIR"));
        command
    });
    let added = "+ /registry/namespaces/shop (Namespace shop)";
    assert!(passed && output.contains(added), "{output}");
}

#[test]
#[ignore = "needs curl, openssl, Python and a kube-apiserver: just test-envtest"]
fn a_control_plane_runs_workloads_and_webhooks_and_loses_its_leader() {
    let (assets, port) = (assets(), test_support::ports::free_port().to_string());
    let script = r#"timeout 10m "$KVORUM" kubernetes --nodes=2 --members=3 --tls --apply=manifests,/dev/stdin \
        --webhook="shop/hooks=$0" --service-account=shop/operator --log-dir="$LOGS" \
        --api-server-flags="--v=2 --feature-gates=ContextualLogging=false" \
        -- sh test.sh "$0" >>"$LOGS/kvorum" 2>&1; echo "exit code $?"; cat "$LOGS/kvorum""#;
    let logs = tempfile::tempdir().unwrap();
    let (_, output) = run_in("../tests/compat/examples/kubernetes", || {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("cat operator.yaml | {{ {script}; }}"), &port]);
        command
            .env("KUBEBUILDER_ASSETS", &assets)
            .env("LOGS", logs.path())
            .env_remove("NO_PROXY")
            .envs([
                ("KUBERC", "kuberc"),
                ("KUBERNETES_SERVICE_HOST", "127.0.0.1"),
                ("HELM_KUBEAPISERVER", "https://127.0.0.1:1"),
                ("HTTPS_PROXY", "http://127.0.0.1:1"),
                ("no_proxy", "example.com"),
            ]);
        command
    });
    for part in [
        "--apply skips manifests/values/values.yaml",
        "--apply skips an incomplete definition in manifests/patches/web.yaml",
        "skips its other definition in manifests/patches/hooks.yaml",
        "without the Secret \"forgotten\";",
        "exit code 7",
    ] {
        assert_eq!(output.matches(part).count(), 1, "{part}: {output}");
    }
}

#[test]
#[ignore = "needs a kube-apiserver: just test-envtest"]
fn a_typing_error_in_a_subdirectory_fails_the_start_and_a_large_object_does_not() {
    let directory = tempfile::tempdir().unwrap();
    let map = |name, rest: &str| {
        format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}}}\n{rest}")
    };
    let large = format!("data: {{page: '{}'}}", "<>".repeat(30_000));
    fs::create_dir(directory.path().join("more")).unwrap();
    fs::write(directory.path().join("a, \"b\".yaml"), map("large", &large)).unwrap();
    fs::write(directory.path().join("more/wrong.yaml"), map("wrong", "daat: {}")).unwrap();
    let (passed, output) = run(directory.path(), |_| {
        let mut command = Command::new(test_support::server::kvorum());
        command.args(["kubernetes", "--apply=.", "--", "true"]).env("KUBEBUILDER_ASSETS", assets());
        command
    });
    assert!(!passed && output.contains("more/wrong.yaml") && output.contains("daat"), "{output}");
    assert!(!output.contains("large"), "{output}");
}

#[test]
#[ignore = "needs a kube-apiserver: just test-envtest"]
fn the_output_of_kubebuilder_is_applied_and_its_crds_need_no_wait() {
    let (passed, output) = run_in("../tests/compat/examples/kubernetes", || {
        let mut command = Command::new(test_support::server::kvorum());
        command.args(["kubernetes", "--apply=scaffold.yaml", "--webhook=shop/hooks"]);
        command.args(["--", "sh", "applied.sh"]).env("KUBEBUILDER_ASSETS", assets());
        command
    });
    assert!(passed && output.contains("skips the ServiceMonitor \"metrics\""), "{output}");
    assert!(output.contains("kvorum-images has no effect"), "{output}");
}

#[test]
#[ignore = "needs a kube-apiserver: just test-envtest"]
fn a_test_says_what_its_images_do_and_a_reset_undoes_that() {
    let (passed, output) = run_in("../tests/compat/examples/kubernetes", || {
        let mut command = Command::new(test_support::server::kvorum());
        command.args(["kubernetes", "--nodes=1", "--", "sh", "images.sh"]);
        command.env("KUBEBUILDER_ASSETS", assets());
        command
    });
    assert!(passed, "{output}");
    let warnings = Vec::from_iter(output.lines().filter(|line| line.contains("kvorum: warning:")));
    assert_eq!(warnings.len(), 3, "{output}");
    for part in ["the key \"Crashes\"", "default/notebook has a port", "\"wbe:2\" in the ConfigMap"]
    {
        assert!(warnings.iter().any(|warning| warning.contains(part)), "{part}: {output}");
    }
}

/// Runs a script that starts its own control plane.
fn run_script(interpreter: &str, script: &str) -> (bool, String) {
    run_in("../tests/compat/examples/kubernetes", || {
        let mut command = Command::new(interpreter);
        command.arg(script).env("KUBEBUILDER_ASSETS", assets());
        command
    })
}

#[test]
#[ignore = "needs a kube-apiserver: just test-envtest"]
fn awkward_manifests_give_the_same_cluster_as_with_kubectl() {
    let (passed, output) = run_script("bash", "awkward.sh");
    assert!(passed, "{output}");
}

#[test]
#[ignore = "needs Python and a kube-apiserver: just test-envtest"]
fn policies_webhooks_and_schemas_are_enforced_after_a_start_a_save_and_a_reset() {
    let (passed, output) = run_script("python3", "enforced.py");
    assert!(passed && !output.contains("may not enforce"), "{output}");
}

#[test]
#[ignore = "needs Python and a kube-apiserver: just test-envtest"]
fn a_failed_command_shows_its_writes_and_its_cluster_can_be_opened() {
    let (passed, output) = run_script("python3", "opened.py");
    assert!(passed, "{output}");
}

#[test]
#[ignore = "needs a kube-apiserver: just test-envtest"]
fn a_crd_that_cannot_be_established_fails_the_start_with_its_reason() {
    let (passed, output) = run_in("../tests/compat/examples/kubernetes", || {
        let mut command = Command::new(test_support::server::kvorum());
        command.args(["kubernetes", "--apply=enforced.yaml", "--", "true"]);
        command.env("KUBEBUILDER_ASSETS", assets());
        command
    });
    assert!(!passed && output.contains("caBundle, or add --webhook shop/hooks"), "{output}");
}

#[test]
#[ignore = "needs a kube-apiserver: just test-envtest"]
fn a_start_from_the_cache_has_the_objects_of_a_fresh_one_and_none_of_an_earlier_test() {
    let cache = tempfile::tempdir().unwrap();
    let script = r#"set -e; kubectl get clusterrole view -o jsonpath='{.metadata.uid}{"\n"}'
        kubectl get clusterroles,clusterrolebindings,roles,rolebindings,priorityclasses -A -o yaml --show-managed-fields |
            grep -vE '(uid|resourceVersion|creationTimestamp|time):'
        kubectl delete clusterrole edit"#;
    let start = |flag: &str| {
        let mut command = Command::new(test_support::server::kvorum());
        command.args(["kubernetes", flag, "--", "sh", "-c", script]);
        command.env("KUBEBUILDER_ASSETS", assets()).env("XDG_CACHE_HOME", cache.path());
        let output = command.stdin(Stdio::null()).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let output = String::from_utf8(output.stdout).unwrap();
        let (uid, objects) = output.split_once('\n').unwrap();
        (uid.to_owned(), objects.to_owned())
    };
    let fresh = start("--members=1");
    assert!(start("--members=3") == fresh, "the cache was not used, or has other objects");
    let (uid, objects) = start("--api-server-flags=--etcd-prefix=/other");
    assert!(uid != fresh.0 && objects == fresh.1);
    assert_eq!(fs::read_dir(cache.path().join("kvorum/default-objects")).unwrap().count(), 1);
}

#[test]
#[ignore = "needs curl, openssl and a kube-apiserver: just test-envtest"]
fn the_api_server_takes_the_address_certificate_and_tokens_of_the_user_and_lists_a_crd_at_once() {
    let directory = tempfile::tempdir().unwrap();
    let crd = |kind: &str| {
        format!(
            "---\napiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\n\
             metadata: {{name: {kind}s.shop.example}}\n\
             spec: {{group: shop.example, scope: Namespaced, names: {{plural: {kind}s, kind: X{kind}}}, versions: \
             [{{name: v1, served: true, storage: true, schema: {{openAPIV3Schema: {{type: object}}}}}}]}}\n"
        )
    };
    fs::write(directory.path().join("crds.yaml"), ["lamp", "desk", "sofa"].map(crd).concat())
        .unwrap();
    fs::write(directory.path().join("users.csv"), "secret,editor,1,\"system:masters\"\r\n")
        .unwrap();
    let script = r#"set -e
        openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=own -addext subjectAltName=IP:127.0.0.2 -keyout own.key -out own.crt
        timeout 10m "$KVORUM" kubernetes --apply=crds.yaml --api-server-flags="--bind-address=127.0.0.2 --secure-port=$PORT \
            --tls-cert-file=own.crt --tls-private-key-file=own.key --token-auth-file=users.csv" -- sh -ec '
            for kind in lamps desks sofas; do
                curl -sSf --noproxy "*" --cacert own.crt -H "Authorization: Bearer secret" "https://127.0.0.2:$PORT/apis/shop.example/v1/$kind"
            done
            kubectl auth whoami'"#;
    let port = test_support::ports::free_port().to_string();
    let (passed, output) = run(directory.path(), |_| {
        let mut command = Command::new("sh");
        command.args(["-c", script]).env("KUBEBUILDER_ASSETS", assets()).env("PORT", &port);
        command
    });
    assert!(passed && output.contains("XsofaList") && output.contains("admin"), "{output}");
}

#[test]
#[ignore = "needs Python and a kube-apiserver: just test-envtest"]
fn pytest_gets_a_control_plane() {
    let directory = tempfile::tempdir().unwrap();
    let tests = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/python/tests/test_kubernetes.py");
    fs::copy(tests, directory.path().join("test_kubernetes.py")).unwrap();
    let (passed, output) = run(directory.path(), |directory| {
        let mut command = Command::new(super::python::environment().join("bin/pytest"));
        command.arg("--strict-markers").env("TMPDIR", directory);
        command
    });
    assert!(passed && output.contains("kvorum: warning: kube-scheduler is missing"), "{output}");
}

#[test]
#[ignore = "needs Node.js and a kube-apiserver: just test-envtest"]
fn node_gets_a_control_plane() {
    let directory = tempfile::tempdir().unwrap();
    let (passed, output) = run(directory.path(), |_| {
        let mut command = Command::new("node");
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/clients/node/test/kubernetes.test.js"));
        command
    });
    assert!(passed && output.contains("pass 1"), "{output}");
}

/// Arguments for the words of an action's syntax. The faults select ConfigMaps, which the test writes and lists.
fn example_of(syntax: &str) -> String {
    let argument = |word| match word {
        "MEMBER" => "leader",
        "FROM" | "MEMBER,MEMBER" => "m1",
        "TO" => "m2",
        "DURATION" => "300ms",
        "NAME" | "NAME|all" => "api-server",
        "ERROR" => "too-many-requests",
        "ID|KEY|one|all" => "all",
        "[OPTIONS]" => "--prefix /registry/configmaps/",
        name => name,
    };
    match syntax.split(' ').next().unwrap() {
        "restart" => "restart all".to_owned(),
        "partition" => "partition m1 m2,m3".to_owned(),
        "move-leader" => "move-leader follower".to_owned(),
        _ => syntax.split(' ').map(argument).collect::<Vec<_>>().join(" "),
    }
}

#[test]
#[ignore = "needs curl and a kube-apiserver: just test-envtest"]
fn no_action_reaches_the_test_after_a_reset() {
    let directory = tempfile::tempdir().unwrap();
    let actions: Vec<String> = kvorum::testing::Action::syntax().map(example_of).collect();
    fs::write(directory.path().join("actions"), actions.join("\n") + "\n").unwrap();
    let (passed, output) = run(directory.path(), |_| {
        let mut command = Command::new("bash");
        command.arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/compat/examples/kubernetes/resets.sh"
        ));
        command.env("KUBEBUILDER_ASSETS", assets());
        command
    });
    assert!(passed, "{output}");
    assert_eq!(
        output.matches("is undone").count() + output.matches("is permanent").count(),
        actions.len()
    );
    for name in ["add-member", "remove-member", "advance-clock", "expire-lease", "restore-snapshot"]
    {
        assert!(
            output.lines().any(|line| line.starts_with(name) && line.ends_with("is permanent")),
            "{output}"
        );
    }
}
