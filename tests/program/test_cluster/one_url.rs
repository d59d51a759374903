//! `--test-members`: a cluster behind one client URL.

use kvorum::pb::etcdserverpb::PutRequest;
use kvorum::pb::etcdserverpb::kv_client::KvClient;
use test_support::process::{Process, strings};
use test_support::server::kvorum;
use test_support::wait::until;

use super::json_file;

#[tokio::test]
async fn each_client_can_write_again_after_the_leader_is_partitioned() {
    let directory = tempfile::tempdir().unwrap();
    let flags = strings(&[
        "--test-members=3",
        "--listen-client-urls=http://127.0.0.1:0",
        "--listen-urls-file=urls.json",
    ]);
    let mut server = Process::start(&kvorum(), directory.path(), &flags);
    let urls = json_file(&directory.path().join("urls.json"));
    let url = urls["client_urls"][0].as_str().unwrap();
    let put = || PutRequest { key: "key".into(), ..PutRequest::default() };
    // Each connection goes to another member.
    let mut clients = Vec::new();
    for _ in 0..3 {
        let mut client = KvClient::connect(url.to_owned()).await.unwrap();
        client.put(put()).await.unwrap();
        clients.push(client);
    }

    let mut isolate = std::process::Command::new(kvorum());
    isolate.args(["test-cluster", "isolate", "leader"]);
    let output = isolate.env("KVORUM_TEST_CLUSTER", urls["control"].as_str().unwrap()).output();
    assert!(output.unwrap().status.success());
    for client in clients {
        until("a successful put", || {
            let mut client = client.clone();
            async move { client.put(put()).await.ok() }
        })
        .await;
    }
    server.terminate();
}
