//! The flags of `kvorum test-cluster`, `run`, `explore` and `failover`.

use std::ops::RangeInclusive;
use std::time::Duration;

use clap::Args;
use clap::ValueHint::AnyPath;
use kvorum::config::LogLevel;
use kvorum::testing::{Error, MEMBERS_MAX, Selector};
use kvorum_member::invariant::Must as _;
use kvorum_server::config::parse_duration;

use super::super::Failure;
use super::super::arguments::{Choice, did_you_mean};
use crate::program::test_cluster::store::DEFAULT_INSTANCE;

/// The most runs at a time. Each has a cluster.
const PARALLEL_MAX: u64 = 256;

/// The heading of the flags for a new cluster.
const CLUSTER: &str = "Cluster options";

// The help of the flags that several commands have.
const FAULTS: &str = "Use only these groups or kinds of faults, separated by commas. To change the default selection \
    instead, write +KIND to add a kind or group, and -KIND to remove it";
const KNOWN: &str = "File that lists the accepted bugs [default: kvorum-explore.txt]";
const PARALLEL: &str =
    "Number of parallel runs; with more than 1, only the output of failed runs is shown";
const READY: &str = "Shell command that succeeds when COMMAND is ready; faults begin after that";
const REPORT: &str = "Write the result to these .html, .json or .xml (JUnit) files";
const START: &str = "When faults begin: at the first request of COMMAND (first-request), or when COMMAND runs \
    `kvorum test-cluster start` (request) [default: first-request]";

#[derive(Args)]
pub(crate) struct TestCluster {
    #[command(flatten, next_help_heading = CLUSTER)]
    pub(super) shape: Shape,
    #[command(flatten)]
    pub(super) cluster: Cluster,
    #[command(flatten)]
    pub(super) output: Output,
    #[command(flatten, next_help_heading = "Schedule options")]
    pub(super) schedule: OfSchedule,
    #[command(flatten, next_help_heading = "Action options")]
    pub(super) control: Control,
    #[command(flatten)]
    action: OfAction,
}

#[derive(Args)]
pub(crate) struct Run {
    /// Number of runs, each with another seed; stops at the first failure
    #[arg(long, value_name = "N", default_value = "1", value_parser = number(1..=u64::MAX))]
    pub(super) runs: u64,
    /// Seed for the faults of the first run [default: random]
    #[arg(long, value_name = "N", value_parser = number(0..=u64::MAX))]
    pub(super) seed: Option<u64>,
    /// After a failure, repeat the run with fewer and fewer faults, to find the faults that cause it
    #[arg(long)]
    pub(super) shrink: bool,
    #[arg(long, help = KNOWN, value_name = "FILE", value_hint = AnyPath)]
    pub(super) known: Option<String>,
    #[arg(long, help = FAULTS, value_name = "KINDS")]
    pub(super) faults: Vec<String>,
    /// Time limit for each phase of a run: becoming ready, running, and --check. When it is over for running, the faults
    /// stop, and COMMAND counts as hanging unless it exits within --quiet-time. --duration replaces the limit for running
    /// [default: 2m to become ready, otherwise no limit]
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(super) timeout: Option<Duration>,
    /// Treat COMMAND as a service that does not exit, and cause faults for this time
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(super) duration: Option<Duration>,
    /// Time that COMMAND gets to recover after the last fault
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = time)]
    pub(super) quiet_time: Duration,
    #[arg(long, help = READY, value_name = "SCRIPT", value_parser = script)]
    pub(super) ready: Option<String>,
    /// Shell command that checks the result at the end of a run
    #[arg(long, value_name = "SCRIPT", value_parser = script)]
    pub(super) check: Option<String>,
    #[arg(long, help = START, value_name = "WHEN", value_parser = Choice(&["first-request", "request"], start))]
    pub(super) start: Option<Start>,
    #[arg(long, help = PARALLEL, value_name = "N", default_value = "1", value_parser = number(1..=PARALLEL_MAX))]
    pub(super) parallel: u64,
    #[command(flatten)]
    pub(super) instances: Instances,
    #[command(flatten)]
    pub(super) schedule: OfSchedule,
    #[command(flatten, next_help_heading = CLUSTER)]
    pub(super) shape: Shape,
    #[command(flatten)]
    pub(super) cluster: Cluster,
}

