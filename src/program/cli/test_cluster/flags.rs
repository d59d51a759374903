//! The flags of `kvorum test-cluster`, `run`, `explore` and `failover`.

use std::ops::RangeInclusive;
use std::time::Duration;

use clap::Args;
use clap::ValueHint::AnyPath;
use kvorum::config::LogLevel;
use kvorum::testing::{Error, MEMBERS_MAX, Selector};
use kvorum_server::config::parse_duration;

use super::super::Failure;
use super::super::arguments::{Choice, did_you_mean};
use crate::program::test_cluster::store::DEFAULT_INSTANCE;

/// The most runs at a time. Each has a cluster.
const PARALLEL_MAX: u64 = 256;

#[derive(Args)]
pub(crate) struct TestCluster {
    #[command(flatten)]
    pub(super) shape: Shape,
    #[command(flatten)]
    pub(super) cluster: Cluster,
    #[command(flatten)]
    pub(super) output: Output,
    #[command(flatten)]
    pub(super) schedule: OfSchedule,
    #[command(flatten)]
    pub(super) control: Control,
    #[command(flatten)]
    action: OfAction,
}

#[derive(Args)]
pub(crate) struct Run {
    /// try so many seeds, until COMMAND fails
    #[arg(long, default_value = "1", value_parser = number(1..=u64::MAX))]
    pub(super) runs: u64,
    /// the seed of the first run (default random)
    #[arg(long, value_parser = number(0..=u64::MAX))]
    pub(super) seed: Option<u64>,
    /// after a failure, find the few faults that cause it
    #[arg(long)]
    pub(super) shrink: bool,
    /// the file of accepted bugs (default kvorum-explore.txt)
    #[arg(long, value_hint = AnyPath)]
    pub(super) known: Option<String>,
    /// only these groups or kinds; -KIND leaves one out
    #[arg(long)]
    pub(super) faults: Vec<String>,
    /// end the faults after this time, and expect an exit
    #[arg(long, value_parser = time)]
    pub(super) timeout: Option<Duration>,
    /// COMMAND is a service: cause faults for this time
    #[arg(long, value_parser = time)]
    pub(super) duration: Option<Duration>,
    /// the time to recover after the faults
    #[arg(long, default_value = "15s", value_parser = time)]
    pub(super) quiet_time: Duration,
    /// a shell command that succeeds when COMMAND is ready
    #[arg(long, value_parser = script)]
    pub(super) ready: Option<String>,
    /// a shell command that checks the result at the end
    #[arg(long, value_parser = script)]
    pub(super) check: Option<String>,
    /// with request, faults begin after `kvorum test-cluster start` (default first-request)
    #[arg(long, value_parser = Choice(&["first-request", "request"], start))]
    pub(super) start: Option<Start>,
    /// runs at a time; above 1, only failures show their output
    #[arg(long, default_value = "1", value_parser = number(1..=PARALLEL_MAX))]
    pub(super) parallel: u64,
    #[command(flatten)]
    pub(super) instances: Instances,
    #[command(flatten)]
    pub(super) schedule: OfSchedule,
    #[command(flatten)]
    pub(super) shape: Shape,
    #[command(flatten)]
    pub(super) cluster: Cluster,
}

#[derive(Args)]
pub(crate) struct Explore {
    /// try no further fault after this time
    #[arg(long, default_value = "5m", value_parser = time)]
    pub(super) budget: Duration,
    /// a shell command that checks the store after each run
    #[arg(long, value_parser = script)]
    pub(super) check: Option<String>,
    /// also fail if a run is undecided, or a fault untried
    #[arg(long)]
    pub(super) strict: bool,
    /// only these groups or kinds; -KIND leaves one out
    #[arg(long)]
    pub(super) faults: Vec<String>,
    /// try only this fault, as a `repeat` line names it
    #[arg(long)]
    pub(super) schedule: Option<String>,
    /// write the result to .html, .json or .xml (JUnit) files
    #[arg(long, value_hint = AnyPath)]
    pub(super) report: Vec<String>,
    /// the file of accepted bugs (default kvorum-explore.txt)
    #[arg(long, value_hint = AnyPath)]
    pub(super) known: Option<String>,
    /// add this name to `accept` and `failed` lines
    #[arg(long)]
    pub(super) test_name: Option<String>,
    /// a run that takes longer counts as hanging
    #[arg(long, value_parser = time)]
    pub(super) timeout: Option<Duration>,
    /// runs at a time (default two for each processor)
    #[arg(long, value_parser = number(1..=PARALLEL_MAX))]
    pub(super) parallel: Option<u64>,
    /// with request, faults begin after `kvorum test-cluster start` (default first-request)
    #[arg(long, value_parser = Choice(&["first-request", "request"], start))]
    pub(super) start: Option<Start>,
    #[command(flatten)]
    pub(super) instances: Instances,
    #[command(flatten)]
    pub(super) shape: Shape,
    #[command(flatten)]
    pub(super) cluster: Cluster,
}

