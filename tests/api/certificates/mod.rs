//! Offers the same certificates to etcd and to kvorum, and compares which ones they accept.
//!
//! Needs openssl, curl and the judges (`test_common::judge`).

mod clients;
mod peers;
mod pki;
mod revoked;

use std::path::Path;
use std::process::Command;

use test_common::judge;
use test_support::ports::free_port;
use test_support::process::{Process, strings};
use test_support::server::kvorum;
use test_support::wait::until_blocking;

use pki::{Content, PLAIN, Pki};

/// Certificates that only one of the servers accepts, and why.
const DIFFERENCES: &[(&str, &str)] = &[
    ("p224", "the library lacks this curve; TLS 1.3 does not have it, and etcd refuses it there"),
    ("rsa1024", SHORT_KEY),
    ("rsa1025", SHORT_KEY),
    ("rsa2047", SHORT_KEY),
    ("of-rsa1024-sha384", SHORT_KEY),
    ("of-rsa1024-pss", SHORT_KEY),
];
const SHORT_KEY: &str = "the library verifies neither PSS nor SHA-384 with fewer than 2048 bits";

/// Alerts that clients receive, so that people learn why they are refused.
const ALERTS: &[(&str, &str)] = &[
    ("expired", "certificate expired"),
    ("future", "certificate expired"),
    ("of-expired", "certificate expired"),
    ("stranger", "unknown ca"),
    ("impostor", "unknown ca"),
    ("for-servers", "bad certificate"),
    ("unknown-critical", "bad certificate"),
    ("named-wrong", "bad certificate"),
    ("rsa1024", "bad certificate"),
    ("rsa2047", "bad certificate"),
];

/// Files with which only one of the servers starts, and why.
const START_DIFFERENCES: &[(&str, &str)] = &[
    ("rsa1024", "the library signs only with RSA keys of 2048 bits or more"),
    ("byte-order-mark", "editors add it, and it does no harm"),
    ("indented", "people cut certificates out of YAML files"),
    ("half", "etcd ignores a damaged block; a file that is half written must not be used"),
];

/// A server for clients with certificates.
struct Server {
    process: Process,
    port: u16,
    peer_port: u16,
}

impl Server {
    fn start(program: &Path, pki: &Pki, flags: &[&str]) -> Server {
        Server::start_by(program, &[], pki, flags)
    }

    /// Starts a program that starts the server. `before` are its arguments.
    fn start_by(program: &Path, before: &[&str], pki: &Pki, flags: &[&str]) -> Server {
        let (port, peer_port) = (free_port(), free_port());
        let is_secure = flags.iter().any(|flag| flag.starts_with("--peer-cert-file"));
        let scheme = if is_secure { "https" } else { "http" };
        let (client, peer) =
            (format!("https://127.0.0.1:{port}"), format!("{scheme}://127.0.0.1:{peer_port}"));
        let mut arguments = strings(before);
        arguments.push("--name=n1".to_owned());
        arguments.push(format!("--data-dir=data-{port}"));
        arguments.push(format!("--listen-client-urls={client}"));
        arguments.push(format!("--advertise-client-urls={client}"));
        arguments.push(format!("--listen-peer-urls={peer}"));
        arguments.push(format!("--initial-advertise-peer-urls={peer}"));
        arguments.push(format!("--initial-cluster=n1={peer}"));
        arguments.extend(strings(flags));
        let process = Process::start(program, pki.directory(), &arguments);
        Server { process, port, peer_port }
    }

    /// Whether a client with this certificate is served; if not, the alert that it receives.
    fn answer(&self, pki: &Pki, client: &str, version: &str) -> Result<(), String> {
        Server::answer_at(self.port, pki, client, &["--tls-max", version])
    }

