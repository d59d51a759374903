//! `kvorum top`: the members, what fills the store, and who calls it.
//!
//! kvorum measures that itself, for root. Otherwise [`scan`] finds what etcd's API allows.

mod report;
mod scan;

use std::io::{self, IsTerminal as _, Read as _};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use futures_util::future::join_all;
use kvorum::client::prefix_range;
use kvorum::config::parse_int;
use kvorum::pb::etcdserverpb::{Member, MemberListRequest, StatusRequest};
use kvorum_member::engine::tally::{INTERVAL_MAX, ROWS_MAX};
use kvorum_member::pb::kvorumpb::UsageRequest;
use kvorum_member::pb::rpc;
use kvorum_server::config::parse_duration;
use rustix::termios::{LocalModes, tcgetpgrp, tcgetwinsize};
use tokio::time::timeout;

use self::report::{Report, Seen};
use super::Failure;
use super::arguments::{Arguments, TextOrJson};
use super::client::Client;
use super::connection::Connection;
use super::raw::Raw;
use crate::program::signals::{INTERRUPT, Signals};
use crate::program::stdout;

#[derive(Args)]
pub(crate) struct Flags {
    /// Count only the keys that begin with this prefix
    #[arg(long)]
    prefix: Option<String>,
    /// Rows in each list [default: 10, or on a terminal as many as fit]
    #[arg(long, value_name = "N", value_parser = parse_int)]
    limit: Option<i64>,
    /// Time during which writes and client requests are counted, at most 1m
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = parse_duration)]
    interval: Duration,
    /// Print once and exit, even on a terminal
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    format: TextOrJson,
    #[command(flatten, next_help_heading = super::help::CONNECTION)]
    connection: Connection,
}

/// The default of `--limit`.
const ROWS: i64 = 10;
/// Time for a member's answer. A member that hangs must not delay the others for long.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1500);
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// Moves the cursor to the top, and clears the screen. Until [`WRAP`], the terminal cuts lines that are too
/// long, as those with wide characters can be.
const CLEAR: &str = "\x1b[H\x1b[J\x1b[?7l";
const WRAP: &str = "\x1b[?7h";
/// The exit codes after SIGINT and after SIGTERM, as in a shell.
const EXIT_INTERRUPTED: i32 = 130;
const EXIT_TERMINATED: i32 = 143;

struct Top {
    client: Client,
    /// A client for each URL that was asked, so that it logs in once.
    members: Vec<(String, Client)>,
    range: (Bytes, Bytes),
    interval: Duration,
    limit: usize,
}

pub(crate) fn run(flags: Flags, arguments: &Arguments) -> Result<String, Failure> {
    let (limit, interval) = (flags.limit.unwrap_or(ROWS), flags.interval);
    let limit = usize::try_from(limit).ok().filter(|limit| (1..=ROWS_MAX).contains(limit));
    let limit = limit.ok_or_else(|| Failure::usage(format!("--limit must be 1 to {ROWS_MAX}")))?;
    if !(Duration::from_millis(100)..=INTERVAL_MAX).contains(&interval) {
        return Err(Failure::usage("--interval must be 100ms to 1m"));
    } else if !arguments.positional.is_empty() {
        return Err(Failure::usage("top has no arguments: use --endpoints or --prefix"));
    }
    let is_json = flags.format.is_json();
    let mut client = Client::new(&flags.connection)?;
    // It must also work while the majority is lost.
    client.settings.needs_leader = false;
    let range = prefix_range(Bytes::from(flags.prefix.unwrap_or_default()));
    let mut top = Top { client, members: Vec::new(), range, interval, limit };
    if is_json || flags.once || !io::stdout().is_terminal() {
        return top.measure().map(|report| {
            if is_json {
                format!("{}\n", report.json())
            } else {
                report.text(usize::MAX, usize::MAX)
            }
        });
    }
    let (mut has_shown, mut raw) = (false, None);
    loop {
        // The terminal would stop a process in the background that changes or reads it.
        if tcgetpgrp(io::stdin()) == Ok(rustix::process::getpgrp()) {
            // After Ctrl-Z, the shell has set its own modes.
            raw = raw.inspect(Raw::renew).or_else(end_at_q);
        }
        let size =
            tcgetwinsize(io::stdout()).ok().filter(|size| size.ws_row > 0 && size.ws_col > 0);
        let (columns, lines) =
            size.map_or((usize::MAX, usize::MAX), |size| (size.ws_col.into(), size.ws_row.into()));
        if size.is_some() && flags.limit.is_none() {
            top.limit = lines.min(ROWS_MAX);
        }
        let screen = match top.measure() {
            // The cursor needs the last line.
            Ok(report) => report.text(columns, lines - 1),
            Err(failure) if !has_shown => return Err(failure),
            Err(failure) => {
                std::thread::sleep(interval);
                format!("Error: {}\n", failure.message)
            }
        };
        has_shown = true;
        stdout::write_next(format!("{CLEAR}{screen}{WRAP}").as_bytes())?;
    }
}

