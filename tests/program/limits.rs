//! Inputs that are far too large get a refusal. Each process has a limit on its memory, which it would otherwise exceed.

use std::io::Write as _;
use std::net::TcpListener;
use std::process::Command;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kvorum::pb::etcdserverpb as pb;
use kvorum::pb::etcdserverpb::watch_client::WatchClient;
use kvorum::pb::etcdserverpb::watch_request::RequestUnion;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::{Value, json};
use test_common::cluster::Ask as _;
use test_support::http::request_until;
use test_support::member::TestServer;
use test_support::server::kvorum;
use test_support::wait::soon;
use tokio_stream::StreamExt as _;
use tonic::Code;

const MIB: usize = 1 << 20;
/// What a server may allocate further.
const FREE_BYTES: u64 = 320 << 20;

/// Runs a line of the shell, in which `$0` is kvorum, and expects it to fail with these words.
#[track_caller]
fn assert_refused(line: &str, words: &str) {
    let directory = tempfile::tempdir().unwrap();
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("ulimit -v 1500000; {line}")).arg(kvorum());
    // Each thread and each arena of glibc takes address space, and a large machine has many.
    shell.env("MALLOC_ARENA_MAX", "1").env("TOKIO_WORKER_THREADS", "2");
    let output = shell.current_dir(&directory).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains(words), "{line}: {}: {said}", output.status);
}

#[test]
fn endless_files_are_refused() {
    const SETTINGS: &str = "has more than 4194304 bytes";
    const DATA: &str = "has more than 134217728 bytes";
    let server = "$0 --listen-peer-urls http://127.0.0.1:0 --advertise-client-urls https://127.0.0.1:1 \
                  --listen-client-urls https://127.0.0.1:0";
    let jwt = "--auto-tls --auth-token jwt,sign-method=HS256,priv-key=/dev/zero";
    assert_refused("$0 --config-file /dev/zero", SETTINGS);
    assert_refused(&format!("{server} --cert-file /dev/zero --key-file /dev/zero"), DATA);
    assert_refused(&format!("{server} {jwt}"), SETTINGS);
    assert_refused("$0 etcdctl --endpoints https://127.0.0.1:1 --cacert /dev/zero get k", DATA);
    assert_refused("$0 test-cluster --control /dev/zero heal", SETTINGS);
    assert_refused("$0 run --schedule /dev/zero -- true", SETTINGS);
}

#[test]
fn endless_standard_input_is_refused() {
    let server = TestServer::start(&kvorum(), &[]);
    let etcdctl = format!("$0 etcdctl --endpoints {}", server.client_url());
    for command in ["put k", "txn", "watch -i", "user add u --interactive=false"] {
        assert_refused(&format!("{etcdctl} {command} </dev/zero"), "has more than");
    }
    assert_refused(&format!("(echo; yes get k) | {etcdctl} txn"), "more than 250000 lines");
}

#[test]
fn an_endless_answer_of_a_control_url_is_refused() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        let (mut client, _) = listener.accept().unwrap();
        client.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n").unwrap();
        while client.write_all(&[b' '; 1 << 16]).is_ok() {}
    });
    assert_refused(&format!("$0 test-cluster --control http://{address} heal"), "134217728");
}

#[test]
fn a_configuration_cannot_grow_through_aliases_or_long_keys() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let start = format!("$0 --config-file {}", file.path().display());
    let long = "x".repeat(MIB);
    std::fs::write(&file, format!("a: &a {long}\nb: [{}]\n", ["*a"; 9000].join(","))).unwrap();
    assert_refused(&start, "the aliases of the file stand for more than");
    let leaves: String = (0..4000).map(|number| format!("  k{number}: v\n")).collect();
    std::fs::write(&file, format!("? {long}\n:\n{leaves}")).unwrap();
    assert_refused(&start, "a key has more than 256 bytes");
}

/// A server whose threads share one arena of glibc, because each arena takes address space.
fn server() -> TestServer {
    server_with(&[])
}

/// Like [`server`], with these flags.
pub(crate) fn server_with(flags: &[&str]) -> TestServer {
    let mut server = TestServer::start(&kvorum(), flags);
    server.kill();
    let arguments = server.arguments();
    server.run(&arguments, &[("MALLOC_ARENA_MAX", "1")]);
    server.wait_until_healthy();
    server
}

