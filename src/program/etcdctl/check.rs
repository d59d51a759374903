//! `check perf` and `check datascale`: write keys below a prefix, judge the result, and delete the keys.
//!
//! The loads, the limits and the lines with `PASS` and `FAIL` are those of etcdctl.
//! Unlike there, all requests share one connection, and the keys are also deleted after SIGINT or
//! SIGTERM.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, Subcommand};
use futures_util::future::join_all;
use kvorum::client::prefix_range;
use kvorum::pb::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use kvorum_member::pb::rpc;
use kvorum_member::random::Rng;
use tokio::time::{Instant, sleep_until};

use super::endpoint::Targets;
use super::lock::signals;
use super::maintenance::defragment_each;
use super::output::{unsupported, write};
use super::{Call, Client, EXIT_INVALID_INPUT, Failure};
use crate::program::cli::arguments::Choice;
use crate::program::cli::progress::Progress;

#[derive(Args)]
pub(super) struct Flags {
    /// Size of the test
    #[arg(long, default_value = "s", value_parser = Choice(&["s", "m", "l", "xl"], load))]
    load: (usize, u64, u64),
    /// Where the test writes its keys; no key may begin with it
    #[arg(long)]
    prefix: String,
    /// Afterwards, discard the history of all keys
    #[arg(long)]
    auto_compact: bool,
    /// Afterwards, defragment each endpoint
    #[arg(long)]
    auto_defrag: bool,
}

#[derive(Subcommand)]
pub(super) enum Command {
    /// Writes many keys, and prints how much memory the first endpoint needs for them
    #[command(mut_arg("prefix", |flag| flag.required(false).default_value("/etcdctl-check-datascale/")))]
    Datascale(Flags),
    /// Writes at a fixed rate for a minute, and fails if the cluster is too slow
    #[command(mut_arg("prefix", |flag| flag.required(false).default_value("/etcdctl-check-perf/")))]
    Perf(Flags),
}

impl Command {
    pub(super) fn run(self, call: &Call) -> Result<(), Failure> {
        match self {
            Command::Datascale(flags) => datascale(call, &flags),
            Command::Perf(flags) => perf(call, &flags),
        }
    }
}

/// The names of a load, its concurrent requests, the writes per second of `perf`, and the keys of `datascale`.
const LOADS: [([&str; 2], usize, u64, u64); 4] = [
    (["s", "small"], 50, 150, 10_000),
    (["m", "medium"], 200, 1_000, 100_000),
    (["l", "large"], 500, 8_000, 1_000_000),
    (["xl", "xlarge"], 1_000, 15_000, 3_000_000),
];
const PERF_TIME: Duration = Duration::from_secs(60);
/// The least time for the delete and the compaction at the end.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(120);
/// Limit of the different errors that are printed.
const ERRORS_MAX: usize = 16;

struct Load {
    clients: usize,
    keys: u64,
    /// Writes per second, until [`PERF_TIME`] has passed.
    rate: Option<u64>,
    key_bytes: usize,
    value_bytes: usize,
}

/// The times are those of successful puts, in seconds.
#[derive(Default)]
struct Outcome {
    puts: f64,
    sum: f64,
    sum_of_squares: f64,
    slowest: f64,
    took: f64,
    errors: BTreeMap<String, u64>,
}

fn load(name: &str) -> Result<(usize, u64, u64), Failure> {
    let found = LOADS.into_iter().find(|(names, ..)| names.contains(&name.to_lowercase().as_str()));
    let unknown = || unsupported(&format!("unknown load option {name}: use s, m, l or xl"));
    found.map(|(_, clients, rate, keys)| (clients, rate, keys)).ok_or_else(unknown)
}

fn perf(call: &Call, flags: &Flags) -> Result<(), Failure> {
    call.no_arguments()?;
    let (clients, rate, _) = flags.load;
    let keys = rate * PERF_TIME.as_secs();
    let load = Load { clients, keys, rate: Some(rate), key_bytes: 256, value_bytes: 1024 };
    let (outcome, ()) = run(call, flags, call.connect()?, &load, |_| ())?;
    let (text, has_passed) = outcome.verdict(rate);
    write(text)?;
    if has_passed { Ok(()) } else { Err(Failure::new("")) }
}

