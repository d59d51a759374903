//! A node with `--join` finds wrong addresses before the cluster changes, and says whose address is wrong.

use test_support::http;
use test_support::ports::free_port;
use test_support::process::Process;
use test_support::server::kvorum;
use test_support::wait::until_blocking;

fn free_url() -> String {
    format!("http://127.0.0.1:{}", free_port())
}

struct Node {
    process: Process,
    client_address: String,
}

impl Node {
    fn start(name: &str, listens_at: &str, advertises: &str, join: Option<&str>) -> Node {
        let directory = tempfile::tempdir().unwrap();
        let client_address = format!("127.0.0.1:{}", free_port());
        let mut flags = vec![
            format!("--name={name}"),
            format!("--listen-client-urls=http://{client_address}"),
            format!("--advertise-client-urls=http://{client_address}"),
            format!("--listen-peer-urls={listens_at}"),
            format!("--initial-advertise-peer-urls={advertises}"),
        ];
        flags.extend(join.map(|url| format!("--join={url}")));
        let mut process = Process::start(&kvorum(), directory.path(), &flags);
        process.owned = Some(directory);
        Node { process, client_address }
    }

    fn member_count(&self) -> usize {
        let list = || {
            let body = br#"{"linearizable":true}"#;
            http::request(&self.client_address, "POST", "/v3/cluster/member/list", &[], body).ok()
        };
        let answer = until_blocking("the members", || list().filter(|answer| answer.status == 200));
        answer.text().matches("peerURLs").count()
    }
}

#[test]
fn a_node_that_is_not_at_its_peer_url_is_not_added() {
    let url = free_url();
    let first = Node::start("first", &url, &url, None);
    assert_eq!(first.member_count(), 1);
    let second = Node::start("second", &free_url(), &free_url(), Some(&url));
    second.process.wait_for_log("does not reach this server at its peer URL");
    assert_eq!(first.member_count(), 1);
}

#[test]
fn a_wrong_peer_url_of_the_first_node_is_not_blamed_on_the_second() {
    let (url, wrong_url, second_url) = (free_url(), free_url(), free_url());
    let first = Node::start("first", &url, &wrong_url, None);
    assert_eq!(first.member_count(), 1);
    let second = Node::start("second", &second_url, &second_url, Some(&url));
    second.process.wait_for_log(&format!("does not reach them (first={wrong_url})"));
    assert_eq!(first.member_count(), 1);
}