/// Lets the address space of a server grow by at most this much, as with `ulimit -v`.
pub(crate) fn limit_memory(server: &TestServer, free_bytes: u64) {
    let pages = std::fs::read_to_string(format!("/proc/{}/statm", server.pid())).unwrap();
    let pages: u64 = pages.split(' ').next().unwrap().parse().unwrap();
    let bytes = Some(pages * rustix::param::page_size() as u64 + free_bytes);
    let limit = Rlimit { current: bytes, maximum: bytes };
    prlimit(Pid::from_raw(server.pid() as i32), Resource::As, limit).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn watches_with_large_keys_are_refused_and_others_still_work() {
    const LARGE: usize = 1000;
    let server = server();
    limit_memory(&server, FREE_BYTES);
    let requests = (0..=LARGE).map(|number| {
        let key = vec![b'k'; if number < LARGE { MIB } else { 1 }].into();
        let create = pb::WatchCreateRequest { key, ..Default::default() };
        pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    });
    let mut watches = WatchClient::new(server.channel());
    let mut responses = watches.watch(tokio_stream::iter(requests)).await.unwrap().into_inner();
    let mut refusals = Vec::new();
    for _ in 0..=LARGE {
        let response = soon("a response", responses.message()).await.unwrap().unwrap();
        refusals.push(response.cancel_reason.contains("ResourceExhausted"));
    }
    // They may take half of the memory.
    let admitted = refusals.iter().filter(|is_refused| !**is_refused).count();
    assert!((64..=FREE_BYTES as usize / MIB / 2).contains(&admitted), "{admitted} watches");
    assert!(!refusals[LARGE], "the watch with a short key is refused");
    server.put("k", "v").await.unwrap();
    assert_eq!(soon("an event", responses.message()).await.unwrap().unwrap().events.len(), 1);
}

fn watch_of(number: u32) -> pb::WatchRequest {
    let create = pb::WatchCreateRequest { key: format!("k{number}").into(), ..Default::default() };
    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

#[tokio::test(flavor = "multi_thread")]
async fn leaked_watches_are_refused_before_the_memory_runs_out() {
    let server = server();
    limit_memory(&server, 32 << 20);
    let mut watches = WatchClient::new(server.channel());
    let requests = tokio_stream::iter((0..u32::MAX).map(watch_of));
    let mut responses = watches.watch(requests).await.unwrap().into_inner();
    for created in 0.. {
        let response = soon("a response", responses.message()).await.unwrap().unwrap();
        if response.canceled {
            assert!(response.cancel_reason.contains("ResourceExhausted"), "{response:?}");
            assert!(created > 10_000, "{created} watches");
            break;
        }
    }
    server.put("k0", "v").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn leaked_watch_streams_are_refused_before_the_memory_runs_out() {
    let server = server();
    limit_memory(&server, 32 << 20);
    let (mut watches, mut leaked) = (WatchClient::new(server.channel()), Vec::new());
    let refused = loop {
        let requests = tokio_stream::once(watch_of(0)).chain(tokio_stream::pending());
        match soon("a stream", watches.watch(requests)).await {
            Ok(responses) => leaked.push(responses.into_inner()),
            Err(refused) => break refused,
        }
    };
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    assert!(leaked.len() > 300, "{} streams", leaked.len());
    server.put("k0", "v").await.unwrap();
    assert!(soon("a response", leaked[0].message()).await.unwrap().unwrap().created);
    assert_eq!(soon("an event", leaked[0].message()).await.unwrap().unwrap().events.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_that_exceeds_the_address_space_is_refused() {
    // As JSON, the events of these values need 440 MiB.
    const VALUES: usize = 100;
    let server = server();
    for number in 0..VALUES {
        server.put(&format!("k{number:02}"), &"v".repeat(MIB)).await.unwrap();
    }
    let all = pb::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    let revision =
        server.kv().delete_range(all).await.unwrap().into_inner().header.unwrap().revision;
    limit_memory(&server, FREE_BYTES);
    let events_before = |end: &str| -> Value {
        let create = json!({ "create_request": {
            "key": "AA==", "range_end": STANDARD.encode(end), "start_revision": revision, "prev_kv": true,
        }});
        let (address, body) = (server.client_address(), create.to_string());
        let has_two_lines = |lines: &[u8]| lines.iter().filter(|byte| **byte == b'\n').count() == 2;
        let lines =
            request_until(&address, "POST", "/v3/watch", &[], body.as_bytes(), has_two_lines)
                .unwrap();
        serde_json::from_str(lines.text().lines().nth(1).unwrap()).unwrap()
    };
    assert_eq!(events_before("k03")["result"]["events"].as_array().unwrap().len(), 3);
    assert_eq!(events_before("l")["error"]["code"], Code::ResourceExhausted as i32);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_or_countless_peer_urls_are_refused() {
    let server = server();
    limit_memory(&server, FREE_BYTES);
    let long = vec![format!("http://127.0.0.1:1?{}", "x".repeat(MIB))];
    let countless = (1..50_000).map(|port| format!("unix://{port}")).collect();
    for peer_ur_ls in [long, countless] {
        let request = pb::MemberAddRequest { peer_ur_ls, is_learner: true };
        let refused = server.members().member_add(request).await.unwrap_err();
        assert_eq!(refused.message(), "etcdserver: request is too large");
    }
}
