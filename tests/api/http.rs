//! A server as clients without gRPC see it: the plain HTTP endpoints, the command lines with which
//! other projects start etcd, and the log messages that they wait for.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

use kvorum::testing::Cluster;
use kvorum_server::transport::connector;
use serde_json::{Value, json};
use tempfile::TempDir;
use test_common::judge;
use test_support::http;
use test_support::log::SHUTDOWN_TIMED_OUT;
use test_support::member::TestServer;
use test_support::ports::free_port;
use test_support::process::{Process, messages, strings};
use test_support::server::kvorum;
use test_support::wait::{WAIT_TIMEOUT, until_blocking};

/// The requests whose answers are compared: method, path.
const REQUESTS: &[(&str, &str)] = &[
    ("GET", "/health"),
    ("GET", "/health?serializable=true"),
    ("GET", "/health?exclude=NOSPACE&serializable=true"),
    ("POST", "/health"),
    ("GET", "/livez"),
    ("GET", "/livez?verbose"),
    ("GET", "/livez/serializable_read"),
    ("GET", "/livez/nonsense"),
    ("HEAD", "/livez"),
    ("GET", "/readyz"),
    ("GET", "/readyz?verbose"),
    ("GET", "/readyz?verbose&exclude=linearizable_read"),
    ("GET", "/readyz/data_corruption"),
    ("GET", "/readyz/non_learner?verbose"),
    ("PUT", "/readyz"),
    ("GET", "/version"),
    ("POST", "/version"),
    ("GET", "/"),
    ("GET", "/nonsense"),
    ("GET", "//health"),
    ("HEAD", "/nonsense/../livez?verbose"),
    ("POST", "/."),
    ("GET", "/v2/keys"),
    ("POST", "/debug/vars"),
];

