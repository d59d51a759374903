//! The checks of a node that may join a cluster, but has data already.

use std::time::SystemTime;

use futures_util::future::join_all;

use super::calls::Calls;
use crate::config::Config;
use crate::os::files;
use crate::pb::kvorumpb::JoinRequest;
use crate::pb::kvorumpb::join_response::Outcome;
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

/// Refuses a member that would serve another cluster than the one at the URLs of `--join`.
pub(in crate::server) async fn check_cluster(
    calls: Calls<'_>,
    own_id: u64,
    members: &Members,
    directories: &Directories,
) -> Result<(), StartError> {
    let urls = calls.others();
    let mut peers = members.records();
    peers.retain(|member| member.id != own_id);
    // The links to the peers check the same, and the start need not wait for peers that are down.
    let mut peer_urls = peers.iter().flat_map(|peer| &peer.peer_urls);
    if urls.is_empty() || peer_urls.any(|known| urls.iter().any(|url| url.as_str() == known)) {
        return Ok(());
    }
    let answers = join_all(urls.iter().map(|url| calls.members(url.as_str()))).await;
    let mut foreign_url = None;
    for (url, answer) in urls.iter().zip(answers) {
        let Ok(answer) = answer else { continue };
        if answer.cluster.members.is_empty() {
            continue;
        }
        // A restore from the same flags gives the same cluster ID, but another directory ID.
        if answer.cluster.cluster_id == members.cluster_id()
            && !directories.known().is_unrelated(&answer.directories)
        {
            return Ok(());
        }
        foreign_url = Some(url);
    }
    if let Some(url) = foreign_url {
        let data_dir = calls.config.data_dir.display();
        return Err(OpenError::CorrectFlags(format!(
            "cannot join the cluster: {data_dir} has the data of another cluster than the one at {url}, for example \
             after a restore. To join, move that directory away. To serve its data, stop the members of the other \
             cluster, or leave out --join (in Rust: Config::join)"
        ))
        .into());
    }
    if peers.is_empty() {
        tracing::warn!(
            "no member answers at the URLs of --join, so this member serves its own data as a cluster of one. If \
             those members have the data that you need, stop this one, and start them first"
        );
    }
    Ok(())
}

/// Moves the files of an interrupted join aside, because the next one has another member ID.
pub(in crate::server) async fn set_aside(config: &Config) -> Result<(), StartError> {
    let member = config.member_dir();
    if config.in_memory || !member.join("wal").exists() {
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
