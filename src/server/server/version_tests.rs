//! Tests of what the leader does about the cluster version without a request of a client. They plant
//! states that only members of other versions could leave behind.

use std::time::Duration;

use kvorum_member::error::Error;
use kvorum_member::pb::etcdserverpb::DowngradeRequest;
use kvorum_member::pb::etcdserverpb::downgrade_request::DowngradeAction;
use kvorum_member::pb::kvorumpb::VersionsSet;
use kvorum_member::state::{Response, StateMachine};
use tokio::time::{sleep, timeout};

use super::Server;
use super::corruption_tests::{configs, shut_down, start};
use crate::config::Config;

/// Time limit for steps that hang. It is far longer than any step takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Sets the cluster version and the target of a downgrade on one member only.
fn plant(server: &Server, cluster: &str, target: &str) {
    let mut state = server.engine().shared().state.write();
    let index = state.applied().index;
    let (cluster_version, downgrade_target) = (cluster.to_owned(), target.to_owned());
    let versions = VersionsSet { cluster_version, downgrade_target, decided_at: index };
    assert_eq!(state.set_versions(index, versions), Response::Done);
}

async fn reaches(server: &Server, what: &str, condition: impl Fn(&StateMachine) -> bool) {
    let reached = async {
        while !condition(&server.engine().shared().state.blocking_read()) {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(WAIT_TIMEOUT, reached).await.expect(what);
}

async fn downgrade(server: &Server, action: DowngradeAction) -> Result<String, Error> {
    let request = DowngradeRequest { action: action.into(), version: "3.6".to_owned() };
    Ok(server.engine().downgrade(request).await?.version)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_ends_a_complete_downgrade_and_follows_an_update() {
    let downgrade_check_time = Duration::from_millis(10);
    let server = Server::start(Config { downgrade_check_time, ..Config::in_memory() }).await;
    let server = server.expect("started");
    // All members were replaced by those of this version.
    plant(&server, "3.7.0", "3.7.0");
    reaches(&server, "the end", |state| state.downgrade_target().is_none()).await;
    // All members were updated to this version.
    plant(&server, "3.6.0", "");
    reaches(&server, "the rise", |state| state.cluster_version() == "3.7.0").await;
    server.shutdown().await.expect("stopped");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_downgrade_is_enabled_while_a_member_is_down() {
    let mut servers = start(&configs(3)).await;
    let down = servers.pop().expect("three members");
    down.shutdown().await.expect("stopped");
    downgrade(&servers[0], DowngradeAction::Enable).await.expect("enabled, as in etcd");
    for server in servers {
        shut_down(server).await.expect("stopped");
    }
}
