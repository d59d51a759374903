//! The syncs of the members of a cluster.

use std::fs;

use kvorum::pb::etcdserverpb as pb;
use kvorum::pb::etcdserverpb::cluster_client::ClusterClient;
use kvorum::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use kvorum_member::storage::Layout;
use test_common::cluster::Ask as _;
use test_support::member::initial_cluster;
use test_support::ports::free_port;
use test_support::wait::{soon, until};

use super::journal::Kind;
use super::rig::{Rig, TRUNCATES};
use super::rules::Rule;
use crate::crash::layouts::{cache_flag, is_in};

/// Three members that are not started yet.
fn members(flags: &[&str]) -> [Rig; 3] {
    let mut members = ["a", "b", "c"].map(|name| {
        let mut rig = Rig::with_wal_dir(flags);
        rig.node.name = name.to_owned();
        rig.node.peer_port = free_port();
        rig
    });
    let cluster = initial_cluster(members.iter().map(|rig| &rig.node));
    for rig in &mut members {
        rig.node.flags.push(format!("--initial-cluster={cluster}"));
    }
    members
}

fn serve(members: &mut [Rig]) {
    for rig in members.iter_mut() {
        rig.spawn_with(&[]);
    }
    for rig in members {
        rig.node.wait_until_healthy();
        rig.wait_until_synced();
    }
}

async fn member_id(rig: &Rig) -> u64 {
    rig.status().await.header.unwrap().member_id
}

async fn transfer_leadership(members: &[Rig], target_id: u64) {
    until("a transfer of the leadership", async || {
        // Only the leader accepts the request.
        for rig in members {
            let mut client = MaintenanceClient::new(rig.node.channel());
            if client.move_leader(pb::MoveLeaderRequest { target_id }).await.is_ok() {
                return Some(());
            }
        }
        None
    })
    .await;
}

/// Only the first member syncs quickly. As the leader, it must wait for a slow follower. A slow leader must wait
/// for its own sync, or for that of the other slow member.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_is_acknowledged_only_after_a_majority_has_synced_it() {
    let mut members = members(&[]);
    for rig in &mut members[1..] {
        rig.variables.push(("INTERRUPT_SYNC_MS", "50".to_owned()));
    }
    serve(&mut members);
    for leader in [0, 1] {
        transfer_leadership(&members, member_id(&members[leader]).await).await;
        for number in 0..6 {
            let key = format!("acknowledged {leader} {number}");
            members[number % members.len()].put(&key).await;
            let logged = members.each_mut().map(|rig| rig.has_logged(&key));
            let count = logged.iter().filter(|has_logged| **has_logged).count();
            assert!(count >= 2, "{key} is durable only on these members: {logged:?}");
        }
    }
    members.iter_mut().for_each(Rig::wait_until_synced);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_from_a_peer_is_synced_before_it_replaces_the_log() {
    let mut members = members(&TRUNCATES);
    serve(&mut members);
    let [behind, others @ ..] = &mut members;
    for layout in [Layout::File, Layout::Sled] {
        behind.stop();
        // A leader can keep its log for a minute for a member that it has sent a snapshot. A restart ends that.
        others.iter_mut().for_each(Rig::stop);
        serve(others);
        others[0].put("missed").await;
        let missed_index = others[0].status().await.raft_applied_index;
        for rig in others.iter_mut() {
            while !rig.has_truncated(missed_index) {
                rig.put_until_truncated().await;
            }
        }
        let before = behind.applied(Rule::CheckpointBeforeTruncation);
        behind.node.flags.push(cache_flag(layout));
        behind.node.forget_log();
        behind.serve();
        behind.node.wait_for_log("restarted the raft log after the snapshot");
        assert!(behind.applied(Rule::CheckpointBeforeTruncation) > before);
        assert!(is_in(layout, &behind.node.data_dir()));
        assert_eq!(behind.count(Kind::Link, "*/ckpt-*/frozen") > 0, layout == Layout::File);

        // A repair fetches a snapshot too.
        behind.stop();
        let member_dir = behind.path("data/member");
        let current = fs::read_to_string(member_dir.join("CURRENT")).unwrap();
        fs::remove_file(member_dir.join(current.lines().next().unwrap()).join("db")).unwrap();
        behind.serve();
        behind.wait_for(Kind::Rename, "*/damaged-*");
    }
    members.iter_mut().for_each(Rig::wait_until_synced);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_and_a_forced_new_cluster_are_synced() {
    let mut members = members(&["--strict-reconfig-check=false"]);
    serve(&mut members);
    let [survivor, other, removed] = &mut members;
    let request = pb::MemberRemoveRequest { id: member_id(removed).await };
    // A member writes the stop file if its peers tell it of the removal, not if it applies the entry itself.
    removed.stop();
    survivor.put("the others have a leader").await;
    let mut client = ClusterClient::new(survivor.node.channel());
    soon("a removal", client.member_remove(request)).await.unwrap();
    other.put("the other member has applied the removal").await;
    removed.spawn_with(&[]);
    removed.node.ended();
    removed.wait_for(Kind::Create, "*/removed");
    removed.assert_synced();

    other.stop();
    survivor.stop();
    fs::write(survivor.path("data/member/diverged"), "").unwrap();
    survivor.node.flags.push("--force-new-cluster".to_owned());
    survivor.serve();
    survivor.wait_for(Kind::Remove, "*/diverged");
    survivor.wait_for(Kind::Rename, "*/directory-ids");
    survivor.stop();
}
