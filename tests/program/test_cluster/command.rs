//! `kvorum test-cluster`: its HTTP API, its actions on the command line, and what it leaves.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use test_common::judge;
use test_support::http;
use test_support::process::{Process, strings};
use test_support::server::kvorum;
use test_support::wait::until_blocking;

use super::{has_ended, json_file, soon_gone, start_below_shell};

/// A cluster that this process has started. Dropping it kills it.
struct TestCluster {
    _process: Process,
    ready: Value,
    directory: tempfile::TempDir,
}

impl TestCluster {
    /// Starts a cluster that writes its addresses to standard output.
    fn start(members: &str) -> TestCluster {
        let directory = tempfile::tempdir().unwrap();
        let arguments = strings(&["test-cluster", "--members", members]);
        let mut process = Process::start(&kvorum(), directory.path(), &arguments);
        let ready = until_blocking("the addresses", || {
            assert_eq!(process.exit_status(), None, "{}", process.log());
            let log = process.log();
            let line = log.split_inclusive('\n').find(|line| line.starts_with("{\"control\""))?;
            serde_json::from_str(line).ok()
        });
        TestCluster { _process: process, ready, directory }
    }

    fn request(&self, method: &str, path: &str) -> (u16, Value) {
        let control = self.ready["control"].as_str().unwrap().strip_prefix("http://").unwrap();
        let answer = http::request(control, method, path, &[], b"").unwrap();
        (answer.status, serde_json::from_slice(&answer.body).unwrap())
    }

    /// Applies an action and returns the members.
    fn apply(&self, path: &str) -> Value {
        let (status, answer) = self.request("POST", path);
        assert_eq!(status, 200, "{path}: {answer}");
        answer["members"].clone()
    }
}

fn names(members: &Value, is_wanted: impl Fn(&Value) -> bool) -> Vec<&str> {
    let members = members.as_array().unwrap().iter();
    members
        .filter(|member| is_wanted(member))
        .map(|member| member["name"].as_str().unwrap())
        .collect()
}

