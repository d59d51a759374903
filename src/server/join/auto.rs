//! Asks the other nodes until a node with `--initial-cluster-state=auto` can create its cluster or has joined it.
//! [`crate::startup::auto`] has the rules.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::calls::{Calls, PAUSE};
use super::empty_node::EmptyNode;
use super::request::{Added, NotAdded, be_added};
use super::returning::set_aside;
use crate::config::Url;
use crate::peer::refusal;
use crate::server::StartError;
use crate::startup::auto::{Answer, Decision, Founder, Objection};

/// The nodes rarely start at the same moment, so the first warning waits this long.
const FIRST_WARNING_AFTER: Duration = Duration::from_secs(2);
/// The time between later warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// After a join has failed for so long, the node asks all others again, because other ones may run now. This is longer
/// than the five seconds for which a cluster refuses changes after an earlier join.
const JOIN_SILENCE_MAX: Duration = Duration::from_secs(7);

/// How a node gets its data.
pub(in crate::server) enum DataOrigin {
    Create,
    Joined(Added),
}

/// Waits without a time limit, as a member of a new cluster waits for a majority. `peer_urls` are the node's own.
pub(in crate::server) async fn create_or_join(
    calls: Calls<'_>,
    founder: Founder,
    node: &EmptyNode,
    peer_urls: &[String],
) -> Result<DataOrigin, StartError> {
    let config = calls.config;
    let others =
        Vec::from_iter(config.initial_cluster.iter().filter(|(name, _)| **name != config.name));
    let mut warn_at = Instant::now() + FIRST_WARNING_AFTER;
    loop {
        let results = join_all(others.iter().map(|(_, urls)| ask(calls, urls))).await;
        let answers = Vec::from_iter(results.iter().map(|result| result.as_ref().ok().cloned()));
        match founder.decide(&answers) {
            Decision::Create => {
                tracing::info!(
                    "creating this member of a new cluster, because no other node has run with it"
                );
                return Ok(DataOrigin::Create);
            }
            Decision::Join(members) => {
                let members = members.into_iter().filter_map(|position| others.get(position));
                let urls = Vec::from_iter(members.flat_map(|(_, urls)| urls.iter().cloned()));
                tracing::info!(
                    "joining the cluster of the other nodes, because this one has no data"
                );
                set_aside(config).await?;
                match be_added(calls, &urls, node, peer_urls, JOIN_SILENCE_MAX).await {
                    Ok(added) => return Ok(DataOrigin::Joined(added)),
                    Err(NotAdded::Stalled(reason)) => {
                        tracing::warn!("cannot join the cluster yet: {reason}")
                    }
                    Err(refused) => return Err(refused.into()),
                }
            }
            Decision::Wait(objections) if Instant::now() >= warn_at => {
                for (position, objection) in objections {
                    if let Some(((name, _), result)) =
                        others.get(position).zip(results.get(position))
                    {
                        warn_of(name, objection, result);
                    }
                }
                warn_at = Instant::now() + WARNING_INTERVAL;
            }
            Decision::Wait(_) => {}
        }
        sleep(PAUSE).await;
    }
}

/// The answer of the node with these URLs, or the error of each URL.
async fn ask(calls: Calls<'_>, urls: &[Url]) -> Result<Answer, String> {
    let mut errors = Vec::new();
    for url in urls {
        match calls.members(url.as_str()).await {
            Ok(answer) => return Ok(answer),
            Err(status) => errors.push(format!("{url}: {}", refusal::reason(&status))),
        }
    }
    Err(errors.join("; "))
}

fn warn_of(peer: &str, objection: Objection, result: &Result<Answer, String>) {
    let error = result.as_ref().err();
    tracing::warn!(peer, error, "waiting to create or join the cluster: {peer} {objection}");
}
