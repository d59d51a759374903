//! The calls that a test cluster itself sends to a member. They meet no faults of requests, and are sent
//! as root if the cluster knows the password.

use kvorum_member::pb::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
    CompactionRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest, RangeRequest,
    RangeResponse,
};
use kvorum_member::pb::rpc::{self, Rpc};
use kvorum_server::client::remote::{Credentials, Remote};
use prost::Message;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::faults::layer::OWN_CALL;

const ROOT: &str = "root";

/// See the module documentation. Clones share the token.
#[derive(Clone)]
pub(crate) struct Admin {
    remote: Remote,
    password: Option<String>,
}

impl Admin {
    pub(crate) fn new(channel: Channel, password: Option<String>) -> Admin {
        let root =
            password.clone().map(|password| Credentials::Password(ROOT.to_owned(), password));
        let remote = Remote::new(channel, root.unwrap_or_default()).lazily();
        Admin { remote: remote.with_header(OWN_CALL, "1"), password }
    }

    /// See [`Remote::call`].
    pub(crate) async fn call<Q: Message, A: Message + Default>(
        &self,
        method: Rpc<Q, A>,
        request: Q,
    ) -> Result<A, Status> {
        self.remote.call(method, request).await
    }

    pub(crate) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.call(rpc::RANGE, request).await
    }

    pub(crate) async fn revision(&self) -> Result<i64, Status> {
        let now = self.range(RangeRequest { key: "\0".into(), ..Default::default() }).await?;
        Ok(now.header.map_or(0, |header| header.revision))
    }

    /// Compacts up to this revision, unless that has happened before. Returns the revision.
    pub(crate) async fn compact(&self, revision: i64) -> Result<i64, Status> {
        let request = CompactionRequest { revision, physical: false };
        unless(Code::OutOfRange, self.call(rpc::COMPACT, request).await.map(drop))
            .map(|()| revision)
    }

    /// Renews these leases once.
    pub(crate) async fn renew(&self, ids: &[i64]) -> Result<(), Status> {
        let requests = ids.iter().map(|id| LeaseKeepAliveRequest { id: *id }).collect();
        let session = self.remote.log_in().await?;
        let (_requests, mut responses) = session.open(rpc::LEASE_KEEP_ALIVE, requests).await?;
        for _ in ids {
            responses.message().await?;
        }
        Ok(())
    }

    /// The IDs of all leases.
    pub(crate) async fn leases(&self) -> Result<Vec<i64>, Status> {
        let all = self.call(rpc::LEASE_LEASES, LeaseLeasesRequest {}).await?;
        Ok(all.leases.iter().map(|lease| lease.id).collect())
    }

    /// Revokes a lease if it exists. The request is committed like a write in any case.
    pub(crate) async fn revoke(&self, id: i64) -> Result<(), Status> {
        let revoked = self.call(rpc::LEASE_REVOKE, LeaseRevokeRequest { id }).await.map(drop);
        unless(Code::NotFound, revoked)
    }

    /// Adds the user root and enables authentication, if there is a password.
    pub(crate) async fn enable_authentication(&self) -> Result<(), Status> {
        let Some(password) = self.password.clone() else { return Ok(()) };
        let root = || ROOT.to_owned();
        // They exist if the directory was kept.
        let exists = Code::FailedPrecondition;
        let user = AuthUserAddRequest { name: root(), password, ..Default::default() };
        unless(exists, self.call(rpc::USER_ADD, user).await.map(drop))?;
        let role = AuthRoleAddRequest { name: root() };
        unless(exists, self.call(rpc::ROLE_ADD, role).await.map(drop))?;
        let grant = AuthUserGrantRoleRequest { user: root(), role: root() };
        self.call(rpc::USER_GRANT_ROLE, grant).await?;
        self.call(rpc::AUTH_ENABLE, AuthEnableRequest {}).await.map(drop)
    }
}

/// A result in which this code is no error.
fn unless(code: Code, result: Result<(), Status>) -> Result<(), Status> {
    result.or_else(|status| if status.code() == code { Ok(()) } else { Err(status) })
}