    fn answer_at(port: u16, pki: &Pki, client: &str, options: &[&str]) -> Result<(), String> {
        let url = format!("https://127.0.0.1:{port}/health");
        let (certificate, key) = (format!("{client}.crt"), format!("{client}.key"));
        let output = Command::new("curl")
            .args(["--silent", "--show-error", "--insecure", "--max-time", "20"])
            .args(options)
            .args(["--cert", &certificate, "--key", &key, &url])
            .env("OPENSSL_CONF", pki.path("weak.cnf"))
            .current_dir(pki.directory())
            .output()
            .unwrap();
        if output.status.success() {
            return Ok(());
        }
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!error.contains("could not load"), "curl cannot offer {client}: {error}");
        // curl shows this alert as if it had refused the server, whose certificate it does not check.
        if error.contains("SSL certificate problem") {
            return Err("certificate expired".to_owned());
        }
        let alert = error.split("alert ").nth(1).and_then(|rest| rest.split([',', '\n']).next());
        Err(alert.map_or_else(|| format!("no alert: {}", error.trim()), str::to_owned))
    }
}

/// What both servers answer, if that is not as it must be.
fn compare(pki: &Pki, servers: &[Server; 2], client: &str, version: &str) -> Option<String> {
    let [etcd, kvorum] = servers.each_ref().map(|server| server.answer(pki, client, version));
    let is_known = DIFFERENCES.iter().any(|(name, _)| *name == client);
    // Go may close the connection before the client has read the alert. kvorum waits.
    let has_alert = kvorum.as_ref().err().is_none_or(|alert| !alert.starts_with("no alert"));
    let expected = ALERTS.iter().find(|(name, _)| *name == client);
    let is_expected = expected.is_none_or(|(_, alert)| kvorum == Err((*alert).to_owned()));
    let is_good = (etcd.is_ok() == kvorum.is_ok() || is_known) && has_alert && is_expected;
    (!is_good).then(|| format!("{client} (TLS {version}): etcd {etcd:?}, kvorum {kvorum:?}"))
}

fn start_both(judge: &Path, pki: &Pki, flags: &[&str]) -> [Server; 2] {
    let servers = [judge, &kvorum()].map(|program| Server::start(program, pki, flags));
    for server in &servers {
        server.process.wait_for_log("ready to serve client requests");
    }
    servers
}

