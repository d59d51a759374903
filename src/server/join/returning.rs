//! The checks of a node that may join a cluster, but has data already.

use std::time::SystemTime;

use futures_util::future::join_all;

use super::calls::Calls;
use crate::config::{Config, Url};
use crate::log::Log;
use crate::os::files;
use crate::pb::kvorumpb::join_response::Outcome;
use crate::pb::kvorumpb::{JoinRequest, MemberRecord};
use crate::peer::ACCEPT_TIMEOUT;
use crate::peer::directories::Directories;
use crate::server::StartError;
use crate::server::blocking::blocking;
use crate::startup::error::OpenError;
use crate::state::members::Members;

/// Whether a member says that the learner of an interrupted join was removed.
pub(in crate::server) async fn was_removed(calls: Calls<'_>, id: u64) -> bool {
    let (request, urls) = (JoinRequest { existing: id, ..JoinRequest::default() }, calls.others());
    let asked = urls.iter().map(|url| calls.join(url, request.clone(), ACCEPT_TIMEOUT));
    let mut answers = join_all(asked).await.into_iter().flatten();
    answers.any(|answer| answer.outcome == Some(Outcome::Removed(id)))
}

/// Refuses a member that would serve another cluster than the one that it would join with an empty directory.
pub(in crate::server) async fn check_cluster(
    calls: Calls<'_>,
    own_id: u64,
    members: &Members,
    directories: &Directories,
) -> Result<(), StartError> {
    let (ours, has_join) = (members.records(), !calls.config.join.is_empty());
    let is_of_a_peer = |url: &Url| {
        ours.iter().any(|peer| {
            peer.id != own_id && peer.peer_urls.iter().any(|known| known == url.as_str())
        })
    };
    // The links to the peers check the same, and the start need not wait for peers that are down.
    let mut urls = calls.others();
    urls.retain(|url| !is_of_a_peer(url));
    let answers = join_all(urls.iter().map(|url| calls.members(url.as_str()))).await;
    let mut has_answer = false;
    for (url, answer) in urls.iter().zip(answers) {
        let Some(answer) = answer.ok().filter(|answer| !answer.cluster.members.is_empty()) else {
            continue;
        };
        has_answer = true;
        // A restore from the same flags gives the same cluster ID, but another directory ID.
        let is_same_cluster = answer.cluster.cluster_id == members.cluster_id()
            && !directories.known().is_unrelated(&answer.directories);
        if is_same_cluster || !belongs_in(&answer.cluster.members, own_id, &ours) {
            continue;
        }
        let data_dir = calls.config.data_dir.display();
        let setting = if has_join {
            "--join (in Rust: Config::join)"
        } else {
            "--initial-cluster-state=auto"
        };
        return Err(OpenError::CorrectFlags(format!(
            "cannot join the cluster: {data_dir} has the data of another cluster than the one at {url}, for example \
             after a restore. To join, move that directory away. To serve its data, stop the members of the other \
             cluster, or leave out {setting}"
        ))
        .into());
    }
    if has_join && ours.len() == 1 && !urls.is_empty() && !has_answer {
        tracing::warn!(
            "no member answers at the URLs of --join, so this member serves its own data as a cluster of one. If \
             those members have the data that you need, stop this one, and start them first"
        );
    }
    Ok(())
}

/// Whether the member `own_id` of the cluster `ours` is meant to be in the cluster `theirs`, which its flags lead to.
///
/// A member with peers can have the only copy of the data, while its flags lead to a node that has created an empty
/// cluster by mistake. That node must not keep the real cluster from starting.
fn belongs_in(theirs: &[MemberRecord], own_id: u64, ours: &[MemberRecord]) -> bool {
    if ours.len() == 1 {
        return true;
    }
    let is_in = |members: &[MemberRecord], member: &MemberRecord| {
        members.iter().any(|other| other.peer_urls.iter().any(|url| member.peer_urls.contains(url)))
    };
    let lists_this_node = ours.iter().any(|member| member.id == own_id && is_in(theirs, member));
    let has_other_nodes = theirs.iter().any(|member| !is_in(ours, member));
    lists_this_node && has_other_nodes
}

/// Moves the files of an interrupted join aside, because the next one has another member ID.
pub(in crate::server) async fn set_aside(config: &Config) -> Result<(), StartError> {
    let member = config.member_dir();
    if config.in_memory {
        return Ok(());
    }
    if let Some(wal_dir) = &config.wal_dir
        && Log::exists(wal_dir).map_err(OpenError::from)?
    {
        let (wal_dir, data_dir) = (wal_dir.display(), config.data_dir.display());
        return Err(OpenError::CorrectFlags(format!(
            "cannot join the cluster: {wal_dir} has the log of an interrupted start; empty it and {data_dir}"
        ))
        .into());
    }
    if !member.join("wal").exists() {
        return Ok(());
    }
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let path = config.data_dir.join(format!("member.interrupted-{now}"));
    tracing::warn!(path = %path.display(), "moving the files of an interrupted join aside; they are no longer used");
    let rename = move || {
        let renamed = std::fs::rename(&member, &path).and_then(|()| files::sync_parent(&path));
        renamed.map_err(|error| OpenError::Directory { path, flag: "data-dir", error })
    };
    Ok(blocking(rename).await??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_with_peers_gives_way_only_to_a_larger_cluster_that_lists_it() {
        let on = |nodes: &[u64]| {
            let member = |&id: &u64| MemberRecord {
                id,
                peer_urls: vec![id.to_string()],
                ..Default::default()
            };
            Vec::from_iter(nodes.iter().map(member))
        };
        for (case, ours, theirs, expected) in [
            ("this node was restored", &[1][..], &[1, 2, 3][..], true),
            ("this node has created a cluster", &[1], &[2], true),
            ("two of five were restored", &[1, 2], &[1, 2, 3, 4, 5], true),
            ("a peer has lost its directory", &[1, 2, 3], &[2], false),
            ("two peers have lost their directories", &[1, 2, 3], &[1, 2, 3], false),
            ("a removed node has a cluster of its own", &[1, 2, 3], &[4], false),
        ] {
            assert_eq!(belongs_in(&on(theirs), 1, &on(ours)), expected, "{case}");
        }
    }
}
