//! `kvorum snapshot rescue`, and data directories as the argument of `snapshot status` and
//! `snapshot restore`.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use kvorum_member::startup::rescue::{self, Missing, Rescued};
use tempfile::TempDir;

use super::Failure;
use super::arguments::Arguments;
use super::progress::Progress;
use crate::program::stdout;
use crate::program::terminal::command_line;

/// The exit code if the file was written, but can lack data.
pub(super) const EXIT_INCOMPLETE: u8 = 3;

/// Runs the command.
pub(crate) fn run(wal_dir: Option<&str>, arguments: &Arguments) -> Result<String, Failure> {
    let [data_dir, file] = arguments.positional.as_slice() else {
        return Err(Failure::usage(
            "snapshot rescue requires two arguments: <data-dir> <filename>",
        ));
    };
    let wal_dir = wal_dir.map(Path::new);
    let file = Path::new(file);
    let progress = Progress::begin("rescuing");
    let rescued = rescue::rescue(Path::new(data_dir), wal_dir, file).map_err(Failure::new)?;
    drop(progress);
    let Rescued { revision, keys, is_alone, missing } = rescued;
    let mut text =
        format!("Snapshot saved at {}: revision {revision}, {keys} keys\n", file.display());
    if !is_alone {
        text.push_str("If the cluster has other members, they may have later writes.\n");
    }
    if missing.is_empty() {
        return Ok(text + "No data was found to be missing.\n");
    }
    stdout::write(format!("{text}Missing:{}\n", list(&missing)))?;
    let message = "the snapshot lacks the data listed above. If you have a backup or another member, \
                   compare it before you restore this file";
    Err(Failure::with_code(message, EXIT_INCOMPLETE))
}

fn list(missing: &[Missing]) -> String {
    missing.iter().map(|missing| format!("\n  {missing}")).collect()
}

/// The snapshot file that an argument names.
pub(super) struct Source {
    /// The argument, or a temporary snapshot of the data directory that it names.
    pub(super) file: PathBuf,
    _directory: Option<TempDir>,
}

impl Source {
    /// A data directory must be complete. With `may_lack_log`, its checkpoint is enough, as etcd's
    /// database is.
    pub(super) fn of(path: &Path, may_lack_log: bool) -> Result<Source, Failure> {
        let Some(member_dir) = rescue::member_dir(path) else {
            // The data directory of an etcd stands for its database.
            let database = Some(path.join("member/snap/db")).filter(|database| database.is_file());
            return Ok(Source {
                file: database.unwrap_or_else(|| path.to_owned()),
                _directory: None,
            });
        };
        let directory = rescue::temporary_directory().map_err(Failure::new)?;
        let file = directory.path().join("snapshot.db");
        let missing = rescue::rescue(path, None, &file).map_err(Failure::new)?.missing;
        let data_dir = member_dir.parent().unwrap_or(&member_dir).display();
        let lacks = format!("the data directory {data_dir} lacks:{}", list(&missing));
        let quoted = command_line(&[data_dir.to_string().into()]);
        let command = format!("`kvorum snapshot rescue {quoted} rescued.db`");
        match missing.as_slice() {
            [] => {}
            [Missing::Log { .. }] if may_lack_log => {
                drop(writeln!(io::stderr(), "Warning: {lacks}"))
            }
            [Missing::Log { .. }] => {
                return Err(Failure::new(format!(
                    "{lacks}\nIf the raft log is lost, add --skip-hash-check"
                )));
            }
            _ => return Err(Failure::new(format!("{lacks}\nRun {command} to save the rest"))),
        }
        Ok(Source { file, _directory: Some(directory) })
    }
}
