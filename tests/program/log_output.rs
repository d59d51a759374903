//! The server answers requests even if nobody reads its log output.

use std::fs::{File, OpenOptions};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use test_common::cluster::LONG_TIMEOUTS;
use test_support::http;
use test_support::member::TestServer;
use test_support::ports::free_port;
use test_support::process::Process;
use test_support::server::kvorum;
use test_support::wait::until_blocking;

/// Each is told that the server is not healthy, which is logged: more than the 64 KiB that a pipe takes.
const HEALTH_CHECKS: usize = 1000;

fn make_pipe(path: &Path) {
    assert!(Command::new("mkfifo").arg(path).status().expect("mkfifo runs").success());
}

/// Makes the server log more than a pipe takes. All requests are answered.
fn log_much(server: &TestServer) {
    let address = server.client_address();
    let alarm = br#"{"action":"ACTIVATE","alarm":"NOSPACE"}"#;
    let raised = http::request(&address, "POST", "/v3/maintenance/alarm", &[], alarm).unwrap();
    assert_eq!(raised.status, 200, "{}", raised.text());
    for _ in 0..HEALTH_CHECKS {
        assert_eq!(http::get(&address, "/health").expect("an answer").status, 503);
    }
    let range = br#"{"key":"aw=="}"#;
    let read = http::request(&address, "POST", "/v3/kv/range", &[], range).unwrap();
    assert_eq!(read.status, 200, "{}", read.text());
}

#[test]
fn a_log_that_nobody_reads_stops_nothing() {
    let mut pipe: Option<File> = None;
    let mut server = TestServer::start_prepared(&kvorum(), &[], |server| {
        // Where it puts standard output and standard error.
        let path = server.data_dir().with_extension("log");
        make_pipe(&path);
        pipe = Some(OpenOptions::new().read(true).write(true).open(path).unwrap());
    });
    log_much(&server);
    assert!(server.terminate().success(), "nor does it wait at its end");
    drop(pipe);
}

#[test]
fn an_output_that_is_stuck_does_not_silence_the_others() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("stuck");
    // Nobody has opened it, which keeps a program waiting that opens it for writing only.
    make_pipe(&path);
    let outputs = format!("--log-outputs=stderr,{}", path.display());
    let server = TestServer::start(&kvorum(), &[&outputs]);
    log_much(&server);
    until_blocking("all lines", || {
        let logged = server.log().matches("/health is false").count();
        (logged >= HEALTH_CHECKS).then_some(())
    });
}

#[test]
fn a_program_that_fails_says_why() {
    let directory = tempfile::tempdir().unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", taken.local_addr().unwrap());
    let output = Command::new(kvorum())
        .args(["--listen-peer-urls=http://127.0.0.1:0", "--data-dir"])
        .arg(directory.path().join("data"))
        .args(["--listen-client-urls", &url, "--advertise-client-urls", &url])
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(
        said.lines().last().is_some_and(|line| line.contains("server stopped because of an error")),
        "{said}"
    );
}

#[test]
fn an_occupied_port_names_its_flag() {
    let occupied = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let flags = ["--listen-client-urls", "--listen-peer-urls", "--listen-metrics-urls"];
    for flag in flags {
        let port =
            |other| if other == flag { occupied.local_addr().unwrap().port() } else { free_port() };
        let mut command = Command::new(kvorum());
        command.args(["--in-memory", "--advertise-client-urls=http://127.0.0.1:1"]);
        let output = command
            .args(flags.map(|one| format!("{one}=http://127.0.0.1:{}", port(one))))
            .output()
            .unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(log.contains(&format!("choose another one with {flag}")), "{log}");
        assert_eq!(log.contains("--name second"), flag == "--listen-client-urls", "{log}");
    }
}

