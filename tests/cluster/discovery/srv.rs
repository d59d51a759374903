//! `--discovery-srv`: the members are in DNS.

use std::path::{Path, PathBuf};

use test_common::ca::Ca;
use test_common::judge;
use test_support::member::TestServer;
use test_support::ports::free_port;
use test_support::process::strings;
use test_support::server::kvorum;

use crate::discovery::dns::{self, Dns};
use crate::discovery::{Identity, identity, members, start};

const DOMAIN: &str = "--discovery-srv=cluster.test";

/// Three members in DNS. Their URLs are in the records of `service`.
fn three(dns: &Dns, service: &str) -> [u16; 3] {
    let ports = [0; 3].map(|_| free_port());
    for (index, port) in ports.into_iter().enumerate() {
        let host = format!("n{}.cluster.test", index + 1);
        dns.add_host(&host);
        dns.add_service(service, &host, port);
    }
    ports
}

/// The URLs of a cluster in DNS.
fn urls(ports: [u16; 3], scheme: &str) -> Vec<String> {
    let url = |(index, port)| format!("{scheme}://n{}.cluster.test:{port}", index + 1);
    ports.into_iter().enumerate().map(url).collect()
}

fn names_and_urls(identity: &Identity) -> Vec<(String, String)> {
    let members = identity.members.iter();
    let mut members: Vec<_> =
        members.map(|(_, name, urls)| (name.clone(), urls.join("+"))).collect();
    members.sort();
    members
}

fn expected(urls: Vec<String>) -> Vec<(String, String)> {
    urls.into_iter().enumerate().map(|(index, url)| (format!("n{}", index + 1), url)).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root: just test-root"]
async fn members_find_each_other_in_dns() {
    let Some(directory) = dns::enter() else { return };
    let dns = Dns::start(&directory, "");
    let ports = three(&dns, "_etcd-server-x._tcp.cluster.test");
    let flags = [DOMAIN, "--discovery-srv-name=x", "--initial-cluster-token=t"];
    let mut own = members(&kvorum(), &directory.join("kvorum"), &ports, &flags);
    let found = start(&mut own).await;
    assert_eq!(names_and_urls(&found), expected(urls(ports, "http")));

    // A restart does not need DNS.
    own[0].kill();
    own[0].flags = vec!["--discovery-srv=gone.test".to_owned()];
    own[0].serve();
    assert!(own[0].log().contains("ignored the --discovery-* flags"));
    drop(own);

    let mut etcd = members(&judge::find().etcd, &directory.join("etcd"), &ports, &flags);
    assert_eq!(start(&mut etcd).await, found);
}

/// Which certificates members accept from each other.
struct Case {
    name: &'static str,
    names: &'static [&'static str],
    flags: &'static [&'static str],
}

const OF_DOMAIN: Case = Case { name: "domain", names: &["cluster.test", "127.0.0.1"], flags: &[] };
/// Without the address 127.0.0.1, members must look up whether a peer's address has one of the names.
const OF_HOSTS: Case = Case {
    name: "hosts",
    names: &["n1.cluster.test", "n2.cluster.test", "n3.cluster.test"],
    flags: &["--peer-trusted-ca-file=ca.pem"],
};

/// Three members with TLS on all ports, not started yet.
fn with_tls(program: &Path, directory: &Path, ports: [u16; 3], case: &Case) -> Vec<TestServer> {
    let data = directory.join(format!("{}-{}", program.file_name().unwrap().display(), case.name));
    let mut members = members(program, &data, &ports, &[DOMAIN]);
    let ca = Ca::new("ca");
    let write = |name: &str, text: &str| std::fs::write(data.join(name), text).unwrap();
    write("ca.pem", &ca.pem);
    // The system trusts this one.
    std::fs::write(directory.join("ca.pem"), &ca.pem).unwrap();
    for (name, (certificate, key)) in [
        ("server", ca.issue_for("server", &["127.0.0.1"])),
        ("peer", ca.issue_for("peer", case.names)),
        ("client", ca.issue("client")),
    ] {
        write(&format!("{name}.pem"), &certificate);
        write(&format!("{name}.key"), &key);
    }
    for member in &mut members {
        member.plain_port = Some(free_port());
        member.flags.extend(strings(&["--cert-file=server.pem", "--key-file=server.key"]));
        member.flags.extend(strings(&["--peer-cert-file=peer.pem", "--peer-key-file=peer.key"]));
        member.flags.extend(strings(case.flags));
    }
    members
}

