//! The containers of the sample files, as processes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use serde_json::Value;
use tempfile::TempDir;
use test_common::cluster::LONG_TIMEOUTS;
use test_support::http;
use test_support::ports::free_port;
use test_support::process::Process;
use test_support::server::kvorum;
use test_support::wait::until_blocking;

/// The ports for clients, peers and metrics.
const PORTS: [u16; 3] = [2379, 2380, 2381];
/// The key `order` and the value `paid`, as the HTTP gateway has them.
const KEY: &str = "b3JkZXI=";
const VALUE: &str = "cGFpZA==";

/// The items of each list that has this key in a sample file.
pub(super) fn lists(file: &str, key: &str) -> Vec<Vec<String>> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("config").join(file);
    let text = fs::read_to_string(path).unwrap();
    let items = |after_key: &str| {
        let items = after_key.lines().map_while(|line| line.trim().strip_prefix("- "));
        items.map(str::to_owned).collect()
    };
    text.split(&format!(" {key}:\n")).skip(1).map(items).collect()
}

/// The command of the StatefulSet's pods.
pub(super) fn template() -> Vec<String> {
    lists("kubernetes-statefulset.yaml", "command").remove(0)
}

/// The same with these flags at its end.
pub(super) fn template_with(flags: &[&str]) -> Vec<String> {
    template().into_iter().chain(flags.iter().map(|flag| (*flag).to_owned())).collect()
}

/// The container `kvorum-N`.
pub(super) struct Node {
    number: usize,
    /// For each node, the addresses that take the place of its [`PORTS`].
    addresses: Arc<Vec<[String; 3]>>,
    pub(super) volume: PathBuf,
    pub(super) process: Process,
}

/// None of them is started.
pub(super) fn nodes(directory: &TempDir, count: usize) -> Vec<Node> {
    let addresses = (0..count).map(|_| PORTS.map(|_| format!("127.0.0.1:{}", free_port())));
    let addresses: Arc<Vec<_>> = Arc::new(addresses.collect());
    let node = |number| {
        let volume = directory.path().join(format!("kvorum-{number}"));
        let process = Process::new(&kvorum(), volume.with_extension("log"));
        Node { number, addresses: Arc::clone(&addresses), volume, process }
    };
    (0..count).map(node).collect()
}

/// Starts all nodes with the template, and writes the key.
pub(super) fn create(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(|node| node.start(&template()));
    nodes[0].put();
    nodes.iter_mut().for_each(Node::assert_has_the_key);
}

/// A rolling update, in the order of Kubernetes.
pub(super) fn roll(nodes: &mut [Node], command: &[String]) {
    for node in nodes.iter_mut().rev() {
        node.stop();
        node.start(command);
        node.assert_has_the_key();
    }
}

impl Node {
    pub(super) fn start(&mut self, command: &[String]) {
        self.start_with(command, &[]);
    }

    /// `environment` has lines like `NAME=value`.
    pub(super) fn start_with(&mut self, command: &[String], environment: &[String]) {
        assert_eq!(command[0], "kvorum");
        let arguments = Vec::from_iter(command[1..].iter().map(|text| self.localize(text)));
        let environment = Vec::from_iter(environment.iter().map(|text| self.localize(text)));
        let variables =
            Vec::from_iter(environment.iter().map(|line| line.split_once('=').unwrap()));
        self.process.forget_log();
        self.process.run(&arguments, &variables);
    }

    /// Replaces the variables, addresses and paths of a container.
    fn localize(&self, text: &str) -> String {
        let mut text = text.replace("$(POD_NAME)", &format!("kvorum-{}", self.number));
        text = text.replace("$(POD_NAMESPACE)", "shop");
        text = text.replace("/var/lib/etcd", self.volume.to_str().unwrap());
        for (port, address) in PORTS.iter().zip(&self.addresses[self.number]) {
            text = text.replace(&format!("0.0.0.0:{port}"), address);
        }
        for (number, addresses) in self.addresses.iter().enumerate() {
            for (port, address) in PORTS.iter().zip(addresses) {
                for domain in ["", ".kvorum", ".kvorum.shop.svc"] {
                    text = text.replace(&format!("kvorum-{number}{domain}:{port}"), address);
                }
            }
        }
        text
    }