#[derive(Args)]
#[command(mut_arg("members", |members| members.default_value("1")))]
pub(crate) struct Explore {
    /// Start no further run after this time, and accept that plans are left. Without this flag, all plans must be tried
    /// within 5 minutes
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(super) budget: Option<Duration>,
    /// The time that the package for Go has left. It shortens the default budget
    #[arg(long, hide = true, value_parser = time)]
    pub(super) end_within: Option<Duration>,
    /// Shell command that checks the store after each run
    #[arg(long, value_name = "SCRIPT", value_parser = script)]
    pub(super) check: Option<String>,
    /// Also fail if a run is undecided (it went wrong, but kvorum cannot tell that this is a bug), or if a fault was not tried
    #[arg(long)]
    pub(super) strict: bool,
    #[arg(long, help = FAULTS, value_name = "KINDS")]
    pub(super) faults: Vec<String>,
    /// Try only this fault; copy it from the `repeat` line of a result
    #[arg(long, value_name = "SCHEDULE")]
    pub(super) schedule: Option<String>,
    #[arg(long, help = REPORT, value_name = "FILES", value_hint = AnyPath)]
    pub(super) report: Vec<String>,
    #[arg(long, help = KNOWN, value_name = "FILE", value_hint = AnyPath)]
    pub(super) known: Option<String>,
    /// Name of the test, so that the `accept` and `failed` lines in the file of --known can apply to this test only
    #[arg(long, value_name = "NAME")]
    pub(super) test_name: Option<String>,
    /// A run that takes longer counts as hanging [default: twice the time of a run without faults, plus 10s]
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(super) timeout: Option<Duration>,
    /// Number of parallel runs [default: two for each CPU]
    #[arg(long, value_name = "N", value_parser = number(1..=PARALLEL_MAX))]
    pub(super) parallel: Option<u64>,
    #[arg(long, help = START, value_name = "WHEN", value_parser = Choice(&["first-request", "request"], start))]
    pub(super) start: Option<Start>,
    #[command(flatten)]
    pub(super) instances: Instances,
    #[command(flatten, next_help_heading = CLUSTER)]
    pub(super) shape: Shape,
    #[command(flatten)]
    pub(super) cluster: Cluster,
}

#[derive(Args)]
pub(crate) struct Failover {
    /// Shell command that uses the service once, and succeeds if the service works; kvorum repeats it
    #[arg(long, value_name = "SCRIPT", value_parser = script)]
    pub(super) probe: Option<String>,
    /// Shell command that must succeed at all times, even during a fault
    #[arg(long, value_name = "SCRIPT", value_parser = script)]
    pub(super) invariant: Option<String>,
    /// Shell command that fills the store in each scenario, before the service starts
    #[arg(long, value_name = "SCRIPT", value_parser = script)]
    pub(super) setup: Option<String>,
    /// Time in which the service must recover
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = time)]
    pub(super) within: Duration,
    /// Restart the service if it exits, as a supervisor would, instead of reporting a failure
    #[arg(long)]
    pub(super) supervised: bool,
    /// Run only these groups or scenarios, separated by commas. To change the default selection instead, write
    /// +NAME to add a scenario or group, and -NAME to remove it
    #[arg(long, value_name = "NAMES")]
    pub(super) faults: Vec<String>,
    #[arg(long, help = REPORT, value_name = "FILES", value_hint = AnyPath)]
    pub(super) report: Vec<String>,
    #[arg(long, help = READY, value_name = "SCRIPT", value_parser = script)]
    pub(super) ready: Option<String>,
    /// Time in which the service must start [default: 2m]
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(super) timeout: Option<Duration>,
    #[arg(long, help = PARALLEL, value_name = "N", default_value = "1", value_parser = number(1..=PARALLEL_MAX))]
    pub(super) parallel: u64,
    #[command(flatten)]
    pub(super) instances: Instances,
    #[command(flatten, next_help_heading = CLUSTER)]
    pub(super) cluster: Cluster,
}

/// `failover` lacks these, because it always has three members, with etcd's errors.
#[derive(Args)]
pub(super) struct Shape {
    /// Number of members, from 1 to 9
    #[arg(long, value_name = "N", default_value = "3", value_parser = members)]
    pub(super) members: usize,
    /// What happens to requests when the leader changes: they fail as in etcd (etcd), or the members retry them (kvorum)
    /// [default: etcd]
    #[arg(long, value_name = "MODE", value_parser = Choice(&["etcd", "kvorum"], errors))]
    pub(super) errors: Option<Errors>,
}

/// For a new cluster.
#[derive(Args)]
pub(super) struct Cluster {
    /// Run each member as a separate process of this binary, such as etcd
    #[arg(long, value_name = "BINARY")]
    pub(super) program: Option<String>,
    /// Flags for each member, such as "--max-txn-ops=10"
    #[arg(long, value_name = "FLAGS")]
    pub(super) member_flags: Vec<String>,
    /// Client ports of the first members, such as 2379,22379 [default: free ports]
    #[arg(long, value_name = "PORTS")]
    pub(super) client_ports: Vec<String>,
    /// Require TLS and a client certificate; kvorum generates the certificates
    #[arg(long)]
    pub(super) tls: bool,
    /// Enable authentication, with this password for the user root
    #[arg(long, value_name = "PASSWORD")]
    pub(super) root_password: Option<String>,
    /// Lowest level to log
    #[arg(long, value_name = "LEVEL")]
    #[arg(default_value = "error", value_parser = Choice(&["debug", "info", "warn", "error"], log_level))]
    pub(super) log_level: LogLevel,
    /// Record all events in this directory, for a report of a bug in kvorum
    #[arg(long, value_name = "DIR", value_hint = AnyPath)]
    pub(super) save_traces: Option<String>,
}

