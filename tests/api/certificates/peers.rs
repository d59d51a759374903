//! Compares from which addresses etcd and kvorum accept a peer's certificate. For this, the servers get
//! their own hosts file and DNS server, which needs root.

use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use test_common::judge;
use test_support::ports::free_port;
use test_support::process::{Process, messages, strings};
use test_support::server::kvorum;

use crate::certificates::Server;
use crate::certificates::pki::{Content, PLAIN, Pki};

const HOSTS: &str = "127.0.0.1 localhost\n127.0.0.7 n7.members.test\n";

/// Starts a server that sees other files in `/etc`.
const WITH_FILES: &str = "mount --bind hosts /etc/hosts && \
                          mount --bind resolv.conf /etc/resolv.conf && exec \"$0\" \"$@\"";

const FLAGS: [&str; 6] = [
    "--cert-file=server.crt",
    "--key-file=server.key",
    "--peer-cert-file=server.crt",
    "--peer-key-file=server.key",
    "--peer-trusted-ca-file=root.crt",
    "--peer-client-cert-auth",
];

const SKIP: &str = "--peer-skip-client-san-verification";

/// Certificates: name, subject alternative names, the last byte of the loopback address from which the
/// client connects, and whether it is accepted.
const CLIENTS: [(&str, &str, u8, bool); 19] = [
    ("no-names", "", 1, true),
    ("mail", "email:a@b.test", 1, true),
    ("uri", "URI:spiffe://b.test/a", 1, true),
    ("address", "IP:127.0.0.1", 1, true),
    ("address-mapped", "IP:::ffff:127.0.0.1", 1, true),
    ("address-of-other", "IP:127.0.0.1", 7, false),
    ("other-address", "IP:10.0.0.1", 1, false),
    ("localhost", "DNS:localhost", 1, true),
    ("localhost-of-other", "DNS:localhost", 7, false),
    ("other-address-localhost", "IP:10.0.0.1,DNS:localhost", 1, true),
    ("other-name", "DNS:other.test", 1, false),
    ("second-name", "DNS:other.test,DNS:n7.members.test", 7, true),
    ("capitals", "DNS:N7.Members.test", 7, true),
    ("wildcard", "DNS:*.members.test", 7, true),
    ("wildcard-deep", "DNS:*.test", 7, true),
    ("wildcard-parent", "DNS:*.n7.members.test", 7, false),
    ("wildcard-other", "DNS:*.other.test", 7, false),
    ("wildcard-localhost", "DNS:*.members.test", 1, false),
    ("address-as-name", "DNS:127.0.0.1", 1, true),
];

/// A DNS server that knows no name.
struct Dns {
    address: Ipv4Addr,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Dns {
    fn start() -> Dns {
        let free = (0..100).find_map(|_| {
            let [a, b, ..] = getrandom::u32().unwrap().to_le_bytes();
            let address = Ipv4Addr::new(127, 77, a, b);
            UdpSocket::bind((address, 53)).ok().map(|socket| (address, socket))
        });
        let (address, socket) = free.expect("an address with a free port 53");
        let stop = Arc::new(AtomicBool::new(false));
        let is_stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let mut message = [0; 512];
            while let Ok((length, from)) = socket.recv_from(&mut message) {
                if is_stopped.load(Ordering::Relaxed) {
                    break;
                }
                // The question, marked as an answer with the code "no such name".
                message[2] |= 0x80;
                message[3] = 0x83;
                let _ = socket.send_to(&message[..length], from);
            }
        });
        Dns { address, stop, thread: Some(thread) }
    }
}

impl Drop for Dns {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let woken = UdpSocket::bind("127.0.0.1:0").unwrap().send_to(&[0], (self.address, 53));
        if woken.is_ok() {
            let _ = self.thread.take().unwrap().join();
        }
    }
}

fn create() -> Pki {
    let pki = Pki::new();
    pki.issue("root", "root", Content { extensions: "basicConstraints=CA:TRUE\n", ..PLAIN });
    pki.issue("server", "root", Content { extensions: "subjectAltName=IP:127.0.0.1\n", ..PLAIN });
    for (name, names, ..) in CLIENTS {
        let extensions = match names {
            "" => String::new(),
            names => format!("subjectAltName={names}\n"),
        };
        pki.issue(name, "root", Content { extensions: &extensions, ..PLAIN });
    }
    pki
}

