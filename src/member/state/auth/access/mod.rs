//! Decides whether a client may do something. This is the only place that does.
//!
//! Every operation of the server names an [`Access`]. Two matches without a wildcard make a new
//! operation choose one: [`required`] for commands, when they are applied, and the engine's methods
//! for everything else. Without an entry here, nothing is allowed.
//!
//! Commands are checked when they are applied, with the state at that index: a permission that was
//! revoked before a write is committed does not allow the write.

use super::permissions::Permissions;
use super::store::{AuthStore, ROOT, has_role};
use crate::error::Error;
use crate::lease::Lessor;
use crate::pb::authpb::User;
use crate::pb::etcdserverpb::request_op::Request as Operation;
use crate::pb::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, alarm_request::AlarmAction,
};
use crate::pb::kvorumpb::Identity;
use crate::pb::kvorumpb::command::Request;

/// The permission that an operation needs.
#[derive(Debug, Clone, Copy)]
pub enum Access<'a> {
    /// Reading the keys from the first up to the second, as in a range request.
    Read(&'a [u8], &'a [u8]),
    /// Writing the put's key and all other keys of its lease, and reading the key for `prev_kv`.
    Put(&'a PutRequest),
    /// Writing the deleted range, and reading it for `prev_kv`.
    DeleteRange(&'a DeleteRangeRequest),
    /// The permissions for all comparisons and all operations of both branches, nested ones included.
    Txn(&'a TxnRequest),
    /// Writing all keys of the lease.
    WriteLease(i64),
    /// Reading all keys of the lease.
    ReadLease(i64),
    /// Being any user.
    User,
    /// Being this user, or having the role root.
    ThisUser(&'a str),
    /// Having this role, or the role root.
    Role(&'a str),
    /// Having the role root.
    Root,
    /// Nothing: open to everyone.
    Nothing,
}

/// The permission that a command needs when it is applied.
pub(crate) fn required(request: &Request) -> Access<'_> {
    match request {
        Request::Put(request) => Access::Put(request),
        Request::DeleteRange(request) => Access::DeleteRange(request),
        Request::Txn(request) => Access::Txn(request),
        Request::LeaseGrant(_) => Access::User,
        Request::LeaseRevoke(request) => Access::WriteLease(request.id),
        Request::Alarm(request) if request.action == AlarmAction::Get as i32 => Access::User,
        // A client needs the role root for these commands. That includes internal ones such as `LeaseExpire`, in
        // case a client is ever able to send them.
        Request::Alarm(_)
        | Request::Compaction(_)
        | Request::MemberChange(_)
        | Request::Auth(_)
        | Request::LeaseCheckpoint(_)
        | Request::LeaseExpire(_)
        | Request::LeaseRemainders(_)
        | Request::AutoCompact(_)
        | Request::Jump(_)
        | Request::ClusterVersionSet(_)
        | Request::DowngradeInfoSet(_)
        | Request::MemberPublish(_) => Access::Root,
    }
}

/// Checks that a client has `access`. A caller without an identity is the member itself or the embedding program,
/// and may do everything.
///
/// # Errors
/// [`Error::UserEmpty`] for a client that has not authenticated, [`Error::AuthOldRevision`] for one
/// that has to do so again, [`Error::UserNotFound`], and [`Error::PermissionDenied`].
pub(crate) fn authorize(
    auth: &AuthStore,
    lessor: &Lessor,
    identity: Option<&Identity>,
    access: Access<'_>,
) -> Result<(), Error> {
    match identity {
        Some(identity) if auth.is_enabled() => {
            let user = auth.user(&identity.user).ok();
            let permissions = auth.permissions(&identity.user);
            Check { auth, lessor, identity, user, permissions }.access(access)
        }
        _ => Ok(()),
    }
}

/// The permission checks for one client, while authentication is enabled.
struct Check<'a> {
    auth: &'a AuthStore,
    lessor: &'a Lessor,
    identity: &'a Identity,
    /// The client's user, if it exists.
    user: Option<&'a User>,
    /// The permissions that the user's roles grant.
    permissions: Option<&'a Permissions>,
}

impl Check<'_> {
    /// Checks that the client has the permission that `access` names.
    fn access(&self, access: Access<'_>) -> Result<(), Error> {
        match access {
            Access::Nothing => Ok(()),
            Access::User => self.authenticated(),
            Access::Root => self.root(),
            // As in etcd, a client without a user may ask for the empty name, which no user has.
            Access::ThisUser(name) if name == self.identity.user => Ok(()),
            Access::ThisUser(_) => self.root(),
            Access::Role(role) => self.root().or_else(|refused| {
                let has_role = self.user.is_some_and(|user| has_role(user, role));
                if has_role { Ok(()) } else { Err(refused) }
            }),
            Access::Read(key, range_end) => self.keys(key, range_end, Use::Read),
            Access::Put(request) => self.put(request),
            Access::DeleteRange(request) => self.delete(request),
            Access::Txn(request) => self.txn(request),
            Access::WriteLease(id) => {
                self.authenticated()?;
                self.lease(id, Use::Write)
            }
            Access::ReadLease(id) => {
                self.authenticated()?;
                self.lease(id, Use::Read)
            }
        }
    }

    fn authenticated(&self) -> Result<(), Error> {
        if self.identity.user.is_empty() { Err(Error::UserEmpty) } else { Ok(()) }
    }

    fn root(&self) -> Result<(), Error> {
        self.authenticated()?;
        let user = self.user.ok_or(Error::UserNotFound)?;
        if has_role(user, ROOT) { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// Checks that the client may read or write all keys of a range, and that its auth revision is not stale.
    fn keys(&self, key: &[u8], range_end: &[u8], usage: Use) -> Result<(), Error> {
        self.authenticated()?;
        if self.identity.auth_revision < self.auth.revision() {
            return Err(Error::AuthOldRevision);
        }
        let user = self.user.ok_or(Error::PermissionDenied)?;
        if has_role(user, ROOT) {
            return Ok(());
        }
        let is_allowed = self.permissions.is_some_and(|permissions| match usage {
            Use::Read => permissions.may_read(key, range_end),
            Use::Write => permissions.may_write(key, range_end),
        });
        if is_allowed { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    /// Checks write permission for the key, and read permission if the put returns the previous version.
    fn put(&self, request: &PutRequest) -> Result<(), Error> {
        self.keys(&request.key, b"", Use::Write)?;
        // As in etcd, attaching a key to a lease needs write permission for the lease's other keys.
        self.lease(request.lease, Use::Write)?;
        if request.prev_kv { self.keys(&request.key, b"", Use::Read) } else { Ok(()) }
    }

    /// Checks write permission for the range, and read permission if the delete returns the previous versions.
    fn delete(&self, request: &DeleteRangeRequest) -> Result<(), Error> {
        self.keys(&request.key, &request.range_end, Use::Write)?;
        if request.prev_kv {
            self.keys(&request.key, &request.range_end, Use::Read)
        } else {
            Ok(())
        }
    }

    /// Checks the compares and the operations of both branches, regardless of which branch will run.
    fn txn(&self, request: &TxnRequest) -> Result<(), Error> {
        for compare in &request.compare {
            self.keys(&compare.key, &compare.range_end, Use::Read)?;
        }
        request.success.iter().chain(&request.failure).try_for_each(|one| self.operation(one))
    }

    fn operation(&self, operation: &RequestOp) -> Result<(), Error> {
        match &operation.request {
            Some(Operation::RequestRange(request)) => {
                self.keys(&request.key, &request.range_end, Use::Read)
            }
            Some(Operation::RequestPut(request)) => self.put(request),
            Some(Operation::RequestDeleteRange(request)) => self.delete(request),
            Some(Operation::RequestTxn(request)) => self.txn(request),
            None => Ok(()),
        }
    }

    /// Checks all keys of a lease. A lease that does not exist has none.
    fn lease(&self, id: i64, usage: Use) -> Result<(), Error> {
        let Some(lease) = self.lessor.get(id) else { return Ok(()) };
        if self.root().is_ok() {
            return Ok(());
        }
        // A lease can have many keys, so only its first key in each permitted range is checked.
        let mut next = lease.keys().next();
        while let Some(key) = next {
            self.keys(key, b"", usage)?;
            let end = self.permissions.and_then(|permissions| match usage {
                Use::Read => permissions.end_of_readable(key),
                Use::Write => permissions.end_of_writable(key),
            });
            next = end.and_then(|end| lease.first_key_from(end));
        }
        Ok(())
    }
}

#[derive(Clone, Copy)]
enum Use {
    Read,
    Write,
}

#[cfg(test)]
mod tests;
