//! The flags that all scenarios have.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::args::Args;
use crate::error::Failure;
use crate::report::{ETCD, SIDES};
use crate::servers::disk::wait_for_idle_disk;

/// The programs, the directory for their data, and `--assert`.
pub struct Options {
    /// etcd and kvorum.
    pub programs: [PathBuf; 2],
    pub directory: PathBuf,
    pub assert: bool,
}

impl Options {
    /// Reads its flags from `args`.
    pub fn from(args: &mut Args) -> Result<Options, Failure> {
        let options = Options {
            programs: [
                args.text("etcd", "target/judge/etcd").into(),
                args.text("kvorum", "target/release/kvorum").into(),
            ],
            directory: args.text("dir", "target/bench").into(),
            assert: args.flag("assert"),
        };
        std::fs::create_dir_all(&options.directory)?;
        Ok(options)
    }

    /// The program with this name in the directory of etcd.
    pub fn tool(&self, name: &str) -> PathBuf {
        self.programs[ETCD].with_file_name(name)
    }

    /// Runs `measure` with each program whose name contains `only`, one after the other.
    pub async fn each<T>(
        &self,
        only: &str,
        measure: impl AsyncFn(&Path) -> Result<T, Failure>,
    ) -> Result<Vec<(&'static str, T)>, Failure> {
        let mut sides = Vec::new();
        for (name, program) in
            SIDES.into_iter().zip(&self.programs).filter(|(name, _)| name.contains(only))
        {
            wait_for_idle_disk().await;
            let measured = measure(program).await;
            sides
                .push((name, measured.map_err(|error| format!("{}: {error}", program.display()))?));
        }
        Ok(sides)
    }
}

/// Returns `--seed`, or a seed from the clock, and prints it.
pub fn seed(args: &mut Args) -> Result<u64, Failure> {
    let seed = match args.optional("seed")? {
        Some(seed) => seed,
        None => u64::from(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.subsec_nanos()),
    };
    eprintln!("--seed {seed}");
    Ok(seed)
}
