//! The members of the cluster, and the status of one of them.

use kvorum_member::error::Error;
use kvorum_member::pb::etcdserverpb::{self as pb, MemberListRequest, MemberRemoveRequest};

use super::{Client, revision};

/// A member of the cluster, from [`Client::members`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// Its ID.
    pub id: u64,
    /// Its name. It is empty if the member was added and has not started yet.
    pub name: String,
    /// The URLs at which the other members reach it.
    pub peer_urls: Vec<String>,
    /// The URLs that it advertises to clients.
    pub client_urls: Vec<String>,
    /// Whether it receives the data without voting.
    pub is_learner: bool,
}

/// What one member knows, from [`Client::status`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The ID of the cluster.
    pub cluster_id: u64,
    /// The ID of the member that has answered.
    pub member_id: u64,
    /// The ID of its leader, if it has one.
    pub leader: Option<u64>,
    /// Whether it receives the data without voting.
    pub is_learner: bool,
    /// The version of etcd that it is, or is compatible with.
    pub version: String,
    /// The newest revision that it has.
    pub revision: i64,
    /// Its raft term.
    pub raft_term: u64,
    /// The last entry of the raft log that it knows to be committed.
    pub raft_index: u64,
    /// The last entry that it has applied.
    pub raft_applied_index: u64,
    /// The size of its database in bytes.
    pub db_size: i64,
    /// The part of that size that is in use.
    pub db_size_in_use: i64,
    /// The storage quota in bytes. etcd before 3.6 reports 0.
    pub db_size_quota: i64,
    /// Its alarms and other problems, as texts. A healthy member has none.
    pub errors: Vec<String>,
}

impl Client {
    /// Lists the members of the cluster. The list is linearizable, so it needs a quorum. etcd's gRPC proxy lists
    /// itself instead.
    ///
    /// # Errors
    /// Those of a read.
    pub async fn members(&self) -> Result<Vec<Member>, Error> {
        let list = self.connection.member_list(MemberListRequest { linearizable: true }).await?;
        Ok(list.members.into_iter().map(member).collect())
    }

    /// Removes the member with this [ID](Member::id) for good, such as one whose machine is gone. A member that still
    /// runs can [leave](crate::server::Server::leave) instead.
    ///
    /// # Errors
    /// [`Error::MemberNotFound`]; [`Error::NotEnoughStartedMembers`] or [`Error::UnhealthyCluster`] if the others would
    /// have no quorum; those of a write.
    pub async fn remove_member(&self, id: u64) -> Result<(), Error> {
        self.connection.member_remove(MemberRemoveRequest { id }).await.map(drop)
    }

    /// Describes the member that this client uses at the moment. It needs no quorum.
    ///
    /// # Errors
    /// The member does not answer, or refuses the user.
    pub async fn status(&self) -> Result<Status, Error> {
        let status = self.connection.status().await?;
        let header = status.header.unwrap_or_default();
        Ok(Status {
            cluster_id: header.cluster_id,
            member_id: header.member_id,
            leader: if status.leader == 0 { None } else { Some(status.leader) },
            is_learner: status.is_learner,
            version: status.version,
            revision: revision(status.header),
            raft_term: status.raft_term,
            raft_index: status.raft_index,
            raft_applied_index: status.raft_applied_index,
            db_size: status.db_size,
            db_size_in_use: status.db_size_in_use,
            db_size_quota: status.db_size_quota,
            errors: status.errors,
        })
    }
}

fn member(member: pb::Member) -> Member {
    Member {
        id: member.id,
        name: member.name,
        peer_urls: member.peer_ur_ls,
        client_urls: member.client_ur_ls,
        is_learner: member.is_learner,
    }
}