fn datascale(call: &Call, flags: &Flags) -> Result<(), Failure> {
    call.no_arguments()?;
    let (clients, _, keys) = flags.load;
    let client = call.connect()?;
    let before = resident_bytes(&client, "before")?;
    write(format!(
        "Start data scale check for work load [{keys} key-value pairs, 1024 bytes per key-value, \
         {clients} concurrent clients].\n"
    ))?;
    let load = Load { clients, keys, rate: None, key_bytes: 512, value_bytes: 512 };
    let (outcome, after) =
        run(call, flags, client, &load, |client| resident_bytes(client, "after"))?;
    if !outcome.errors.is_empty() {
        write(outcome.error_lines())?;
        return Err(Failure::new(""));
    }
    let mebibytes = (after? - before) / f64::from(1 << 20);
    write(format!("PASS: Approximate system memory used : {mebibytes:.2} MB.\n"))
}

fn resident_bytes(client: &Client, when: &str) -> Result<f64, Failure> {
    const METRIC: &str = "process_resident_memory_bytes";
    let found = client.block_on(client.get("/metrics")).and_then(|(_, text)| {
        let value = text.lines().find_map(|line| line.strip_prefix(METRIC)?.trim().parse().ok());
        value.ok_or_else(|| Failure::new("the first endpoint does not serve it at /metrics"))
    });
    if found.is_err() {
        write(format!("FAIL: Could not read {METRIC} {when} the put operations.\n"))?;
    }
    found
}

/// Writes the keys, calls `measure`, and deletes them, also after a signal.
fn run<T>(
    call: &Call,
    flags: &Flags,
    mut client: Client,
    load: &Load,
    measure: impl FnOnce(&Client) -> T,
) -> Result<(Outcome, T), Failure> {
    let prefix = &flags.prefix;
    let (key, range_end) = prefix_range(Bytes::from(prefix.to_owned()));
    let delete =
        DeleteRangeRequest { key: key.clone(), range_end: range_end.clone(), prev_kv: false };
    let count = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    if client.call(rpc::RANGE, count)?.count > 0 {
        let message =
            format!("prefix {prefix:?} has keys. Delete them first, or set another --prefix");
        return Err(Failure::with_code(message, EXIT_INVALID_INPUT));
    }
    let (outcome, is_complete) = client.block_on(async {
        let (mut signals, is_stopped) = (signals()?, Cell::new(false));
        let mut puts = std::pin::pin!(put_all(&client, prefix, load, &is_stopped));
        tokio::select! {
            outcome = &mut puts => return Ok((outcome, true)),
            _ = signals.next() => is_stopped.set(true),
        }
        // A put that is on its way could arrive after the delete.
        Ok::<_, Failure>((puts.await, false))
    })?;
    let measured = measure(&client);
    client.settings.command_timeout = client.settings.command_timeout.max(CLEANUP_TIMEOUT);
    let deleted = client.call(rpc::DELETE_RANGE, delete);
    let deleted = deleted.map_err(|Failure { message, .. }| {
        Failure::new(format!(
            "cannot delete the keys of the test: {message}; run `etcdctl del --prefix {prefix}`"
        ))
    })?;
    if !is_complete {
        return Err(Failure::new("interrupted; the keys of the test are deleted"));
    }
    if flags.auto_compact {
        let revision = deleted.header.unwrap_or_default().revision;
        let request = CompactionRequest { revision, physical: true };
        client.call(rpc::COMPACT, request)?;
        write(format!("Compacted with revision {revision}\n"))?;
    }
    if flags.auto_defrag {
        defragment_each(call, &client, Targets::default())?;
    }
    Ok((outcome, measured))
}

