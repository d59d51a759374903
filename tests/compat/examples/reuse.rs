//! Suites in each language use one running control plane, and their failed tests show their writes.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use test_support::server::kvorum;
use test_support::wait::until_blocking;

use super::envtest::{assets, run_in};
use super::run;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Each test creates the same object, so it fails in another way without a reset.
const PYTEST: &str = r#"
import subprocess, pytest

@pytest.fixture
def kvorum_kubernetes_options():
    return {"apply": "map.yaml"}

@pytest.mark.parametrize("name", ["passes", "fails", pytest.param("expected", marks=pytest.mark.xfail)])
def test_shop(kvorum_kubernetes, name):
    subprocess.run(["kubectl", "create", "namespace", "shop"], check=True)
    subprocess.run(["kubectl", "label", "configmap", "applied", f"by={name}"], check=True)
    assert name == "passes"
"#;
const NODE_TEST: &str = r#"
const { execFileSync } = require('node:child_process');
const { afterEach, before, describe, test } = require('node:test');
const { startKubernetes } = require(`${process.env.ROOT}/clients/node`);

describe('shop', () => {
  let plane;
  before(async () => { plane = await startKubernetes({ apply: ['map.yaml'] }); });
  afterEach(() => plane.reset());
  for (const name of ['first', 'fails', 'last']) {
    test(name, () => {
      execFileSync('kubectl', ['create', 'namespace', 'shop'], { env: plane.env });
      execFileSync('kubectl', ['label', 'configmap', 'applied', `by=${name}`], { env: plane.env });
      if (name === 'fails') throw new Error('on purpose');
    });
  }
});
"#;

/// It ends when it is dropped.
struct Running(Child);

impl Running {
    /// Returns the first line of its output that has this text.
    fn start(command: &mut Command, text: &str) -> (Running, String) {
        let mut running =
            Running(command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap());
        let mut lines =
            BufReader::new(running.0.stdout.as_mut().unwrap()).lines().map(Result::unwrap);
        let line = lines.find(|line| line.contains(text)).expect("the command has ended");
        (running, line)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let pid = rustix::process::Pid::from_child(&self.0);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        self.0.wait().unwrap();
    }
}

#[test]
#[ignore = "needs Go, Python, Node.js and a kube-apiserver: just test-envtest"]
fn each_package_reuses_a_running_control_plane_and_shows_the_writes_of_a_failed_test() {
    let directory = tempfile::tempdir().unwrap();
    let (directory, failures) = (directory.path(), directory.path().join("failures"));
    let map = "{apiVersion: v1, kind: ConfigMap, metadata: {name: applied}}";
    for (name, text) in [("test_shop.py", PYTEST), ("shop.test.js", NODE_TEST), ("map.yaml", map)] {
        fs::write(directory.join(name), text).unwrap();
    }
    let mut start = Command::new(kvorum());
    start.arg("kubernetes").env("KUBEBUILDER_ASSETS", assets());
    let (plane, line) = Running::start(&mut start, "KVORUM_REUSE=");
    let reused = line.split_once("KVORUM_REUSE=").unwrap().1;
    // No suite can start an API server of its own.
    let suite = |program: &str, arguments: &[&str]| {
        let mut command = Command::new(program);
        command.args(arguments).env("TEST_ASSET_KUBE_APISERVER", "/nonexistent").env("ROOT", ROOT);
        command.env("KVORUM_REUSE", reused).env("KVORUM_FAILURES", &failures);
        command
    };

    let pytest = super::python::environment().join("bin/pytest");
    for (program, arguments) in [(pytest.to_str().unwrap(), &[][..]), ("node", &["--test"])] {
        let (passed, output) = run(directory, |_| suite(program, arguments));
        assert!(!passed && !output.contains("already exists"), "{output}");
        for part in [
            "s kubectl create Namespace shop",
            r#"s kubectl patch ConfigMap default/applied .metadata.labels.by: (none) -> "fails""#,
            ".metadata.labels.by",
            ".db --at ",
        ] {
            assert_eq!(output.matches(part).count(), 1, "{part}: {output}");
        }
    }
    let go = |flags: &[&str]| {
        run_in("envtest/controller", || {
            suite(&format!("{ROOT}/target/envtest/controller.test"), flags)
        })
    };
    let (passed, output) = go(&["-test.run=StaleCache", "-trusts-cache"]);
    assert!(
        !passed && output.contains("s manager/widget create ConfigMap default/lamp-"),
        "{output}"
    );
    let (passed, output) = go(&["-test.run=StaleCache|FailedRequestHasNoEffect"]);
    assert!(passed, "{output}");
    let (passed, output) = run_in("envtest", || {
        suite(&format!("{ROOT}/target/envtest/envtest.test"), &["-test.v", "-test.run=Reuse"])
    });
    assert!(passed && output.contains("--- PASS"), "{output}");
    assert_eq!(fs::read_dir(&failures).unwrap().count(), 6);

    let kvorum = kvorum();
    let attach = |flag| suite(kvorum.to_str().unwrap(), &["kubernetes", "--write-out=json", flag]);
    let (passed, output) = run(directory, |_| attach("--nodes=2"));
    assert!(!passed && output.contains("like this: kvorum kubernetes --nodes=2"), "{output}");
    let (first, _) = Running::start(&mut attach("--members=1"), "variables");
    let (passed, output) = go(&[]);
    assert!(!passed && output.contains("another suite uses the control plane"), "{output}");
    drop((first, plane));
    until_blocking("the directory is removed", || (!Path::new(reused).exists()).then_some(()));
    let (passed, output) = run(directory, |_| attach("--members=1"));
    assert!(!passed && output.contains("not the directory of a running control plane"), "{output}");
}
