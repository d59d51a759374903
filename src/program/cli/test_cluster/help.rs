//! The parts of the help of `kvorum test-cluster`, `run`, `explore` and `failover` that do not describe a flag.

use std::collections::BTreeMap;

use clap::{Args as _, Command};
use kvorum::testing::schedule::Faults;
use kvorum::testing::{Action, Explorer};
use kvorum_server::config::help::wrapped;
use kvorum_testing::failover::Scenario;

use super::super::help::{self, columns};
use super::flags::{Control, OfAction};
use super::{COMMANDS, Mode};
use crate::program::test_cluster::request;

pub(crate) const ABOUT_EXPLORE: &str = "Finds bugs in a short test, one fault at a time";
pub(crate) const ABOUT_FAILOVER: &str = "Tests whether a service recovers from failures of members";
pub(crate) const ABOUT_RUN: &str = "Runs a long test or service with random faults";

pub(crate) const EXPLORE: &str = "Runs COMMAND many times, each time with one fault at one request, and compares the result with \
    runs without faults. COMMAND finds the cluster in $ETCDCTL_ENDPOINTS. The exit code is 1 if a run crashes, hangs, gives a \
    wrong answer, or duplicates or loses a write, and 125 if plans could not be tried.\n\n\
    Example:\n  kvorum explore -- ./my-test";

pub(crate) const FAILOVER: &str = "Runs the service COMMAND against a cluster of three members, once for each scenario. For example, \
    the leader is killed, hangs or is partitioned from the other members. COMMAND finds the cluster in $ETCDCTL_ENDPOINTS. The \
    exit code is 1 if the service does not recover, and 125 if kvorum could not tell whether it did.\n\n\
    Example:\n  kvorum failover --probe ./probe.sh -- ./my-service";

pub(crate) const RUN: &str = "Starts a cluster, and runs COMMAND while random faults happen. COMMAND finds the cluster in \
    $ETCDCTL_ENDPOINTS. The exit code is that of COMMAND. It is 1 if the requests of COMMAND show a bug, 124 if COMMAND hangs, \
    and 125 if no fault affected it.\n\n\
    Example:\n  kvorum run --runs 5 --shrink -- go test ./...";

pub(crate) const TEST_CLUSTER: &str = "Without an ACTION, starts a cluster on free ports. The cluster stops when the process that \
    started it exits. With an ACTION, such as `kill leader`, applies that action to a running cluster.\n\n\
    Example:\n  \
    rm -f cluster.json\n  \
    kvorum test-cluster --output cluster.json &\n  \
    until [ -e cluster.json ] || ! kill -0 $!; do sleep 0.01; done\n  \
    kvorum test-cluster --control cluster.json kill leader";

/// The list that follows the flags of a command.
pub(crate) fn list_of(mode: Mode) -> String {
    let groups = |kinds: &[(&'static str, &'static str)]| {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        kinds.iter().for_each(|(kind, group)| groups.entry(*group).or_default().push(*kind));
        columns(groups.iter().map(|(group, kinds)| (*group, kinds.join(", "))))
    };
    let (title, rows, note) = match mode {
        Mode::Explore => (
            "Groups and kinds for --faults",
            groups(&Explorer::FAULTS),
            "The default is every kind except restart-command.",
        ),
        Mode::Failover => (
            "Groups and scenarios for --faults",
            groups(&Scenario::names()),
            "The name of a group selects its first scenario. The default is every group except stale and restore. \
             `--faults=all` includes stale, but restore runs only if you name it.",
        ),
        Mode::Run => (
            "Groups and kinds for --faults",
            columns(Faults::groups().into_iter().map(|(group, kinds)| (group, kinds.join(", ")))),
            "The default is every group except operator.",
        ),
        Mode::Serve => (
            "Commands that start a cluster and test your code against it",
            columns(COMMANDS.into_iter().map(|(name, text)| (format!("kvorum {name}"), text))),
            "`kvorum test-cluster actions --help` lists the faults and the other actions.",
        ),
    };
    format!("\n{title}:\n{rows}\n{}", wrapped("", 0, note))
}

/// The text of `kvorum test-cluster actions --help`.
pub(crate) fn of_actions() -> String {
    let command = OfAction::augment_args(Control::augment_args(Command::new("actions")))
        .about("Causes a fault in a running test cluster, or applies another action to it")
        .override_usage("kvorum test-cluster [options] ACTION")
        .before_help(
            "In an action, MEMBER is leader, follower, all, or a name such as m1. OPTIONS are the options that select \
             requests, from --prefix to --probability.\n\n\
             Example:\n  kvorum test-cluster --control cluster.json kill leader",
        );
    format!(
        "{}\nActions:\n{}",
        help::of("kvorum test-cluster", &command),
        columns(request::QUESTIONS.iter().copied().chain(Action::explanations()))
    )
}
