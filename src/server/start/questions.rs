//! One round of calls to the other nodes.

use std::collections::BTreeMap;

use futures_util::future::join_all;

use crate::peer::refusal;
use crate::server::join::Calls;
use crate::server::sockets::peer_timeouts;
use crate::server::{StartError, discovery};
use crate::startup::decision::{self, Answer, Answers, Directory, Flags, Mode, Node, nodes_to_ask};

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
/// [`StartError::Discover`], with the error of each URL.
pub(super) async fn ask(
    calls: Calls<'_>,
    flags: &Flags,
    directory: &Directory,
) -> Result<Round, StartError> {
    let nodes = nodes_to_ask(flags, directory);
    let mut urls: Vec<String> = nodes.iter().flat_map(|node| node.urls.clone()).collect();
    // This is etcd's order.
    urls.sort_unstable();
    let connect = &**calls.connector;
    let first_answer = match flags.mode {
        Mode::Join | Mode::Auto => return Ok(ask_each(calls, flags, directory, &nodes).await),
        Mode::New => discovery::peers::when_new(&urls, connect).await,
        Mode::Existing if matches!(directory, Directory::Member(_)) => None,
        Mode::Existing => {
            Some(discovery::peers::when_joining(&urls, connect, peer_timeouts(calls.config)).await?)
        }
    };
    let mut round = Round::default();
    round
        .answers
        .received
        .extend(first_answer.map(|cluster| Answer { cluster, ..Answer::default() }));
    Ok(round)
}

async fn ask_each(
    calls: Calls<'_>,
    flags: &Flags,
    directory: &Directory,
    nodes: &[&Node],
) -> Round {
    let mut asked = Vec::new();
    for node in nodes {
        for url in &node.urls {
            // Only a forced member needs to know who has a leader, which can take a while to confirm.
            let linearizable = flags.forces && matches!(directory, Directory::Member(_));
            asked.push(async move { (&node.name, url, calls.members(url, linearizable).await) });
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