fn programs() -> [PathBuf; 2] {
    [kvorum(), judge::find().etcd]
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root: just test-root"]
async fn certificates_are_for_the_domain_unless_there_is_a_ca_for_peers() {
    let Some(directory) = dns::enter() else { return };
    let dns = Dns::start(&directory, "");
    let ports = three(&dns, "_etcd-server-ssl._tcp.cluster.test");
    for case in [&OF_DOMAIN, &OF_HOSTS] {
        let mut found = Vec::new();
        for program in programs() {
            found.push(start(&mut with_tls(&program, &directory, ports, case)).await);
        }
        assert_eq!(names_and_urls(&found[0]), expected(urls(ports, "https")));
        assert!(found.iter().all(|identity| *identity == found[0]), "{}: {found:#x?}", case.name);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root: just test-root"]
async fn a_member_with_data_verifies_host_names_whatever_the_domain() {
    let Some(directory) = dns::enter() else { return };
    let dns = Dns::start(&directory, "");
    let ports = three(&dns, "_etcd-server-ssl._tcp.cluster.test");
    for program in programs() {
        let mut members = with_tls(&program, &directory, ports, &OF_HOSTS);
        let found = start(&mut members).await;
        for member in &mut members {
            member.kill();
            // From now on, they trust the CAs that the system trusts.
            member.flags.retain(|flag| !OF_HOSTS.flags.contains(&flag.as_str()));
        }
        assert_eq!(start(&mut members).await, found);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root: just test-root"]
async fn without_name_servers_this_machine_is_asked() {
    let Some(directory) = dns::enter() else { return };
    let dns = Dns::start_unnamed(&directory);
    let ports = three(&dns, "_etcd-server-ssl._tcp.cluster.test");
    for program in programs() {
        let found = start(&mut with_tls(&program, &directory, ports, &OF_HOSTS)).await;
        assert_eq!(names_and_urls(&found), expected(urls(ports, "https")));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root: just test-root"]
async fn a_member_waits_for_its_record() {
    let Some(directory) = dns::enter() else { return };
    // As in a container of Kubernetes.
    let dns = Dns::start(&directory, "search default.svc.test svc.test\noptions ndots:5");
    dns::replace("/etc/hosts", &directory, "127.0.0.1 localhost only-in-hosts\n");
    let port = free_port();
    let mut member =
        members(&kvorum(), &directory, &[port], &["--discovery-srv=members"]).remove(0);
    member.spawn();
    member.wait_for_log("SRV records for _etcd-server-ssl._tcp.members (no such host) and");
    let service = "_etcd-server._tcp.members.svc.test";
    let other = free_port();
    dns.add_service(service, "only-in-hosts", other);
    member.wait_for_log("cannot find local etcd member");
    assert!(
        member.log().contains(&format!("none of http://only-in-hosts:{other} has the address"))
    );
    // It stops at once when it is told to.
    member.terminate();
    assert!(!member.data_dir().exists(), "a failed first start leaves no data");

    member.spawn();
    dns.remove_service(service);
    dns.add_service(service, "only-in-hosts", port);
    member.wait_until_healthy();
    let found = identity(&member).await.expect("it is healthy");
    assert_eq!(found.members[0].2, [format!("http://only-in-hosts:{port}")]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root: just test-root"]
async fn the_first_name_server_of_a_file_from_windows_is_used() {
    let Some(directory) = dns::enter() else { return };
    let dns = Dns::start(&directory, "");
    let fallback = Dns::start_fallback(&directory, "domain (none)\r\nnameserver 127.0.0.53\r\n");
    let ports = three(&dns, "_etcd-server-ssl._tcp.cluster.test");
    let mut members = with_tls(&kvorum(), &directory, ports, &OF_HOSTS);
    assert_eq!(names_and_urls(&start(&mut members).await), expected(urls(ports, "https")));

    // One of the two lookups of etcdctl is enough.
    for server in [&dns, &fallback] {
        server.fail("_etcd-client-ssl._tcp.cluster.test");
    }
    let put = || {
        let arguments = ["etcdctl", DOMAIN, "--command-timeout=30s", "put", "k", "v"];
        std::process::Command::new(kvorum()).args(arguments).output().unwrap()
    };
    let failed = put();
    assert!(
        String::from_utf8_lossy(&failed.stderr).contains("lookup of _etcd-client-ssl"),
        "{failed:?}"
    );
    let plain = TestServer::start(&kvorum(), &[]);
    dns.add_service("_etcd-client._tcp.cluster.test", "n1.cluster.test", plain.client_port);
    let done = put();
    assert!(done.status.success(), "{done:?}");
}
