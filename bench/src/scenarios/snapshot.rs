//! The time and memory for saving and restoring a snapshot.
//!
//! ```text
//! start etcd and kvorum ─▶ load --size-mib into each ─▶ for --rounds times, by each in turn:
//!     etcdctl snapshot save ─▶ etcdutl, kvorum snapshot restore ─▶ start there, first read
//! ```
//!
//! The same `etcdctl` saves from both servers, and both restore the same file: the one from etcd,
//! or from kvorum with `--only kvorum`. The order changes with each round. All earlier writes are
//! synced before each command, so that it does not wait for them. The files are new, so they are
//! read from the page cache.
//!
//! Memory is the resident size. For etcd and etcdutl, that includes the mapped pages of the
//! database.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use tokio::process::Command;

use crate::args::Args;
use crate::error::Failure;
use crate::load::requests::KEY_BYTES;
use crate::load::workload::{self, Load};
use crate::load::{calls, usage};
use crate::report;
use crate::report::numbers::{MIB, median, number};
use crate::report::tables::Columns;
use crate::scenarios::options::Options;
use crate::servers::place::Place;
use crate::servers::server::Server;

/// The size of a value. With its key, it has 1 KiB.
const VALUE_BYTES: usize = 992;
/// Clients that load the state.
const CLIENTS: usize = 200;
/// How long the state may take to load, and a command to end.
const TIMEOUT: Duration = Duration::from_secs(1_800);
/// Idle time after loading, for checkpoints and rewrites.
const SETTLING: Duration = Duration::from_secs(15);
/// Time between two samples of a command's memory.
const SAMPLE: Duration = Duration::from_millis(5);
/// How much more memory kvorum may hold while it is saved.
const TARGET_MIB: f64 = 64.0;

/// A server, and what was measured of it in each round.
struct Side {
    program: PathBuf,
    server: Server,
    measured: Measured,
}

#[derive(Default)]
struct Measured {
    save_seconds: Vec<f64>,
    /// What the server held before a save, and how much more meanwhile.
    server_mib: Vec<f64>,
    server_extra_mib: Vec<f64>,
    /// What etcdctl held.
    save_mib: Vec<f64>,
    file_mib: Vec<f64>,
    restore_seconds: Vec<f64>,
    restore_mib: Vec<f64>,
    /// From the start of a restore until the first read of the restored data.
    served_seconds: Vec<f64>,
}

/// What a command took.
struct Ran {
    seconds: f64,
    most_mib: f64,
}

/// `kvorum-bench snapshot`.
pub async fn run(mut args: Args) -> Result<(), Failure> {
    let options = Options::from(&mut args)?;
    let size_mib = args.number("size-mib", 1_024)?.max(1);
    let rounds = args.number("rounds", 3)?.max(1);
    let only = args.text("only", "");
    args.finish()?;
    let start =
        async |program: &Path| Side::start(program, &options.directory, size_mib << 20).await;
    let mut sides = options.each(&only, start).await?;
    tokio::time::sleep(SETTLING).await;
    let (etcdctl, etcdutl) = (options.tool("etcdctl"), options.tool("etcdutl"));
    for round in 1..=rounds {
        eprintln!("round {round} of {rounds}");
        for (_, side) in &mut sides {
            side.save(&etcdctl).await?;
        }
        let file = sides.iter().find(|(name, _)| *name == "etcd").or(sides.first());
        let (_, saved) = file.ok_or("there is no such side: --only etcd, or kvorum")?;
        let file = saved.saved();
        for (name, side) in &mut sides {
            let restorer = if *name == "etcd" { etcdutl.clone() } else { side.program.clone() };
            side.restore(&restorer, &file, &options.directory).await?;
        }
        for (_, side) in &sides {
            std::fs::remove_file(side.saved())?;
        }
        sides.reverse();
    }
    sides.sort_by_key(|(name, _)| *name);
    let sides: Vec<_> = sides.into_iter().map(|(name, side)| (name, side.measured)).collect();
    println!(
        "Snapshots of {size_mib} MiB of keys with values, {} bytes each: {}. Medians of {rounds} \
         rounds; in parentheses the lowest and the highest.\n",
        KEY_BYTES + VALUE_BYTES,
        report::programs_and_machine(&options.programs)
    );
    let table = Columns::head(&sides);
    table.row("etcdctl snapshot save, s", |side| seconds(&side.save_seconds));
    table.row("the file, MiB", |side| number(median(&side.file_mib)));
    table.row("memory of the server before, MiB", |side| number(median(&side.server_mib)));
    table.row("at most more meanwhile, MiB", |side| number(most(&side.server_extra_mib)));
    table.row("memory of etcdctl at most, MiB", |side| number(most(&side.save_mib)));
    table.row("etcdutl, kvorum snapshot restore, s", |side| seconds(&side.restore_seconds));
    table.row("memory of restore at most, MiB", |side| number(most(&side.restore_mib)));
    table.row("restore, start and first read, s", |side| seconds(&side.served_seconds));
    let kvorum = table.side("kvorum");
    let missed = kvorum.map_or(Vec::new(), |kvorum| missed(table.side("etcd"), kvorum));
    report::verdict(options.assert, &missed)
}

/// The median, with the lowest and the highest.
fn seconds(rounds: &[f64]) -> String {
    let low = rounds.iter().copied().fold(f64::NAN, f64::min);
    format!("{:.2} ({low:.2}–{:.2})", median(rounds), most(rounds))
}

fn most(rounds: &[f64]) -> f64 {
    rounds.iter().copied().fold(f64::NAN, f64::max)
}