#[test]
#[ignore = "needs etcd: just test-etcd"]
fn plain_endpoints_answer_as_etcd_does_on_both_listeners() {
    let judges = judge::find();
    let metrics = [free_port(), free_port()].map(|port| format!("127.0.0.1:{port}"));
    let urls = metrics.clone().map(|address| format!("--listen-metrics-urls=http://{address}"));
    let etcd = TestServer::start(&judges.etcd, &[&urls[0]]);
    let kvorum = TestServer::start(&kvorum(), &[&urls[1]]);
    let clients = [etcd.client_address(), kvorum.client_address()];

    let mut differences = Vec::new();
    for [theirs, ours] in [&clients, &metrics] {
        for (method, path) in REQUESTS {
            let ask = |address: &str| {
                let answer = http::request(address, method, path, &[], b"").unwrap();
                let headers = ["content-type", "x-content-type-options", "allow"];
                let headers = headers.map(|name| answer.header(name).to_owned());
                // etcd lists checks in no particular order.
                let mut lines: Vec<String> = answer.text().lines().map(str::to_owned).collect();
                lines.sort_unstable();
                (answer.status, headers, answer.body.last() == Some(&b'\n'), lines)
            };
            let (theirs, ours) = (ask(theirs), ask(ours));
            if theirs != ours {
                differences
                    .push(format!("{method} {path}:\n  etcd   {theirs:?}\n  kvorum {ours:?}"));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    // Both are asked the same, so what both answer is looked at once.
    let body = |path: &str| http::get(&clients[1], path).unwrap().text();
    assert_eq!(body("/health"), r#"{"health":"true","reason":""}"#);
    assert_eq!(body("/livez"), "ok\n");
    let version: Value = serde_json::from_str(&body("/version")).unwrap();
    let version_etcd = json!({ "etcdserver": "3.7.5", "etcdcluster": "3.7.0", "storage": "3.7.0" });
    assert_eq!(version, version_etcd);
    for address in [&clients[1], &metrics[1]] {
        let scrape = http::get(address, "/metrics").unwrap();
        assert!(scrape.text().contains("\netcd_server_has_leader 1\n"));
    }
    // Nothing that clients do is possible there.
    assert_eq!(http::request(&metrics[1], "POST", "/v3/kv/range", &[], b"{}").unwrap().status, 404);
}

/// controller-runtime's envtest: sorted flags, no name, no cluster, and the default
/// `--initial-advertise-peer-urls` although peers are listened for elsewhere. `tests/durability/crash/orderly.rs`
/// checks that such a start does not wait for an election. The benchmarks limit the time of a stop, as
/// "SIGTERM under load to exit".
#[test]
fn envtest_starts_it_and_finds_it_healthy() {
    let directory = TempDir::new().unwrap();
    // envtest looks for a program called etcd.
    let etcd = directory.path().join("etcd");
    std::os::unix::fs::symlink(kvorum(), &etcd).unwrap();
    let help = Command::new(&etcd).arg("--help").output().unwrap();
    assert!(help.status.success());
    let text = [help.stdout, help.stderr].concat();
    let offers_no_fsync = String::from_utf8(text)
        .unwrap()
        .lines()
        .any(|line| line.trim_start().starts_with("--unsafe-no-fsync"));
    assert!(offers_no_fsync, "envtest passes the flag when the help has it");

    for run in 0..2 {
        let (client, peer) = (free_port(), free_port());
        let data = directory.path().join(format!("data-{run}"));
        std::fs::create_dir(&data).unwrap();
        let arguments = [
            format!("--advertise-client-urls=http://127.0.0.1:{client}"),
            format!("--data-dir={}", data.display()),
            format!("--listen-client-urls=http://127.0.0.1:{client}"),
            format!("--listen-peer-urls=http://127.0.0.1:{peer}"),
            "--unsafe-no-fsync=true".to_owned(),
        ];
        let mut started = Process::start(&etcd, directory.path(), &arguments);
        let address = format!("127.0.0.1:{client}");
        until_blocking("/health", || {
            http::get(&address, "/health").ok().filter(|answer| answer.status == 200)
        });
        assert_eq!(started.terminate().code(), Some(0));

        assert!(!started.log().contains(SHUTDOWN_TIMED_OUT), "{}", started.log());
    }
}

/// Older controller-runtimes, and `hack/local-up-cluster.sh`, have peers listen anywhere.
#[test]
fn peer_port_zero_is_accepted() {
    let directory = TempDir::new().unwrap();
    let client = free_port();
    let url = format!("http://127.0.0.1:{client}");
    let arguments = strings(&[
        "--advertise-client-urls",
        &url,
        "--data-dir",
        "data",
        "--listen-client-urls",
        &url,
        "--listen-peer-urls",
        "http://localhost:0",
        "--log-level=warn",
    ]);
    let mut started = Process::start(&kvorum(), directory.path(), &arguments);
    until_blocking("/health", || http::get(&format!("127.0.0.1:{client}"), "/health").ok());
    assert_eq!(started.terminate().code(), Some(0));
}

judge::also_with_etcd!(the_integration_tests_of_kubernetes_start_it);
/// Kubernetes' `test/integration/framework`: clients over a unix socket below the data
/// directory, an advertised URL that nobody can reach, one dash before `log-level`.
fn the_integration_tests_of_kubernetes_start_it(judges: Option<judge::Judges>) {
    let directory = TempDir::new().unwrap();
    let data = directory.path().join("data");
    std::fs::create_dir(&data).unwrap();
    let socket = data.join("etcd.sock");
    let arguments = strings(&[
        "--data-dir",
        data.to_str().unwrap(),
        "--listen-client-urls",
        &format!("unix://{}", socket.display()),
        "--advertise-client-urls",
        "http://127.0.0.111:0",
        "--listen-peer-urls",
        "http://127.0.0.1:0",
        "-log-level",
        "warn",
        "--quota-backend-bytes",
        "8589934592",
    ]);
    let mut started = Process::start(&kvorum(), directory.path(), &arguments);
    let mut stream = until_blocking("the socket", || UnixStream::connect(&socket).ok());
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream
        .write_all(b"GET /health HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
        .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
    assert!(answer.ends_with(r#"{"health":"true","reason":""}"#), "{answer}");

    if let Some(judges) = judges {
        let endpoint = format!("unix://{}", socket.display());
        let put = Command::new(&judges.etcdctl)
            .args(["--endpoints", &endpoint, "put", "k", "v"])
            .output()
            .unwrap();
        assert_eq!(String::from_utf8_lossy(&put.stdout), "OK\n", "{put:?}");
    }
    assert_eq!(started.terminate().code(), Some(0));
    for line in messages(&started.log()) {
        assert!(["warn", "error"].contains(&line["level"].as_str().unwrap()), "{line}");
    }
}

judge::also_with_etcd!(one_port_takes_both_schemes_and_a_socket_may_be_anywhere);
/// As etcd's clients are served where some have certificates already: one port, both schemes; and a
/// socket below a folder with a space, which a URL has as `%20`.
fn one_port_takes_both_schemes_and_a_socket_may_be_anywhere(judges: Option<judge::Judges>) {
    let directory = TempDir::new().unwrap();
    let socket = directory.path().join("my data").join("Dönér.sock");
    std::fs::create_dir(socket.parent().unwrap()).unwrap();
    let address = format!("127.0.0.1:{}", free_port());
    let folder = directory.path().display();
    let urls = format!("http://{address},https://{address},unix://{folder}/my%20data/Dönér.sock");
    let peers = format!("http://127.0.0.1:{}", free_port());
    let arguments = strings(&[
        "--auto-tls",
        "--data-dir",
        "data",
        "--listen-client-urls",
        &urls,
        "--advertise-client-urls",
        &urls,
        "--listen-peer-urls",
        &peers,
    ]);
    let mut started = Process::start(&kvorum(), directory.path(), &arguments);
    until_blocking("/health", || {
        http::get(&address, "/health").ok().filter(|answer| answer.status == 200)
    });
    assert!(UnixStream::connect(&socket).is_ok(), "nobody listens on {}", socket.display());
    if let Some(judges) = judges {
        for scheme in ["http", "https"] {
            let endpoint = format!("{scheme}://{address}");
            let put = Command::new(&judges.etcdctl)
                .args(["--endpoints", &endpoint, "--insecure-skip-tls-verify"])
                .args(["--insecure-transport=false", "put", "k", "v"])
                .output()
                .unwrap();
            assert_eq!(String::from_utf8_lossy(&put.stdout), "OK\n", "{scheme}: {put:?}");
        }
    }
    assert_eq!(started.terminate().code(), Some(0));
}

/// systemd and shells give 1024 open files, and more to a program that asks.
#[test]
fn it_may_open_as_many_files_as_the_hard_limit_says() {
    let directory = TempDir::new().unwrap();
    let client = format!("127.0.0.1:{}", free_port());
    let script = format!(
        "ulimit -Sn 300 && ulimit -Hn 900 && exec '{}' --data-dir data --listen-client-urls http://{client} \
         --advertise-client-urls http://{client} --listen-peer-urls http://127.0.0.1:{}",
        kvorum().display(),
        free_port()
    );
    let mut started =
        Process::start(Path::new("/bin/sh"), directory.path(), &strings(&["-c", &script]));
    let vars = until_blocking("/debug/vars", || http::get(&client, "/debug/vars").ok());
    let vars: Value = serde_json::from_str(&vars.text()).unwrap();
    assert_eq!(vars["file_descriptor_limit"], 900);
    assert_eq!(started.terminate().code(), Some(0));
}

#[test]
fn the_log_says_when_it_is_ready_and_nothing_twice() {
    let mut server = TestServer::start(&kvorum(), &[]);
    server.terminate();
    let log = server.log();
    let lines = messages(&log);
    let ready: Vec<&Value> =
        lines.iter().filter(|line| line["msg"] == "ready to serve client requests").collect();
    assert_eq!(ready.len(), 1, "{log}");
    assert_eq!(ready[0]["level"], "info");
    for field in ["ts", "caller"] {
        assert!(ready[0][field].is_string(), "{}", ready[0]);
    }
    // Scripts wait for these lines of etcd.
    let mut rest = lines.iter();
    for (message, field) in [
        ("starting an etcd server", "/listen-client-urls/0"),
        ("serving peer traffic", "/address"),
        ("now serving peer/client/metrics", "/local-member-id"),
        ("published local member to cluster through raft", "/local-member-attributes"),
        ("serving client traffic insecurely; this is strongly discouraged!", "/address"),
        ("grpc service status changed", "/service"),
        ("notifying init daemon", "/ts"),
        ("successfully notified init daemon", "/ts"),
        ("received signal; shutting down", "/signal"),
        ("closing etcd server", "/name"),
        ("closed etcd server", "/advertise-client-urls/0"),
    ] {
        let line = rest.find(|line| line["msg"] == message);
        assert!(line.and_then(|line| line.pointer(field)).is_some(), "{message} {field}: {log}");
    }
    assert!(log.contains(r#""service":"","status":"SERVING""#), "{log}");
    let start = lines.iter().find(|line| line["msg"] == "starting a member").unwrap();
    assert_eq!(start["heartbeat_interval"], "100ms");
    assert_eq!(start["election_timeout"], "1s");
    assert_eq!(start["snapshot_count"], 10_000);

    let mut seen = Vec::new();
    for line in &lines {
        let mut line = line.clone();
        line.as_object_mut().unwrap().remove("ts");
        assert!(!seen.contains(&line), "twice: {line}");
        seen.push(line);
    }
}

#[tokio::test]
async fn the_commands_name_the_whitelist_of_a_server_that_lacks_their_host() {
    let refusal = Err("the server's --host-whitelist lacks this host".to_owned());
    for (host, expected) in [("127.0.0.1", Ok(200)), ("localhost", refusal)] {
        let cluster = Cluster::builder().members(1);
        let cluster =
            cluster.config(move |config| config.host_whitelist = [host.to_owned()].into());
        let cluster = cluster.start().await.unwrap();
        let answer = connector::get(&cluster.endpoints()[0], None, "/version").await;
        let status = answer.map(|(status, _)| status).map_err(|error| error.to_string());
        assert_eq!(status, expected, "{host}");
    }
}
