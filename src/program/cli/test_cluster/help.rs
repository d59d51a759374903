//! The help texts of `kvorum test-cluster`, `run`, `explore` and `failover`. In clap's layout, they would be twice as long.

use std::collections::BTreeMap;

use clap::Arg;
use kvorum::testing::schedule::Faults;
use kvorum::testing::{Action, Explorer};
use kvorum_server::config::help::wrapped;
use kvorum_testing::failover::Scenario;

use super::super::arguments::flags_of;
use super::super::help::{columns, example, narrow};
use super::flags::{Cluster, Control, Explore, Failover, OfAction, OfSchedule, Output, Run, Shape};
use super::{COMMANDS, Mode};
use crate::program::test_cluster::request;

pub(crate) fn of(mode: Mode) -> String {
    let of_start = [flags_of::<Shape>(), flags_of::<Cluster>()].concat();
    let groups = |kinds: &[(&'static str, &'static str)]| {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        kinds.iter().for_each(|(kind, group)| groups.entry(*group).or_default().push(*kind));
        columns(groups.iter().map(|(group, kinds)| (*group, kinds.join(", "))))
    };
    let page = |line, text: &str, mut flags: Vec<Arg>, faults: String| {
        flags.retain(|flag| !of_start.contains(flag));
        format!(
            "{}{}\nFlags:\n{}\n{faults}\n`kvorum test-cluster --help` has the flags of the cluster, such as --tls.\n",
            example(line),
            wrapped("", 0, text),
            narrow(&flags)
        )
    };
    match mode {
        Mode::Explore => page(
            "kvorum explore -- ./my-test",
            "Runs the COMMAND after -- many times, each time with one fault at one request, and compares it with runs without \
             faults. COMMAND gets ETCDCTL_ENDPOINTS. The exit code is 1 if a run crashes, hangs, gives a wrong answer or \
             doubles or loses a write, and 125 if nothing could be tested.",
            flags_of::<Explore>(),
            format!(
                "Faults (all but restart-command are in the default):\n{}",
                groups(&Explorer::FAULTS)
            ),
        ),
        Mode::Failover => page(
            "kvorum failover --probe ./probe.sh -- ./my-service",
            "Runs the service COMMAND after -- on three members, while the leader is killed, hangs or is cut off. COMMAND gets ETCDCTL_ENDPOINTS. \
             The exit code is 1 if the service does not recover, and 125 if it could not be judged.",
            flags_of::<Failover>(),
            format!(
                "Scenarios (a group selects its first scenario; stale runs with all or by name,\nand restore only by name):\n{}",
                groups(&Scenario::names())
            ),
        ),
        Mode::Run => page(
            "kvorum run --runs 5 --shrink -- go test ./...",
            "Runs the COMMAND after -- while random faults happen. COMMAND gets ETCDCTL_ENDPOINTS. The exit code is that of \
             COMMAND, 1 after a bug in its requests, 124 if it hangs, and 125 if no fault affected it.",
            flags_of::<Run>(),
            format!(
                "Faults (all but the group operator are in the default):\n{}",
                columns(
                    Faults::groups().into_iter().map(|(group, kinds)| (group, kinds.join(", ")))
                )
            ),
        ),
        Mode::Serve => format!(
            "{}Starts a cluster for tests on free ports, or causes a fault in one that runs.\n\
             The cluster ends with the process that started it.\n\n\
             To test a program, use one of these commands. Each has its own --help.\n{}\n\
             Flags of a new cluster:\n{}\nFlags of a schedule:\n{}\nFlags of an action:\n{}\n\
             `kvorum test-cluster actions --help` lists the faults and the other actions.\n",
            example(
                "rm -f cluster.json\n\
                 kvorum test-cluster --output cluster.json &\n\
                 until [ -e cluster.json ] || ! kill -0 $!; do sleep 0.01; done\n\
                 kvorum test-cluster --control cluster.json kill leader"
            ),
            columns(COMMANDS.into_iter().map(|(name, text)| (format!("kvorum {name}"), text))),
            narrow(&[of_start.clone(), flags_of::<Output>()].concat()),
            narrow(&flags_of::<OfSchedule>()),
            flags_of_actions(),
        ),
    }
}

/// The text of `kvorum test-cluster actions --help`.
pub(crate) fn of_actions() -> String {
    format!(
        "{}Flags of an action:\n{}\n\
         Actions (MEMBER is leader, follower, all, or a name such as m1; OPTIONS are the\n\
         flags of an action):\n{}",
        example("kvorum test-cluster --control cluster.json kill leader"),
        flags_of_actions(),
        columns(request::QUESTIONS.iter().copied().chain(Action::explanations()))
    )
}

fn flags_of_actions() -> String {
    narrow(&[flags_of::<Control>(), flags_of::<OfAction>()].concat())
}