/// The targets that kvorum missed. NaN misses a target.
fn missed(etcd: Option<&Measured>, kvorum: &Measured) -> Vec<String> {
    let mut missed = Vec::new();
    if let Some(etcd) = etcd {
        for (what, ours, theirs) in [
            ("save", &kvorum.save_seconds, &etcd.save_seconds),
            ("restore", &kvorum.restore_seconds, &etcd.restore_seconds),
        ] {
            let (ours, theirs) = (median(ours), median(theirs));
            let no_slower = ours <= theirs;
            if !no_slower {
                missed.push(format!("snapshot {what} took {ours:.2} s, etcd's {theirs:.2} s"));
            }
        }
    }
    let extra = most(&kvorum.server_extra_mib);
    let bounded = extra < TARGET_MIB;
    if !bounded {
        let extra = number(extra);
        missed.push(format!("saving took {extra} MiB, not less than {TARGET_MIB}"));
    }
    missed
}

impl Side {
    /// A server with its state.
    async fn start(program: &Path, parent: &Path, size: usize) -> Result<Side, Failure> {
        let server = Server::start(program, parent).await?;
        let keys = (size / (KEY_BYTES + VALUE_BYTES)).max(1);
        eprintln!("{}: loading {keys} values of {VALUE_BYTES} bytes", program.display());
        let state = Load::state(server.endpoint(), CLIENTS, keys, VALUE_BYTES);
        workload::run_within(TIMEOUT, &state, &[]).await?.without_errors()?;
        Ok(Side { program: program.to_owned(), server, measured: Measured::default() })
    }

    /// Where it is saved to.
    fn saved(&self) -> PathBuf {
        self.server.place().path("saved")
    }

    async fn save(&mut self, etcdctl: &Path) -> Result<(), Failure> {
        let file = self.saved();
        let arguments = ["snapshot", "save", "--endpoints", self.server.endpoint()];
        let arguments = arguments.map(OsStr::new).into_iter().chain([file.as_os_str()]);
        rustix::fs::sync();
        let pid = self.server.pid();
        let before = usage::resident_bytes(pid).ok_or("the server has ended")? as f64 / MIB;
        let memory = usage::PeakMemory::start(pid);
        let ran = command(etcdctl, arguments).await?;
        let most = memory.most_bytes() as f64 / MIB;
        let measured = &mut self.measured;
        measured.save_seconds.push(ran.seconds);
        measured.save_mib.push(ran.most_mib);
        measured.server_mib.push(before);
        measured.server_extra_mib.push(most - before);
        measured.file_mib.push(file.metadata()?.len() as f64 / MIB);
        Ok(())
    }

    async fn restore(
        &mut self,
        restorer: &Path,
        file: &Path,
        parent: &Path,
    ) -> Result<(), Failure> {
        let place = Place::below(parent)?;
        let (data, member) = (place.data(), place.identity(&place.initial_cluster_entry()));
        let arguments = ["snapshot", "restore", "--data-dir"].map(OsStr::new).into_iter();
        let arguments = arguments.chain([data.as_os_str(), file.as_os_str()]);
        let arguments = arguments.chain(member.iter().map(OsStr::new));
        rustix::fs::sync();
        let ran = command(restorer, arguments).await?;
        let server = Server::start_at(place, &self.program, calls::first_get).await?;
        self.measured.restore_seconds.push(ran.seconds);
        self.measured.restore_mib.push(ran.most_mib);
        self.measured.served_seconds.push(ran.seconds + server.startup().as_secs_f64());
        Ok(())
    }
}

/// Runs a command, which must succeed.
async fn command<'a>(
    program: &Path,
    arguments: impl Iterator<Item = &'a OsStr>,
) -> Result<Ran, Failure> {
    let begun = Instant::now();
    let child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| format!("{} does not start: {error}", program.display()))?;
    let pid = child.id().ok_or("the command has no process ID")?;
    let mut most = 0;
    let ended = tokio::time::timeout(TIMEOUT, child.wait_with_output());
    tokio::pin!(ended);
    let output = loop {
        tokio::select! {
            output = &mut ended => break output,
            () = tokio::time::sleep(SAMPLE) => {
                most = usage::peak_resident_bytes(pid).unwrap_or(0).max(most);
            }
        }
    };
    let seconds = begun.elapsed().as_secs_f64();
    let program = program.display();
    let output = output.map_err(|_| format!("{program} has not ended after {TIMEOUT:?}"))??;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        return Err(format!("{program} ended with {}:\n{said}", output.status).into());
    }
    Ok(Ran { seconds, most_mib: most as f64 / MIB })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(save: f64, restore: f64, extra_mib: [f64; 2]) -> Measured {
        Measured {
            save_seconds: vec![9.0, save, 0.1],
            restore_seconds: vec![9.0, restore, 0.1],
            server_extra_mib: extra_mib.to_vec(),
            ..Measured::default()
        }
    }

    #[test]
    fn what_is_slower_or_takes_memory_misses_a_target() {
        let etcd = measured(2.0, 3.0, [500.0, 500.0]);
        assert_eq!(missed(Some(&etcd), &measured(2.0, 3.0, [63.9, 1.0])).len(), 0);
        assert_eq!(missed(Some(&etcd), &measured(2.1, 3.1, [1.0, 64.0])).len(), 3);
        assert_eq!(missed(None, &measured(2.1, 3.1, [1.0, 63.9])).len(), 0);
        assert_eq!(missed(Some(&etcd), &Measured::default()).len(), 3);
    }
}