/// Ends the process when q is pressed. The terminal is restored then, after a signal, or when the result is dropped.
fn end_at_q() -> Option<Raw> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let mut signals = runtime.block_on(async { Signals::listen() }).ok()?;
    let raw = Raw::begin(LocalModes::empty()).ok()?;
    let restore = raw.clone();
    std::thread::spawn(move || {
        let is_q = |key: io::Result<u8>| key.ok().is_none_or(|key| key.eq_ignore_ascii_case(&b'q'));
        let pressed = runtime.spawn_blocking(move || io::stdin().lock().bytes().any(is_q));
        let exit_code = runtime.block_on(async {
            tokio::select! {
                _ = pressed => 0,
                name = signals.next() => if name == INTERRUPT { EXIT_INTERRUPTED } else { EXIT_TERMINATED },
            }
        });
        drop(restore);
        std::process::exit(exit_code)
    });
    Some(raw)
}

impl Top {
    fn measure(&mut self) -> Result<Report, Failure> {
        let request = MemberListRequest { linearizable: false };
        let listed = self.client.call(rpc::MEMBER_LIST, request)?;
        let header = listed.header.unwrap_or_default();
        // The URL that a member advertises may not be reachable from here.
        let answered = self.client.url().to_owned();
        let url_of = |member: &Member| match member.id == header.member_id {
            true => Some(answered.clone()),
            false => member.client_ur_ls.first().cloned(),
        };
        let urls: Vec<Option<String>> = listed.members.iter().map(url_of).collect();
        self.members.retain(|(url, _)| urls.iter().flatten().any(|wanted| wanted == url));
        for url in urls.iter().flatten() {
            if self.members.iter().all(|(known, _)| known != url)
                && let Ok(mut client) = self.client.only(url)
            {
                client.settings.command_timeout = 2 * INTERVAL_MAX;
                self.members.push((url.clone(), client));
            }
        }
        let members = listed.members.into_iter().zip(urls).map(async |(member, url)| {
            let client = self.members.iter().find(|(known, _)| Some(known) == url.as_ref());
            let mut seen =
                Seen { member, status: Err(String::new()), took: Duration::ZERO, usage: None };
            match client {
                Some((_, client)) => {
                    self.ask(client, header.cluster_id, header.member_id, &mut seen).await
                }
                None => seen.status = Err("has no usable client URL".to_owned()),
            }
            seen
        });
        let mut members = self.client.block_on(join_all(members));
        let measured = members.iter_mut().find_map(|seen| {
            let usage = seen.usage.as_mut()?;
            Some((usage.keys.take()?, Duration::from_millis(usage.interval_ms)))
        });
        let is_measured = measured.is_some();
        let (keys, interval) = match measured {
            Some(measured) => measured,
            None => {
                let scanned =
                    scan::run(&self.client, self.range.clone(), self.interval, self.limit);
                (self.client.block_on(scanned)?, self.interval)
            }
        };
        Ok(Report { members, keys, interval, is_measured, limit: self.limit })
    }

    /// Only the member `counting` counts the keys.
    async fn ask(&self, client: &Client, cluster_id: u64, counting: u64, seen: &mut Seen) {
        let (began, counts) = (Instant::now(), seen.member.id == counting);
        let status = client.send(rpc::STATUS, StatusRequest {});
        let time_limit =
            if counts { self.client.settings.command_timeout } else { RESPONSE_TIMEOUT };
        seen.status = match timeout(time_limit, status).await {
            Err(_) => Err(format!("{} does not answer", client.url())),
            Ok(Err(failure)) => Err(failure.message),
            Ok(Ok(status)) => match status.header.unwrap_or_default() {
                header if (header.cluster_id, header.member_id) == (cluster_id, seen.member.id) => {
                    Ok(status)
                }
                _ => Err(format!("another server answers at {}", client.url())),
            },
        };
        seen.took = began.elapsed();
        if seen.status.is_ok() {
            let (key, range_end) = if counts { self.range.clone() } else { Default::default() };
            let (interval_ms, limit) = (self.interval.as_millis() as u64, self.limit as u32);
            let request = UsageRequest { interval_ms, limit, key, range_end };
            let usage = client.send(rpc::MEASURE, request);
            let time_limit = self.interval + if counts { INTERVAL_MAX } else { RESPONSE_TIMEOUT };
            // One answer can miss a member that pauses often.
            let mut asked = None;
            let probes = async {
                loop {
                    tokio::time::sleep(PROBE_INTERVAL).await;
                    let began = *asked.insert(Instant::now());
                    let _ = client.reach(time_limit).await;
                    (seen.took, asked) = (seen.took.max(began.elapsed()), None);
                }
            };
            seen.usage = tokio::select! {
                usage = timeout(time_limit, usage) => usage.ok().and_then(Result::ok),
                () = probes => None,
            };
            seen.took = seen.took.max(asked.map_or(Duration::ZERO, |began| began.elapsed()));
        }
    }
}
