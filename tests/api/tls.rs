//! TLS and listeners from an operator's view: etcdctl and curl with certificates from a CA, clients
//! without a certificate, certificates that are renewed while the server runs, and the other kinds
//! of URLs.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;

use serde_json::Value;
use tempfile::TempDir;
use test_common::ca::Ca;
use test_common::cluster::LONG_TIMEOUTS;
use test_common::judge;
use test_support::http;
use test_support::ports::free_port;
use test_support::process::{Process, messages, strings};
use test_support::server::kvorum;
use test_support::wait::until_blocking;
use tokio_rustls::rustls;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};

/// Any free port: the usual one may be taken by another test's server.
const NO_PEERS: &str = "--listen-peer-urls=http://127.0.0.1:0";

/// A directory with certificates and a server in it.
struct Home {
    directory: TempDir,
    port: u16,
}

impl Home {
    /// With `ca.pem`, and `server` and `client` signed by it.
    fn new() -> Home {
        let home = Home { directory: TempDir::new().unwrap(), port: free_port() };
        let ca = Ca::new("first");
        home.write("ca.pem", &ca.pem);
        home.issue(&ca, "server");
        home.issue(&ca, "client");
        home
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Puts a file in its place in one step.
    fn write(&self, name: &str, content: &str) {
        std::fs::write(self.path("aside"), content).unwrap();
        std::fs::rename(self.path("aside"), self.path(name)).unwrap();
    }

    fn issue(&self, ca: &Ca, name: &str) {
        let (certificate, key) = ca.issue(name);
        self.write(&format!("{name}.pem"), &certificate);
        self.write(&format!("{name}.key"), &key);
    }

    fn url(&self, scheme: &str) -> String {
        format!("{scheme}://127.0.0.1:{}", self.port)
    }

    /// Starts a server that listens for clients on `url` and waits until it is ready.
    fn start(&self, url: &str, flags: &[&str]) -> Process {
        let mut arguments = strings(&["--name=n1", "--data-dir=data", NO_PEERS]);
        arguments.extend(strings(&["--listen-client-urls", url, "--advertise-client-urls", url]));
        arguments.extend(strings(flags));
        let started = Process::start(&kvorum(), self.directory.path(), &arguments);
        started.wait_for_log("ready to serve client requests");
        started
    }

    /// Runs a program in the directory.
    fn run(&self, program: impl AsRef<Path>, arguments: &[&str]) -> Output {
        let program = program.as_ref();
        Command::new(program)
            .args(arguments)
            .current_dir(self.directory.path())
            .env("ETCDCTL_API", "3")
            .output()
            .unwrap_or_else(|error| panic!("{}: {error}", program.display()))
    }

    /// Runs curl and gives what it printed, or nothing when it failed.
    fn curl(&self, arguments: &[&str]) -> Option<String> {
        let output = self.run("curl", &[&["--silent", "--show-error"], arguments].concat());
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    }
}

const SERVER: [&str; 2] = ["--cert-file=server.pem", "--key-file=server.key"];
const MUTUAL: [&str; 4] = [
    "--cert-file=server.pem",
    "--key-file=server.key",
    "--trusted-ca-file=ca.pem",
    "--client-cert-auth",
];

/// etcdctl 3.7 and 3.4.
fn etcdctls() -> [PathBuf; 2] {
    [judge::find().etcdctl, judge::old_etcdctl()]
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
#[ignore = "needs other programs: just test-tools"]
fn etcdctl_needs_a_certificate_under_mutual_tls() {
    let home = Home::new();
    let _started = home.start(&home.url("https"), &MUTUAL);
    let stranger = Ca::new("stranger");
    home.issue(&stranger, "stranger");
    let endpoint = home.url("https");
    for (round, etcdctl) in etcdctls().iter().enumerate() {
        let run = |files: &[&str], command: &[&str]| {
            let endpoint = ["--endpoints", &endpoint, "--command-timeout=10s", "--dial-timeout=1s"];
            home.run(etcdctl, &[&endpoint, files, command].concat())
        };
        let good = ["--cacert=ca.pem", "--cert=client.pem", "--key=client.key"];
        let value = format!("value {round}");
        assert_eq!(text(&run(&good, &["put", "k", &value])), "OK\n", "{}", etcdctl.display());
        let read = run(&good, &["get", "k", "--print-value-only"]);
        assert_eq!(text(&read), format!("{value}\n"));
        let health = run(&good, &["endpoint", "health"]);
        assert!(health.status.success(), "{health:?}");

        let refused = [
            &["--cacert=ca.pem"][..],
            &["--cacert=ca.pem", "--cert=stranger.pem", "--key=stranger.key"],
        ];
        for files in refused {
            let endpoint = ["--endpoints", &endpoint, "--command-timeout=1s", "--dial-timeout=1s"];
            let output = home.run(etcdctl, &[&endpoint, files, &["get", "k"]].concat());
            assert!(!output.status.success(), "{files:?}: {output:?}");
            assert_eq!(text(&output), "");
        }
    }
}

#[test]
fn snapshots_are_saved_under_mutual_tls() {
    let home = Home::new();
    let _started = home.start(&home.url("https"), &MUTUAL);
    let stranger = Ca::new("stranger");
    home.issue(&stranger, "stranger");
    home.write("stranger-ca.pem", &stranger.pem);
    let endpoint = home.url("https");
    let save = |files: &[&str]| {
        let save = ["snapshot", "save", "db", "--endpoints", &endpoint];
        home.run(kvorum(), &[&save, files].concat())
    };
    let shown = ["--cert=client.pem", "--key=client.key"];
    for trust in ["--cacert=ca.pem", "--insecure-skip-tls-verify"] {
        let saved = save(&[&[trust][..], &shown, &LONG_TIMEOUTS].concat());
        assert!(saved.status.success(), "{trust}: {saved:?}");
        assert!(text(&saved).starts_with("Snapshot saved at db\n"), "{saved:?}");
    }
    let refusals = [
        (&["--cacert=ca.pem"][..], "check --cert and --key"),
        (
            &["--cacert=ca.pem", "--cert=stranger.pem", "--key=stranger.key"],
            "check --cert and --key",
        ),
        (&["--cacert=stranger-ca.pem", "--cert=client.pem", "--key=client.key"], "certificate"),
        (&["--cacert=ca.pem", "--cert=client.pem"], "--key"),
        (&["--cacert=missing.pem"], "--cacert"),
        // Nobody's system trusts this CA.
        (&[], "certificate"),
    ];
    // A refused client retries until its timeout, so all of them run at once. It can name the reason only if a
    // handshake has ended by then, and the default timeout is too short for that on a busy machine.
    std::thread::scope(|scope| {
        for (files, reason) in refusals {
            scope.spawn(move || {
                let refused = save(&[files, &["--dial-timeout=10s"]].concat());
                let told = String::from_utf8_lossy(&refused.stderr).into_owned();
                assert_eq!(refused.status.code(), Some(5), "{files:?}: {told}");
                assert!(told.starts_with("Error: ") && told.contains(reason), "{files:?}: {told}");
            });
        }
    });
}

#[test]
#[ignore = "needs other programs: just test-tools"]
fn curl_speaks_both_versions_of_http_on_the_port_of_grpc() {
    let home = Home::new();
    let _started = home.start(&home.url("https"), &MUTUAL);
    let url = home.url("https");
    let good = ["--cacert", "ca.pem", "--cert", "client.pem", "--key", "client.key"];
    let curl = |arguments: &[&str]| home.curl(&[&good, arguments].concat());
    let mut versions = vec![("--http1.1", "1.1")];
    if text(&home.run("curl", &["--version"])).contains("HTTP2") {
        versions.push(("--http2", "2"));
    }
    for (flag, version) in versions {
        let report = ["--write-out", " %{http_version} %{http_code}", flag];
        let ask = |path: &str, more: &[&str]| {
            let url = format!("{url}{path}");
            curl(&[&report[..], more, &[url.as_str()]].concat()).expect(path)
        };
        let health = ask("/health", &[]);
        assert_eq!(health, format!("{{\"health\":\"true\",\"reason\":\"\"}} {version} 200"));
        let told = ask("/version", &[]);
        assert!(told.starts_with("{\"etcdserver\":\"3."), "{told}");
        // "k" and "v" in base64.
        let put = ask("/v3/kv/put", &["--data", r#"{"key":"aw==","value":"dg=="}"#]);
        assert!(put.contains("\"revision\":") && put.ends_with(" 200"), "{put}");
        let range = ask("/v3/kv/range", &["--data", r#"{"key":"aw=="}"#]);
        assert!(range.contains("\"value\":\"dg==\""), "{range}");
    }
    // Nobody comes in without a certificate, not even for their health.
    let health = format!("{url}/health");
    assert_eq!(home.curl(&["--cacert", "ca.pem", &health]), None);
    // And without TLS one is told what is wrong.
    let plain = http::get(&format!("127.0.0.1:{}", home.port), "/health").unwrap();
    assert_eq!(plain.status, 400);
    assert_eq!(plain.text(), "Client sent an HTTP request to an HTTPS server.\n");
}

/// The certificate a server shows, asked with the files `ca` and, if it is not empty, the
/// certificate `client`; or why there is none.
async fn served(home: &Home, ca: &str, client: &str) -> Result<Vec<u8>, String> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(home.path(ca)).unwrap()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    let config = if client.is_empty() {
        builder.with_no_client_auth()
    } else {
        let chain =
            vec![CertificateDer::from_pem_file(home.path(&format!("{client}.pem"))).unwrap()];
        let key = PrivateKeyDer::from_pem_file(home.path(&format!("{client}.key"))).unwrap();
        builder.with_client_auth_cert(chain, key).unwrap()
    };
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let fail = |error: std::io::Error| error.to_string();
    let stream = tokio::net::TcpStream::connect(("127.0.0.1", home.port)).await.map_err(fail)?;
    let name = ServerName::try_from("127.0.0.1").unwrap();
    let mut stream = connector.connect(name, stream).await.map_err(fail)?;
    let certificate = stream.get_ref().1.peer_certificates().unwrap()[0].to_vec();
    // Under TLS 1.3 a client learns only now that its certificate is not wanted.
    let request = b"GET /health HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n";
    tokio::io::AsyncWriteExt::write_all(&mut stream, request).await.map_err(fail)?;
    let mut answer = Vec::new();
    tokio::io::AsyncReadExt::read_to_end(&mut stream, &mut answer).await.map_err(fail)?;
    assert!(answer.starts_with(b"HTTP/1.1 200 OK"), "{}", String::from_utf8_lossy(&answer));
    Ok(certificate)
}

/// Asks until `good`.
async fn served_until(
    home: &Home,
    ca: &str,
    client: &str,
    what: &str,
    good: impl Fn(&Result<Vec<u8>, String>) -> bool,
) -> Result<Vec<u8>, String> {
    let began = std::time::Instant::now();
    loop {
        let answer = served(home, ca, client).await;
        if good(&answer) {
            return answer;
        }
        assert!(
            began.elapsed() < test_support::wait::WAIT_TIMEOUT,
            "waited for {what}: {answer:?}"
        );
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn renewed_certificates_are_used_without_a_restart() {
    let home = Home::new();
    let ca = Ca::new("kept");
    home.write("ca.pem", &ca.pem);
    home.issue(&ca, "server");
    home.issue(&ca, "client");
    let mut started = home.start(&home.url("https"), &MUTUAL);
    let first = served(&home, "ca.pem", "client").await.expect("the first certificate");
    served(&home, "ca.pem", "").await.expect_err("a client without a certificate");

    // A half-written renewal changes nothing.
    home.write("server.pem", "-----BEGIN CERTIFICATE-----\nnot yet");
    until_blocking("the warning", || {
        // It is looked at when somebody connects.
        let _ = std::net::TcpStream::connect(("127.0.0.1", home.port)).map(drop);
        started.log().contains("using the old ones until fixed").then_some(())
    });
    assert_eq!(served(&home, "ca.pem", "client").await.unwrap(), first);

    home.issue(&ca, "server");
    let renewed = served_until(&home, "ca.pem", "client", "the renewed certificate", |answer| {
        answer.as_ref().is_ok_and(|shown| *shown != first)
    });
    let renewed = renewed.await.unwrap();
    assert_ne!(renewed, first);

    // Another CA: its clients come in, those of the old one do not.
    let other = Ca::new("other");
    home.write("old-ca.pem", &ca.pem);
    home.issue(&other, "other-client");
    let refused = served(&home, "ca.pem", "other-client").await;
    refused.expect_err("a client of an unknown CA");
    home.write("ca.pem", &other.pem);
    served_until(&home, "old-ca.pem", "other-client", "the new CA", Result::is_ok).await.unwrap();
    served(&home, "old-ca.pem", "client").await.expect_err("a client of the old CA");

    assert_eq!(started.terminate().code(), Some(0));
    let renewals: Vec<Value> = messages(&started.log())
        .into_iter()
        .filter(|line| line["msg"].as_str().unwrap().starts_with("TLS files have changed: new"))
        .collect();
    assert!(renewals.len() >= 2, "{renewals:?}");
}

#[test]
#[ignore = "needs other programs: just test-tools"]
fn a_ca_alone_demands_client_certificates_as_in_etcd() {
    let home = Home::new();
    let _started =
        home.start(&home.url("https"), &[SERVER[0], SERVER[1], "--trusted-ca-file=ca.pem"]);
    let url = format!("{}/health", home.url("https"));
    assert_eq!(home.curl(&["--cacert", "ca.pem", &url]), None);
    let good = ["--cacert", "ca.pem", "--cert", "client.pem", "--key", "client.key", &url];
    assert!(home.curl(&good).is_some());
}

#[test]
fn without_a_ca_file_the_cas_of_the_system_count() {
    let home = Home::new();
    let peers = [free_port(), free_port()].map(|port| format!("https://127.0.0.1:{port}"));
    let cluster = format!("--initial-cluster=n0={},n1={}", peers[0], peers[1]);
    let trusted = [("SSL_CERT_FILE", "ca.pem")];
    let members = [0, 1].map(|n| {
        let url = format!("https://127.0.0.1:{}", [home.port, free_port()][n]);
        let mut arguments = strings(&[&cluster, SERVER[0], SERVER[1]]);
        arguments.extend(strings(&["--peer-cert-file=server.pem", "--peer-key-file=server.key"]));
        for (flag, value) in [
            ("name", &format!("n{n}")),
            ("data-dir", &format!("data-{n}")),
            ("listen-peer-urls", &peers[n]),
            ("initial-advertise-peer-urls", &peers[n]),
            ("listen-client-urls", &url),
            ("advertise-client-urls", &url),
        ] {
            arguments.push(format!("--{flag}={value}"));
        }
        Process::with_environment(&kvorum(), home.directory.path(), &arguments, &trusted)
    });
    // Two need each other for a leader.
    for member in &members {
        member.wait_for_log("ready to serve client requests");
    }
    let save = |trusted: &[(&str, &str)], timeouts: &[&str]| {
        let arguments = ["snapshot", "save", "db", "--endpoints", &home.url("https")];
        let mut command = Command::new(kvorum());
        command.args(arguments).args(timeouts).envs(trusted.iter().copied());
        command.current_dir(home.directory.path()).output().unwrap().status.success()
    };
    assert!(save(&trusted, &LONG_TIMEOUTS));
    assert!(!save(&[], &["--command-timeout=2s"]));
}

#[test]
#[ignore = "needs other programs: just test-tools"]
fn of_those_that_the_ca_has_signed_only_the_allowed_come_in() {
    let home = Home::new();
    let peers = format!("https://127.0.0.1:{}", free_port());
    let listen = format!("--listen-peer-urls={peers}");
    let tls = [
        "--peer-cert-file=server.pem",
        "--peer-key-file=server.key",
        "--peer-trusted-ca-file=ca.pem",
        &listen,
    ];
    let comes_in = |url: &str| {
        let shown = ["--cacert", "ca.pem", "--cert", "client.pem", "--key", "client.key"];
        home.curl(&[&shown[..], &[&format!("{url}/version")]].concat()).is_some()
    };
    for (flags, as_client, as_peer) in [
        (&["--client-cert-allowed-hostname=localhost"][..], true, true),
        (&["--client-cert-allowed-hostname=example.com"], false, true),
        (&["--peer-cert-allowed-cn=server,client"], true, true),
        (&["--peer-cert-allowed-cn=server"], true, false),
        (&["--peer-cert-allowed-hostname=example.com,127.0.0.1"], true, true),
        (&["--peer-cert-allowed-hostname=example.com"], true, false),
    ] {
        let mut started = home.start(&home.url("https"), &[&MUTUAL, &tls, flags].concat());
        let admitted = (comes_in(&home.url("https")), comes_in(&peers));
        assert_eq!(admitted, (as_client, as_peer), "{flags:?}");
        started.terminate();
    }
}

#[test]
#[ignore = "needs other programs: just test-tools"]
fn auto_tls_makes_a_certificate_and_keeps_it() {
    let home = Home::new();
    let url = home.url("https");
    let fixtures = home.path("data/fixtures/client");
    let mut kept = None;
    for _ in 0..2 {
        let mut started = home.start(&url, &["--auto-tls"]);
        let health = home.curl(&["--insecure", &format!("{url}/health")]);
        assert_eq!(health.as_deref(), Some(r#"{"health":"true","reason":""}"#));
        // The certificate is for the address that is listened on.
        let certificate = fixtures.join("cert.pem");
        let ca = ["--cacert", certificate.to_str().unwrap()];
        let health = home.curl(&[&ca[..], &[&format!("{url}/health")]].concat());
        assert_eq!(health.as_deref(), Some(r#"{"health":"true","reason":""}"#));
        let pem = std::fs::read_to_string(&certificate).unwrap();
        assert_eq!(*kept.get_or_insert_with(|| pem.clone()), pem, "another one after a restart");
        for etcdctl in etcdctls() {
            let flags = ["--endpoints", &url, "--insecure-skip-tls-verify"];
            let flags = [&flags[..], &["--insecure-transport=false", "put", "k", "v"]].concat();
            assert_eq!(text(&home.run(etcdctl, &flags)), "OK\n");
        }
        assert_eq!(started.terminate().code(), Some(0));
    }
}

#[test]
#[ignore = "needs other programs: just test-tools"]
fn versions_of_tls_are_limited_as_asked() {
    let home = Home::new();
    let url = home.url("https");
    let health = format!("{url}/health");
    let ask = |limits: &[&str]| {
        let base = ["--cacert", "ca.pem", "--output", "none"];
        home.curl(&[&base, limits, &[health.as_str()]].concat()).is_some()
    };
    const TLS_12: [&str; 3] = ["--tlsv1.2", "--tls-max", "1.2"];
    const TLS_13: [&str; 1] = ["--tlsv1.3"];
    for (flags, takes_12, takes_13) in [
        (&[][..], true, true),
        (&["--tls-min-version=TLS1.3"], false, true),
        (&["--tls-max-version=TLS1.2"], true, false),
        (&["--tls-min-version=TLS1.2", "--tls-max-version=TLS1.3"], true, true),
    ] {
        let mut started = home.start(&url, &[&SERVER, flags].concat());
        assert_eq!((ask(&TLS_12), ask(&TLS_13)), (takes_12, takes_13), "{flags:?}");
        started.terminate();
    }
}

#[test]
fn metrics_and_health_without_tls_while_clients_need_it() {
    let home = Home::new();
    let port = free_port();
    let metrics = format!("--listen-metrics-urls=http://127.0.0.1:{port}");
    let flags = [&MUTUAL[..], &[metrics.as_str()]].concat();
    let _started = home.start(&home.url("https"), &flags);
    let get = |path: &str| http::get(&format!("127.0.0.1:{port}"), path).unwrap();
    assert_eq!(get("/health").text(), r#"{"health":"true","reason":""}"#);
    assert_eq!(get("/livez").text(), "ok\n");
    assert_eq!(get("/readyz").text(), "ok\n");
    assert!(get("/metrics").text().contains("\netcd_server_has_leader 1\n"));
    assert_eq!(get("/version").status, 404);
}

#[test]
fn http_has_ports_of_its_own_when_it_is_given_some() {
    check_separate_ports(&[judge::own_etcdctl()]);
}

#[test]
#[ignore = "needs other programs: just test-tools"]
fn etcdctl_cannot_use_the_ports_of_http() {
    check_separate_ports(&etcdctls());
}

fn check_separate_ports(etcdctls: &[PathBuf]) {
    let home = Home::new();
    let port = free_port();
    let separate = format!("--listen-client-http-urls=http://127.0.0.1:{port}");
    let _started = home.start(&home.url("http"), &[&separate]);
    let get = |port: u16, path: &str| http::get(&format!("127.0.0.1:{port}"), path);
    assert_eq!(get(port, "/health").unwrap().text(), r#"{"health":"true","reason":""}"#);
    assert!(get(port, "/version").unwrap().text().contains("etcdserver"));
    let range = |port: u16| {
        let address = format!("127.0.0.1:{port}");
        http::request(&address, "POST", "/v3/kv/range", &[], br#"{"key":"aw=="}"#)
    };
    assert_eq!(range(port).unwrap().status, 200);
    // The clients' port has gRPC alone.
    assert_eq!(get(home.port, "/health").unwrap().status, 415);
    assert_eq!(range(home.port).unwrap().status, 415);
    for etcdctl in etcdctls {
        let put = |port: u16, timeouts: &[&str]| {
            let endpoint = format!("127.0.0.1:{port}");
            home.run(etcdctl, &[timeouts, &["--endpoints", &endpoint, "put", "k", "v"]].concat())
        };
        assert_eq!(text(&put(home.port, &LONG_TIMEOUTS)), "OK\n");
        assert_eq!(text(&put(port, &["--command-timeout=2s"])), "");
    }
}

#[test]
#[ignore = "needs other programs: just test-tools"]
fn a_socket_file_serves_curl_and_etcdctl() {
    let home = Home::new();
    let socket = home.path("etcd.sock");
    let url = format!("unix://{}", socket.display());
    // The second start finds the file that the first, killed, left behind.
    for _ in 0..2 {
        let mut arguments = strings(&["--name=n1", "--data-dir=data", NO_PEERS]);
        arguments.extend(strings(&["--listen-client-urls", &url]));
        arguments.extend(strings(&["--advertise-client-urls=http://127.0.0.1:2379"]));
        let mut started = Process::start(&kvorum(), home.directory.path(), &arguments);
        started.wait_for_log("ready to serve client requests");
        let path = socket.to_str().unwrap();
        let health = home.curl(&["--unix-socket", path, "http://localhost/health"]);
        assert_eq!(health.as_deref(), Some(r#"{"health":"true","reason":""}"#));
        // That of 3.4 names the socket's path as the authority, slashes and all.
        for etcdctl in etcdctls() {
            let output = home.run(etcdctl, &["--endpoints", &url, "put", "k", "v"]);
            assert_eq!(text(&output), "OK\n", "{output:?}");
        }
        started.kill();
    }
}

#[test]
fn certificates_beside_http_are_ignored_with_a_warning() {
    let home = Home::new();
    let started = home.start(&home.url("http"), &SERVER);
    let health = http::get(&format!("127.0.0.1:{}", home.port), "/health").unwrap();
    assert_eq!(health.status, 200);
    assert!(started.log().contains("ignoring key and cert files"), "{}", started.log());
}

#[test]
fn files_that_cannot_be_used_are_named_and_nothing_starts() {
    let home = Home::new();
    let url = home.url("https");
    let listen = format!("--listen-client-urls={url}");
    let advertise = format!("--advertise-client-urls={url}");
    home.write("garbage.pem", "this is not a certificate");
    for (flags, expected) in [
        (&["--cert-file=none.pem", "--key-file=server.key"][..], "none.pem"),
        (&["--cert-file=server.pem", "--key-file=client.key"], "client.key"),
        (&["--cert-file=garbage.pem", "--key-file=server.key"], "garbage.pem"),
        (&[SERVER[0], SERVER[1], "--trusted-ca-file=garbage.pem"], "garbage.pem"),
        (&[SERVER[0], SERVER[1], "--trusted-ca-file=none.pem"], "none.pem"),
        (&["--cert-file=server.pem"], "key-file"),
        (&[], "TLS"),
    ] {
        let base = ["--name=n1", "--data-dir=data", &listen, &advertise];
        let output = home.run(kvorum(), &[&base, flags].concat());
        let log = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{flags:?}: {log}");
        assert!(log.contains(expected), "{flags:?}: {log}");
        assert!(!home.path("data").join("member").exists(), "{flags:?} made a member");
    }
}
