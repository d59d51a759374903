//! Tests with real control planes. `just rust-client` runs them, with kvorum in `$KVORUM`.

use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use kvorum_kubernetes::{ControlPlane, Pool};
use serde_json::json;

const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
/// A script that starts a grandchild, and writes its process ID to the file `$0`.
const WITH_CHILD: &str = r#"sleep 600 & echo $! >"$0.new" && mv "$0.new" "$0" && wait"#;

fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < WAIT_TIMEOUT, "timed out until {what}");
        thread::sleep(Duration::from_millis(20));
    }
}

fn output(command: &mut Command) -> String {
    let output = command.stderr(Stdio::inherit()).output().unwrap();
    assert!(output.status.success(), "{command:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn kubectl(plane: &ControlPlane<'_>, words: &str) -> String {
    let mut command = plane.command("kubectl");
    output(command.env("KUBECONFIG", plane.admin_kubeconfig()).args(words.split(' ')))
}

fn signal(name: &str, pid: &str) -> bool {
    let script = format!("kill -s {name} {pid} 2>/dev/null");
    Command::new("sh").args(["-c", &script]).status().unwrap().success()
}

fn text_of_panic<T>(work: impl FnOnce() -> T) -> String {
    let panic = panic::catch_unwind(AssertUnwindSafe(work)).err().expect("there is no panic");
    *panic.downcast().unwrap()
}

/// Runs `child_test` in another process.
fn child_test_command() -> Command {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--ignored", "--exact", "--nocapture", "child_test"]);
    command
}

#[test]
fn nothing_is_left_of_a_test_that_has_panicked() {
    let pool = Pool::new(&[
        "--apply tests/settings.yaml",
        "--members=3",
        "--tls",
        "--webhook=shop/hook",
        "--service-account=default/default",
    ]);
    let plane = pool.take();
    let kubeconfig = plane.kubeconfig().to_owned();
    let key = Path::new(plane.var("KVORUM_WEBHOOK_CERT_DIR").unwrap()).join("tls.key");
    let pid_file = kubeconfig.with_file_name("pid");
    let error = text_of_panic(|| {
        let plane = plane;
        let _program = plane.spawn("sh", |command| command.args(["-c", WITH_CHILD]).arg(&pid_file));
        wait_until("the program runs", || pid_file.exists());
        kubectl(&plane, "delete configmap settings");
        kubectl(&plane, "create namespace shop");
        kubectl(&plane, "config set-context --current --namespace=other");
        fs::write(&key, "replaced").unwrap();
        plane.fault("lose-response --prefix /registry/namespaces/ --count 100");
        plane.fault("kill leader");
        plane.fault("kil leader");
    });
    assert!(error.contains("the action \"kil leader\" has failed"), "{error}");
    assert!(!signal("0", fs::read_to_string(&pid_file).unwrap().trim()), "the program still runs");

    let plane = pool.take();
    assert_eq!(plane.kubeconfig(), kubeconfig, "the control plane is a new one");
    kubectl(&plane, "get configmap settings");
    kubectl(&plane, "create namespace shop");
    assert!(fs::read_to_string(&key).unwrap().contains("PRIVATE KEY"));
    let members = output(plane.command("kvorum").args(["test-cluster", "members"]));
    assert_eq!(members.matches("\"running\"").count(), 3, "{members}");
    let user = output(plane.command("kubectl").args(["auth", "whoami"]));
    assert!(user.contains("system:serviceaccount:default:default"), "{user}");

    let mut program = plane.spawn("sh", |command| command.args(["-c", "exit 3"]));
    wait_until("the program ends", || program.try_wait().unwrap().is_some());
    assert_eq!(program.try_wait().unwrap().unwrap().code(), Some(3));
    drop(program);

    drop(plane);
    drop(pool);
    assert!(!kubeconfig.exists(), "the control plane has outlived its pool");
}

#[test]
fn the_test_after_a_permanent_action_gets_a_new_control_plane_with_the_computed_objects() {
    let pool = Pool::new(&["--members=3"]).limit(1).apply(|manifests| {
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a", "namespace": "shop"}});
        manifests.add(map).add_yaml("\u{feff}apiVersion: v1\r\nkind: Namespace\r\nmetadata: {name: shop}")
    });
    pool.take().fault("remove-member 'm3'");
    let plane = pool.take();
    let members = output(plane.command("kvorum").args(["test-cluster", "members"]));
    assert_eq!(members.matches("\"running\"").count(), 3, "{members}");
    kubectl(&plane, "get configmap a --namespace=shop");
}

#[test]
fn an_exit_with_an_error_or_a_fault_without_effect_fails_the_test_unless_it_expects_that() {
    let pool = Pool::new(&[]).limit(1);
    let plane = pool.take();
    let run_to_end = |program: &str, script: &str| {
        let (mut reader, writer) = std::io::pipe().unwrap();
        let running = plane.spawn(program, |command| command.args(["-c", script]).stdout(writer));
        // The supervisor keeps its output open until it ends.
        std::io::copy(&mut reader, &mut std::io::sink()).unwrap();
        running
    };
    for (program, script) in [("sh", "exit 1"), ("sh", "exit 101"), ("./missing", "")] {
        let error = text_of_panic(|| drop(run_to_end(program, script)));
        assert!(error.contains(&format!("{program} has failed")), "{error}");
    }
    drop(run_to_end("sh", "exit 0"));
    drop(plane.spawn("sleep", |command| command.arg("600")));
    run_to_end("sh", "exit 1").allow_failure();
    let mut expected = run_to_end("sh", "exit 101");
    wait_until("the program ends", || expected.try_wait().unwrap().is_some());
    drop(expected);

    let fault = "lose-response --prefix /registry/misspelt/";
    plane.fault(fault);
    let error = text_of_panic(|| drop(plane));
    assert!(error.contains("`lose-response prefix=/registry/misspelt/` had no effect"), "{error}");
    let plane = pool.take();
    plane.fault(fault);
    plane.allow_faults_without_effect();
    drop(plane);
    drop(pool.take());
}

#[test]
fn the_tests_find_no_cluster_except_a_control_plane_that_has_started_them() {
    let seen = |kubeconfig: &str| {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--ignored", "--exact", "--nocapture", "print_variables"]);
        command.env("KVORUM_KUBERNETES_DIRECTORY", "/plane").env("KUBERNETES_SERVICE_HOST", "pod");
        output(command.env("KUBECONFIG", kubeconfig).env("KUBE_CONFIG", kubeconfig))
    };
    let outside = seen("/real/config");
    assert!(!outside.contains("=pod"), "{outside}");
    for name in ["KUBECONFIG=", "KUBE_CONFIG="] {
        let path = outside.split_once(name).unwrap().1.lines().next().unwrap();
        let kubeconfig = std::fs::read_to_string(path).unwrap();
        assert!(kubeconfig.contains("kvorum-hides-your-cluster.invalid"), "{outside}");
    }
    assert!(seen("/plane/kubeconfig").contains("KUBECONFIG=/plane/kubeconfig"));
}

#[test]
fn the_tests_reach_this_machine_without_their_proxy() {
    let proxy = "http://proxy.invalid";
    for (variables, expected) in [
        (&[("NO_PROXY", "shop")][..], "NO_PROXY=shop\nno_proxy=\n"),
        (&[("HTTPS_PROXY", proxy)], "NO_PROXY=127.0.0.1,localhost\nno_proxy=127.0.0.1,localhost\n"),
        (&[("https_proxy", proxy), ("no_proxy", "shop")], "NO_PROXY=shop,127.0.0.1,localhost\n"),
        (&[("HTTPS_PROXY", proxy), ("NO_PROXY", "*")], "NO_PROXY=*\nno_proxy=*\n"),
    ] {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--ignored", "--exact", "--nocapture", "print_variables"]);
        let seen = output(command.env_clear().envs(variables.iter().copied()));
        assert!(seen.contains(expected), "{variables:?}: {seen}");
    }
}

#[test]
#[ignore = "started by another test"]
fn print_variables() {
    for name in ["KUBECONFIG", "KUBE_CONFIG", "KUBERNETES_SERVICE_HOST", "NO_PROXY", "no_proxy"] {
        println!("{name}={}", env::var(name).unwrap_or_default());
    }
}

#[test]
fn ctrl_c_ends_tests_that_ignore_the_signal() {
    let test = child_test_command();
    let mut command = Command::new("sh");
    command.args(["-c", r#"trap '' INT; exec "$@""#, "sh"]).arg(test.get_program());
    command
        .args(test.get_args())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    let mut child = command.process_group(0).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains("ready: ")), "the child has failed");
    assert!(signal("INT", &format!("-- -{}", child.id())));
    wait_until("the tests end", || child.try_wait().unwrap().is_some());
    assert_eq!(child.wait().unwrap().code(), Some(130));
}

#[test]
fn a_control_plane_that_has_ended_is_replaced() {
    let pool = Pool::new(&[]).limit(1);
    let first = pool.take();
    // The directory of a control plane is named after its process.
    let kubeconfig = first.kubeconfig().to_owned();
    let pid = kubeconfig.parent().unwrap().to_str().unwrap().rsplit('-').next().unwrap();
    assert!(signal("KILL", pid));
    wait_until("kvorum ends", || !signal("0", pid));
    assert!(text_of_panic(|| drop(first)).contains("has failed during the test"));
    let second = pool.take();
    assert_ne!(second.kubeconfig(), kubeconfig);
    kubectl(&second, "get namespaces");
}

#[test]
fn a_failed_start_does_not_block_the_next_test() {
    let pool = Pool::new(&["--apply=missing.yaml"]).limit(1);
    for _ in 0..2 {
        let error = thread::scope(|scope| scope.spawn(|| text_of_panic(|| pool.take())).join());
        let error = error.unwrap();
        assert!(error.contains("the control plane has not started"), "{error}");
    }
}

#[test]
fn a_start_ends_at_its_timeout() {
    let pool = Pool::new(&[]).timeout(Duration::from_millis(1));
    let error = text_of_panic(|| pool.take());
    assert!(error.contains("raise Pool::timeout"), "{error}");
}

#[test]
fn the_error_for_a_missing_program_says_how_to_install_it() {
    let child = child_test_command().env_remove("KVORUM").env("PATH", "/nonexistent").output();
    let errors = String::from_utf8(child.unwrap().stderr).unwrap();
    assert!(errors.contains("cannot run kvorum") && errors.contains("cargo install"), "{errors}");
}

#[test]
fn a_killed_test_leaves_nothing_and_shows_the_last_warnings() {
    let mut command = child_test_command();
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let ready = lines.find_map(|line| Some(PathBuf::from(line.split_once("ready: ")?.1)));
    let pid_file = ready.expect("the child has failed");
    let pid = fs::read_to_string(&pid_file).unwrap();
    child.kill().unwrap();

    // This returns when kvorum and the program have closed their standard error.
    let errors = String::from_utf8(child.wait_with_output().unwrap().stderr).unwrap();
    assert!(errors.contains("kvorum: warning:") && errors.contains("lose-response"), "{errors}");
    wait_until("the program ends", || !signal("0", pid.trim()));
    let directory = pid_file.parent().unwrap();
    wait_until("the files are removed", || !directory.exists());
    // The flags of the API server name its directory.
    let mut search = Command::new("pgrep");
    search.arg("-f").arg(directory).stdout(Stdio::null());
    wait_until("the API server ends", || search.status().unwrap().code() == Some(1));
}

#[test]
#[ignore = "started by other tests"]
fn child_test() {
    static PLANES: Pool = Pool::new(&[]);
    let plane = PLANES.take();
    let pid_file = plane.kubeconfig().with_file_name("pid");
    let _program = plane.spawn("sh", |command| command.args(["-c", WITH_CHILD]).arg(&pid_file));
    wait_until("the program runs", || pid_file.exists());
    plane.fault("lose-response --prefix /registry/misspelt/");
    println!("ready: {}", pid_file.display());
    // If the parent fails before it kills this process, the input ends.
    std::io::stdin().read_line(&mut String::new()).unwrap();
}

#[test]
fn tests_share_a_running_control_plane_and_a_failed_one_shows_its_writes() {
    let mut start = Command::new(env::var_os("KVORUM").unwrap());
    let mut plane = start.arg("kubernetes").stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(plane.stdout.take().unwrap()).lines().map(Result::unwrap);
    let reused = lines.find_map(|line| Some(line.split_once("KVORUM_REUSE=")?.1.to_owned()));
    let mut tests = Command::new(env::current_exe().unwrap());
    tests.args(["--ignored", "--test-threads=2", "reusing_test"]);
    let printed = tests.env("KVORUM_REUSE", reused.unwrap()).output().unwrap().stdout;
    assert!(signal("TERM", &plane.id().to_string()));
    plane.wait().unwrap();

    let printed = String::from_utf8(printed).unwrap();
    for part in [
        "1 passed; 1 failed",
        "the writes during reusing_test_that_fails",
        "s kubectl patch ConfigMap default/applied .metadata.labels.by: (none) -> \"fails\"",
    ] {
        assert_eq!(printed.matches(part).count(), 1, "{part}: {printed}");
    }
}

static REUSED: Pool = Pool::new(&[]).apply(|manifests| {
    manifests.add_yaml("{apiVersion: v1, kind: ConfigMap, metadata: {name: applied}}")
});

#[test]
#[ignore = "started by another test"]
fn reusing_test_that_passes() {
    kubectl(&REUSED.take(), "label configmap applied by=passes");
}

#[test]
#[ignore = "started by another test"]
fn reusing_test_that_fails() {
    let plane = REUSED.take();
    kubectl(&plane, "label configmap applied by=fails");
    panic!("this test fails on purpose");
}
