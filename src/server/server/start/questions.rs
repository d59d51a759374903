//! One round of calls to the other nodes.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use kvorum_member::pb::kvorumpb::MembersRequest;
use kvorum_member::peer::refusal;
use kvorum_member::startup::decision::{
    self, Answer, Answers, Directory, Flags, Mode, Node, nodes_to_ask,
};
use kvorum_member::startup::recover::Bootstrap;

use crate::server::blocking::blocking;
use crate::server::join::Calls;
use crate::server::sockets::peer_timeouts;
use crate::server::{StartError, discovery};

/// The results of one round.
#[derive(Default)]
pub(super) struct Round {
    pub(super) answers: Answers,
    /// For the log: why the calls to a node have failed, by its name.
    pub(super) errors: BTreeMap<String, Vec<String>>,
}

/// Asks the nodes whose answers the decision needs.
///
/// # Errors
/// [`StartError::Discover`], with the error of each URL. With `existing`, also if the member list does not fit the flags.
pub(super) async fn ask(
    calls: Calls<'_>,
    flags: &Flags,
    bootstrap: &Bootstrap,
    directory: &Directory,
) -> Result<Round, StartError> {
    let nodes = nodes_to_ask(flags, directory);
    match (flags.mode, directory) {
        (Mode::New | Mode::Existing, Directory::Empty) => {
            ask_any(calls, flags.mode, bootstrap, &nodes).await
        }
        (Mode::Join | Mode::Auto, _) | (_, Directory::Member(_)) => {
            Ok(ask_each(calls, flags, directory, &nodes).await)
        }
    }
}

/// With etcd's flags, the first member list that arrives is enough, whoever has sent it.
async fn ask_any(
    calls: Calls<'_>,
    mode: Mode,
    bootstrap: &Bootstrap,
    nodes: &[&Node],
) -> Result<Round, StartError> {
    let mut urls: Vec<String> = nodes.iter().flat_map(|node| node.urls.clone()).collect();
    // This is etcd's order.
    urls.sort_unstable();
    let connect = &**calls.connector;
    let cluster = if mode == Mode::Existing {
        Some(discovery::peers::when_joining(&urls, connect, peer_timeouts(calls.config)).await?)
    } else {
        discovery::peers::when_new(&urls, connect).await
    };
    let mut round = Round::default();
    let Some(cluster) = cluster else { return Ok(round) };
    if mode == Mode::Existing && !cluster.members.is_empty() {
        let (bootstrap, cluster) = (bootstrap.clone(), cluster.clone());
        round.answers.added_id = Some(blocking(move || bootstrap.added_id(&cluster)).await??);
    }
    round.answers.received.push(Answer { cluster, ..Answer::default() });
    Ok(round)
}

async fn ask_each(
    calls: Calls<'_>,
    flags: &Flags,
    directory: &Directory,
    nodes: &[&Node],
) -> Round {
    let request = MembersRequest { accepts_starting: true, ..MembersRequest::default() };
    let mut asked = Vec::new();
    for node in nodes {
        for url in &node.urls {
            asked.push(async move { (&node.name, url, calls.members(url, request).await) });
        }
    }
    let mut round = Round::default();
    for (name, url, result) in join_all(asked).await {
        match result {
            Ok(answer) => round.answers.received.push(answer),
            Err(status) => {
                let error = format!("{url}: {}", refusal::reason(&status));
                round.errors.entry(name.clone()).or_default().push(error);
            }
        }
    }
    if let Some(id) = decision::interrupted_join(flags, directory) {
        let urls = flags.others.iter().flat_map(|node| &node.urls);
        let answers = join_all(urls.map(|url| calls.was_removed(url, id))).await;
        round.answers.was_removed = answers.contains(&true);
    }
    round
}
