//! The commands below `snapshot`, which `kvorum` and `etcdutl` share.

use clap::Subcommand;
use clap::ValueHint::AnyPath;

use super::arguments::{Arguments, WriteOut, filled};
use super::connection::Common;
use super::{Failure, rescue, restore, save, status};

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Saves a snapshot of a server to a file
    #[command(before_help = "Example:\n  kvorum snapshot save backup.db")]
    #[command(override_usage = "kvorum snapshot save <filename> [options]")]
    Save(Common),
    /// Shows the hash, revision, keys and size of a snapshot
    #[command(
        before_help = "The argument is a snapshot file, or the data directory of a stopped member.\n\n\
        Example:\n  kvorum snapshot status backup.db -w table"
    )]
    #[command(override_usage = "kvorum snapshot status <snapshot> [options]")]
    Status(WriteOut),
    /// Creates a member of a new cluster from a snapshot
    #[command(
        before_help = "The argument is a snapshot file, or the data directory of a stopped member. \
        The command writes a new data directory.\n\n\
        Example:\n  kvorum snapshot restore backup.db --data-dir restored.etcd"
    )]
    #[command(override_usage = "kvorum snapshot restore <snapshot> [options]")]
    Restore {
        #[command(flatten)]
        flags: restore::Flags,
        #[command(flatten)]
        format: WriteOut,
    },
    /// Saves what is intact in a damaged data directory
    #[command(
        before_help = "The member must be stopped. The command writes a snapshot, and lists what is missing from it.\n\n\
        Example:\n  kvorum snapshot rescue default.etcd rescued.db"
    )]
    #[command(override_usage = "kvorum snapshot rescue <data-dir> <filename> [options]")]
    Rescue {
        /// The member's --wal-dir, if it has one
        #[arg(long, value_name = "DIR", value_hint = AnyPath)]
        wal_dir: Option<String>,
    },
}

pub(crate) fn run(command: Command, arguments: &Arguments) -> Result<String, Failure> {
    match command {
        Command::Save(flags) => save::run(&flags.connection, arguments),
        Command::Status(format) => status::run(format.write_out, arguments),
        Command::Restore { flags, .. } => restore::run(flags, arguments),
        Command::Rescue { wal_dir } => rescue::run(filled(&wal_dir), arguments),
    }
}
