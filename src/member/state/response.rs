//! The results of applying a command: the response, and the side effects for the apply thread.

use crate::error::Error;
use crate::mvcc::{Change, HashKv};
use crate::pb::etcdserverpb::{
    AlarmResponse, CompactionResponse, LeaseGrantResponse, LeaseRevokeResponse, Member,
    ResponseHeader,
};
use crate::state::answer::{DeleteAnswer, PutAnswer, TxnAnswer};

/// The result of a command, for the member that proposed it.
pub(crate) type Outcome = Result<Response, Error>;

/// The response to a command. Headers contain the revision; the engine adds the rest.
#[derive(Debug, Clone, PartialEq)]
pub enum Response {
    /// To a put.
    Put(PutAnswer),
    /// To a delete.
    DeleteRange(DeleteAnswer),
    /// To a transaction.
    Txn(TxnAnswer),
    /// To a compaction: it is in effect, but superseded versions are not removed yet.
    Compact(CompactionResponse),
    /// To a lease grant.
    LeaseGrant(LeaseGrantResponse),
    /// To a lease revoke.
    LeaseRevoke(LeaseRevokeResponse),
    /// To an alarm request.
    Alarm(AlarmResponse),
    /// To a change of users, roles or permissions: etcd's responses have nothing but a header.
    Auth(Option<ResponseHeader>),
    /// To a membership change: all members after the change.
    Members(Vec<Member>),
    /// To an internal command, which no client sent.
    Done,
    /// To a change of the cluster version or the downgrade that was decided before the last such
    /// change. Nothing was changed.
    Outdated,
}

impl Response {
    /// The name of the kind, for the log. The content may be secret.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Response::Put(_) => "Put",
            Response::DeleteRange(_) => "DeleteRange",
            Response::Txn(_) => "Txn",
            Response::Compact(_) => "Compact",
            Response::LeaseGrant(_) => "LeaseGrant",
            Response::LeaseRevoke(_) => "LeaseRevoke",
            Response::Alarm(_) => "Alarm",
            Response::Auth(_) => "Auth",
            Response::Members(_) => "Members",
            Response::Done => "Done",
            Response::Outdated => "Outdated",
        }
    }

    /// The header, in which only the revision is set. [`Response::Members`], for which etcd returns
    /// no revision, and those to internal commands have none.
    pub(crate) fn header_mut(&mut self) -> Option<&mut Option<ResponseHeader>> {
        match self {
            Response::Put(response) => Some(&mut response.header),
            Response::DeleteRange(response) => Some(&mut response.header),
            Response::Txn(response) => Some(&mut response.header),
            Response::Compact(response) => Some(&mut response.header),
            Response::LeaseGrant(response) => Some(&mut response.header),
            Response::LeaseRevoke(response) => Some(&mut response.header),
            Response::Alarm(response) => Some(&mut response.header),
            Response::Auth(header) => Some(header),
            Response::Members(_) | Response::Done | Response::Outdated => None,
        }
    }
}

/// A lease was granted or revoked. The leader updates its deadlines accordingly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseChange {
    /// The lease of this id was granted.
    Granted(i64),
    /// The lease of this id was revoked.
    Revoked(i64),
}

/// Side effects of applying entries, collected over many entries.
#[derive(Default)]
pub struct Effects {
    /// Key changes in revision order, for watchers.
    pub(crate) changes: Vec<Change>,
    /// Leases that were granted or revoked.
    pub(crate) leases: Vec<LeaseChange>,
    /// Hash computations for compactions, started just before the compactions took effect.
    pub(crate) compactions: Vec<HashKv>,
    /// Whether the membership changed: the set of members, which of them are voters, their URLs, or
    /// the protocol version that they need.
    pub(crate) members_changed: bool,
    /// Whether the revision has jumped, which no watch may continue across.
    pub(crate) has_jumped: bool,
}
