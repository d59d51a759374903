//! A million keys of 1 KiB: memory, starts, gets, and puts during a compaction.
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

use crate::error::Failure;
use crate::load::paced::{Paced, RATE};
use crate::load::workload::{self, Kind, Load};
use crate::load::{calls, fill};
use crate::report::figures::Figures;
use crate::scenarios::plan::{Plan, SETTLING};

pub const MEMORY_LOADED: &str = "memory after loading";
pub const MEMORY_STARTED: &str = "memory after a start and the gets";
pub const START: &str = "start after SIGTERM";
pub const START_AFTER_KILL: &str = "start after SIGKILL";
const USUAL: &str = "puts normally";
const MEANWHILE: &str = "puts while a version of each key is compacted";
const AFTERWARDS: &str = "puts afterwards, until the old checkpoint is freed or 20 s are over";
pub const LOADING: &str = "put every key";
pub const GETS: &str = "get random keys, 100 clients";

const KEYS: usize = 1_000_000;
const VALUE_BYTES: usize = 1_024;
/// Minimum time for which puts are measured, before and during the compaction. A p99 needs many puts.
const PUTS_MIN: Duration = Duration::from_secs(8);
/// How long puts are measured after a compaction. Under writes, kvorum takes minutes to free a checkpoint.
const REPLACING_MAX: Duration = Duration::from_secs(20);
const REPLACING_POLL: Duration = Duration::from_millis(500);

/// Measures an empty server. With `compacts`, also puts second versions and compacts them.
pub async fn measure(
    plan: &Plan,
    side: usize,
    compacts: bool,
    figures: &mut Figures,
) -> Result<(), Failure> {
    let keys = plan.scaled(KEYS);
    let mut server = plan.server(side).await?;
    let endpoint = server.endpoint().to_owned();
    let put_every_key = async || fill::keys(&endpoint, 0..keys, VALUE_BYTES).await;
    let per_key = |before: u64, after: u64| (after as f64 - before as f64) / keys as f64;
    let empty = server.anonymous_bytes()?;
    figures.amount(LOADING, put_every_key().await?, "/s");
    tokio::time::sleep(SETTLING).await;
    figures.memory(MEMORY_LOADED, &[server.pid()])?;
    figures.size("of it without pages of files", server.anonymous_bytes()?);

    // The kill is first, so that the start has the log of the puts to recover from.
    for (name, signal) in [(START_AFTER_KILL, Signal::KILL), (START, Signal::TERM)] {
        server.restart(signal).await?;
        figures.time(name, server.startup());
    }
    let one_version = server.anonymous_bytes()?;
    figures.amount("anonymous memory per key, after a start", per_key(empty, one_version), "B");
    let gets = Load { keys, val_size: VALUE_BYTES, ..plan.load(&endpoint, Kind::Range, 100) };
    figures.run(GETS, workload::run(&gets, &[server.pid()]).await?)?;
    figures.memory(MEMORY_STARTED, &[server.pid()])?;
    if !compacts {
        return Ok(());
    }

    put_every_key().await?;
    server.restart(Signal::TERM).await?;
    let per_version = per_key(one_version, server.anonymous_bytes()?);
    figures.amount("anonymous memory per additional version, after a start", per_version, "B");
    tokio::time::sleep(SETTLING).await;
    let usual = Paced::puts_for(&endpoint, RATE, None, plan.duration.max(PUTS_MIN)).await?;
    figures.paced(USUAL, usual);
    let puts = Paced::puts(&endpoint, RATE, None).await?;
    let begun = Instant::now();
    calls::compact(&endpoint, 0).await?;
    figures.time("the compaction", begun.elapsed());
    tokio::time::sleep_until((begun + PUTS_MIN).into()).await;
    figures.paced(MEANWHILE, puts.done().await);
    let (puts, compacted) = (Paced::puts(&endpoint, RATE, None).await?, Instant::now());
    tokio::time::sleep(plan.duration.max(PUTS_MIN)).await;
    while compacted.elapsed() < REPLACING_MAX
        && is_replacing_files(&server.member.data_dir(), server.pid())?
    {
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
        let data = tempfile::tempdir().unwrap();
        let checkpoint = |number: u32| data.path().join(format!("member/ckpt-{number}"));
        let is_replacing = || is_replacing_files(data.path(), std::process::id()).unwrap();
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
}