#[derive(Args)]
pub(crate) struct Failover {
    /// a shell command that uses the service once; kvorum repeats it
    #[arg(long, value_parser = script)]
    pub(super) probe: Option<String>,
    /// a shell command that must succeed even during a fault
    #[arg(long, value_parser = script)]
    pub(super) invariant: Option<String>,
    /// a shell command that fills the store before each start
    #[arg(long, value_parser = script)]
    pub(super) setup: Option<String>,
    /// the time that the service has to recover
    #[arg(long, default_value = "30s", value_parser = time)]
    pub(super) within: Duration,
    /// accept an exit, and start the service again
    #[arg(long)]
    pub(super) supervised: bool,
    /// only these groups or scenarios; -NAME leaves one out
    #[arg(long)]
    pub(super) faults: Vec<String>,
    /// write the result to .html, .json or .xml (JUnit) files
    #[arg(long, value_hint = AnyPath)]
    pub(super) report: Vec<String>,
    /// a shell command that succeeds when COMMAND is ready
    #[arg(long, value_parser = script)]
    pub(super) ready: Option<String>,
    /// the time that the service has to start (default 2m)
    #[arg(long, value_parser = time)]
    pub(super) timeout: Option<Duration>,
    /// runs at a time; above 1, only failures show their output
    #[arg(long, default_value = "1", value_parser = number(1..=PARALLEL_MAX))]
    pub(super) parallel: u64,
    #[command(flatten)]
    pub(super) instances: Instances,
    #[command(flatten)]
    pub(super) cluster: Cluster,
}

/// `failover` lacks these, because it always has three members, with etcd's errors.
#[derive(Args, Default)]
pub(super) struct Shape {
    /// number of members (default 3, and 1 for explore)
    #[arg(long, value_parser = members)]
    pub(super) members: Option<usize>,
    /// etcd (the default): requests fail at a change of leader, as in etcd; kvorum: the members retry them
    #[arg(long, value_parser = Choice(&["etcd", "kvorum"], errors))]
    pub(super) errors: Option<Errors>,
}

/// For a new cluster.
#[derive(Args)]
pub(super) struct Cluster {
    /// run each member as a process of this program, such as etcd
    #[arg(long)]
    pub(super) program: Option<String>,
    /// flags for each member, such as "--max-txn-ops=10"
    #[arg(long)]
    pub(super) member_flags: Vec<String>,
    /// ports of the first members, such as 2379,22379
    #[arg(long)]
    pub(super) client_ports: Vec<String>,
    /// demand TLS, with generated certificates
    #[arg(long)]
    pub(super) tls: bool,
    /// enable authentication, with this password for root
    #[arg(long)]
    pub(super) root_password: Option<String>,
    /// debug, info, warn or error
    #[arg(long)]
    #[arg(default_value = "error", value_parser = Choice(&["debug", "info", "warn", "error"], log_level))]
    pub(super) log_level: LogLevel,
    /// record all events in this directory, for a bug report
    #[arg(long, value_hint = AnyPath)]
    pub(super) save_traces: Option<String>,
}

#[derive(Args)]
pub(super) struct Output {
    /// write the addresses to this file, as JSON
    #[arg(long, value_hint = AnyPath)]
    pub(super) output: Option<String>,
}

#[derive(Args)]
pub(super) struct OfSchedule {
    /// cause these faults, or those in this file, such as "at 5s: kill leader, after 2s restart all"
    #[arg(long)]
    pub(super) schedule: Option<String>,
    /// write the result to .html, .json, .svg or .xml files
    #[arg(long, value_hint = AnyPath)]
    pub(super) report: Vec<String>,
    /// fail if reads or writes are unavailable for longer
    #[arg(long, value_parser = time)]
    pub(super) max_unavailable: Option<Duration>,
}

#[derive(Args)]
pub(super) struct Control {
    /// the URL of a running cluster, or the file of its --output; the default is $KVORUM_TEST_CLUSTER
    #[arg(long, value_hint = AnyPath)]
    pub(super) control: Option<String>,
}

/// They are sent to the cluster as they were written.
#[derive(Args)]
pub(super) struct OfAction {
    #[arg(long, help = Selector::OPTIONS[0].1)]
    prefix: Vec<String>,
    #[arg(long, help = Selector::OPTIONS[1].1)]
    client: Vec<String>,
    #[arg(long, help = Selector::OPTIONS[2].1)]
    method: Vec<String>,
    #[arg(long, help = Selector::OPTIONS[3].1)]
    count: Option<String>,
    #[arg(long, help = Selector::OPTIONS[4].1)]
    probability: Option<String>,
}

#[derive(Args)]
pub(super) struct Instances {
    /// start COMMAND for each name
    #[arg(long, default_value = DEFAULT_INSTANCE)]
    pub(super) clients: Vec<String>,
    /// variable for the endpoints
    #[arg(long, default_value = "ETCDCTL_ENDPOINTS")]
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