#[test]
#[ignore = "needs script of util-linux: just test-tools"]
fn a_terminal_gets_a_command_that_works_unless_the_log_is_configured() {
    let start = |flag: &str, last: &str| {
        let line = format!(
            r#"exec "$KVORUM" --in-memory --exit-with-parent --listen-client-urls=http://127.0.0.1:0 --listen-peer-urls=http://127.0.0.1:0 {flag}"#
        );
        let directory = tempfile::tempdir().unwrap();
        let mut process = Process::new(Path::new("script"), directory.path().join("log"));
        process
            .launch(
                Command::new("script").args(["-qc", &line, "/dev/null"]).env("KVORUM", kvorum()),
            )
            .unwrap();
        process.wait_for_log(last);
        (process.log(), process, directory)
    };
    let (log, _process, _directory) = start("", "put greeting hello");
    assert!(
        log.contains(" info  ready to serve client requests\r\n") && !log.contains('{'),
        "{log}"
    );
    let output =
        Command::new("sh").args(["-c", log.lines().last().unwrap().trim()]).output().unwrap();
    assert_eq!(output.stdout, b"OK\n", "{output:?}");
    let (log, ..) = start("--log-format=json", "ready to serve client requests");
    assert!(log.contains(r#""msg":"ready to serve client requests"#), "{log}");
}

#[test]
#[ignore = "needs root: just test-root"]
fn a_first_try_and_the_sample_files_get_a_short_log_on_a_terminal() {
    let Some(_) = test_common::namespaces::enter(&[]) else { return };
    let start = |flags: &str, last: &str| {
        let directory = tempfile::tempdir().unwrap();
        let mut process = Process::new(Path::new("script"), directory.path().join("log"));
        let mut command = Command::new("script");
        command.args([
            "-qc",
            &format!(r#"exec setpriv --pdeathsig KILL "$KVORUM" {flags}"#),
            "/dev/null",
        ]);
        command.env("KVORUM", kvorum()).env("ROOT", env!("CARGO_MANIFEST_DIR"));
        process.launch(command.current_dir(directory.path())).unwrap();
        process.wait_for_log(last);
        (process.log(), process, directory)
    };
    let (log, process, _directory) = start("", "put greeting hello");
    assert!(log.lines().count() <= 6 && !log.contains(" warn "), "{log}");
    assert!(
        log.contains("data-dir=default.etcd") && log.contains("ready to serve client requests"),
        "{log}"
    );
    // The sample file lists this server's peer port, and creates no cluster beside another one.
    drop(process);
    until_blocking("the server to end", || TcpStream::connect("127.0.0.1:2380").err());
    let file = r#"--config-file="$ROOT/config/one-machine-2.yml""#;
    let (log, ..) = start(file, "waiting for a majority: 2 of 3");
    assert!(log.contains(" info  starting an etcd server"), "{log}");

    // Only a key configures the log, even if it has the default value. A value or a comment does not.
    let files = tempfile::tempdir().unwrap();
    let urls = "listen-client-urls: http://127.0.0.1:0\nlisten-peer-urls: http://127.0.0.1:0";
    for (text, expected) in [
        ("name: log-store # log-level: debug", " info  ready to serve"),
        ("log-format: json", r#""msg":"ready to serve"#),
    ] {
        let path = files.path().join("etcd.yml");
        std::fs::write(&path, format!("{urls}\n{text}")).unwrap();
        let (log, ..) = start(&format!("--config-file={}", path.display()), "ready to serve");
        assert!(log.contains(expected), "{text}\n{log}");
    }
}

#[test]
fn a_store_that_was_never_compacted_warns_once_at_half_of_its_quota() {
    let mut server = TestServer::start(&kvorum(), &["--quota-backend-bytes=1000000"]);
    let etcdctl = |server: &TestServer, words: &[&str]| {
        let mut command = Command::new(kvorum());
        let output = command
            .args(["etcdctl", "--endpoints", &server.client_url()])
            .args(LONG_TIMEOUTS)
            .args(words)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    // Counts the warnings of all starts so far. A shutdown writes the rest of the log.
    let warnings = |server: &mut TestServer| {
        assert!(server.terminate().success());
        server.serve();
        server.log().matches("has never been compacted").count()
    };
    let value = "v".repeat(100_000);
    let put = |server: &TestServer, times| {
        (0..times).for_each(|_| etcdctl(server, &["put", "k", &value]))
    };
    put(&server, 4);
    assert_eq!(warnings(&mut server), 0);
    put(&server, 3);
    assert_eq!(warnings(&mut server), 1);
    etcdctl(&server, &["compact", "2", "--physical"]);
    server.restart();
    put(&server, 1);
    assert_eq!(warnings(&mut server), 1, "a compaction before the start counts");
}
