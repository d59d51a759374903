//! Clusters whose members find each other: in DNS (`--discovery-srv`), and at a discovery service
//! (`--discovery-token`). etcd with the same flags must create the same cluster, with the same IDs.

mod dns;
mod service;
mod srv;

use std::path::Path;

use kvorum::pb::etcdserverpb::MemberListRequest;
use kvorum::pb::etcdserverpb::cluster_client::ClusterClient;
use test_common::cluster::Ask as _;
use test_support::member::TestServer;
use test_support::wait::until;

/// The ID of a cluster, and the ID, name and peer URLs of each member.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Identity {
    cluster_id: u64,
    members: Vec<(u64, String, Vec<String>)>,
}

/// A member for each port, not started yet. They have their data in `directory`.
fn members(program: &Path, directory: &Path, ports: &[u16], flags: &[&str]) -> Vec<TestServer> {
    std::fs::create_dir_all(directory).unwrap();
    let member = |(index, port): (usize, &u16)| {
        let name = format!("n{}", index + 1);
        let mut member = TestServer::new(program, directory, &name, flags);
        (member.name, member.peer_port) = (name, *port);
        member
    };
    ports.iter().enumerate().map(member).collect()
}

/// Starts the members, and returns what all of them say about the cluster.
async fn start(members: &mut [TestServer]) -> Identity {
    members.iter_mut().for_each(TestServer::spawn);
    members.iter_mut().for_each(TestServer::wait_until_healthy);
    let mut said = Vec::new();
    for member in members.iter() {
        said.push(until("the names of all members", || identity(member)).await);
    }
    said.dedup();
    assert_eq!(said.len(), 1, "{said:#x?}");
    said.remove(0)
}

/// What a member says about the cluster, once all members have published their names.
async fn identity(member: &TestServer) -> Option<Identity> {
    let mut client = ClusterClient::new(member.channel());
    let list = client.member_list(MemberListRequest { linearizable: true }).await.ok()?;
    let list = list.into_inner();
    let is_published = list.members.iter().all(|member| !member.client_ur_ls.is_empty());
    let members =
        list.members.into_iter().map(|member| (member.id, member.name, member.peer_ur_ls));
    let mut members: Vec<_> = members.collect();
    members.sort();
    is_published.then_some(Identity { cluster_id: list.header?.cluster_id, members })
}
