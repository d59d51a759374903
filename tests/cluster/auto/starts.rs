//! What a node does when the others are silent, empty, or not who they seem to be.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use test_common::again;
use test_support::http;
use test_support::ports::free_port;
use test_support::server::get_page;
use test_support::wait::{until, until_blocking};

use super::nodes::{Node, assert_one_cluster, create, lists, nodes, template, template_with};

/// The flags that force a member whose other flags have `auto`.
const FORCE: [&str; 2] = ["--force-new-cluster", "--initial-cluster-state=existing"];

#[test]
fn the_stateful_set_waits_for_all_nodes_and_replaces_a_lost_volume() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = nodes(&directory, 3);
    nodes[..2].iter_mut().for_each(|node| node.start(&template()));
    for node in &nodes[..2] {
        node.process.wait_for_log("kvorum-2 does not answer");
        assert!(!node.volume.join("data/member").exists());
    }
    nodes[1].stop();
    nodes[1..].iter_mut().for_each(|node| node.start(&template()));
    nodes[0].put();
    assert_one_cluster(&mut nodes);

    // A restore gives a cluster of one, which must not serve beside the others.
    let backup = nodes[0].backup();
    nodes[0].restore(&backup);
    nodes[0].start(&template());
    assert!(!nodes[0].process.ended().success());
    assert!(nodes[0].process.log().contains("has the data of another cluster"));

    nodes[0].lose_volume();
    nodes[0].start(&template());
    assert_one_cluster(&mut nodes);
    until_blocking("the replacement to be counted", || {
        let metrics = http::get(nodes[1].address(2381), "/metrics").unwrap().text();
        metrics.contains("\nkvorum_server_members_replaced_total 1\n").then_some(())
    });
}

#[test]
fn a_waiting_node_answers_livez_and_lets_other_clients_wait() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = nodes(&directory, 3);
    nodes[0].start(&template());
    nodes[0].process.wait_for_log("kvorum-1 does not answer");
    for port in [2379, 2381] {
        let answer = http::get(nodes[0].address(port), "/livez").unwrap();
        assert_eq!((answer.status, answer.text().as_str()), (200, "ok\n"));
    }
    // The second request is the preface of HTTP/2 with empty settings. A gRPC client takes any answer to it for a sign
    // that the member is ready.
    let requests: [&[u8]; 2] = [
        b"GET /version HTTP/1.1\r\nhost: kvorum\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0",
    ];
    let mut waiting = requests.map(|request| {
        let mut stream = TcpStream::connect(nodes[0].address(2379)).unwrap();
        stream.write_all(request).unwrap();
        stream.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
        assert_eq!(stream.read_exact(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
        stream
    });
    nodes[1..].iter_mut().for_each(|node| node.start(&template()));
    nodes[0].put();
    let [http1, http2] = waiting.each_mut().map(|stream| {
        let mut start = [0; 12];
        stream.set_read_timeout(Some(test_support::wait::WAIT_TIMEOUT)).unwrap();
        stream.read_exact(&mut start).unwrap();
        start
    });
    assert_eq!(&http1, b"HTTP/1.1 200");
    assert_eq!(http2[3], 4, "the first frame has the server's settings");
}

#[test]
fn two_empty_nodes_of_the_compose_file_wait_for_the_one_with_the_data() {
    let directory = tempfile::tempdir().unwrap();
    let environment = lists("compose.yaml", "environment").remove(0);
    let mut commands = lists("compose.yaml", "command");
    let mut nodes = nodes(&directory, commands.len());
    for (node, command) in nodes.iter_mut().zip(&commands) {
        node.start_with(command, &environment);
    }
    nodes[0].put();
    nodes.iter_mut().for_each(Node::assert_has_the_key);

    nodes[2].stop();
    nodes[..2].iter_mut().for_each(Node::lose_volume);
    for (node, command) in nodes[..2].iter_mut().zip(&commands) {
        node.start_with(command, &environment);
    }
    nodes[..2].iter().for_each(|node| node.process.wait_for_log("kvorum-2 does not answer"));
    commands[2].push("--force-new-cluster".to_owned());
    let environment =
        Vec::from_iter(environment.iter().map(|line| line.replace("=auto", "=existing")));
    nodes[2].start_with(&commands[2], &environment);
    assert_one_cluster(&mut nodes);
}

#[test]
fn an_empty_node_at_the_address_of_a_silent_one_does_not_answer_for_it() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = nodes(&directory, 3);
    nodes[0].start(&template());
    nodes[1]
        .start(&template_with(&["--listen-peer-urls=http://0.0.0.0:2380,http://kvorum-2:2380"]));
    for node in &nodes[..2] {
        node.process.wait_for_log(r#"the server \"kvorum-1\" answers at its address"#);
        assert!(!node.volume.join("data/member").exists());
    }
}

#[test]
fn a_restored_member_waits_for_the_nodes_that_it_lists() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = nodes(&directory, 3);
    create(&mut nodes);
    let backup = nodes[0].backup();
    nodes.iter_mut().for_each(|node| node.process.kill());
    nodes[0].restore(&backup);
    // A restart does not end the wait.
    for _ in 0..2 {
        nodes[0].process.kill();
        nodes[0].start(&template());
        nodes[0]
            .process
            .wait_for_log("waiting to serve the restored data: kvorum-2 does not answer");
    }
    nodes[1].start(&template());
    assert!(!nodes[0].process.ended().success());
    assert!(nodes[0].process.log().contains("has the data of another cluster"));

    // The others are gone for good.
    nodes[1].process.kill();
    for command in [template_with(&FORCE), template()] {
        nodes[0].start(&command);
        nodes[0].assert_has_the_key();
        nodes[0].stop();
    }
}

