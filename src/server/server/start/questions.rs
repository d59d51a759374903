//! One round of calls to the other nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use kvorum_member::pb::kvorumpb::MembersRequest;
use kvorum_member::peer::{ACCEPT_TIMEOUT, refusal};
use kvorum_member::startup::decision::{
    self, Answer, Answers, Directory, Flags, Mode, Node, nodes_to_ask,
};
use kvorum_member::startup::recover::Bootstrap;

use crate::server::blocking::blocking;
use crate::server::join::Calls;
use crate::server::sockets::peer_timeouts;
use crate::server::{StartError, discovery};

/// With etcd's flags, a start waits only this long for a node whose machine is down; etcd's value. A node that is
/// missed is checked later, when it connects or is asked again.
const OPTIONAL_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The results of one round.
#[derive(Default)]
pub(super) struct Round {
    pub(super) answers: Answers,
    /// For the log: why the calls to a node have failed, by its name.
    pub(super) errors: BTreeMap<String, Vec<String>>,
    /// The URLs whose machines have answered that no server listens there.
    pub(super) closed: Vec<String>,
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
    let is_empty = matches!(directory, Directory::Empty);
    if flags.mode == Mode::Existing && is_empty {
        return ask_for_member_list(calls, bootstrap, &nodes).await;
    }
    // A second forced start in a row waits for its peers anyway, and must not miss a slow one.
    let is_forced_again = matches!(directory, Directory::Member(own) if own.is_forced_again(flags));
    let limit = match flags.mode {
        Mode::New | Mode::Existing if !is_forced_again => OPTIONAL_ANSWER_TIMEOUT,
        _ => ACCEPT_TIMEOUT,
    };
    let mut round = ask_each(calls, &nodes, limit).await;
    if let Some(id) = decision::interrupted_join(flags, directory) {
        let urls = flags.others.iter().flat_map(|node| &node.urls);
        let answers = join_all(urls.map(|url| calls.was_removed(url, id))).await;
        round.answers.was_removed = answers.contains(&true);
    }
    Ok(round)
}

/// For a node that `member add` has added, the first member list that arrives is enough, whoever has sent it.
async fn ask_for_member_list(
    calls: Calls<'_>,
    bootstrap: &Bootstrap,
    nodes: &[Node],
) -> Result<Round, StartError> {
    let mut urls: Vec<String> = nodes.iter().flat_map(|node| node.urls.clone()).collect();
    // This is etcd's order.
    urls.sort_unstable();
    let timeouts = peer_timeouts(calls.config);
    let cluster = discovery::peers::when_joining(&urls, &**calls.connector, timeouts).await?;
    let (bootstrap, listed) = (bootstrap.clone(), cluster.clone());
    let mut round = Round::default();
    round.answers.added_id = Some(blocking(move || bootstrap.added_id(&listed)).await??);
    round.answers.received.push(Answer { cluster, ..Answer::default() });
    Ok(round)
}

/// Calls all URLs of these nodes at the same time, each for at most `limit`.
pub(super) async fn ask_each(calls: Calls<'_>, nodes: &[Node], limit: Duration) -> Round {
    let request = MembersRequest { accepts_starting: true, ..MembersRequest::default() };
    let mut asked = Vec::new();
    for node in nodes {
        for url in &node.urls {
            asked.push(async move {
                (&node.name, url, calls.members_within(limit, url, request).await)
            });
        }
    }
    let mut round = Round::default();
    for (name, url, result) in join_all(asked).await {
        match result {
            Ok(answer) => round.answers.received.push(answer),
            Err(status) => {
                if refusal::is_connection_refused(&status) {
                    round.closed.push(url.clone());
                }
                let error = format!("{url}: {}", refusal::reason(&status));
                round.errors.entry(name.clone()).or_default().push(error);
            }
        }
    }
    round
}
