//! The calls that a test cluster itself sends to a member. They meet no faults of requests, and are sent
//! as root if the cluster knows the password.

use kvorum_member::pb::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
    CompactionRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, RangeRequest, RangeResponse,
};
use kvorum_server::client::remote::{Credentials, KEEP_ALIVE, RANGE, Remote};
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
    pub(crate) async fn call<R: Message + Default>(
        &self,
        path: &'static str,
        message: impl Message,
    ) -> Result<R, Status> {
        self.remote.call(path, message).await
    }

    pub(crate) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.call(RANGE, request).await
    }

    pub(crate) async fn revision(&self) -> Result<i64, Status> {
        let now = self.range(RangeRequest { key: "\0".into(), ..Default::default() }).await?;
        Ok(now.header.map_or(0, |header| header.revision))
    }

    /// Compacts up to this revision, unless that has happened before. Returns the revision.
    pub(crate) async fn compact(&self, revision: i64) -> Result<i64, Status> {
        let request = CompactionRequest { revision, physical: false };
        unless(Code::OutOfRange, self.call("/etcdserverpb.KV/Compact", request).await)
            .map(|()| revision)
    }

    /// Renews these leases once.
    pub(crate) async fn renew(&self, ids: &[i64]) -> Result<(), Status> {
        let requests = ids.iter().map(|id| LeaseKeepAliveRequest { id: *id }).collect();
        let session = self.remote.log_in().await?;
        let (_requests, mut responses) =
            session.open::<_, LeaseKeepAliveResponse>(KEEP_ALIVE, requests).await?;
        for _ in ids {
            responses.message().await?;
        }
        Ok(())
    }

    /// The IDs of all leases.
    pub(crate) async fn leases(&self) -> Result<Vec<i64>, Status> {
        let path = "/etcdserverpb.Lease/LeaseLeases";
        let all: LeaseLeasesResponse = self.call(path, LeaseLeasesRequest {}).await?;
        Ok(all.leases.iter().map(|lease| lease.id).collect())
    }

    /// Revokes a lease if it exists. The request is committed like a write in any case.
    pub(crate) async fn revoke(&self, id: i64) -> Result<(), Status> {
        let revoked = self.call("/etcdserverpb.Lease/LeaseRevoke", LeaseRevokeRequest { id }).await;
        unless(Code::NotFound, revoked)
    }

    /// Adds the user root and enables authentication, if there is a password.
    pub(crate) async fn enable_authentication(&self) -> Result<(), Status> {
        let Some(password) = self.password.clone() else { return Ok(()) };
        let root = || ROOT.to_owned();
        // They exist if the directory was kept.
        let exists = Code::FailedPrecondition;
        let user = AuthUserAddRequest { name: root(), password, ..Default::default() };
        unless(exists, self.call("/etcdserverpb.Auth/UserAdd", user).await)?;
        let role = AuthRoleAddRequest { name: root() };
        unless(exists, self.call("/etcdserverpb.Auth/RoleAdd", role).await)?;
        let grant = AuthUserGrantRoleRequest { user: root(), role: root() };
        self.call::<()>("/etcdserverpb.Auth/UserGrantRole", grant).await?;
        self.call("/etcdserverpb.Auth/AuthEnable", AuthEnableRequest {}).await
    }
}

/// A result in which this code is no error.
fn unless(code: Code, result: Result<(), Status>) -> Result<(), Status> {
    result.or_else(|status| if status.code() == code { Ok(()) } else { Err(status) })
}
