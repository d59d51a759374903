//! A member whose protocol version is too low is kept out, and one that is down prevents no change of users.

use std::sync::atomic::Ordering::Relaxed;

use kvorum::pb::etcdserverpb::{AuthRoleAddRequest, HashKvRequest};
use kvorum_member::pb::kvorumpb::peer_client::PeerClient;
use test_common::cluster::Ask as _;
use test_common::cluster::Cluster;
use test_support::wait::until;

use crate::auth::rig::Caller;
use crate::auth::stand_in::Voter;

const ADVICE: &str = "stop all members, and update them together";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_build_from_before_the_first_release_is_sent_nothing_and_is_refused() {
    let voter = Voter::start(false).await;
    let mut other = voter.add().await;
    let calls = other.serve_earlier().await;
    until("the questions", || async { (calls.members.load(Relaxed) > 2).then_some(()) }).await;
    assert_eq!(calls.others.load(Relaxed), 0);
    assert!(voter.cluster[0].log().contains(ADVICE));

    let mut request = voter.named(other.id, HashKvRequest::default());
    request.metadata_mut().remove("kvorum-level");
    let refused = PeerClient::new(voter.peer_port()).hash_kv(request).await.unwrap_err();
    assert!(refused.message().contains(ADVICE), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_change_of_users_succeeds_while_a_member_is_down() {
    let mut cluster = Cluster::start(&[]).await;
    let leader = cluster.leader().await;
    let (restarted, down) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster[down].kill();
    cluster[restarted].restart();
    let request = AuthRoleAddRequest { name: "first".to_owned() };
    Caller::new(cluster[restarted].channel()).done("Auth/RoleAdd", request).await;
}
