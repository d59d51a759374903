//! The flags of `kvorum test-cluster`, and a help text for each of its commands.
//!
//! A flag of several commands is in the table of each, with the same type and default.

use std::collections::BTreeMap;

use kvorum::internal::config::wrapped;
use kvorum::internal::failover::Scenario;
use kvorum::testing::schedule::Faults;
use kvorum::testing::{Action, Explorer, Selector};

use super::super::arguments::{Flag, duration, list, string, switch, uint};
use super::super::help::{columns, example, narrow};
use super::{Mode, test_commands};
use crate::program::test_cluster::request;
use crate::program::test_cluster::store::DEFAULT_INSTANCE;

/// For a new cluster. `failover` does not take the first two.
pub(super) const OF_START: &[Flag] = &[
    uint("members", "3", "number of members; explore has one by default"),
    string(
        "errors",
        "",
        "etcd (the default): requests fail at a change of leader, as in etcd; kvorum: the members retry them",
    ),
    string("program", "", "run each member as a process of this program, such as etcd"),
    list("member-flags", "", "flags for each member, such as \"--max-txn-ops=10\""),
    list("client-ports", "", "ports of the first members, such as 2379,22379"),
    switch("tls", "demand TLS, with generated certificates"),
    string("root-password", "", "enable authentication, with this password for root"),
    string("log-level", "error", "debug, info, warn or error"),
    string("save-traces", "", "record all events in this directory, for a bug report"),
];
pub(super) const OUTPUT: &[Flag] =
    &[string("output", "", "write the addresses to this file, as JSON")];

pub(super) const OF_SCHEDULE: &[Flag] = &[
    string(
        "schedule",
        "",
        "cause these faults, or those in this file, such as \"at 5s: kill leader, after 2s restart all\"",
    ),
    list("report", "", "write the result to .html, .json, .svg or .xml files"),
    duration("max-unavailable", "", "fail if reads or writes are unavailable for longer"),
];
pub(super) const CONTROL: &[Flag] = &[string(
    "control",
    "",
    "the URL of a running cluster, or the file of its --output; the default is $KVORUM_TEST_CLUSTER",
)];
pub(super) const OF_ACTION: &[Flag] = &[
    list(Selector::OPTIONS[0].0, "", Selector::OPTIONS[0].1),
    list(Selector::OPTIONS[1].0, "", Selector::OPTIONS[1].1),
    list(Selector::OPTIONS[2].0, "", Selector::OPTIONS[2].1),
    string(Selector::OPTIONS[3].0, "", Selector::OPTIONS[3].1),
    string(Selector::OPTIONS[4].0, "", Selector::OPTIONS[4].1),
];

pub(super) const REPORT: Flag =
    list("report", "", "write the result to .html, .json or .xml (JUnit) files");
const PARALLEL: Flag =
    uint("parallel", "1", "runs at a time; above 1, only failures show their output");
const READY: Flag = string("ready", "", "a shell command that succeeds when COMMAND is ready");
const START: Flag = string(
    "start",
    "first-request",
    "with request, faults begin after `kvorum test-cluster start`",
);
const CLIENTS: Flag = list("clients", DEFAULT_INSTANCE, "start COMMAND for each name");
const VARIABLE: Flag =
    string("endpoints-variable", "ETCDCTL_ENDPOINTS", "variable for the endpoints");

pub(super) const OF_EXPLORE: &[Flag] = &[
    duration("budget", "5m", "try no further fault after this time"),
    string("check", "", "a shell command that checks the store after each run"),
    switch("strict", "also fail if a run is undecided, or a fault untried"),
    list("faults", "", "only these groups or kinds; -KIND leaves one out"),
    string("schedule", "", "try only this fault, as a `repeat` line names it"),
    REPORT,
    string("known", "", "the file of accepted bugs (default kvorum-explore.txt)"),
    string("test-name", "", "add this name to `accept` and `failed` lines"),
    duration("timeout", "", "a run that takes longer counts as hanging"),
    uint("parallel", "", "runs at a time (default two for each processor)"),
    START,
    CLIENTS,
    VARIABLE,
];

pub(super) const OF_FAILOVER: &[Flag] = &[
    string("probe", "", "a shell command that uses the service once; kvorum repeats it"),
    string("invariant", "", "a shell command that must succeed even during a fault"),
    string("setup", "", "a shell command that fills the store before each start"),
    duration("within", "30s", "the time that the service has to recover"),
    switch("supervised", "accept an exit, and start the service again"),
    list("faults", "", "only these groups or scenarios; -NAME leaves one out"),
    REPORT,
    READY,
    duration("timeout", "", "the time that the service has to start (default 2m)"),
    PARALLEL,
    CLIENTS,
    VARIABLE,
];

