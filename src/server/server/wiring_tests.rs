//! Tests that a server connects its parts correctly. The tests of each part and the simulator supply their own
//! settings and their own network, so they cannot show that.

use std::path::Path;
use std::time::Duration;

use kvorum_member::log::{BOOTSTRAP, Identity};
use kvorum_member::pb::etcdserverpb::{
    HashKvRequest, LeaseGrantRequest, LeaseTimeToLiveRequest, MemberAddRequest,
    MemberRemoveRequest, PutRequest,
};
use kvorum_member::pb::kvorumpb::command::Request;
use kvorum_member::pb::kvorumpb::peer_client::PeerClient;
use kvorum_member::pb::kvorumpb::{Command, CommandHeader, Proposal};
use kvorum_member::peer::identity::{Caller, Secret};
use kvorum_member::peer::refusal;
use kvorum_member::raft::Refused;
use kvorum_member::runtime::waiters::Answer;
use prost::Message as _;
use test_support::ports::free_port;
use tokio::time::{Instant, timeout};
use tonic::transport::Endpoint;

use super::Server;
use super::corruption_tests::{configs, put, start};
use crate::config::Config;

/// Time limit for steps that hang. It is far longer than any step takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// It delays no start, because the only voter campaigns at once.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(50);
/// No entry has a later term, so a caller that waits for this term is never told to retry.
const LAST_TERM: u64 = u64::MAX;

async fn start_alone(directory: &Path) -> Server {
    let config = Config {
        election_timeout: ELECTION_TIMEOUT.as_millis() as u64,
        unsafe_no_fsync: true,
        ..Config::on_disk(directory)
    };
    Server::start(config).await.unwrap()
}

/// Each run counts its commands from 1, and those of the previous run can still be committed.
#[tokio::test]
async fn a_command_of_an_earlier_run_answers_no_caller_of_this_run() {
    let directory = tempfile::tempdir().unwrap();
    let server = start_alone(directory.path()).await;
    let earlier = server.engine().shared().waiters.next_header();
    server.shutdown().await.unwrap();

    let server = start_alone(directory.path()).await;
    let waiters = &server.engine().shared().waiters;
    let own = waiters.next_header();
    let _answer =
        waiters.register(&own, 0, LAST_TERM, Instant::now() + WAIT_TIMEOUT, None).unwrap();
    assert_eq!(earlier.member, own.member);
    assert!(waiters.take(&CommandHeader { sequence: own.sequence, ..earlier }).is_none());
    assert!(waiters.take(&own).is_some());
    server.shutdown().await.unwrap();
}

/// A deposed leader can still acknowledge renewals for a part of the election timeout.
#[tokio::test]
async fn a_new_leader_extends_leases_by_the_configured_election_timeout() {
    const ID: i64 = 7;
    const TTL_SECS: i64 = 9000;
    let directory = tempfile::tempdir().unwrap();
    let server = start_alone(directory.path()).await;
    server.engine().lease_grant(LeaseGrantRequest { id: ID, ttl: TTL_SECS }).await.unwrap();
    // Without a renewal, the stop could commit a remaining TTL, which is not extended.
    server.engine().lease_keep_alive(ID).await.unwrap();
    server.shutdown().await.unwrap();

    let began = Instant::now();
    let server = start_alone(directory.path()).await;
    let request = LeaseTimeToLiveRequest { id: ID, keys: false };
    let left_secs = server.engine().lease_time_to_live(request).await.unwrap().ttl;
    // Both numbers of seconds are rounded down.
    let total_secs_max = left_secs + began.elapsed().as_secs() as i64 + 1;
    assert!(total_secs_max >= TTL_SECS + ELECTION_TIMEOUT.as_secs() as i64, "{left_secs} s left");
    server.shutdown().await.unwrap();
}

/// Its proposer may have retried it in the current term, so it would be applied twice. Without the refusal, a proposer
/// that still waits would not retry.
#[tokio::test]
async fn a_forwarded_proposal_for_an_earlier_term_is_refused_and_its_proposer_is_told() {
    // A connection that breaks on a busy machine would lose the refusal.
    let patient = |config| Config {
        raft_read_timeout: WAIT_TIMEOUT,
        raft_write_timeout: WAIT_TIMEOUT,
        ..config
    };
    let servers = start(&configs(2).into_iter().map(patient).collect::<Vec<_>>()).await;
    // An election after this point does no harm, because a follower refuses the proposal too.
    let (leader, follower) = if servers[0].engine().raft_status().is_leader {
        (servers[0].engine(), servers[1].engine())
    } else {
        (servers[1].engine(), servers[0].engine())
    };

    let waiters = &follower.shared().waiters;
    let header = waiters.next_header();
    let answer =
        waiters.register(&header, 0, LAST_TERM, Instant::now() + WAIT_TIMEOUT, None).unwrap();
    let put = Request::Put(PutRequest { key: "late".into(), ..PutRequest::default() });
    let command = Command { header: Some(header), identity: None, request: Some(put) };
    let proposal = Proposal {
        command: command.encode_to_vec().into(),
        sequence: header.sequence,
        // Every leader has a later term.
        term: BOOTSTRAP.term,
        ..Proposal::default()
    };
    assert!(follower.peers().propose(leader.member_id(), proposal));

    let answer = timeout(WAIT_TIMEOUT, answer).await.expect("the proposer is told").unwrap();
    assert!(matches!(answer, Answer::Refused(Refused::NotLeader)), "{answer:?}");
    for server in servers {
        server.shutdown().await.unwrap();
    }
}

/// A member that has missed its removal learns of it only from this refusal.
#[tokio::test]
async fn the_peer_port_refuses_a_member_once_its_removal_is_applied() {
    let server = start(&configs(1)).await.remove(0);
    let engine = server.engine();
    let url = format!("http://127.0.0.1:{}", free_port());
    let add = MemberAddRequest { peer_ur_ls: vec![url], is_learner: true };
    let id = engine.member_add(add).await.unwrap().member.unwrap().id;

    let learner = Identity { cluster_id: engine.header().cluster_id, member_id: id };
    let caller = Caller::new(learner, &Secret::random(), engine.member_id());
    let peer_port = Endpoint::from_shared(server.peer_urls()[0].to_string()).unwrap();
    let channel = peer_port.connect().await.unwrap();
    let mut client = PeerClient::with_interceptor(channel, caller);
    client.hash_kv(HashKvRequest::default()).await.expect("it is a member");

    engine.member_remove(MemberRemoveRequest { id }).await.unwrap();
    let status = client.hash_kv(HashKvRequest::default()).await.unwrap_err();
    assert!(refusal::is_removed(&status), "{status}");
    drop(client);
    server.shutdown().await.unwrap();
}

#[tokio::test]
async fn the_only_voter_waits_for_no_successor_when_it_stops() {
    let directory = tempfile::tempdir().unwrap();
    let server = start_alone(directory.path()).await;
    let url = format!("http://127.0.0.1:{}", free_port());
    let learner = MemberAddRequest { peer_ur_ls: vec![url], is_learner: true };
    server.engine().member_add(learner).await.unwrap();
    // Raft has the new member before it takes this write.
    put(&server, "key").await.unwrap();
    assert!(!server.engine().is_lone_leader());

    let stopped = timeout(ELECTION_TIMEOUT, server.shutdown()).await;
    stopped.expect("it waits for no election timeout").unwrap();
}