#[test]
#[ignore = "needs etcd: just test-etcd"]
fn etcdctl_reaches_the_cluster_after_the_leader_was_killed() {
    let judges = judge::find();
    let cluster = TestCluster::start("3");
    let endpoints = cluster.ready["endpoints"].as_array().unwrap();
    let endpoints: Vec<&str> = endpoints.iter().map(|url| url.as_str().unwrap()).collect();
    assert_eq!(endpoints.len(), 3);
    let etcdctl = |arguments: &[&str]| {
        let output = Command::new(&judges.etcdctl)
            .arg(format!("--endpoints={}", endpoints.join(",")))
            .args(arguments)
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    etcdctl(&["put", "key", "value"]);
    let (_, leader) = cluster.request("GET", "/leader");
    let members = cluster.apply("/kill-leader");
    assert_eq!(
        names(&members, |member| member["state"] == "down"),
        [leader["name"].as_str().unwrap()]
    );
    let (status, next) = cluster.request("GET", "/leader");
    assert_eq!((status, &next["is_leader"]), (200, &true.into()));
    assert_ne!(next["name"], leader["name"]);
    assert_eq!(etcdctl(&["get", "key", "--print-value-only"]), "value\n");
    let members = cluster.apply("/restart/all");
    assert_eq!(names(&members, |member| member["state"] == "running"), ["m1", "m2", "m3"]);
}

#[test]
fn a_wrong_request_is_told_what_is_possible() {
    let cluster = TestCluster::start("1");
    for (method, path, status, part) in [
        ("POST", "/kil-leader", 400, "did you mean kill?"),
        ("POST", "/", 400, "use one of: kill"),
        ("POST", "/delay-disk/m1", 400, "use: delay-disk MEMBER DURATION"),
        ("POST", "/delay%20disk%20m1%20soon", 400, "write it like 200ms"),
        ("POST", "/kill/m9", 404, "no member m9"),
        ("POST", "/cut/m1/all", 400, "for one member, not for all"),
        ("POST", "/move-leader/all", 400, "for one member, not for all"),
        ("GET", "/nosuch", 404, "GET /members"),
        ("GET", "/kill-leader", 405, "POST /kill-leader"),
        ("GET", "/delay-disk/m1", 405, "POST /delay-disk"),
        ("POST", "/members", 405, "GET /members"),
        ("DELETE", "/members", 405, "GET /members"),
    ] {
        let (answered, answer) = cluster.request(method, path);
        let error = answer["error"].as_str().unwrap_or_default();
        assert!(answered == status && error.contains(part), "{method} {path}: {answered} {answer}");
    }
    // None of these did anything.
    let (_, answer) = cluster.request("GET", "/members");
    assert_eq!(names(&answer["members"], |member| member["state"] == "running"), ["m1"]);
    assert_eq!(cluster.request("GET", "/").1["control"], cluster.ready["control"]);
}

#[test]
fn web_pages_of_other_sites_are_refused() {
    let cluster = TestCluster::start("1");
    let control = cluster.ready["control"].as_str().unwrap().strip_prefix("http://").unwrap();
    for (header, value, status) in [
        ("origin", "http://localhost:3000", 200),
        ("origin", "http://127.0.0.1", 200),
        ("host", "LOCALHOST:1", 200),
        ("origin", "https://example.com", 403),
        ("origin", "http://localhost.example.com", 403),
        ("origin", "null", 403),
        ("host", "example.com", 403),
        ("host", "127.0.0.1@example.com:80", 403),
    ] {
        let answer = http::request(control, "POST", "/heal", &[(header, value)], b"").unwrap();
        assert_eq!(answer.status, status, "{header}: {value}");
        assert!(status == 200 || answer.text().contains(value), "{}", answer.text());
    }
}

#[test]
fn actions_are_also_commands() {
    let cluster = TestCluster::start("1");
    let file = cluster.directory.path().join("cluster.json");
    std::fs::write(&file, cluster.ready.to_string()).unwrap();
    let run = |control: &str, arguments: &str| -> Output {
        let mut command = Command::new(kvorum());
        command.arg("test-cluster").args(arguments.split(' ')).env("KVORUM_TEST_CLUSTER", control);
        command.output().unwrap()
    };
    let url = cluster.ready["control"].as_str().unwrap();
    for (control, arguments, state) in [
        (url, "members", "running"),
        (url, "stop m1", "down"),
        (file.to_str().unwrap(), "restart 1", "running"),
    ] {
        let output = run(control, arguments);
        assert!(output.status.success(), "{arguments}: {output:?}");
        let answer: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(answer["members"][0]["state"], state, "{arguments}");
    }
    for (control, arguments, part) in [
        (url, "kill m9", "no member m9"),
        (url, "kill", "use: kill MEMBER"),
        ("", "heal", "set KVORUM_TEST_CLUSTER"),
        ("/no/such/file", "heal", "neither a URL"),
        ("/no/such/file", "--schedule=end\tat\t1s", "neither a URL"),
    ] {
        let output = run(control, arguments);
        let error = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{arguments}: {error}");
        assert!(error.starts_with("Error: ") && error.contains(part), "{arguments}: {error}");
    }
}

/// Each request would otherwise wait for 30 seconds, and then get another error, which names no action.
#[test]
fn without_a_majority_there_is_an_error_at_once_that_names_the_faults() {
    let cluster = TestCluster::start("3");
    let faults =
        |index: usize| cluster.request("GET", "/members").1["members"][index]["faults"].clone();
    assert_eq!(faults(0), json!([]));
    for action in ["/isolate/m1", "/delay-disk/m1/200ms", "/fill-disk/m2", "/pause/m2", "/kill/m3"]
    {
        cluster.apply(action);
    }
    assert_eq!(faults(0), json!(["isolated", "disk delayed by 200ms"]));
    assert_eq!(faults(1), json!(["paused", "disk full"]));
    for (method, path) in [
        ("GET", "/leader"),
        ("POST", "/kill-leader"),
        ("POST", "/add-member"),
        ("POST", "/advance-clock/1s"),
    ] {
        let (status, answer) = cluster.request(method, path);
        let error = answer["error"].as_str().unwrap();
        let situation =
            "m1 is running (isolated, disk delayed by 200ms), m2 is paused (disk full), m3 is down";
        assert!(status == 409 && error.contains(situation), "{path}: {status} {error}");
        assert!(error.ends_with("; use `heal`"), "{error}");
    }
    assert_eq!(cluster.apply("/heal")[1]["faults"], json!([]));
    assert_eq!(cluster.request("GET", "/leader").0, 200);
}

/// The directories of the cluster of a process.
fn directories(pid: u32) -> Vec<PathBuf> {
    let prefix = format!("kvorum-test-cluster-{pid}-");
    let parents = [Path::new("/dev/shm").to_owned(), std::env::temp_dir()];
    let entries =
        parents.iter().filter_map(|path| std::fs::read_dir(path).ok()).flatten().flatten();
    let is_its = |path: &PathBuf| path.file_name().unwrap().to_string_lossy().starts_with(&prefix);
    entries.map(|entry| entry.path()).filter(is_its).collect()
}

/// The processes that have this text in their command line.
pub(super) fn processes_with(text: &str) -> Vec<u32> {
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let names_it = |pid: &u32| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&line).contains(text)
    };
    pids.filter(names_it).collect()
}