#[derive(Args)]
pub(super) struct Output {
    /// Write the cluster's addresses to this file, as JSON
    #[arg(long, value_name = "FILE", value_hint = AnyPath)]
    pub(super) output: Option<String>,
}

#[derive(Args)]
pub(super) struct OfSchedule {
    /// Cause the faults of this schedule, such as "at 5s: kill leader, after 2s restart all", or of the schedule in this file
    #[arg(long, value_name = "SCHEDULE")]
    pub(super) schedule: Option<String>,
    /// Write the result to these .html, .json, .svg or .xml (JUnit) files
    #[arg(long, value_name = "FILES", value_hint = AnyPath)]
    pub(super) report: Vec<String>,
    /// Fail if reads or writes are unavailable for longer than this time
    #[arg(long, value_name = "TIME", value_parser = time)]
    pub(super) max_unavailable: Option<Duration>,
}

#[derive(Args)]
pub(super) struct Control {
    /// URL of a running cluster, or the file that its --output has written [default: $KVORUM_TEST_CLUSTER]
    #[arg(long, value_name = "URL|FILE", value_hint = AnyPath)]
    pub(super) control: Option<String>,
}

/// They are sent to the cluster as they were written.
#[derive(Args)]
pub(super) struct OfAction {
    #[arg(long, value_name = "PREFIXES", help = help_of_option("prefix"))]
    prefix: Vec<String>,
    #[arg(long, value_name = "NAMES", help = help_of_option("client"))]
    client: Vec<String>,
    #[arg(long, value_name = "METHODS", help = help_of_option("method"))]
    method: Vec<String>,
    #[arg(long, value_name = "N", help = help_of_option("count"))]
    count: Option<String>,
    #[arg(long, value_name = "P", help = help_of_option("probability"))]
    probability: Option<String>,
}

#[derive(Args)]
pub(super) struct Instances {
    /// Start one instance of COMMAND for each of these names, separated by commas. An instance finds its name in
    /// $KVORUM_TEST_CLIENT
    #[arg(long, value_name = "NAMES", default_value = DEFAULT_INSTANCE)]
    pub(super) clients: Vec<String>,
    /// Environment variable in which COMMAND gets the endpoints, besides $ETCDCTL_ENDPOINTS
    #[arg(long, value_name = "NAME", default_value = "ETCDCTL_ENDPOINTS")]
    pub(super) endpoints_variable: String,
}

/// Whose errors the members return.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Errors {
    Etcd,
    Kvorum,
}

/// When faults begin.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Start {
    FirstRequest,
    Request,
}

fn help_of_option(name: &str) -> &'static str {
    let option = Selector::OPTIONS.into_iter().find(|(other, _)| *other == name);
    option.map(|(_, help)| help).must("each flag of an action is an option of its selector")
}

/// Reads `--members`.
pub(crate) fn members(text: &str) -> Result<usize, Failure> {
    let members = text.trim();
    let members = members.parse().map_err(|_| {
        Failure::usage(format!("--members={members}: give the number of members, such as 1 or 3"))
    })?;
    if !(1..=MEMBERS_MAX).contains(&members) {
        return Err(Failure::usage(Error::Members { members, most: MEMBERS_MAX }));
    }
    Ok(members)
}

fn errors(text: &str) -> Result<Errors, Failure> {
    choice("errors", text, &[("etcd", Errors::Etcd), ("kvorum", Errors::Kvorum)])
}

fn start(text: &str) -> Result<Start, Failure> {
    choice("start", text, &[("first-request", Start::FirstRequest), ("request", Start::Request)])
}

fn log_level(text: &str) -> Result<LogLevel, Failure> {
    let levels = [LogLevel::Debug, LogLevel::Info, LogLevel::Warn, LogLevel::Error];
    choice("log-level", text, &levels.map(|level| (level.as_str(), level)))
}

fn choice<T: Copy>(flag: &str, text: &str, known: &[(&str, T)]) -> Result<T, Failure> {
    let text = text.trim().to_ascii_lowercase();
    known.iter().find(|(name, _)| *name == text).map(|(_, value)| *value).ok_or_else(|| {
        let names = Vec::from_iter(known.iter().map(|(name, _)| *name));
        let meant = did_you_mean(&text, names.iter().copied());
        Failure::usage(format!("--{flag}={text}: use one of {}{meant}", names.join(", ")))
    })
}

fn number(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| {
        text.trim().parse().ok().filter(|number| range.contains(number)).ok_or_else(|| match *range
            .end()
        {
            u64::MAX => format!("give a whole number from {}", range.start()),
            most => format!("give a whole number from {} to {most}", range.start()),
        })
    }
}

fn time(text: &str) -> Result<Duration, String> {
    parse_duration(&text.trim().to_lowercase())
        .map_err(|error| format!("{error}; write it like 500ms or 2s"))
}

fn script(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() {
        Err("it is empty, perhaps because a variable is not set")
    } else {
        Ok(text.to_owned())
    }
}
