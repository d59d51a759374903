//! Counts the instructions or the system calls of a server, in all its threads.
//!
//! perf does not slow the server. Most virtual machines lack its hardware counters, and its system calls need
//! root. valgrind works everywhere, but runs one thread at a time, so batches have other sizes.

use std::ffi::OsString;
use std::path::Path;
use std::process::{Command, Stdio};

use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;

use crate::error::Failure;
use crate::servers::command;

/// What can be counted.
#[derive(Clone, Copy)]
pub struct Event {
    pub name: &'static str,
    of_perf: &'static str,
    of_valgrind: &'static str,
}

/// The instructions are those outside the kernel.
pub const INSTRUCTIONS: Event =
    Event { name: "instructions", of_perf: "instructions:u", of_valgrind: "Ir" };
pub const EVENTS: [Event; 2] = [
    INSTRUCTIONS,
    Event { name: "system calls", of_perf: "raw_syscalls:sys_enter", of_valgrind: "sysCount" },
];

/// A tool, with its name for an event.
#[derive(Clone, Copy)]
pub enum Counter {
    Perf(&'static str),
    Valgrind(&'static str),
}

impl Counter {
    /// The best one that works on this machine.
    pub async fn of(event: Event) -> Result<Counter, Failure> {
        if with_perf(event.of_perf, std::process::id(), async { Ok(()) }).await.is_ok() {
            return Ok(Counter::Perf(event.of_perf));
        }
        let mut valgrind = Command::new("valgrind");
        valgrind.arg("--version");
        let found = command::output(valgrind).await;
        found.map_err(|_| format!("perf cannot count {} here; install valgrind", event.name))?;
        Ok(Counter::Valgrind(event.of_valgrind))
    }

    pub fn tool(self) -> &'static str {
        match self {
            Counter::Perf(_) => "perf",
            Counter::Valgrind(_) => "valgrind",
        }
    }

    /// The words before the server's program. `directory` is for this server only.
    pub fn wrapper(self, directory: &Path) -> Vec<OsString> {
        let Counter::Valgrind(_) = self else { return Vec::new() };
        let file = format!("--callgrind-out-file={}/counts", directory.display());
        let words = [
            "valgrind",
            "--tool=callgrind",
            "--collect-systime=yes",
            "--instr-atstart=no",
            "--fair-sched=yes",
            &file,
            &pipes(directory),
        ];
        words.map(OsString::from).into()
    }

    /// Counts the events of a process during `work`.
    pub async fn count(
        self,
        pid: u32,
        directory: &Path,
        work: impl Future<Output = Result<(), Failure>>,
    ) -> Result<u64, Failure> {
        match self {
            Counter::Perf(event) => with_perf(event, pid, work).await,
            Counter::Valgrind(event) => with_valgrind(event, directory, work).await,
        }
    }
}

async fn with_perf(
    event: &str,
    pid: u32,
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<u64, Failure> {
    let mut perf = Command::new("perf");
    // perf counts from the shell's first output until the end of its input.
    perf.args(["stat", "-x,", "-e", event, "-p", &pid.to_string(), "--", "sh", "-c", "echo; cat"]);
    let mut perf =
        perf.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let output = perf.stdout.take().ok_or("perf has no output")?;
    pipe::Receiver::from_owned_fd(output.into())?.read_u8().await?;
    work.await?;
    let ended = tokio::task::spawn_blocking(move || perf.wait_with_output()).await??;
    let report = String::from_utf8(ended.stderr)?;
    Ok(total_of_perf(&report).ok_or_else(|| format!("perf has counted nothing: {report}"))?)
}

/// A processor with two kinds of cores has a line for each.
fn total_of_perf(report: &str) -> Option<u64> {
    let counts = report.lines().filter_map(|line| line.split(',').next()?.parse::<u64>().ok());
    counts.reduce(|sum, count| sum + count)
}

async fn with_valgrind(
    event: &str,
    directory: &Path,
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<u64, Failure> {
    tell_valgrind(directory, "instrumentation on").await?;
    tell_valgrind(directory, "zero").await?;
    work.await?;
    tell_valgrind(directory, "dump").await?;
    let dumps = (1..).map(|number: u32| directory.join(format!("counts.{number}")));
    let last =
        dumps.take_while(|file| file.exists()).last().ok_or("valgrind has written no file")?;
    let total = total_of_valgrind(&std::fs::read_to_string(last)?, event);
    Ok(total.ok_or_else(|| format!("valgrind has not counted {event}"))?)
}

fn total_of_valgrind(dump: &str, event: &str) -> Option<u64> {
    let line = |start: &str| dump.lines().find_map(|line| line.strip_prefix(start));
    let column = line("events:")?.split_whitespace().position(|name| name == event)?;
    line("totals:")?.split_whitespace().nth(column)?.parse().ok()
}

/// The flag with the place of the pipes between vgdb and valgrind.
fn pipes(directory: &Path) -> String {
    format!("--vgdb-prefix={}/vgdb", directory.display())
}

async fn tell_valgrind(directory: &Path, order: &str) -> Result<(), Failure> {
    let mut vgdb = Command::new("vgdb");
    vgdb.args([&pipes(directory), order]);
    command::output(vgdb).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_count_is_not_zero() {
        assert_eq!(total_of_perf("5,,cpu_core/instructions/\n7,,cpu_atom/instructions/"), Some(12));
        assert_eq!(total_of_perf("<not supported>,,instructions:u,0,100.00,,"), None);
        let dump = "events: Ir sysCount sysTime\nsummary: 1 1 1\ntotals: 900 8 70\n";
        assert_eq!(
            ["Ir", "sysCount", "Dr"].map(|event| total_of_valgrind(dump, event)),
            [Some(900), Some(8), None]
        );
    }
}
