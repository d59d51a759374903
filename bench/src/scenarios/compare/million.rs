//! What much data costs, beside etcd.
//!
//! ```text
//! put every key ─▶ memory ─▶ SIGKILL, start ─▶ SIGTERM, start ─▶ get random keys ─▶ memory
//!   ─▶ put every key again ─▶ SIGTERM, start ─▶ puts: the normal p99 ─▶ compact, while puts go on
//! ```
//!
//! kvorum's rewrite of its checkpoint can last longer than the compaction, and it frees the old checkpoint
//! then. The puts of that time have their own row, so that they do not hide slow puts of the compaction.
//!
//! Bytes per key and per version are differences in anonymous memory after starts. Caches and the log
//! hold little then.

use std::fs::{self, DirEntry};
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::args::Args;
use crate::error::Failure;
use crate::load::puts::Puts;
use crate::load::workload::{self, KEY_BYTES, Kind, Load};
use crate::load::{calls, fill};
use crate::report::figures::{Aspect, Figures, cell};
use crate::report::{self, KVORUM, SIDES, tables};
use crate::scenarios::options::Options;
use crate::scenarios::plan::{self, Plan};
use crate::servers::server::Server;

pub const MEMORY_LOADED: &str = "memory after loading";
pub const MEMORY_STARTED: &str = "memory after a start and the gets";
pub const START: &str = "start after SIGTERM";
pub const START_AFTER_KILL: &str = "start after SIGKILL";
pub const USUAL: &str = "puts normally";
pub const MEANWHILE: &str = "puts while a version of each key is compacted";
const AFTERWARDS: &str = "puts afterwards, until the old checkpoint is freed";
const LOADING: &str = "put every key";
const GETS: &str = "get random keys, 100 clients";

const MILLION_KEYS: usize = 1_000_000;
const VALUE_BYTES: usize = 1_024;
/// Puts per second before and during the compaction.
const RATE: usize = 500;
/// How long the state may take to load.
const PATIENCE: Duration = Duration::from_secs(3_600);
/// How long a server is left alone after the state was loaded.
const SETTLING: Duration = Duration::from_secs(10);
/// How long puts and gets are measured.
const MEASURED: Duration = Duration::from_secs(10);
/// Minimum time for which puts are measured, before and during the compaction. A p99 needs many puts.
const PUTS_MIN: Duration = Duration::from_secs(8);
/// How long a server may take after a compaction to replace its files.
const REPLACING_MAX: Duration = Duration::from_secs(600);
const REPLACING_POLL: Duration = Duration::from_millis(500);
/// What kvorum promises beside etcd: memory, starts.
pub const MEMORY_PART: f64 = 0.5;
pub const START_PART: f64 = 0.3;
/// How many times its normal value the p99 of puts may be during a compaction.
pub const COMPACTION_TIMES: f64 = 1.5;

/// The state, and how it is measured.
struct Shape {
    keys: usize,
    value_bytes: usize,
    in_transactions: bool,
    /// Whether second versions are put and compacted.
    compacts: bool,
    rate: usize,
    settling: Duration,
    measured: Duration,
}

/// `kvorum-bench large`.
pub async fn run(mut args: Args) -> Result<(), Failure> {
    let options = Options::from(&mut args)?;
    let size_mib = args.number("size-mib", 1_024)?.max(1);
    let value_bytes = args.number("val-size", VALUE_BYTES)?.max(1);
    let rate = args.number("rate", RATE)?.max(1);
    let only = args.text("only", "");
    args.finish()?;
    let keys = ((size_mib << 20) / value_bytes).max(1);
    let shape = Shape {
        keys,
        value_bytes,
        in_transactions: false,
        compacts: true,
        rate,
        settling: SETTLING,
        measured: MEASURED,
    };
    let mut sides = [Vec::new(), Vec::new()];
    for (name, program) in options.sides(&only) {
        eprintln!("{}: putting {keys} values of {value_bytes} bytes", program.display());
        let mut figures = Figures::default();
        let measured = measure(program, &options.directory, &shape, &mut figures).await;
        measured.map_err(|error| format!("{}: {error}", program.display()))?;
        sides[usize::from(name == SIDES[KVORUM])].push(figures);
    }
    println!(
        "{keys} keys with values of {value_bytes} bytes: {}\n",
        report::contestants(&options.programs)
    );
    print!("{}", tables::render(&sides));
    let kept = match sides.each_ref().map(|rounds| rounds.first()) {
        [Some(etcd), Some(kvorum)] => broken(etcd, kvorum),
        _ => Vec::new(),
    };
    report::verdict(options.assert, &kept)
}

