//! Users are changed only if all members support that, and a member that does not is kept out afterwards.

use std::sync::atomic::Ordering::Relaxed;

use kvorum::pb::etcdserverpb::{AuthRoleAddRequest, HashKvRequest};
use kvorum::pb::kvorumpb::peer_client::PeerClient;
use tonic::{Code, Status};

use crate::auth::rig::{Caller, put};
use crate::auth::stand_in::{Calls, Voter};
use crate::common::cluster::{Ask as _, Cluster};
use crate::common::wait::until;

async fn add_role(caller: &Caller, name: &str) -> Result<(), Status> {
    caller.call("Auth/RoleAdd", AuthRoleAddRequest { name: name.to_owned() }).await
}

/// Waits until the member has been asked for its level several times.
async fn asked(calls: &Calls) {
    until("the questions", || async { (calls.members.load(Relaxed) > 2).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_authentication_is_never_sent_a_change_of_users() {
    let mut voter = Voter::start(false).await;
    let mut other = voter.add().await;
    let calls = other.serve_earlier(false).await;
    until("a stream", || async { (calls.others.load(Relaxed) > 0).then_some(()) }).await;
    let refused = add_role(&voter.anyone, "first").await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    let named = format!("member {:x} ", other.id);
    assert!(
        refused.message().contains(&named) && refused.message().contains("update it"),
        "{refused}"
    );
    voter.anyone.done("KV/Put", put("k")).await;

    // This version announces no level either.
    asked(&*other.serve_earlier(true).await).await;
    add_role(&voter.anyone, "first").await.unwrap();
    other.stop().await;
    voter.cluster[0].restart();
    voter.anyone = Caller::new(voter.cluster[0].channel());
    add_role(&voter.anyone, "second").await.unwrap();

    // One returns with the first version, and one joins with it.
    let mut joining = voter.add().await;
    let calls = [other.serve_earlier(false).await, joining.serve_earlier(false).await];
    for (member, calls) in [other, joining].iter().zip(calls) {
        asked(&calls).await;
        assert_eq!(calls.others.load(Relaxed), 0, "it is sent nothing");
        let request = voter.named(member.id, HashKvRequest::default());
        let refused = PeerClient::new(voter.peer_port()).hash_kv(request).await.unwrap_err();
        assert!(refused.message().contains("runs an earlier kvorum"), "{refused}");
    }
    add_role(&voter.anyone, "third").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_change_of_users_needs_the_level_of_a_member_that_is_down() {
    let mut cluster = Cluster::start(&[]).await;
    // Only the leader has certainly been connected to both others.
    let leader = cluster.leader().await;
    let (restarted, down) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster[down].kill();
    cluster[restarted].restart();
    let refused = add_role(&Caller::new(cluster[restarted].channel()), "first").await.unwrap_err();
    assert!(refused.message().contains("start or remove it"), "{refused}");
    add_role(&Caller::new(cluster[leader].channel()), "first").await.unwrap();
    cluster[restarted].read("applied").await.unwrap();
    add_role(&Caller::new(cluster[restarted].channel()), "second").await.unwrap();
}
