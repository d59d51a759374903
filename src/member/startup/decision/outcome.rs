//! The decisions, and their reasons with the texts for the log.

use std::time::Duration;

use crate::error::advice::FORCE_WITH_AUTO;
use crate::pb::kvorumpb::MembersResponse;

/// How long a member that is forced for the second time in a row waits for peers whose machines refuse connections.
/// Their servers may be restarting too.
pub(super) const CLOSED_PEER_TIMEOUT: Duration = Duration::from_secs(15);
/// The same for peers whose machines do not answer. They may be booting, or this machine's network may be late.
pub(super) const SILENT_PEER_TIMEOUT: Duration = Duration::from_secs(300);

/// The result of [`decide`](super::decide).
#[derive(Debug, PartialEq)]
pub enum Decision {
    /// Create this member of a new cluster.
    Create,
    /// Create the member with this ID, which `member add` has put into this cluster.
    StartAsAdded(u64, MembersResponse),
    /// Ask the members at these URLs to add this node. A `cluster_id` of 0 accepts any cluster.
    Join {
        urls: Vec<String>,
        cluster_id: u64,
    },
    /// Continue as the member in the directory.
    Restart,
    /// Continue as the member in the directory, and remove all other members.
    Force,
    /// Discard the member in the directory, and decide again as a node without data.
    Discard,
    /// Wait and retry, because of the nodes with these names.
    Wait(Vec<(String, Objection)>),
    Refuse(Refusal),
}

/// Why a start must wait for a node. The text follows the name of that node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Objection {
    #[error("does not answer, and may have the data; start it, or see its log")]
    Silent,
    #[error(
        "does not answer, and may have the data: the server {0:?} answers at its address; start it, or check DNS \
         and --initial-cluster"
    )]
    OtherNode(String),
    #[error(
        "has or would create another cluster; see its log, and give all servers the same --initial-cluster, \
         --initial-cluster-token and --initial-snapshot"
    )]
    OtherFlags,
    #[error(
        "starts from other data; give all servers copies of one file as --initial-snapshot, and the same \
         --initial-snapshot-bump-revision"
    )]
    OtherSnapshot,
    #[error(
        "takes no part in creating a cluster, because it has --join or the files of a member; see its log"
    )]
    OnlyJoins,
    #[error(
        "has data of a cluster that has no majority yet; if it was restored, restore the other servers too, or \
         {FORCE_WITH_AUTO}"
    )]
    HasData,
    #[error(
        "is a member of another cluster than the other servers; stop the members whose data you do not need"
    )]
    OtherCluster,
    #[error(
        "has restored data, and the servers without it could replace it with an empty store; restore the same snapshot \
         on this server too"
    )]
    Restored,
    #[error(
        "serves another cluster, to which no key has been written. If it does not stop by itself, stop it and \
         move its data directory away"
    )]
    EmptyStore,
    #[error(
        "does not answer, and may have later writes. --force-new-cluster, which the last start had too, removes it \
         after {} seconds, or after {} if its machine refuses connections. If the flag is left from an earlier \
         recovery, stop this server now, and remove the flag. To force it at once, stop it, delete the file \
         member/forced, and start it again",
        SILENT_PEER_TIMEOUT.as_secs(), CLOSED_PEER_TIMEOUT.as_secs()
    )]
    MayHaveLaterWrites,
}

/// Why a start fails, or a running member stops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// `--initial-cluster` lacks `--name`.
    NotListed,
    /// The member with this ID has run before, and its directory is empty.
    Emptied(u64),
    /// The flags would give this node the ID of a removed member.
    Removed(u64),
    /// `--initial-cluster-state=existing` needs a member list.
    NoPeerAnswered,
    /// The flags would create a cluster, and the node at this URL is in another one, which lacks this node.
    NotAdded(String),
    /// The same, but `member add` has added this node to that cluster.
    Added(String),
    /// The node at this URL was restored as a member of a cluster with this node, which has no keys.
    NotRestored(String),
    /// The directory has the data of another cluster than the one at this URL.
    OtherCluster(String),
    /// The same, but the store in the directory has no keys, and less data than the other one.
    DataElsewhere(String),
    /// The flags describe a server of a cluster, and the directory has a cluster of one from a start without flags.
    Standalone,
    /// The same, from a restore without flags.
    RestoredWithoutFlags,
}