/// The same as a group of `compare`, which has less time.
pub async fn million(
    plan: &Plan,
    side: usize,
    compacts: bool,
    figures: &mut Figures,
) -> Result<(), Failure> {
    let shape = Shape {
        keys: plan.scaled(MILLION_KEYS),
        value_bytes: VALUE_BYTES,
        in_transactions: true,
        compacts,
        rate: RATE,
        settling: plan::SETTLING,
        measured: plan.duration,
    };
    measure(plan.program(side), &plan.options.directory, &shape, figures).await
}

/// What kvorum promised and did not keep.
fn broken(etcd: &Figures, kvorum: &Figures) -> Vec<String> {
    let promises = [
        (MEMORY_STARTED, Aspect::Amount, 0.0..=MEMORY_PART),
        (START, Aspect::Amount, 0.0..=START_PART),
        (START_AFTER_KILL, Aspect::Amount, 0.0..=START_PART),
        (LOADING, Aspect::Amount, 1.0..=f64::MAX),
        (GETS, Aspect::Rate, 1.0..=f64::MAX),
        (MEANWHILE, Aspect::P99, 0.0..=COMPACTION_TIMES),
    ];
    let mut broken = Vec::new();
    for (name, aspect, ratios) in promises {
        let ours = kvorum.value(name, aspect);
        let (whose, base) = match name {
            MEANWHILE => ("the normal p99 of", kvorum.value(USUAL, aspect)),
            _ => ("etcd's", etcd.value(name, aspect)),
        };
        if !matches!((&ours, &base), (Ok(ours), Ok(base)) if ratios.contains(&(ours.0 / base.0))) {
            broken.push(format!("{name}: {}, against {whose} {}", cell(&ours), cell(&base)));
        }
    }
    broken
}