pub(super) const OF_RUN: &[Flag] = &[
    uint("runs", "1", "try so many seeds, until COMMAND fails"),
    uint("seed", "", "the seed of the first run (default random)"),
    switch("shrink", "after a failure, find the few faults that cause it"),
    switch("strict", "has no effect: a bug in the requests always fails the run"),
    list("faults", "", "only these groups or kinds; -KIND leaves one out"),
    duration("timeout", "", "end the faults after this time, and expect an exit"),
    duration("duration", "", "COMMAND is a service: cause faults for this time"),
    duration("quiet-time", "15s", "the time to recover after the faults"),
    READY,
    string("check", "", "a shell command that checks the result at the end"),
    START,
    PARALLEL,
    CLIENTS,
    VARIABLE,
];

/// A later default replaces an earlier one.
pub(crate) const FLAGS: &[(&[Flag], &str)] = &[
    (OF_START, ""),
    (OUTPUT, ""),
    (OF_SCHEDULE, ""),
    (CONTROL, ""),
    (OF_ACTION, ""),
    (OF_EXPLORE, ""),
    (OF_FAILOVER, ""),
    (OF_RUN, ""),
];

/// Each command that tests a program, with its flags.
pub(crate) fn commands() -> [(&'static str, Vec<&'static Flag>); 3] {
    COMMANDS.map(|(name, mode, _)| (name, mode.flags().into_iter().flatten().collect()))
}

impl Mode {
    /// The flags that it takes.
    pub(super) fn flags(self) -> Vec<&'static [Flag]> {
        match self {
            Mode::Serve => vec![OF_START, OUTPUT, OF_SCHEDULE],
            Mode::Run => vec![OF_START, OF_SCHEDULE, OF_RUN],
            Mode::Explore => vec![OF_START, OF_EXPLORE],
            // It always has three members, with etcd's errors.
            Mode::Failover => vec![OF_START.split_at(2).1, OF_FAILOVER],
        }
    }
}

pub(super) fn of(mode: Mode) -> String {
    let flags = |tables: &[&'static [Flag]]| narrow(tables.iter().copied().flatten());
    let groups = |kinds: &[(&'static str, &'static str)]| {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        kinds.iter().for_each(|(kind, group)| groups.entry(*group).or_default().push(*kind));
        columns(groups.iter().map(|(group, kinds)| (*group, kinds.join(", "))))
    };
    let page = |line, text: &str, tables, faults: String| {
        format!(
            "{}{}\nFlags:\n{}\n{faults}\n`kvorum test-cluster --help` has the flags of the cluster, such as --tls.\n",
            example(line),
            wrapped("", 0, text),
            flags(tables)
        )
    };
    match mode {
        Mode::Explore => page(
            "kvorum explore -- ./my-test",
            "Runs the COMMAND after -- many times, each time with one fault at one request, and compares it with runs without \
             faults. COMMAND gets ETCDCTL_ENDPOINTS. The exit code is 1 if a run crashes, hangs, gives a wrong answer or \
             doubles or loses a write, and 125 if nothing could be tested.",
            &[OF_EXPLORE],
            format!(
                "Faults (all but restart-command are in the default):\n{}",
                groups(&Explorer::FAULTS)
            ),
        ),
        Mode::Failover => page(
            "kvorum failover --probe ./probe.sh -- ./my-service",
            "Runs the service COMMAND after -- on three members, while the leader is killed, hangs or is cut off. COMMAND gets ETCDCTL_ENDPOINTS. \
             The exit code is 1 if the service does not recover, and 125 if it could not be judged.",
            &[OF_FAILOVER],
            format!(
                "Scenarios (a group selects its first scenario; stale runs with all or by name,\nand restore only by name):\n{}",
                groups(&Scenario::names())
            ),
        ),
        Mode::Run => page(
            "kvorum run --runs 5 --shrink -- go test ./...",
            "Runs the COMMAND after -- while random faults happen. COMMAND gets ETCDCTL_ENDPOINTS. The exit code is that of \
             COMMAND, 1 after a bug in its requests, 124 if it hangs, and 125 if no fault affected it.",
            &[OF_RUN, OF_SCHEDULE],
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
            columns(test_commands().map(|(name, text)| (format!("kvorum {name}"), text))),
            flags(&[OF_START, OUTPUT]),
            flags(&[OF_SCHEDULE]),
            flags(&[CONTROL, OF_ACTION]),
        ),
    }
}

/// The text of `kvorum test-cluster actions --help`.
pub(super) fn of_actions() -> String {
    format!(
        "{}Flags of an action:\n{}\n\
         Actions (MEMBER is leader, follower, all, or a name such as m1; OPTIONS are the\n\
         flags of an action):\n{}",
        example("kvorum test-cluster --control cluster.json kill leader"),
        narrow(CONTROL.iter().chain(OF_ACTION)),
        columns(request::QUESTIONS.iter().copied().chain(Action::explanations()))
    )
}

/// The commands that test a program.
pub(super) const COMMANDS: [(&str, Mode, &str); 3] = [
    ("explore", Mode::Explore, "Finds bugs in a short test, one fault at a time"),
    ("failover", Mode::Failover, "Tests a service for the loss of the leader"),
    ("run", Mode::Run, "Runs a long test or service with random faults"),
];