    /// The address that takes the place of this port.
    pub(super) fn address(&self, port: u16) -> &str {
        &self.addresses[self.number][PORTS.iter().position(|known| *known == port).unwrap()]
    }

    pub(super) fn stop(&mut self) {
        assert!(self.process.terminate().success());
    }

    pub(super) fn lose_volume(&mut self) {
        self.process.kill();
        fs::remove_dir_all(&self.volume).unwrap();
    }

    /// Replaces the volume with one that has this snapshot, as a cluster of one.
    pub(super) fn restore(&mut self, backup: &Path) {
        self.lose_volume();
        let mut restore = Command::new(kvorum());
        restore
            .args(["snapshot", "restore"])
            .arg(backup)
            .arg("--data-dir")
            .arg(self.volume.join("data"));
        assert!(restore.output().unwrap().status.success());
    }

    /// Runs a command line as in the node's container, and asserts that it succeeds.
    pub(super) fn run(&self, line: &str) {
        self.run_to_exit_code(line, 0);
    }

    pub(super) fn run_to_exit_code(&self, line: &str, code: i32) {
        let words = line.strip_prefix("kvorum ").unwrap().split(' ');
        let mut command = Command::new(kvorum());
        command.args(words.map(|word| self.localize(word)));
        let output = command.env("ETCDCTL_ENDPOINTS", self.address(2379)).output().unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{line}: {errors}");
    }

    pub(super) fn etcdctl(&self, arguments: &[&str]) -> std::process::Output {
        let mut etcdctl = Command::new(kvorum());
        etcdctl
            .args(["etcdctl", "--endpoints", self.address(2379)])
            .args(LONG_TIMEOUTS)
            .args(arguments);
        etcdctl.output().unwrap()
    }

    /// Saves a snapshot beside the volume.
    pub(super) fn backup(&self) -> PathBuf {
        let path = self.volume.with_extension("db");
        assert!(self.etcdctl(&["snapshot", "save", path.to_str().unwrap()]).status.success());
        path
    }

    /// Waits until it passes the readiness probe, and then sends one request.
    fn post(&mut self, path: &str, body: &str) -> String {
        let address = self.address(2379).to_owned();
        until_blocking("the member to be ready", || {
            assert!(self.process.is_running());
            http::get(&address, "/readyz").ok().filter(|answer| answer.status == 200)
        });
        let answer = http::request(&address, "POST", path, &[], body.as_bytes()).unwrap();
        assert_eq!(answer.status, 200, "{}", answer.text());
        answer.text()
    }

    pub(super) fn put(&mut self) {
        self.post("/v3/kv/put", &format!(r#"{{"key":"{KEY}","value":"{VALUE}"}}"#));
    }

    pub(super) fn assert_has_the_key(&mut self) {
        let answer = self.post("/v3/kv/range", &format!(r#"{{"key":"{KEY}"}}"#));
        assert!(answer.contains(VALUE), "{answer}");
    }

    pub(super) fn members(&mut self) -> Vec<Value> {
        let answer = self.post("/v3/cluster/member/list", r#"{"linearizable":true}"#);
        serde_json::from_str::<Value>(&answer).unwrap()["members"].as_array().unwrap().clone()
    }
}

/// Asserts that the nodes have the key, and are the voters of one cluster.
pub(super) fn assert_one_cluster(nodes: &mut [Node]) {
    nodes.iter_mut().for_each(Node::assert_has_the_key);
    let members = nodes[0].members();
    assert_eq!(members.len(), nodes.len(), "{members:?}");
    assert!(members.iter().all(|member| member["isLearner"].is_null()), "{members:?}");
    for node in &mut nodes[1..] {
        assert_eq!(node.members(), members);
    }
}