async fn measure(
    program: &Path,
    parent: &Path,
    shape: &Shape,
    figures: &mut Figures,
) -> Result<(), Failure> {
    let mut server = Server::start(program, parent, &[]).await?;
    let endpoint = server.endpoint().to_owned();
    let state = Load::state(&endpoint, shape.keys, KEY_BYTES, shape.value_bytes);
    let put_every_key = async || match shape.in_transactions {
        true => fill::keys(&endpoint, 0..shape.keys, shape.value_bytes).await,
        false => Ok(workload::run_within(PATIENCE, &state, &[]).await?.rate()),
    };
    let per_key = |before: u64, after: u64| (after as f64 - before as f64) / shape.keys as f64;
    let empty = server.anonymous_bytes()?;
    figures.amount(LOADING, put_every_key().await?, "/s");
    tokio::time::sleep(shape.settling).await;
    figures.memory(MEMORY_LOADED, &[server.pid()])?;
    figures.size("of it without pages of files", server.anonymous_bytes()?);

    // The kill is first, so that the start has the log of the puts to recover from.
    for (name, signal) in [(START_AFTER_KILL, Signal::KILL), (START, Signal::TERM)] {
        server.restart(program, &[], signal).await?;
        figures.time(name, server.startup());
    }
    let one_version = server.anonymous_bytes()?;
    figures.amount("anonymous memory per key, after a start", per_key(empty, one_version), "B");
    let gets = Load {
        kind: Kind::Range,
        clients: 100,
        conns: 10,
        duration: shape.measured,
        ..state.clone()
    };
    figures.run(GETS, workload::run(&gets, &[server.pid()]).await?)?;
    figures.memory(MEMORY_STARTED, &[server.pid()])?;
    if !shape.compacts {
        return Ok(());
    }

    put_every_key().await?;
    server.restart(program, &[], Signal::TERM).await?;
    let per_version = per_key(one_version, server.anonymous_bytes()?);
    figures.amount("anonymous memory per additional version, after a start", per_version, "B");
    tokio::time::sleep(shape.settling).await;
    let usual = Puts::alone(&endpoint, shape.rate, None, shape.measured.max(PUTS_MIN)).await?;
    figures.paced(USUAL, usual);
    let puts = Puts::start(&endpoint, shape.rate, None).await?;
    let begun = Instant::now();
    calls::compact(&endpoint, 0).await?;
    figures.time("the compaction", begun.elapsed());
    tokio::time::sleep_until((begun + PUTS_MIN).into()).await;
    figures.paced(MEANWHILE, puts.done().await);
    let (puts, compacted) = (Puts::start(&endpoint, shape.rate, None).await?, Instant::now());
    tokio::time::sleep(shape.measured).await;
    while is_replacing_files(&server.place().data(), server.pid())? {
        if compacted.elapsed() > REPLACING_MAX {
            return Err(format!("old files exist {REPLACING_MAX:?} after the compaction").into());
        }
        tokio::time::sleep(REPLACING_POLL).await;
    }
    figures.paced(AFTERWARDS, puts.done().await);
    Ok(())
}

/// Whether the server with this data directory has a second checkpoint, or holds a removed file of the
/// directory open.
fn is_replacing_files(data: &Path, pid: u32) -> io::Result<bool> {
    let member = data.canonicalize()?.join("member");
    let is_checkpoint = |entry: &DirEntry| entry.file_name().to_string_lossy().starts_with("ckpt-");
    let checkpoints = fs::read_dir(&member)?.flatten().filter(is_checkpoint).count();
    let open = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten();
    let mut open = open.filter_map(|entry| fs::read_link(entry.path()).ok());
    Ok(checkpoints > 1
        || open.any(|path| {
            path.starts_with(&member) && path.to_string_lossy().ends_with(" (deleted)")
        }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn a_rewrite_lasts_until_the_old_checkpoint_is_closed() {
        let place = crate::servers::server::Place::below(&std::env::temp_dir()).unwrap();
        let checkpoint = |number: u32| place.data().join(format!("member/ckpt-{number}"));
        let is_replacing = || is_replacing_files(&place.data(), std::process::id()).unwrap();
        fs::create_dir_all(checkpoint(1)).unwrap();
        let old = fs::File::create(checkpoint(1).join("frozen")).unwrap();
        assert!(!is_replacing());
        fs::create_dir(checkpoint(2)).unwrap();
        assert!(is_replacing());
        fs::remove_dir_all(checkpoint(1)).unwrap();
        assert!(is_replacing());
        drop(old);
        assert!(!is_replacing());
    }

    #[test]
    fn what_is_not_much_better_than_etcd_is_a_broken_promise() {
        let measured = |memory, start, rate, p99| {
            let mut figures = Figures::default();
            let names = [MEMORY_STARTED, START, START_AFTER_KILL, LOADING, GETS, USUAL, MEANWHILE];
            for (name, amount) in
                names.into_iter().zip([memory, start, start, rate, rate, 10.0, p99])
            {
                figures.amount(name, amount, "");
            }
            figures
        };
        let etcd = measured(100.0, 10.0, 1000.0, 5_000.0);
        assert_eq!(broken(&etcd, &measured(49.0, 2.9, 1001.0, 14.0)).len(), 0);
        assert_eq!(broken(&etcd, &measured(51.0, 3.1, 999.0, 16.0)).len(), 6);
    }
}
