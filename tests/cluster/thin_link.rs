//! Clusters in which a large write takes longer than an election timeout to reach the members, or never arrives.

use kvorum::pb::etcdserverpb as pb;
use test_common::cluster::{Ask as _, Cluster, STEADY, put};
use test_common::scrape::Scrape;
use test_common::slow_link::SlowLink;
use test_support::server;
use test_support::wait::until;

/// The link needs minutes for this value, so whatever waits behind it times out.
const VALUE_BYTES: usize = 4_000_000;
const BYTES_PER_SECOND: u32 = 40_000;
const FLAGS: [&str; 2] = [STEADY, "--max-request-bytes=8000000"];

/// Three members that reach each other through `link`.
async fn three_behind(link: &mut SlowLink, flags: &[&str]) -> Cluster {
    three_with_first_behind(3, link, flags).await
}

/// Three members, of which the first `count` are reached through `link`.
async fn three_with_first_behind(count: usize, link: &mut SlowLink, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(&server::kvorum(), 3, flags, false);
    let mut initial = Vec::new();
    for (index, member) in cluster.members.iter_mut().enumerate() {
        let mut address = member.peer_url().replace("http://", "");
        if index < count {
            address = link.towards(address).await;
        }
        member.flags.push(format!("--initial-advertise-peer-urls=http://{address}"));
        initial.push(format!("{}=http://{address}", member.name));
    }
    for member in &mut cluster.members {
        member.flags.push(format!("--initial-cluster={}", initial.join(",")));
    }
    cluster.start_all().await;
    // A peer that started later can first be reached through its own connection, which is not slow in that direction.
    let is_at_url = |line: &&str| {
        let is_connected =
            line.contains("peer became active") || line.contains("connected to peer");
        is_connected && line.contains("http://")
    };
    for member in &cluster.members {
        let are_at_urls =
            || async { (member.log().lines().filter(is_at_url).count() >= 2).then_some(()) };
        until("connections to both peers", are_at_urls).await;
    }
    cluster
}

/// Checks that nothing was gained by giving up a connection with its large message.
fn assert_no_disconnects(cluster: &Cluster) {
    for member in &cluster.members {
        let scrape = Scrape::of(&member.client_address());
        assert!(scrape.sum("etcd_network_disconnected_peers_total") < 1.0, "{}", member.log());
    }
}

/// Begins a large write at a member, and returns when it has been sent this many times.
async fn begin_large_write(cluster: &Cluster, at: usize, copies: usize) {
    let channel = cluster[at].channel();
    tokio::spawn(async move { channel.put("large", &"x".repeat(VALUE_BYTES)).await });
    let is_sent = || async {
        let scrape = Scrape::of(&cluster[at].client_address());
        let sent = scrape.sum("etcd_network_peer_sent_bytes_total");
        (sent >= (copies * VALUE_BYTES) as f64).then_some(())
    };
    until("the large write", is_sent).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeats_do_not_wait_for_a_large_entry() {
    let mut link = SlowLink::new(BYTES_PER_SECOND);
    let mut cluster = three_behind(&mut link, &FLAGS).await;
    let leader = cluster.leader().await;
    cluster[leader].put("small", "v").await.unwrap();
    cluster.equal().await;
    let before = cluster[leader].status().await.unwrap();
    begin_large_write(&cluster, leader, 2).await;
    for member in &cluster.members {
        assert!(member.read("large").await.unwrap().is_none());
        let status = member.status().await.unwrap();
        assert_eq!((status.leader, status.raft_term), (before.leader, before.raft_term));
    }
    assert_no_disconnects(&cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledgements_do_not_wait_for_a_large_forwarded_write() {
    let mut link = SlowLink::new(BYTES_PER_SECOND);
    let mut cluster = three_behind(&mut link, &FLAGS).await;
    let leader = cluster.leader().await;
    cluster[leader].put("small", "v").await.unwrap();
    cluster.equal().await;
    let term = cluster[leader].status().await.unwrap().raft_term;
    for follower in [(leader + 1) % 3, (leader + 2) % 3] {
        begin_large_write(&cluster, follower, 1).await;
    }
    cluster[leader].put("small", "w").await.unwrap();
    assert_eq!(cluster[leader].status().await.unwrap().raft_term, term);
    assert_no_disconnects(&cluster);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_is_behind_tells_the_remaining_time_and_the_keys_of_a_lease() {
    let mut link = SlowLink::new(BYTES_PER_SECOND);
    let mut cluster = three_with_first_behind(1, &mut link, &FLAGS).await;
    cluster.move_leader(1).await;
    cluster[1].leases().lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 600 }).await.unwrap();
    cluster[1].put("large", &"x".repeat(VALUE_BYTES)).await.unwrap();
    cluster[1].kv().put(pb::PutRequest { lease: 7, ..put("key", "") }).await.unwrap();
    for keys in [false, true] {
        let request = pb::LeaseTimeToLiveRequest { id: 7, keys };
        let answer = cluster[0].leases().lease_time_to_live(request).await.unwrap().into_inner();
        assert_eq!((answer.granted_ttl, answer.keys.len()), (600, usize::from(keys)));
    }
    let revision = cluster[0].status().await.unwrap().header.unwrap().revision;
    assert_eq!(revision, 1, "the follower is not behind");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_drains_while_its_large_packets_do_not_arrive() {
    let mut link = SlowLink::new(u32::MAX);
    // A blocked connection is replaced before a read times out, and small requests then work again.
    let mut cluster = three_behind(&mut link, &["--drain-after-leader-loss=1s"]).await;
    let leader = cluster.leader().await;
    let follower = &cluster[(leader + 1) % 3];
    let drains = || Scrape::of(&follower.client_address()).sum("kvorum_server_draining") > 0.0;
    let value = "x".repeat(10_000);
    link.set_wrong_mtu(true);
    until("the drain", || async {
        if drains() {
            return Some(());
        }
        let _ = follower.put("large", &value).await;
        None
    })
    .await;
    link.set_wrong_mtu(false);
    until("the end of the drain", || async { (!drains()).then_some(()) }).await;
    until("a large write", || async { follower.put("large", &value).await.ok() }).await;
}
