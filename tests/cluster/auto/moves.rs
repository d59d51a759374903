//! Nodes whose flags get other peer URLs.

use std::net::TcpListener;

use test_support::ports::free_port;
use test_support::wait::until_blocking;

use super::nodes::{Node, assert_one_cluster, create, nodes, roll, template, template_with};

const NOT_STORED: &str = "cannot store this member's new peer URLs yet";

fn unused_urls() -> [String; 3] {
    [(); 3].map(|()| format!("http://127.0.0.1:{}", free_port()))
}

/// The command of the node `number` if the nodes advertise these URLs. It listens where it did before.
fn advertising(urls: &[String], number: usize) -> Vec<String> {
    let list =
        Vec::from_iter(urls.iter().enumerate().map(|(at, url)| format!("kvorum-{at}={url}")));
    template_with(&[
        &format!("--initial-cluster={}", list.join(",")),
        &format!("--initial-advertise-peer-urls={}", urls[number]),
    ])
}

/// The same if it also listens at its new URL.
fn moved_to(urls: &[String], number: usize) -> Vec<String> {
    let mut command = advertising(urls, number);
    command.push(format!("--listen-peer-urls={}", urls[number]));
    command
}

fn first_urls(nodes: &[Node]) -> Vec<String> {
    nodes.iter().map(|node| format!("http://{}", node.address(2380))).collect()
}

/// The stored URL of each member, in the order of the nodes.
fn stored_urls(node: &mut Node) -> Vec<String> {
    let mut members = node.members();
    members.sort_by_key(|member| member["name"].to_string());
    members.iter().map(|member| member["peerURLs"][0].as_str().unwrap().to_owned()).collect()
}

fn wait_until_stored(node: &mut Node, urls: &[String]) {
    until_blocking("the new URLs", || (stored_urls(node) == urls).then_some(()));
}

#[test]
fn a_rolling_update_stores_no_url_at_which_the_member_does_not_answer() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = nodes(&directory, 3);
    create(&mut nodes);
    let first = first_urls(&nodes);
    // At these URLs are nobody, another member, and a server that never answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut wrong = unused_urls();
    wrong[1] = first[0].replace("127.0.0.1", "localhost");
    wrong[2] = format!("http://{}", silent.local_addr().unwrap());
    for number in [2, 1, 0] {
        roll(&mut nodes[number..=number], &advertising(&wrong, number));
        assert!(nodes[number].process.log().contains(NOT_STORED));
    }
    assert_eq!(stored_urls(&mut nodes[0]), first);
    nodes.iter_mut().for_each(|node| node.process.kill());
    nodes.iter_mut().for_each(|node| node.start(&template()));
    assert_one_cluster(&mut nodes);
}

#[test]
fn a_url_is_stored_as_soon_as_it_leads_to_the_member() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = nodes(&directory, 3);
    create(&mut nodes);
    let mut urls = first_urls(&nodes);
    let (socket, link) = (directory.path().join("socket"), directory.path().join("link"));
    urls[2] = format!("unix://{}", link.display());
    let mut command = advertising(&urls, 2);
    command.push(format!("--listen-peer-urls=unix://{}", socket.display()));
    roll(&mut nodes[2..], &command);
    assert!(nodes[2].process.log().contains(NOT_STORED));
    // This stands for a DNS record that appears late.
    std::os::unix::fs::symlink(socket, link).unwrap();
    wait_until_stored(&mut nodes[0], &urls);
}

#[test]
fn all_members_move_at_once_and_return_when_all_stored_urls_are_wrong() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = nodes(&directory, 3);
    create(&mut nodes);
    for urls in [unused_urls().to_vec(), first_urls(&nodes)] {
        for node in &mut nodes {
            node.process.kill();
            // The members must recognize each other at the URLs of the flags alone.
            let _ = std::fs::remove_file(node.volume.join("data/member/peer-proofs"));
        }
        for (number, node) in nodes.iter_mut().enumerate() {
            node.start(&moved_to(&urls, number));
        }
        wait_until_stored(&mut nodes[0], &urls);
        assert_one_cluster(&mut nodes);
    }
}

#[test]
fn the_only_member_stores_any_url_and_takes_it_back() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = nodes(&directory, 1);
    let first = first_urls(&nodes);
    nodes[0].start(&advertising(&first, 0));
    nodes[0].put();
    for urls in [&unused_urls()[..1], &first] {
        roll(&mut nodes, &advertising(urls, 0));
        assert_eq!(stored_urls(&mut nodes[0]), urls);
    }
}