#[test]
#[ignore = "needs other programs: just test-tools"]
fn clients_are_accepted_as_in_etcd() {
    let (judges, pki) = (judge::find(), Pki::new());
    let clients = clients::create(&pki);
    pki.issue("server", "root", PLAIN);
    let flags = ["--cert-file=server.crt", "--key-file=server.key", "--trusted-ca-file=roots.crt"];
    let servers = start_both(&judges.etcd, &pki, &flags);
    let mut found = Vec::new();
    for client in &clients {
        for version in ["1.2", "1.3"] {
            found.extend(compare(&pki, &servers, client, version));
        }
    }
    let accepted = clients.iter().filter(|client| servers[0].answer(&pki, client, "1.3").is_ok());
    eprintln!("{} of {} certificates are accepted", accepted.count(), clients.len());
    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

#[test]
#[ignore = "needs other programs: just test-tools"]
fn hostnames_are_allowed_as_in_etcd() {
    let (judges, pki) = (judge::find(), Pki::new());
    pki.issue("root", "root", Content { extensions: "basicConstraints=CA:TRUE\n", ..PLAIN });
    pki.issue("server", "root", PLAIN);
    let flags = [
        "--cert-file=server.crt",
        "--key-file=server.key",
        "--trusted-ca-file=root.crt",
        "--client-cert-allowed-hostname=a.Example.com,10.0.0.1,x_1.test",
    ];
    let servers = start_both(&judges.etcd, &pki, &flags);
    let mut found = Vec::new();
    for (client, subject, names) in [
        ("exact", "", "DNS:a.example.com"),
        ("capitals", "", "DNS:A.EXAMPLE.COM"),
        ("second", "", "DNS:b.test,DNS:a.example.com"),
        ("wildcard", "", "DNS:*.example.com"),
        ("wildcard-deep", "", "DNS:*.com"),
        ("wildcard-all", "", "DNS:*"),
        ("wildcard-part", "", "DNS:a*.example.com"),
        ("wildcard-middle", "", "DNS:a.*.com"),
        ("dot", "", "DNS:a.example.com."),
        ("parent", "", "DNS:example.com"),
        ("underscore", "", "DNS:x_1.test"),
        ("address", "", "IP:10.0.0.1"),
        ("address-mapped", "", "IP:::ffff:10.0.0.1"),
        ("address-other", "", "IP:10.0.0.2"),
        ("address-as-name", "", "DNS:10.0.0.1"),
        ("mail", "", "email:a@a.example.com"),
        // The common name does not count.
        ("common-name", "/CN=a.example.com", ""),
    ] {
        let extensions = match names {
            "" => String::new(),
            names => format!("subjectAltName={names}\n"),
        };
        pki.issue(client, "root", Content { subject, extensions: &extensions, ..PLAIN });
        found.extend(compare(&pki, &servers, client, "1.3"));
    }
    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

/// Whether a server starts with `--cert-file=NAME.crt` and `--key-file=KEY.key`, and serves a client.
fn starts(program: &Path, pki: &Pki, name: &str, key: &str) -> bool {
    let flags = [format!("--cert-file={name}.crt"), format!("--key-file={key}.key")];
    let mut server = Server::start(program, pki, &flags.each_ref().map(String::as_str));
    let is_up = until_blocking("a start or an error", || {
        let is_ready = server.process.log().contains("ready to serve client requests");
        (is_ready || !server.process.is_running()).then_some(is_ready)
    });
    // The client has a certificate, but the server does not request it.
    is_up && server.answer(pki, "root", "1.3").is_ok()
}

#[test]
#[ignore = "needs other programs: just test-tools"]
fn servers_start_with_the_same_files_as_etcd() {
    let (judges, pki) = (judge::find(), Pki::new());
    pki.issue("root", "root", Content { extensions: "basicConstraints=CA:TRUE\n", ..PLAIN });
    let names = "subjectAltName=IP:127.0.0.1\n";
    let critical = "1.2.3=critical,DER:0500\n";
    let mut cases = Vec::new();
    for (name, key, extensions, years) in [
        ("v1", "P-256", "", (2020, 2090)),
        ("p384", "P-384", names, (2020, 2090)),
        ("p521", "P-521", names, (2020, 2090)),
        ("ed25519", "ed25519", names, (2020, 2090)),
        ("ed448", "ed448", names, (2020, 2090)),
        ("secp256k1", "secp256k1", names, (2020, 2090)),
        ("rsa1024", "rsa:1024", names, (2020, 2090)),
        ("rsa2048", "rsa:2048", names, (2020, 2090)),
        ("rsa3072", "rsa:3072", names, (2020, 2090)),
        ("expired", "P-256", names, (2020, 2021)),
        ("future", "P-256", names, (2080, 2090)),
        ("critical", "P-256", critical, (2020, 2090)),
        ("bad-names", "P-256", "subjectAltName=DER:300387010a\n", (2020, 2090)),
    ] {
        pki.issue(name, "root", Content { key, extensions, years, ..PLAIN });
        cases.push((name, name));
    }
    cases.push(("v1", "p384"));
    let (certificate, key) = (pki.read("v1.crt"), pki.read("v1.key"));
    let (half, _) = certificate.split_at(certificate.len() / 2);
    for (name, certificate, key) in [
        ("crlf", certificate.replace('\n', "\r\n"), key.replace('\n', "\r\n")),
        ("text", format!("subject\n{certificate}end\n"), format!("key\n{key}end\n")),
        ("both", format!("{key}{certificate}"), format!("{certificate}{key}")),
        ("byte-order-mark", format!("\u{feff}{certificate}"), format!("\u{feff}{key}")),
        ("indented", certificate.replace("\n", "\n  "), key.clone()),
        ("half", format!("{certificate}{half}"), key.clone()),
        ("empty", String::new(), key.clone()),
        ("swapped", key.clone(), certificate.clone()),
        ("label", certificate.clone(), key.replace("PRIVATE KEY", "RSA PRIVATE KEY")),
    ] {
        pki.write(&format!("{name}.crt"), certificate);
        pki.write(&format!("{name}.key"), key);
        cases.push((name, name));
    }
    pki.openssl(&[
        "pkey",
        "-in",
        "v1.key",
        "-aes256",
        "-passout",
        "pass:x",
        "-out",
        "encrypted.key",
    ]);
    cases.push(("v1", "encrypted"));
    let mut found = Vec::new();
    for (name, key) in cases {
        let [etcd, kvorum] = [judges.etcd.as_path(), &kvorum()].map(|p| starts(p, &pki, name, key));
        let is_known = START_DIFFERENCES.iter().any(|(known, ..)| *known == name);
        if (etcd == kvorum) == is_known {
            found.push(format!("{name} with the key {key}: etcd {etcd}, kvorum {kvorum}"));
        }
    }
    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

/// Certificates of servers are verified by clients: etcdctl, and the `snapshot save` of kvorum.
#[test]
#[ignore = "needs other programs: just test-tools"]
fn servers_are_verified_as_by_etcdctl() {
    let (judges, pki) = (judge::find(), Pki::new());
    let ca = "basicConstraints=CA:TRUE\n";
    pki.issue("root", "root", Content { extensions: ca, ..PLAIN });
    pki.issue("stranger", "stranger", Content { extensions: ca, ..PLAIN });
    pki.issue("middle", "root", Content { extensions: ca, ..PLAIN });
    let ip = "subjectAltName=IP:127.0.0.1\n";
    let mut names = Vec::new();
    for (name, issuer, key, subject, extensions, years) in [
        ("address", "root", "P-256", "", ip, (2020, 2090)),
        ("p521", "root", "P-521", "", ip, (2020, 2090)),
        ("name", "root", "P-256", "", "subjectAltName=DNS:localhost\n", (2020, 2090)),
        ("address-as-name", "root", "P-256", "", "subjectAltName=DNS:127.0.0.1\n", (2020, 2090)),
        ("v1", "root", "P-256", "/CN=127.0.0.1", "", (2020, 2090)),
        ("expired", "root", "P-256", "", ip, (2020, 2021)),
        ("future", "root", "P-256", "", ip, (2080, 2090)),
        ("unknown", "stranger", "P-256", "", ip, (2020, 2090)),
        ("chain", "middle", "P-256", "", ip, (2020, 2090)),
        (
            "for-clients",
            "root",
            "P-256",
            "",
            "subjectAltName=IP:127.0.0.1\nextendedKeyUsage=clientAuth\n",
            (2020, 2090),
        ),
        (
            "for-any",
            "root",
            "P-256",
            "",
            "subjectAltName=IP:127.0.0.1\nextendedKeyUsage=anyExtendedKeyUsage\n",
            (2020, 2090),
        ),
    ] {
        pki.issue(name, issuer, Content { key, subject, extensions, years, ..PLAIN });
        if issuer == "middle" {
            pki.join(name, &[name, issuer]);
        }
        names.push(name);
    }
    let differences = |name: &str| {
        let mut found = Vec::new();
        let flags = [format!("--cert-file={name}.crt"), format!("--key-file={name}.key")];
        let server = Server::start(&kvorum(), &pki, &flags.each_ref().map(String::as_str));
        server.process.wait_for_log("ready to serve client requests");
        for host in ["127.0.0.1", "localhost"] {
            let endpoint = format!("--endpoints=https://{host}:{}", server.port);
            let is_trusted = |program: &Path, arguments: &[&str]| {
                let mut command = Command::new(program);
                command.args(arguments).args([&endpoint, "--cacert=root.crt"]);
                command.current_dir(pki.directory()).output().unwrap().status.success()
            };
            let kvorum = is_trusted(&kvorum(), &["snapshot", "save", &format!("{name}.db")]);
            // etcdctl refuses a server only at its timeout, and a busy machine needs longer for a success.
            let limit = if kvorum { "30s" } else { "1s" };
            let arguments = ["get", "k", "--dial-timeout", limit, "--command-timeout", limit];
            let etcdctl = is_trusted(&judges.etcdctl, &arguments);
            if etcdctl != kvorum {
                found.push(format!("{name} as {host}: etcdctl {etcdctl}, kvorum {kvorum}"));
            }
        }
        found
    };
    // Each refusal takes seconds of waiting.
    let found: Vec<String> = std::thread::scope(|scope| {
        let threads: Vec<_> = names.iter().map(|name| scope.spawn(|| differences(name))).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    assert!(found.is_empty(), "\n{}", found.join("\n"));
}
