//! The flags of the server that etcd does not have, and sockets that it inherits.

use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::Value;
use test_support::http;
use test_support::process::{Process, strings};
use test_support::server::kvorum;

use super::{has_ended, json_file, soon_gone, start_below_shell};

/// A server in memory on free ports.
const FLAGS: [&str; 4] = [
    "--in-memory",
    "--listen-client-urls=http://127.0.0.1:0",
    "--listen-peer-urls=http://127.0.0.1:0",
    "--listen-urls-file=urls.json",
];

/// The address in the only URL of a list.
fn address(urls: &Value) -> String {
    assert_eq!(urls.as_array().unwrap().len(), 1, "{urls}");
    urls[0].as_str().unwrap().strip_prefix("http://").unwrap().to_owned()
}

/// The client URLs and the peer URLs that the only member advertises.
fn advertised(address: &str) -> [Value; 2] {
    let answer = http::request(address, "POST", "/v3/cluster/member/list", &[], b"{}").unwrap();
    let answer: Value = serde_json::from_slice(&answer.body).unwrap();
    ["clientURLs", "peerURLs"].map(|urls| answer["members"][0][urls].clone())
}

fn files(directory: &Path) -> Vec<String> {
    let names = std::fs::read_dir(directory).unwrap();
    let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| !name.starts_with("log-")).collect()
}

#[test]
fn a_server_in_memory_tells_its_ports_and_leaves_no_files() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("urls.json"), "of an earlier run").unwrap();
    let mut server = Process::start(&kvorum(), directory.path(), &strings(&FLAGS));
    server.wait_for_log("ready to serve client requests");
    let urls = json_file(&directory.path().join("urls.json"));
    assert_eq!(urls["pid"], server.pid());
    let client = address(&urls["client_urls"]);
    assert_eq!(http::get(&client, "/health").unwrap().status, 200);
    assert_eq!(advertised(&client), ["client_urls", "peer_urls"].map(|name| urls[name].clone()));
    assert_eq!(http::get(&address(&urls["peer_urls"]), "/version").unwrap().status, 200);
    assert_eq!(files(directory.path()), ["urls.json"]);
    assert_eq!(server.terminate().code(), Some(0));
    assert_eq!(files(directory.path()), Vec::<String>::new());
}

#[test]
fn a_file_that_cannot_be_written_prevents_the_start() {
    let directory = tempfile::tempdir().unwrap();
    let flags = [&FLAGS[..3], &["--listen-urls-file=missing/urls.json"]].concat();
    let mut server = Process::start(&kvorum(), directory.path(), &strings(&flags));
    assert_eq!(server.ended().code(), Some(1));
    let log = server.log();
    assert!(log.contains("--listen-urls-file: cannot write missing/urls.json"), "{log}");
}

#[test]
fn a_server_that_does_not_start_leaves_the_file_of_one_that_runs() {
    let directory = tempfile::tempdir().unwrap();
    let first = Process::start(&kvorum(), directory.path(), &strings(&FLAGS));
    let urls = json_file(&directory.path().join("urls.json"));
    let [listen, advertise] = ["--listen-client-urls", "--advertise-client-urls"]
        .map(|flag| format!("{flag}=http://{}", address(&urls["client_urls"])));
    let flags = [&FLAGS[..], &[&listen, &advertise]].concat();
    let mut second = Process::start(&kvorum(), directory.path(), &strings(&flags));
    assert_eq!(second.ended().code(), Some(1));
    assert!(second.log().contains("another server that runs has written this file"));
    assert_eq!(json_file(&directory.path().join("urls.json")), urls);
    drop(first);
}

