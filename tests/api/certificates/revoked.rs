//! Compares whom etcd and kvorum refuse because of a revocation list.

use std::path::Path;

use test_common::judge;
use test_support::ports::free_port;
use test_support::server::kvorum;
use test_support::wait::until_blocking;

use crate::certificates::pki::{Content, PLAIN, Pki};
use crate::certificates::{Server, start_both};

/// A list of version 2 that is valid now.
const V2: &[&str] = &["-crlexts", "crl", "-crldays", "9999"];
/// A list that expired years ago.
const OLD: &[&str] = &[
    "-crlexts",
    "crl",
    "-crl_lastupdate",
    "20200101000000Z",
    "-crl_nextupdate",
    "20210101000000Z",
];

/// Lists: name, issuer, what they revoke, and options.
const LISTS: [(&str, &str, &[&str], &[&str]); 9] = [
    ("nobody", "root", &[], V2),
    ("leaf", "root", &["leaf"], V2),
    ("several", "root", &["leaf", "other", "v1"], V2),
    ("intermediate", "root", &["middle"], V2),
    ("trusted", "root", &["root"], V2),
    // Neither the dates nor the issuer of a list matter.
    ("expired", "root", &["leaf"], OLD),
    ("of-stranger", "stranger", &["leaf", "below"], V2),
    ("of-intermediate", "middle", &["below"], V2),
    ("version-1", "root", &["leaf"], &["-crldays", "9999"]),
];

/// Lists with which etcd refuses everyone, because it cannot read them. kvorum reads them.
const UNREADABLE_FOR_ETCD: &[&str] = &[
    // openssl creates it if its configuration has neither `crlnumber` nor `crl_extensions`.
    "version-1.crl",
    "leaf.pem",
    "two.pem",
];

/// Clients, and the certificates that each sends.
const CLIENTS: [(&str, &[&str]); 7] = [
    ("leaf", &["leaf"]),
    ("other", &["other"]),
    ("v1", &["v1"]),
    ("below", &["below", "middle"]),
    // The server trusts the intermediate CA, so it need not be sent. It is not compared with the list
    // then.
    ("below-unsent", &["below"]),
    ("leaf-and-root", &["leaf", "root"]),
    // What does not belong to the chain is compared, too.
    ("other-and-leaf", &["other", "leaf"]),
];

/// The clients that send `leaf`.
const OF_LEAF: [&str; 3] = ["leaf", "leaf-and-root", "other-and-leaf"];

/// etcd's peers do not understand HTTP/2, although they offer it.
const HTTP1: &[&str] = &["--http1.1"];

const FLAGS: [&str; 8] = [
    "--cert-file=server.crt",
    "--key-file=server.key",
    "--trusted-ca-file=roots.crt",
    "--peer-cert-file=server.crt",
    "--peer-key-file=server.key",
    "--peer-trusted-ca-file=roots.crt",
    "--client-cert-auth",
    "--peer-client-cert-auth",
];

fn create() -> Pki {
    let pki = Pki::new();
    let ca = Content { extensions: "basicConstraints=CA:TRUE\n", ..PLAIN };
    let leaf = Content { extensions: "basicConstraints=CA:FALSE\n", ..PLAIN };
    for (name, issuer, content) in [
        ("root", "root", ca),
        ("stranger", "stranger", ca),
        ("middle", "root", ca),
        ("server", "root", leaf),
        ("leaf", "root", leaf),
        ("other", "root", leaf),
        ("v1", "root", PLAIN),
        ("below", "middle", leaf),
    ] {
        pki.issue(name, issuer, content);
    }
    pki.join("roots", &["root", "middle"]);
    for (client, chain) in CLIENTS {
        pki.join(&format!("{client}-sent"), chain);
        pki.write(&format!("{client}-sent.key"), pki.read(&format!("{}.key", chain[0])));
    }
    for (name, issuer, revoked, options) in LISTS {
        pki.revoke(name, issuer, revoked, options);
    }
    pki.write("two.pem", pki.read("nobody.pem") + &pki.read("leaf.pem"));
    pki
}

fn start(judge: &Path, pki: &Pki, list: &str, more: &[&str]) -> [Server; 2] {
    let lists = [format!("--client-crl-file={list}"), format!("--peer-crl-file={list}")];
    let lists = lists.each_ref().map(String::as_str);
    start_both(judge, pki, &[&FLAGS[..], &lists, more].concat())
}