#[test]
fn the_force_flag_in_a_template_is_refused_and_changes_no_member() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = nodes(&directory, 3);
    create(&mut nodes);
    let members = nodes[0].members();
    nodes[2].process.kill();
    nodes[2].start(&template_with(&["--force-new-cluster"]));
    assert!(!nodes[2].process.ended().success());
    let log = nodes[2].process.log();
    assert!(FORCE.iter().all(|flag| log.contains(flag)), "{log}");
    nodes[2].start(&template());
    assert_eq!(nodes[2].members(), members);
}

#[test]
fn a_node_starts_as_the_voter_that_was_added_for_it() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = nodes(&directory, 2);
    let first = "--initial-cluster=kvorum-0=http://kvorum-0:2380";
    nodes[0].start(&template_with(&[first]));
    nodes[0].put();
    nodes[0].run(
        "kvorum etcdctl member add kvorum-1 --peer-urls=http://kvorum-1:2380 --command-timeout=60s",
    );
    nodes[1].start(&template_with(&[&format!("{first},kvorum-1=http://kvorum-1:2380")]));
    assert_one_cluster(&mut nodes);
}

#[test]
fn members_that_were_forced_separately_do_not_both_serve() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = nodes(&directory, 3);
    create(&mut nodes);
    nodes.iter_mut().for_each(|node| node.process.kill());
    for node in &mut nodes[..2] {
        node.start(&template_with(&FORCE));
        node.assert_has_the_key();
        node.stop();
    }
    nodes[0].start(&template());
    nodes[0].assert_has_the_key();
    nodes[1].start(&template());
    assert!(!nodes[1].process.ended().success());
    assert!(nodes[1].process.log().contains("has the data of another cluster"));
}

#[test]
fn a_member_that_a_forced_one_has_removed_joins_as_its_log_says() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = nodes(&directory, 3);
    create(&mut nodes);
    nodes.iter_mut().for_each(|node| node.process.kill());
    nodes[0].start(&template_with(&FORCE));
    nodes[0].assert_has_the_key();
    nodes[1].start(&template());
    nodes[1].process.ended();
    let advice = "=auto (in Rust: Config::join or create_or_join), start with the same flags";
    assert!(nodes[1].process.log().contains(advice));
    nodes[1].lose_volume();
    nodes[1].start(&template());
    assert_one_cluster(&mut nodes[..2]);
}

