//! Keeps asking the listed nodes after the start, and stops the member if one of them turns out to have another store.
//! [`running`] says which members do that, and when they stop.

use std::time::Duration;

use kvorum_member::engine::Engine;
use kvorum_member::peer::{ACCEPT_TIMEOUT, Connector};
use kvorum_member::startup::decision::{Flags, OwnCluster, running};
use tokio::time::{Instant, sleep};

use super::questions::ask_each;
use super::refusal;
use crate::config::Config;
use crate::server::join::{Calls, backoff};
use crate::server::member::Member;
use crate::server::peer_service;
use crate::server::stop::spawn_task;

/// The longest pause between two rounds. Two stores can serve for this long.
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The name of the task in errors.
const TASK: &str = "cluster check";

struct Recheck {
    config: Config,
    connector: Connector,
    flags: Flags,
    engine: Engine,
}

/// Starts the task in the current runtime, if the member has nodes to ask. `cluster` is what the start has found or
/// created. The engine knows less until it has applied its log.
pub(super) fn spawn(
    config: &Config,
    connector: Connector,
    flags: Flags,
    cluster: OwnCluster,
    member: &mut Member,
) {
    if running::nodes_to_ask(&flags, &cluster).is_empty() {
        return;
    }
    let recheck =
        Recheck { config: config.clone(), connector, flags, engine: member.engine.clone() };
    member.stop.tasks.push(spawn_task(TASK, &member.fatal, recheck.run(cluster)));
}

impl Recheck {
    async fn run(self, mut cluster: OwnCluster) {
        let calls = Calls { config: &self.config, connector: &self.connector };
        let began = Instant::now();
        loop {
            let nodes = running::nodes_to_ask(&self.flags, &cluster);
            if nodes.is_empty() {
                return;
            }
            let round = ask_each(calls, nodes, ACCEPT_TIMEOUT).await;
            // A write or a new member during the calls counts.
            self.update(&mut cluster);
            if let Some(reason) = running::reason_to_stop(&self.flags, &cluster, &round.answers) {
                let error = refusal::error(&self.config, self.flags.mode, reason);
                return self.engine.shared().fatal.raise(TASK, error);
            }
            sleep(backoff(began.elapsed()).min(INTERVAL_MAX)).await;
        }
    }

    fn update(&self, cluster: &mut OwnCluster) {
        cluster.content = cluster.content.max(peer_service::content(&self.engine));
        cluster.directories = self.engine.peers().directories().known().clone();
        if self.engine.shared().published.has_caught_up() {
            cluster.members = self.engine.member_records();
        }
    }
}
