//! `--initial-cluster-state=auto`, with the command lines of the Compose file and the StatefulSet in `config/`.
//!
//! Each container becomes a process. Its addresses become free ports, and its volume becomes a directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kvorum::startup::rescue::rescue;
use tempfile::TempDir;

use crate::common::http;
use crate::common::ports::free_port;
use crate::common::process::Process;
use crate::common::server::kvorum;
use crate::common::wait::until_blocking;

const NAMES: [&str; 3] = ["kvorum-0", "kvorum-1", "kvorum-2"];
/// The key `order` and the value `paid`, as the HTTP gateway has them.
const KEY: &str = "b3JkZXI=";
const VALUE: &str = "cGFpZA==";

/// The command and the `NAME=value` variables of a container.
#[derive(Clone)]
struct Container {
    command: Vec<String>,
    environment: Vec<String>,
}

/// The items of each list that has this key in a sample file.
fn lists(file: &str, key: &str) -> Vec<Vec<String>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("config").join(file);
    let text = fs::read_to_string(path).unwrap();
    let items = |after_key: &str| {
        let items = after_key.lines().map_while(|line| line.trim().strip_prefix("- "));
        items.map(str::to_owned).collect()
    };
    text.split(&format!(" {key}:\n")).skip(1).map(items).collect()
}

struct Node {
    container: Container,
    client_address: String,
    volume: PathBuf,
    process: Process,
}

impl Node {
    fn start(&mut self, more_flags: &[&str]) {
        let Container { command, environment } = &self.container;
        assert_eq!(command[0], "kvorum");
        let mut arguments = command[1..].to_vec();
        arguments.extend(more_flags.iter().map(|flag| (*flag).to_owned()));
        let variables =
            Vec::from_iter(environment.iter().map(|line| line.split_once('=').unwrap()));
        self.process.forget_log();
        self.process.run(&arguments, &variables);
    }

    fn lose_volume(&mut self) {
        self.process.kill();
        fs::remove_dir_all(&self.volume).unwrap();
    }

    /// Waits until it passes the readiness probe, and then sends one request.
    fn post(&mut self, path: &str, body: &str) -> String {
        until_blocking("the member to be ready", || {
            assert!(self.process.is_running());
            http::get(&self.client_address, "/readyz").ok().filter(|answer| answer.status == 200)
        });
        let answer =
            http::request(&self.client_address, "POST", path, &[], body.as_bytes()).unwrap();
        assert_eq!(answer.status, 200, "{}", answer.text());
        answer.text()
    }

    fn put(&mut self) {
        self.post("/v3/kv/put", &format!(r#"{{"key":"{KEY}","value":"{VALUE}"}}"#));
    }

    fn assert_has_the_key(&mut self) {
        let answer = self.post("/v3/kv/range", &format!(r#"{{"key":"{KEY}"}}"#));
        assert!(answer.contains(VALUE), "{answer}");
    }
}

/// The nodes of these containers, whose host names are their names with `domain`. None is started.
fn nodes(directory: &TempDir, containers: Vec<Container>, domain: &str) -> Vec<Node> {
    assert_eq!(containers.len(), NAMES.len());
    let addresses =
        NAMES.map(|_| [2379, 2380].map(|port| (port, format!("127.0.0.1:{}", free_port()))));
    let mut nodes = Vec::new();
    for (number, mut container) in containers.into_iter().enumerate() {
        let volume = directory.path().join(NAMES[number]);
        for text in container.command.iter_mut().chain(&mut container.environment) {
            *text = text.replace("$(POD_NAME)", NAMES[number]);
            *text = text.replace("/var/lib/etcd", volume.to_str().unwrap());
            for (port, address) in &addresses[number] {
                *text = text.replace(&format!("0.0.0.0:{port}"), address);
            }
            for (name, addresses) in NAMES.iter().zip(&addresses) {
                for (port, address) in addresses {
                    *text = text.replace(&format!("{name}{domain}:{port}"), address);
                }
            }
        }
        let process = Process::new(&kvorum(), volume.with_extension("log"));
        let client_address = addresses[number][0].1.clone();
        nodes.push(Node { container, client_address, volume, process });
    }
    nodes
}

#[test]
fn the_stateful_set_waits_for_all_nodes_and_replaces_a_lost_volume() {
    let directory = tempfile::tempdir().unwrap();
    let command = lists("kubernetes-statefulset.yaml", "command").remove(0);
    let containers = vec![Container { command, environment: Vec::new() }; 3];
    let mut nodes = nodes(&directory, containers, ".kvorum");
    nodes[0].start(&[]);
    nodes[1].start(&[]);
    for node in &nodes[..2] {
        node.process.wait_for_log("kvorum-2 does not answer");
        assert!(!node.volume.join("data/member").exists());
    }
    assert!(nodes[1].process.terminate().success());
    nodes[1].start(&[]);
    nodes[2].start(&[]);
    nodes[0].put();
    nodes.iter_mut().for_each(Node::assert_has_the_key);

    // A restore gives a cluster of one, which must not serve beside the others.
    nodes[0].process.kill();
    let (data_dir, backup) = (nodes[0].volume.join("data"), directory.path().join("backup.db"));
    rescue(&data_dir, None, &backup).unwrap();
    nodes[0].lose_volume();
    let mut restore = Command::new(kvorum());
    restore.args(["snapshot", "restore"]).arg(backup).arg("--data-dir").arg(data_dir);
    assert!(restore.output().unwrap().status.success());
    nodes[0].start(&[]);
    assert!(!nodes[0].process.ended().success());
    assert!(nodes[0].process.log().contains("has the data of another cluster"));

    nodes[0].lose_volume();
    nodes[0].start(&[]);
    nodes[0].assert_has_the_key();
    let members = nodes[0].post("/v3/cluster/member/list", r#"{"linearizable":true}"#);
    assert_eq!(members.matches("peerURLs").count(), 3, "{members}");
    assert!(!members.contains("isLearner"), "{members}");
}

#[test]
fn two_empty_nodes_of_the_compose_file_wait_for_the_one_with_the_data() {
    let directory = tempfile::tempdir().unwrap();
    let environment = lists("compose.yaml", "environment").remove(0);
    let container = |command| Container { command, environment: environment.clone() };
    let containers = lists("compose.yaml", "command").into_iter().map(container).collect();
    let mut nodes = nodes(&directory, containers, "");
    nodes.iter_mut().for_each(|node| node.start(&[]));
    nodes[0].put();
    nodes.iter_mut().for_each(Node::assert_has_the_key);

    assert!(nodes[2].process.terminate().success());
    nodes[..2].iter_mut().for_each(Node::lose_volume);
    nodes[..2].iter_mut().for_each(|node| node.start(&[]));
    nodes[..2].iter().for_each(|node| node.process.wait_for_log("kvorum-2 does not answer"));
    nodes[2].start(&["--force-new-cluster"]);
    nodes.iter_mut().for_each(Node::assert_has_the_key);
}
