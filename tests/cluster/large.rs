//! Large requests and answers between members with different configurations.

use kvorum::pb::etcdserverpb as pb;
use test_common::cluster::{Ask as _, Cluster, STEADY, get, put, steady_three};
use test_support::wait::soon;
use tonic::Status;
use tonic::transport::Channel;

const MIB: usize = 1 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_put_reaches_members_with_a_smaller_limit() {
    // On a busy machine, a debug build needs more than a second to pass such a message on.
    let flags = [STEADY];
    let mut cluster = Cluster::new(&test_support::server::kvorum(), 3, &flags, false);
    cluster[0].flags.push(format!("--max-request-bytes={}", 30 * MIB));
    cluster.start_all().await;
    let large = "x".repeat(20 * MIB);
    // Once it leads, and once it sends the command to the leader.
    for leader in [0, 1] {
        cluster.move_leader(leader).await;
        soon("a large put", cluster[0].kv().put(put("large", &large))).await.unwrap();
        for member in &cluster.members {
            soon("a put after it", member.put("small", "value")).await.unwrap();
            let mut kv = member.kv().max_decoding_message_size(usize::MAX);
            let answer = soon("a large read", kv.range(get("large"))).await.unwrap().into_inner();
            assert!(answer.kvs[0].len() > large.len());
        }
    }
    let refused = cluster[1].kv().put(put("large", &large)).await;
    assert!(refused.is_err(), "its own clients are held to its own limit");
    cluster.equal().await;
}

/// The keys of a lease are as large as requests may be, and there are many.
async fn keys_of_a_lease(member: &Channel) -> Result<usize, Status> {
    let mut leases = member.leases().max_decoding_message_size(usize::MAX);
    let answer =
        leases.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 7, keys: true }).await?;
    Ok(answer.into_inner().keys.iter().map(|key| key.len()).sum())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_tells_the_keys_of_a_lease_however_many_there_are() {
    let (_cluster, members) = steady_three().await;
    members[0].leases().lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 7 }).await.unwrap();
    for number in 0..6 {
        let key = format!("{number}{}", "k".repeat(MIB));
        let request = pb::PutRequest { lease: 7, ..put(&key, "value") };
        members[0].kv().put(request).await.unwrap();
    }
    for (at, member) in members.iter().enumerate() {
        assert_eq!(keys_of_a_lease(member).await.unwrap(), 6 * (MIB + 1), "member {at}");
    }
}