fn send(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), signal).unwrap();
}

#[test]
fn nothing_is_left_however_the_cluster_ends() {
    // Only the process that removes the files.
    nothing_is_left(&[], 1);
}

judge::also_with_etcd!(nothing_is_left_of_members_that_are_processes);
fn nothing_is_left_of_members_that_are_processes(judges: Option<judge::Judges>) {
    let program = judge::etcd_or_kvorum(judges);
    // The member and the process that watches it, too.
    nothing_is_left(&["--program", program.to_str().unwrap()], 3);
}

/// Starts a cluster of one member with these arguments, and ends it in each way. Besides its own
/// process, so many know its directory.
fn nothing_is_left(arguments: &[&str], processes: usize) {
    type End = fn(&mut Process, u32);
    let ends: [(&str, End); 4] = [
        ("SIGKILL of the test", |shell, _| shell.kill()),
        ("SIGTERM", |_, pid| send(pid, Signal::TERM)),
        ("SIGINT", |_, pid| send(pid, Signal::INT)),
        ("SIGKILL", |_, pid| send(pid, Signal::KILL)),
    ];
    for (how, end) in ends {
        let directory = tempfile::tempdir().unwrap();
        let output = directory.path().join("cluster.json");
        let arguments =
            [&["test-cluster", "--members=1", "--output=cluster.json"], arguments].concat();
        let (mut shell, pid) = start_below_shell(directory.path(), &arguments, "wait");
        let ready = json_file(&output);
        assert_eq!(ready["pid"], pid);
        let [data] = directories(pid).try_into().unwrap();
        let data_name = data.to_str().unwrap();
        until_blocking("the processes of the cluster", || {
            (processes_with(data_name).len() == processes).then_some(())
        });
        end(&mut shell, pid);
        soon_gone(how, || has_ended(pid) && !data.exists() && processes_with(data_name).is_empty());
        soon_gone("the file with the addresses", || !output.exists());
    }
}

#[test]
fn the_next_cluster_removes_what_a_killed_one_has_left() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = ["test-cluster", "--members=1", "--output=cluster.json"];
    let (mut shell, pid) = start_below_shell(directory.path(), &arguments, "wait");
    json_file(&directory.path().join("cluster.json"));
    let [data] = directories(pid).try_into().unwrap();
    // First the process that removes the files.
    for process in processes_with(data.to_str().unwrap()) {
        send(process, Signal::KILL);
        soon_gone("the killed cleaner", || has_ended(process));
    }
    send(pid, Signal::KILL);
    // The shell ends after the last thread of the cluster, which still holds the lock of the directory.
    shell.ended();
    let _next = TestCluster::start("1");
    soon_gone("its directory", || !data.exists());
}

#[test]
fn a_schedule_ends_with_a_report() {
    let directory = tempfile::tempdir().unwrap();
    let run = |arguments: &[&str]| {
        let mut command = std::process::Command::new(kvorum());
        command.arg("test-cluster").args(arguments).current_dir(directory.path());
        let output = command.output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        (output.status.code(), text(&output.stdout), text(&output.stderr))
    };
    let schedule = "at 100ms: kill leader\r\nEND at 1s\r\n";
    let (code, table, error) = run(&["--schedule", schedule]);
    assert_eq!(code, Some(0), "{error}");
    assert!(table.contains("kill leader (m"), "{table}");

    std::fs::write(directory.path().join("faults.txt"), schedule).unwrap();
    let (code, _, error) = run(&["--schedule=faults.txt", "--report=report.JSON"]);
    assert_eq!(code, Some(0), "{error}");
    let report = std::fs::read_to_string(directory.path().join("report.JSON")).unwrap();
    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    assert!(report.to_string().contains("kill leader"), "{report}");

    for (arguments, expected) in [
        (&["--schedule=at 1s: kil leader"][..], "line 1 of the schedule"),
        (&["--schedule=at 1s: heal", "--report=report.txt"], ".html, .json, .svg or .xml"),
        (&["--report=report.html"], "--report needs a --schedule"),
    ] {
        let (code, _, error) = run(arguments);
        assert!(code != Some(0) && error.contains(expected), "{arguments:?}: {error}");
    }
}
