//! The errors of opening or creating a member, grouped by the operator's next step.

use std::io;
use std::path::PathBuf;

use super::force::ForceError;
use super::import::ImportError;
use super::join::JoinError;
use super::stage::StageError;
use crate::error::advice::{RESCUE, RESTORE, re_add};
use crate::log::LogError;
use crate::snapshot::records::RecoverError;
use crate::storage::StorageError;

/// Why a member cannot be opened or created. Each variant is documented with the operator's next step.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Correct the permissions of a directory, or the flag that names it.
    #[error("cannot use the directory {}: {error}; check its permissions, or set --{flag}", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The flag that names it.
        flag: &'static str,
        /// The error of the operating system.
        error: io::Error,
    },
    /// Wait until the other process has finished.
    #[error(
        "the data directory {} is in use by `kvorum snapshot restore` or by a server that is starting. \
         Wait until it has finished and start again, or set --data-dir to another directory",
        .0.display()
    )]
    InUse(PathBuf),
    /// Start the other members.
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from \
         the given URLs; start the other members, or correct --initial-cluster"
    )]
    NoPeerAnswered,
    /// Start the kvorum that wrote the data, or downgrade the cluster with it.
    #[error(
        "invalid downgrade; server version is lower than determined cluster version: the data \
         belongs to a cluster of version {cluster}, and this kvorum is compatible with etcd {own}. \
         Start the kvorum that wrote it. To use this one, run `etcdctl downgrade enable` there first"
    )]
    Later {
        /// The cluster version.
        cluster: String,
        /// This member's version.
        own: String,
    },
    /// Correct a flag.
    #[error("{0}")]
    CorrectFlags(String),
    /// Correct the flags that describe the cluster to join.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// Correct the use of `--force-new-cluster`.
    #[error(transparent)]
    Force(#[from] ForceError),
    /// Move etcd's files away.
    #[error(
        "{} holds data of both kvorum and etcd: both programs were started on it, or a restore of \
         etcd's etcdutl was copied over kvorum's data. To use that restore, move the directory member \
         away, and copy it again. To continue with \
         kvorum's data, stop etcd and move it away: member/snap/db, and the files *-*.wal if there are \
         any. kvorum's data is complete if member/wal, or --wal-dir, has *.segment or *.log files; \
         otherwise {RESTORE}",
        .0.display()
    )]
    MixedWithEtcd(PathBuf),
    /// Prepare the data of an etcd for the import.
    #[error("--data-dir holds the data of an etcd member, which cannot be taken over: {0}")]
    Import(#[from] ImportError),
    /// Correct the file of `--initial-snapshot`.
    #[error(
        "cannot start from --initial-snapshot: {0}. In Rust, check the arguments of Config::restore"
    )]
    InitialSnapshot(StageError),
    /// Run `kvorum snapshot restore` again.
    #[error(
        "a restore was cut short and left {}: run `kvorum snapshot restore` again, or move that \
         directory aside", .0.display()
    )]
    RestoreCutShort(PathBuf),
    /// Restore the file that the member saved when it lost its files.
    #[error(
        "this member has lost its files, and has saved its data in {file}. Move that file out of the data \
         directory and keep it. If other members are intact, {again}. Otherwise restore the file \
         (`{restore}`, or with its new path)",
        file = .0.display(), again = re_add(0), restore = crate::error::advice::restore_command(.0)
    )]
    Saved(PathBuf),
    /// Put files back.
    #[error(
        "{problem}; put the missing files back. If they are lost and other members are intact, {}. \
         Otherwise {RESTORE}",
        re_add(0)
    )]
    PutBack {
        /// The missing files.
        lost: Lost,
        /// A description of the problem.
        problem: String,
    },
    /// Put the rest of the directory back, or restore a snapshot.
    #[error(
        "{found} is left of a member, but its database and its raft log are missing, so this start would serve an \
         empty store. Unlike in etcd, member/snap has no keys: put the whole directory {member_dir} back, or \
         {RESTORE}. A member of a running cluster can get the data with --join. To start empty, move {member_dir} away",
        found = found.display(), member_dir = member_dir.display()
    )]
    Incomplete {
        /// One of the files.
        found: PathBuf,
        /// The directory `member`.
        member_dir: PathBuf,
    },
    /// Put etcd's database back.
    #[error(
        "{found} belongs to an etcd whose database {database} is missing, so this start would serve an empty store. \
         Put the database back, or start etcd once, which rebuilds it if its log is complete. To start empty, move \
         etcd's files away",
        found = found.display(), database = database.display()
    )]
    EtcdWithoutDatabase {
        /// One of etcd's files.
        found: PathBuf,
        /// The path of its database.
        database: PathBuf,
    },
    /// Correct `--data-dir`, or move the files.
    #[error(
        "{found} belongs to a member, but there is none in {member_dir}, so this start would serve an empty store. \
         Set --data-dir to the directory that contains the directory `member`, or move the member's files to \
         {member_dir}. To start empty, use another --data-dir",
        found = found.display(), member_dir = member_dir.display()
    )]
    Misplaced {
        /// One of the files.
        found: PathBuf,
        /// The directory `member`.
        member_dir: PathBuf,
    },
    /// Choose a checkpoint: `CURRENT` is damaged or missing, and there are several.
    #[error("{0}. Or {RESTORE}")]
    Choose(String),
    /// Restore a snapshot.
    #[error("{0}. To continue, {RESTORE}")]
    Restore(String),
    /// Remove the member from the cluster and add it again.
    #[error(
        "{problem}. If other members are intact, {}. Otherwise, for all members, {RESTORE}. In a cluster, \
         give each restore the --name, --initial-cluster and --initial-advertise-peer-urls of its member",
        re_add(*member)
    )]
    ReAdd {
        /// The member; 0 if its ID is unknown.
        member: u64,
        /// A description of the problem.
        problem: String,
    },
    /// Mount the member's directory, or remove the member and add it again.
    #[error(
        "member {0:x} has already been bootstrapped, but its data directory {dir} is empty: check \
         --data-dir. If its data is lost, {again}",
        dir = .1.display(), again = re_add(*.0)
    )]
    Emptied(u64, PathBuf),
    /// Decide which data to keep.
    #[error("self-check: {} records why this member has stopped: {reason}", path.display())]
    Stopped {
        /// The file.
        path: PathBuf,
        /// The reason, and the next steps.
        reason: String,
    },
    /// Follow the advice in the storage error.
    #[error("cannot open the database: {0}")]
    Storage(#[from] StorageError),
    /// Follow the advice in the checkpoint error.
    #[error("cannot read the database: {0}")]
    Checkpoint(#[from] RecoverError),
    /// Follow the advice in the log error.
    #[error("cannot open the raft log: {0}")]
    Log(#[from] LogError),
}

/// Files of a member that are missing or do not belong together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lost {
    /// The raft log.
    Log,
    /// `CURRENT`. There are a log and a checkpoint.
    Current,
    /// `CURRENT`, and the log or the checkpoint.
    CurrentAndMore,
    /// The checkpoint that belongs to the log. There is an older one.
    NewCheckpoint,
    /// The checkpoint that belongs to the log. There is one with other entries.
    OwnCheckpoint,
}

impl OpenError {
    /// `--initial-cluster` lacks this `--name`.
    pub fn not_listed(name: &str) -> OpenError {
        OpenError::CorrectFlags(format!(
            "--initial-cluster does not contain --name={name}; add {name}=<peer url> to it"
        ))
    }

    /// Whether the checkpoint is damaged or unknown, so that `repair` can replace it.
    ///
    /// A repair fetches the state from a peer, but needs this member's own log: only that has its votes and the entries
    /// that it acknowledged. `repair` checks the log itself.
    pub fn is_damaged_checkpoint(&self) -> bool {
        match self {
            OpenError::Storage(error) | OpenError::Checkpoint(RecoverError::Storage(error)) => {
                error.is_damage()
            }
            // `Choose` means that `CURRENT` is damaged or missing, and could name any of several checkpoints.
            OpenError::Checkpoint(RecoverError::Record { .. }) | OpenError::Choose(_) => true,
            OpenError::PutBack { lost, .. } => {
                // `PutBack` means that files are missing. These two cases leave the log that a repair needs: only
                // `CURRENT` is missing, or the checkpoint is older than the log.
                matches!(lost, Lost::Current | Lost::NewCheckpoint)
            }
            _ => false,
        }
    }

    /// A suffix for the error text that suggests a rescue. Empty unless the data itself prevents the start.
    pub fn advice(&self) -> String {
        use OpenError::{Checkpoint, Choose, Log, MixedWithEtcd, PutBack, ReAdd, Restore, Storage};
        match self {
            Storage(StorageError::Locked { .. } | StorageError::NewerFormat { .. })
            | Checkpoint(RecoverError::Later(_))
            | Log(LogError::Locked { .. } | LogError::Format { .. }) => String::new(),
            MixedWithEtcd(_)
            | PutBack { .. }
            | Choose(_)
            | Restore(_)
            | ReAdd { .. }
            | Storage(_)
            | Checkpoint(_)
            | Log(_) => format!(". {RESCUE}"),
            _ => String::new(),
        }
    }

    /// Whether only `CURRENT` is damaged or missing.
    pub(super) fn is_damaged_current(&self) -> bool {
        let is_damaged = matches!(self, OpenError::Storage(StorageError::CurrentDamaged { .. }));
        is_damaged || self.lacks(Lost::Current)
    }

    /// Whether this error reports that exactly these files are missing, and must be put back.
    pub(super) fn lacks(&self, files: Lost) -> bool {
        matches!(self, OpenError::PutBack { lost, .. } if *lost == files)
    }
}
