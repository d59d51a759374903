//! The flags that all scenarios have.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::args::Args;
use crate::error::Failure;
use crate::report::ETCD;

/// What all measurements of clusters are told.
pub struct Options {
    /// etcd and kvorum.
    pub programs: [PathBuf; 2],
    pub directory: PathBuf,
    pub assert: bool,
}

impl Options {
    /// Takes its flags out of `args`.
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

    /// The programs whose names contain `only`, by name.
    pub fn sides(&self, only: &str) -> impl Iterator<Item = (&'static str, &Path)> {
        let programs = self.programs.iter().map(PathBuf::as_path);
        ["etcd", "kvorum"].into_iter().zip(programs).filter(move |(name, _)| name.contains(only))
    }
}

/// `--seed`, or one that nobody chose; says which.
pub fn seed(args: &mut Args) -> Result<u64, Failure> {
    let seed = match args.optional("seed")? {
        Some(seed) => seed,
        None => u64::from(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.subsec_nanos()),
    };
    eprintln!("--seed {seed}");
    Ok(seed)
}