async fn put_all(client: &Client, prefix: &str, load: &Load, is_stopped: &Cell<bool>) -> Outcome {
    let (began, next, outcome) = (Instant::now(), Cell::new(0), RefCell::new(Outcome::default()));
    let (value, progress) = (Bytes::from(vec![0; load.value_bytes]), Progress::begin("writing"));
    let is_over = || is_stopped.get() || (load.rate.is_some() && began.elapsed() >= PERF_TIME);
    let writer = async |_| {
        while next.get() < load.keys && !is_over() {
            let number = next.replace(next.get() + 1);
            if let Some(rate) = load.rate {
                sleep_until(began + Duration::from_secs_f64(number as f64 / rate as f64)).await;
            }
            let key = format!("{prefix}{:0<1$x}", Rng::new(number).next(), load.key_bytes);
            let put = PutRequest { key: key.into(), value: value.clone(), ..PutRequest::default() };
            let sent = Instant::now();
            let answer = client.send(rpc::PUT, put).await;
            outcome.borrow_mut().add(answer.map(|_| sent.elapsed().as_secs_f64()));
            progress.set(number, load.keys);
        }
    };
    join_all((0..load.clients).map(writer)).await;
    Outcome { took: began.elapsed().as_secs_f64(), ..outcome.into_inner() }
}

impl Outcome {
    fn add(&mut self, put: Result<f64, Failure>) {
        match put {
            Ok(secs) => {
                self.puts += 1.0;
                self.sum += secs;
                self.sum_of_squares += secs * secs;
                self.slowest = self.slowest.max(secs);
            }
            Err(Failure { message, .. }) => {
                let has_room = self.errors.len() < ERRORS_MAX || self.errors.contains_key(&message);
                *self
                    .errors
                    .entry(if has_room { message } else { "others".to_owned() })
                    .or_default() += 1;
            }
        }
    }

    fn error_lines(&self) -> String {
        let lines =
            self.errors.iter().map(|(error, count)| format!("FAIL: ERROR({error}) -> {count}\n"));
        let first = (!self.errors.is_empty()).then(|| "FAIL: too many errors\n".to_owned());
        first.into_iter().chain(lines).collect()
    }

    /// The output of `perf`, and whether the cluster has passed.
    fn verdict(&self, rate: u64) -> (String, bool) {
        let (throughput, puts) = (self.puts / self.took, self.puts.max(1.0));
        let deviation = (self.sum_of_squares / puts - (self.sum / puts).powi(2)).max(0.0).sqrt();
        let (mut text, mut has_passed) = (self.error_lines(), self.errors.is_empty());
        for (is_good, value, good, bad) in [
            (
                throughput > 0.9 * rate as f64,
                format!("{throughput:.0} writes/s"),
                "PASS: Throughput is",
                "FAIL: Throughput too low:",
            ),
            (
                self.slowest <= 0.5,
                format!("{:.6}s", self.slowest),
                "PASS: Slowest request took",
                "Slowest request took too long:",
            ),
            (deviation <= 0.1, format!("{deviation:.6}s"), "PASS: Stddev is", "Stddev too high:"),
        ] {
            text.push_str(&format!("{} {value}\n", if is_good { good } else { bad }));
            has_passed &= is_good;
        }
        (text + if has_passed { "PASS\n" } else { "FAIL\n" }, has_passed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_fails_the_check() {
        let verdict = |times: &[f64], error: Option<&str>| {
            let mut outcome = Outcome { took: 1.0, ..Outcome::default() };
            times.iter().for_each(|secs| outcome.add(Ok(*secs)));
            error.iter().for_each(|error| outcome.add(Err(Failure::new(error))));
            outcome.verdict(2)
        };
        let passed = "PASS: Throughput is 2 writes/s\nPASS: Slowest request took 0.030000s\n\
                      PASS: Stddev is 0.010000s\nPASS\n";
        assert_eq!(verdict(&[0.01, 0.03], None), (passed.to_owned(), true));
        for ((text, has_passed), line) in [
            (verdict(&[0.01], None), "FAIL: Throughput too low: 1 writes/s"),
            (verdict(&[0.6, 0.6], None), "Slowest request took too long: 0.600000s"),
            (verdict(&[0.0, 0.4], None), "Stddev too high: 0.200000s"),
            (verdict(&[0.01, 0.01], Some("full")), "FAIL: ERROR(full) -> 1"),
        ] {
            assert!(!has_passed && text.contains(line) && text.ends_with("\nFAIL\n"), "{text}");
        }
    }
}