#[test]
#[ignore = "needs root: just test-root"]
fn peers_connect_from_the_addresses_in_their_certificates_as_in_etcd() {
    let (judges, pki) = (judge::find(), create());
    let dns = Dns::start();
    pki.write("hosts", HOSTS);
    pki.write("resolv.conf", format!("nameserver {}\n", dns.address));
    let mut found = Vec::new();
    for program in [&judges.etcd, &kvorum()] {
        let name = program.to_str().unwrap();
        let before = ["--mount", "sh", "-c", WITH_FILES, name];
        for more in [&[][..], &[SKIP]] {
            let flags = [&FLAGS[..], more].concat();
            let server = Server::start_by(Path::new("unshare"), &before, &pki, &flags);
            server.process.wait_for_log("ready to serve client requests");
            for (client, _, last, is_accepted) in CLIENTS {
                let from = format!("127.0.0.{last}");
                // etcd's peers do not understand HTTP/2, although they offer it.
                let options = ["--http1.1", "--interface", &from];
                let answer = Server::answer_at(server.peer_port, &pki, client, &options);
                if answer.is_ok() != (is_accepted || !more.is_empty()) {
                    found.push(format!("{name} {more:?}: {client} from {from}: {answer:?}"));
                }
            }
        }
    }
    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

/// Two members at `https://HOST:PORT`. Both have the certificate `server`, and the second one connects
/// with `client`.
fn start_two(pki: &Pki, host: &str, server: &str, client: &str, more: &[&str]) -> [Process; 2] {
    let peers = [free_port(), free_port()].map(|port| format!("https://{host}:{port}"));
    let data = free_port();
    [0, 1].map(|n| {
        let url = format!("http://127.0.0.1:{}", free_port());
        let mut arguments = strings(more);
        for (flag, value) in [
            ("name", format!("n{n}")),
            ("data-dir", format!("data-{data}-{n}")),
            ("initial-cluster", format!("n0={},n1={}", peers[0], peers[1])),
            ("listen-peer-urls", peers[n].replace("localhost", "127.0.0.1")),
            ("initial-advertise-peer-urls", peers[n].clone()),
            ("listen-client-urls", url.clone()),
            ("advertise-client-urls", url),
            ("peer-trusted-ca-file", "root.crt".to_owned()),
            ("peer-cert-file", format!("{server}.crt")),
            ("peer-key-file", format!("{server}.key")),
            ("peer-client-cert-file", format!("{}.crt", [server, client][n])),
            ("peer-client-key-file", format!("{}.key", [server, client][n])),
        ] {
            arguments.push(format!("--{flag}={value}"));
        }
        Process::start(&kvorum(), pki.directory(), &arguments)
    })
}

/// Borrows the members: dropping one kills it, and the other then has no majority to become ready.
fn wait_until_ready(members: &[Process; 2]) {
    for member in members {
        member.wait_for_log("ready to serve client requests");
    }
}

#[test]
#[ignore = "needs other programs: just test-tools"]
fn members_on_one_machine_need_no_other_names() {
    let pki = create();
    for (host, certificate) in
        [("127.0.0.1", "address"), ("localhost", "localhost"), ("127.0.0.1", "address-mapped")]
    {
        wait_until_ready(&start_two(&pki, host, certificate, certificate, &[]));
    }
}

#[test]
#[ignore = "needs other programs: just test-tools"]
fn a_member_with_the_names_of_another_machine_is_refused_with_the_reason() {
    let pki = create();
    let [first, _second] = start_two(&pki, "127.0.0.1", "address", "other-address", &[]);
    first.wait_for_log("rejected connection on peer endpoint");
    let log = messages(&first.log());
    let line =
        log.iter().find(|line| line["msg"] == "rejected connection on peer endpoint").unwrap();
    assert!(line["remote-addr"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
    assert_eq!(line["server-name"], "");
    assert_eq!(line["ip-addresses"], serde_json::json!(["10.0.0.1"]));
    assert_eq!(line["dns-names"], serde_json::json!([]));
    let error = line["error"].as_str().unwrap();
    for part in ["address 127.0.0.1 ", "10.0.0.1", SKIP] {
        assert!(error.contains(part), "{part} is not in: {error}");
    }
    wait_until_ready(&start_two(&pki, "127.0.0.1", "address", "other-address", &[SKIP]));
}