#[test]
fn nodes_create_a_cluster_only_when_they_have_the_same_snapshot() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = nodes(&directory, 3);
    create(&mut nodes);
    let older = nodes[0].backup();
    nodes[1].put();
    let newer = nodes[1].backup();
    nodes.iter_mut().for_each(Node::lose_volume);
    for (node, file) in nodes.iter_mut().zip([&older, &newer, &newer]) {
        node.start(&template_with(&[&format!("--initial-snapshot={}", file.display())]));
    }
    for node in &nodes {
        node.process.wait_for_log("starts from other data");
        assert!(!node.volume.join("data/member").exists());
    }
    let copy = directory.path().join("copy");
    std::fs::copy(&newer, &copy).unwrap();
    std::fs::rename(&copy, &older).unwrap();
    assert_one_cluster(&mut nodes);
}

#[test]
fn an_empty_node_warns_of_a_member_in_the_root_of_its_volume() {
    const WARNING: &str = "the member beside it is not used";
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = nodes(&directory, 3);
    create(&mut nodes);
    assert!(!nodes[0].process.log().contains(WARNING));
    let backup = nodes[0].backup();
    nodes[0].lose_volume();
    nodes[0].run(&format!("kvorum snapshot restore {} --data-dir=/var/lib/etcd", backup.display()));
    nodes[0].start(&template());
    nodes[0].process.wait_for_log(WARNING);
}

#[test]
fn no_empty_cluster_is_created_beside_a_member_in_another_directory_of_a_volume() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = nodes(&directory, 3);
    create(&mut nodes);
    let backup = nodes[0].backup();
    for wrong in ["", "/other"] {
        nodes.iter_mut().for_each(Node::lose_volume);
        let restore = format!("kvorum snapshot restore {}", backup.display());
        nodes[0].run(&format!("{restore} --data-dir=/var/lib/etcd{wrong}"));
        nodes.iter_mut().for_each(|node| node.start(&template()));
        assert!(!nodes[0].process.ended().success());
        assert!(nodes[0].process.log().contains("Move that directory into --data-dir"));
        assert!(nodes.iter().all(|node| !node.volume.join("data/member").exists()));

        let volume = nodes[0].volume.display().to_string();
        std::fs::create_dir_all(format!("{volume}/data")).unwrap();
        std::fs::rename(format!("{volume}{wrong}/member"), format!("{volume}/data/member"))
            .unwrap();
        nodes[0].start(&template());
        assert_one_cluster(&mut nodes);
    }
}

#[test]
fn a_host_name_in_the_list_is_not_replaced_by_the_advertised_address() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = nodes(&directory, 3);
    // As in etcd, the usual spelling of this name is never resolved.
    let named = |node: &Node| node.address(2380).replace("127.0.0.1", "LocalHost");
    let list = Vec::from_iter(
        nodes.iter().enumerate().map(|(at, node)| format!("kvorum-{at}=http://{}", named(node))),
    );
    let command = template_with(&[&format!("--initial-cluster={}", list.join(","))]);
    nodes.iter_mut().for_each(|node| node.start(&command));
    nodes[0].put();
    assert_one_cluster(&mut nodes);
    for member in nodes[0].members() {
        assert!(
            member["peerURLs"][0].as_str().unwrap().to_lowercase().contains("localhost"),
            "{member}"
        );
    }
}

#[tokio::test]
async fn a_start_that_is_given_up_frees_its_ports_at_once() {
    if !again::in_own_process() {
        return;
    }
    let members = format!("a=http://127.0.0.1:{},b=http://127.0.0.1:{}", free_port(), free_port());
    let directory = tempfile::tempdir().unwrap();
    let mut config =
        kvorum::Config::member("a", directory.path(), &members).unwrap().create_or_join();
    let address = format!("127.0.0.1:{}", free_port());
    config.listen_client_urls = vec![format!("http://{address}").parse().unwrap()];
    config.advertise_client_urls = config.listen_client_urls.clone();
    tokio::select! {
        _ = kvorum::Server::start(config) => panic!("it has not waited for b"),
        _ = until("an answer at the client port", || get_page(address.clone(), "/livez")) => {}
    }
    std::net::TcpListener::bind(address).unwrap();
}