/// The clients that are refused at a port, and what they are told.
fn refused(pki: &Pki, port: u16, options: &[&str]) -> Vec<(&'static str, String)> {
    let answer =
        |client: &str| Server::answer_at(port, pki, &format!("{client}-sent"), options).err();
    CLIENTS.iter().filter_map(|(client, _)| Some((*client, answer(client)?))).collect()
}

fn names(refused: &[(&'static str, String)]) -> Vec<&'static str> {
    refused.iter().map(|(client, _)| *client).collect()
}

#[test]
#[ignore = "needs other programs: just test-tools"]
fn revoked_certificates_are_refused_as_in_etcd() {
    let (judges, pki) = (judge::find(), create());
    let mut found = Vec::new();
    let lists = LISTS.map(|(name, ..)| format!("{name}.crl"));
    for list in lists.iter().map(String::as_str).chain(["leaf.pem", "two.pem"]) {
        let [etcd, kvorum] = start(&judges.etcd, &pki, list, &[]);
        for (side, ports) in
            [("client", [etcd.port, kvorum.port]), ("peer", [etcd.peer_port, kvorum.peer_port])]
        {
            let [by_etcd, by_kvorum] = ports.map(|port| refused(&pki, port, HTTP1));
            let is_good = if UNREADABLE_FOR_ETCD.contains(&list) {
                by_etcd.len() == CLIENTS.len() && names(&by_kvorum) == OF_LEAF
            } else {
                names(&by_etcd) == names(&by_kvorum)
            };
            let has_alerts = by_kvorum.iter().all(|(_, alert)| alert == "certificate revoked");
            if !is_good || !has_alerts {
                found.push(format!("{list} ({side}): etcd {by_etcd:?}, kvorum {by_kvorum:?}"));
            }
        }
    }
    assert!(found.is_empty(), "\n{}", found.join("\n"));
}

/// GHSA-3wh4: with a port of its own for HTTP, older versions of etcd ignored the list for gRPC.
#[test]
#[ignore = "needs other programs: just test-tools"]
fn the_list_is_also_used_if_http_has_its_own_port() {
    let (judges, pki) = (judge::find(), create());
    for program in [&judges.etcd, &kvorum()] {
        let http_port = free_port();
        let flags = [
            "--client-crl-file=leaf.crl".to_owned(),
            format!("--listen-client-http-urls=https://127.0.0.1:{http_port}"),
        ];
        let flags = [&FLAGS[..], &flags.each_ref().map(String::as_str)].concat();
        let server = Server::start(program, &pki, &flags);
        server.process.wait_for_log("ready to serve client requests");
        for (port, options) in [(server.port, &[][..]), (http_port, HTTP1)] {
            let refused = refused(&pki, port, options);
            assert_eq!(names(&refused), OF_LEAF, "{}: {refused:?}", program.display());
        }
    }
}

#[test]
#[ignore = "needs other programs: just test-tools"]
fn a_changed_list_is_used_without_a_restart() {
    let (judges, pki) = (judge::find(), create());
    let replace = |content: &[u8]| {
        pki.write("next", content);
        std::fs::rename(pki.path("next"), pki.path("list")).unwrap();
    };
    let list = |name: &str| std::fs::read(pki.path(name)).unwrap();
    replace(&list("nobody.crl"));
    let servers = start(&judges.etcd, &pki, "list", &[]);
    let ports = servers.each_ref().map(|server| [server.port, server.peer_port]);
    let is_served = |port, client| Server::answer_at(port, &pki, client, HTTP1).is_ok();
    for (name, leaf, other) in
        [("nobody.crl", true, true), ("leaf.crl", false, true), ("several.crl", false, false)]
    {
        replace(&list(name));
        for port in ports.concat() {
            until_blocking(name, || {
                let answers = (is_served(port, "leaf"), is_served(port, "other"));
                (answers == (leaf, other)).then_some(())
            });
        }
    }
    // etcd then refuses everyone. kvorum continues with the old list, and says so.
    let [etcd, kvorum] = servers;
    replace(b"damaged");
    until_blocking("a refusal by etcd", || (!is_served(etcd.port, "below")).then_some(()));
    until_blocking("a warning", || {
        assert!(is_served(kvorum.port, "below"));
        assert!(!is_served(kvorum.port, "leaf"));
        kvorum.process.log().contains("cannot be loaded: using the old ones").then_some(())
    });
}