/// The shell writes to the same file before and after the server does.
#[test]
fn addresses_are_added_to_a_redirected_file() {
    let directory = tempfile::tempdir().unwrap();
    let run = |command: &str, output: &str| {
        let script = format!("(echo before; {command}; echo after) >out.txt {output}");
        let status = Command::new("/bin/sh")
            .args(["-c", &script, "sh"])
            .arg(kvorum())
            .args(&FLAGS[..3])
            .current_dir(directory.path())
            .stderr(Stdio::null())
            .status()
            .unwrap();
        assert!(status.success(), "{script}");
        std::fs::read_to_string(directory.path().join("out.txt")).unwrap()
    };
    let cluster = r#""$1" test-cluster --members=1 --schedule="at 1ms: heal" --report=r.json"#;
    let (server, until_ready) = (r#""$@""#, "until grep -q pid out.txt; do sleep 0.01; done");
    for (command, output) in [
        (format!("{cluster} --output=/dev/stdout"), ""),
        (format!("{cluster} --output=/dev/fd/3"), "3>&1"),
        (format!("{server} --listen-urls-file=/dev/stdout & {until_ready}; kill $!; wait"), ""),
    ] {
        let text = run(&command, output);
        let lines: Vec<&str> = text.lines().collect();
        let [first, addresses, last] = lines[..] else { panic!("{command}: {text}") };
        assert_eq!((first, last), ("before", "after"), "{command}");
        assert!(addresses.starts_with('{') && addresses.ends_with('}'), "{command}: {addresses}");
    }
}

#[test]
fn inherited_sockets_are_used_by_their_names() {
    let directory = tempfile::tempdir().unwrap();
    let sockets = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [client, peer] = sockets.each_ref().map(|socket| socket.local_addr().unwrap().to_string());
    let [first, second] = sockets.map(|socket| Stdio::from(OwnedFd::from(socket)));
    // The shell moves the sockets to where systemd puts them.
    let script = "exec 3<&0 4>&1 </dev/null >/dev/null
        export LISTEN_PID=$$ LISTEN_FDS=2 LISTEN_FDNAMES=client:peer
        exec \"$@\"";
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", script, "sh"]).arg(kvorum());
    shell.args(["--in-memory", "--listen-urls-file=urls.json"]).current_dir(directory.path());
    let mut server = Process::of(shell.stdin(first).stdout(second)).unwrap();
    // It has copies of the sockets.
    drop(shell);
    let urls = json_file(&directory.path().join("urls.json"));
    let health = http::get(&client, "/health").unwrap();
    let members = http::get(&peer, "/members").unwrap();
    let [advertised, _] = advertised(&client);
    server.kill();
    assert_eq!(
        (address(&urls["client_urls"]), address(&urls["peer_urls"])),
        (client.clone(), peer)
    );
    assert_eq!((health.status, members.status), (200, 200));
    let port = client.rsplit_once(':').unwrap().1;
    assert_eq!(advertised[0], format!("http://localhost:{port}"));
}

#[test]
fn a_server_ends_with_the_process_that_started_it() {
    let directory = tempfile::tempdir().unwrap();
    let flags = [&FLAGS[..], &["--exit-with-parent"]].concat();
    let (mut shell, pid) = start_below_shell(directory.path(), &flags, "wait");
    json_file(&directory.path().join("urls.json"));
    assert!(!has_ended(pid));
    shell.kill();
    soon_gone("the end of the server", || has_ended(pid));
}

#[test]
fn a_server_whose_parent_has_already_ended_ends_too() {
    let directory = tempfile::tempdir().unwrap();
    // The server starts when the shell has ended. It recognizes the process that adopts it by the
    // session, so the shell needs its own: in a container, all processes can share one.
    let script = r#"(while kill -0 $$; do sleep 0.01; done; exec "$@") & echo $! > pid"#;
    let program = kvorum().display().to_string();
    let words = [&["sh", "-c", script, "sh", &program, "--exit-with-parent"], &FLAGS[..]].concat();
    let mut shell = Process::start(Path::new("setsid"), directory.path(), &strings(&words));
    assert!(shell.ended().success());
    let pid = std::fs::read_to_string(directory.path().join("pid")).unwrap();
    let pid = pid.trim().parse().unwrap();
    shell.wait_for_log("the process that started this one has exited");
    soon_gone("the end of the server", || has_ended(pid));
}
