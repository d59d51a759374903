//! All that a follower asks of the leader follows a change of leader.

use std::time::Duration;

use kvorum::pb::etcdserverpb as pb;
use test_common::cluster::{Ask as _, three_with};

/// The connection to the old leader lasts longer than a request may take, so a request that waits for it
/// fails.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_waits_for_a_leader_that_hangs() {
    let (cluster, channels) =
        three_with(|config| config.raft_read_timeout = Duration::from_secs(60)).await;
    let leader = cluster.leader().await.unwrap();
    let follower = &channels[(leader + 1) % 3];
    follower.leases().lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 600 }).await.unwrap();
    cluster.pause(leader).await.unwrap();
    let (mut renewing, mut asking, mut members) =
        (follower.leases(), follower.leases(), follower.members());
    let renewal = async {
        let request = tokio_stream::once(pb::LeaseKeepAliveRequest { id: 7 });
        renewing.lease_keep_alive(request).await?.into_inner().message().await
    };
    let (renewed, left, promoted, written, read) = tokio::join!(
        renewal,
        asking.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 7, keys: false }),
        members.member_promote(pb::MemberPromoteRequest { id: 1 }),
        follower.put("k", "v"),
        follower.read("k"),
    );
    assert_eq!(renewed.unwrap().unwrap().ttl, 600);
    assert_eq!(left.unwrap().into_inner().granted_ttl, 600);
    assert_eq!(promoted.unwrap_err().message(), "etcdserver: member not found");
    written.unwrap();
    read.unwrap();
}
