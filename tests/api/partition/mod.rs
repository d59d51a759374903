//! What each RPC does on a member that is partitioned from the majority.
//!
//! Such a member does not know what the majority has committed. So a read must not be answered there, unless it
//! asks for the state of that member. An RPC without an entry in the [`table`] fails the test.

mod comparisons;
mod drain;
mod table;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use kvorum::testing::Cluster;
use tonic::{Code, Status};

use self::table::{Case, LEASE, Outcome, campaign, cases};
use crate::auth::rig::{Caller, WIRE, range};

/// Long enough that the old leader still takes itself for the leader when the requests arrive.
const ELECTION_TIMEOUT_MS: u64 = 1500;

/// The texts of a request that has waited for a majority in vain.
const TIMEOUTS: [&str; 2] = ["etcdserver: request timed out", "context deadline exceeded"];

/// The first response of a call, or its error.
async fn answer(caller: &Caller, case: &Case) -> Result<Option<Bytes>, Status> {
    caller.open(&case.method, vec![case.request.clone()]).await?.next().await
}

fn is_outcome(answer: &Result<Option<Bytes>, Status>, outcome: Outcome) -> bool {
    match (answer, outcome) {
        (Ok(response), Outcome::Answers) => response.is_some(),
        (Ok(_), _) | (Err(_), Outcome::Answers) => false,
        (Err(status), Outcome::FindsNoLeader) if status.message() == "etcdserver: no leader" => {
            true
        }
        (Err(status), Outcome::TimesOut | Outcome::FindsNoLeader) => {
            TIMEOUTS.iter().any(|text| status.message().starts_with(text))
        }
        (Err(status), Outcome::Fails) => status.code() != Code::Unimplemented,
        (Err(status), Outcome::NotServed) => status.code() == Code::Unimplemented,
    }
}

/// Sends all requests of the table at once. Returns what differs from their entries.
async fn differences(role: &str, caller: &Caller, other_member: u64) -> Vec<String> {
    let cases = cases(other_member);
    let answers = join_all(cases.iter().map(|case| answer(caller, case))).await;
    let mut differences = Vec::new();
    for (case, answer) in cases.iter().zip(answers) {
        if !is_outcome(&answer, case.outcome) {
            let answer =
                answer.map(|bytes| WIRE.response(&case.method, &bytes.unwrap_or_default()));
            differences.push(format!("{role}: {answer:?}, not {:?}: {}", case.outcome, case.shown));
        }
    }
    differences
}

#[test]
fn every_rpc_has_an_entry() {
    let listed: BTreeSet<String> = cases(0).into_iter().map(|case| case.method).collect();
    assert_eq!(WIRE.methods().difference(&listed).collect::<Vec<_>>(), Vec::<&String>::new());
}

/// The minority has the old leader and a follower, so that neither can tell at once that it is partitioned.
#[tokio::test(flavor = "multi_thread")]
async fn a_minority_answers_only_what_the_table_says() {
    let builder = Cluster::builder().members(5).kvorum_errors().config(|config| {
        config.election_timeout = ELECTION_TIMEOUT_MS;
        // Five members with a test cluster's short interval would keep a processor busy while the test waits.
        config.heartbeat_interval = 100;
        // The check would refuse membership changes before they are proposed.
        config.strict_reconfig_check = false;
    });
    let cluster = builder.start().await.unwrap();
    let leader = cluster.leader().await.unwrap();
    let [follower, majority @ ..] = [1, 2, 3, 4].map(|offset| (leader + offset) % 5);
    let [on_leader, on_follower] = [leader, follower].map(|at| Caller::new(cluster.channel(at)));

    // Both members get the state that the requests ask for. So they could answer all of them.
    on_leader.put_leased(LEASE, "key").await;
    let campaign = vec![prost::Message::encode_to_vec(&campaign()).into()];
    let elected = on_leader.open("v3electionpb.Election/Campaign", campaign).await;
    elected.unwrap().next().await.unwrap().expect("the client is elected");
    on_follower.done("KV/Range", range("key", "")).await;
    let other_member = cluster.members()[majority[0]].id;

    cluster.partition(&[&[leader, follower], &majority]).await.unwrap();
    // For this time, the leader may renew leases: the next leader extends them by more.
    tokio::time::sleep(Duration::from_millis(ELECTION_TIMEOUT_MS / 2)).await;
    let (of_leader, of_follower) = tokio::join!(
        differences("leader", &on_leader, other_member),
        differences("follower", &on_follower, other_member),
    );
    let differences = [of_leader, of_follower].concat();
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    cluster.kill_all().await;
}
