//! What the caller says about the member to open: its flags, and where its data is.

use std::path::PathBuf;

use crate::etcd_files::file::SnapshotFile;
use crate::pb::kvorumpb::MembersResponse;
use crate::startup::error::OpenError;
use crate::startup::join;
use crate::storage::SledLimit;

/// The flags and the peer's answer that decide how [`open`](super::open) opens or creates a member.
#[derive(Debug, Clone, Default)]
pub struct Bootstrap {
    /// `--initial-cluster`: every member's name and peer URLs.
    pub initial_cluster: Vec<(String, Vec<String>)>,
    /// Whether the other members use other names in `initial_cluster`, as with `--discovery-srv`.
    /// Then a new cluster starts with members without names, so that all members have the same
    /// state. Each member publishes its name when it starts.
    pub unnamed: bool,
    /// `--initial-cluster-token`.
    pub cluster_token: String,
    /// `--name`: the name of this member in `initial_cluster`.
    pub name: String,
    /// The actual peer URLs of a new single member, if they are known only after it has bound its ports. IDs are still
    /// computed from the URLs in `initial_cluster`. Empty if the URLs are the same.
    pub own_peer_urls: Vec<String>,
    /// The cluster version that a new member starts with, `X.Y.Z`.
    pub cluster_version: String,
    /// `--initial-cluster-state=existing`: a new member joins a running cluster.
    pub joins: bool,
    /// The member list from a peer, which a joining member needs.
    pub running: Option<MembersResponse>,
    /// `--max-learners`.
    pub max_learners: u64,
    /// `--force-new-cluster`: a member with data continues without the other members.
    pub force_new_cluster: bool,
    /// `--initial-snapshot`: a new member starts with the data of this file.
    pub initial_snapshot: Option<PathBuf>,
    /// `--initial-snapshot-bump-revision`.
    pub bump_revision: Option<u64>,
    /// The limit for the data that a new checkpoint keeps in sled.
    pub sled_limit: SledLimit,
}

impl Bootstrap {
    /// The ID of the member of `cluster` that these flags describe. Blocks on DNS lookups if URLs differ in their text.
    ///
    /// # Errors
    /// Those of [`join::find`].
    pub fn added_id(&self, cluster: &MembersResponse) -> Result<u64, OpenError> {
        let Bootstrap { initial_cluster, name, max_learners, .. } = self;
        Ok(join::find(cluster, initial_cluster, name, *max_learners, &join::resolve)?.id)
    }

    /// The settings for starting as the member `id`, which `cluster` has added.
    pub fn as_added(&self, id: u64, cluster: MembersResponse) -> Bootstrap {
        // IDs serve as names, because member names need not be unique.
        let members =
            cluster.members.iter().map(|member| (member.id.to_string(), member.peer_urls.clone()));
        Bootstrap {
            name: id.to_string(),
            initial_cluster: members.collect(),
            joins: true,
            running: Some(cluster),
            // The cluster has already accepted this member, so the local limit does not apply.
            max_learners: u64::MAX,
            ..self.clone()
        }
    }

    /// Identifies the data that `--initial-snapshot` and its bump of the revision give a new member. `None` without
    /// that flag, or if the file cannot be used, which the creation of the member reports. Blocks briefly.
    pub fn initial_snapshot_id(&self) -> Option<u64> {
        let hash = SnapshotFile::open(self.initial_snapshot.as_ref()?).ok()?.stored_hash().ok()?;
        Some(u64::from_be_bytes(*hash.first_chunk()?).wrapping_add(self.bump_revision.unwrap_or(0)))
    }

    /// The peer URLs of all other members, in etcd's order.
    pub(crate) fn other_peer_urls(&self) -> Vec<String> {
        let others = self.initial_cluster.iter().filter(|(name, _)| *name != self.name);
        let mut urls: Vec<String> = others.flat_map(|(_, urls)| urls.iter().cloned()).collect();
        urls.sort_unstable();
        urls
    }
}

/// Where a member keeps its data.
#[derive(Debug, Clone)]
pub enum DataLocation {
    /// In memory. The data is lost when the server stops.
    Memory,
    /// On disk.
    Disk {
        /// `--data-dir`.
        data_dir: PathBuf,
        /// `--wal-dir`; inside the data directory when not set.
        wal_dir: Option<PathBuf>,
        /// Whether to sync the log; false with `--unsafe-no-fsync`.
        fsync: bool,
    },
}

impl DataLocation {
    /// The directory with the member's checkpoints and its other files.
    pub fn member_dir(&self) -> Option<PathBuf> {
        match self {
            DataLocation::Memory => None,
            DataLocation::Disk { data_dir, .. } => Some(data_dir.join("member")),
        }
    }

    /// The directories that the member writes to, and whose free space matters.
    pub fn directories(&self) -> Vec<PathBuf> {
        match self {
            DataLocation::Memory => Vec::new(),
            DataLocation::Disk { data_dir, wal_dir, .. } => {
                [data_dir].into_iter().chain(wal_dir).cloned().collect()
            }
        }
    }
}
