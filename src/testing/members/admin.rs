//! The calls that a test cluster itself sends to a member. They meet no faults of requests, and are sent
//! as root if the cluster knows the password.

use std::sync::Arc;

use http::uri::PathAndQuery;
use prost::Message;
use tokio::sync::Mutex as AsyncMutex;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::client::error_of;
use crate::error::Error;
use crate::pb::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
    AuthenticateRequest, AuthenticateResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    LeaseRevokeRequest, RangeRequest, RangeResponse,
};
use crate::testing::faults::layer::OWN_CALL;

const ROOT: &str = "root";

/// See the module documentation. Clones share the token.
#[derive(Clone)]
pub(crate) struct Admin {
    channel: Channel,
    password: Option<String>,
    token: Arc<AsyncMutex<Option<AsciiMetadataValue>>>,
}

impl Admin {
    pub(crate) fn new(channel: Channel, password: Option<String>) -> Admin {
        Admin { channel, password, token: Arc::default() }
    }

    /// Calls a method. Use `()` for a response that is not needed.
    pub(crate) async fn call<M, R>(&self, path: &'static str, message: M) -> Result<R, Status>
    where
        M: Message + Clone + 'static,
        R: Message + Default + 'static,
    {
        let used = self.token.lock().await.clone();
        let answer = self.send(path, message.clone(), used.clone()).await;
        let is_refused = answer.as_ref().is_err_and(needs_user);
        let Some(password) = self.password.clone().filter(|_| is_refused) else { return answer };
        let mut token = self.token.lock().await;
        if *token == used {
            let request = AuthenticateRequest { name: ROOT.to_owned(), password };
            let new: AuthenticateResponse =
                self.send("/etcdserverpb.Auth/Authenticate", request, None).await?;
            *token = new.token.parse().ok();
        }
        let new = token.clone();
        drop(token);
        self.send(path, message, new).await
    }

    async fn send<M: Message + 'static, R: Message + Default + 'static>(
        &self,
        path: &'static str,
        message: M,
        token: Option<AsciiMetadataValue>,
    ) -> Result<R, Status> {
        let mut request = Request::new(message);
        request.metadata_mut().insert(OWN_CALL, AsciiMetadataValue::from_static("1"));
        if let Some(token) = token {
            request.metadata_mut().insert("token", token);
        }
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let (path, codec) = (PathAndQuery::from_static(path), tonic_prost::ProstCodec::default());
        Ok(grpc.unary(request, path, codec).await?.into_inner())
    }

    pub(crate) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.call("/etcdserverpb.KV/Range", request).await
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
        self.call::<_, ()>("/etcdserverpb.Auth/UserGrantRole", grant).await?;
        self.call("/etcdserverpb.Auth/AuthEnable", AuthEnableRequest {}).await
    }
}

/// Whether a call was refused because it has no valid token.
pub(crate) fn needs_user(status: &Status) -> bool {
    matches!(
        error_of(status),
        Error::UserEmpty
            | Error::PermissionDenied
            | Error::InvalidAuthToken
            | Error::AuthOldRevision
    )
}

/// A result in which this code is no error.
fn unless(code: Code, result: Result<(), Status>) -> Result<(), Status> {
    result.or_else(|status| if status.code() == code { Ok(()) } else { Err(status) })
}
