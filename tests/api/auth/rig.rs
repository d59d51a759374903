//! Calls any gRPC method with or without a token, and adds users.

use std::sync::LazyLock;

use bytes::Bytes;
use kvorum::pb::authpb::{Permission, permission::Type};
use kvorum::pb::etcdserverpb::*;
use prost::Message;
use test_common::grpc::{RawCodec, Wire};
use test_support::wait::soon;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

pub(crate) static WIRE: LazyLock<Wire> = LazyLock::new(Wire::new);

/// A client of one user, or of nobody.
#[derive(Clone)]
pub(crate) struct Caller {
    grpc: tonic::client::Grpc<Channel>,
    token: Option<String>,
}

/// A call whose responses are read one by one. Dropping it cancels the call.
pub(crate) struct Call {
    /// The client's side of a stream stays open as long as this exists.
    _requests: Option<mpsc::Sender<Bytes>>,
    responses: Streaming<Bytes>,
}

impl Call {
    /// The next response in encoded form, or `None` at the end of the stream.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        soon("a response", self.responses.message()).await
    }
}

impl Caller {
    /// A client without a token.
    pub(crate) fn new(channel: Channel) -> Caller {
        Caller { grpc: tonic::client::Grpc::new(channel), token: None }
    }

    /// The same client with this token, or without any.
    pub(crate) fn with_token(&self, token: Option<String>) -> Caller {
        Caller { token, ..self.clone() }
    }

    /// The same client with a token for this password.
    pub(crate) async fn login(&self, name: &str, password: &str) -> Caller {
        let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        let response = self.call::<AuthenticateResponse>("Auth/Authenticate", request).await;
        self.with_token(Some(response.unwrap().token))
    }

    /// The token that it sends.
    pub(crate) fn token(&self) -> &str {
        self.token.as_deref().expect("the caller has a token")
    }

    /// Sends requests to `method` (`etcdserverpb.KV/Range`).
    pub(crate) async fn open(&self, method: &str, requests: Vec<Bytes>) -> Result<Call, Status> {
        let is_stream = WIRE.method(method).expect(method).is_client_streaming();
        let (sender, receiver) = mpsc::channel(requests.len());
        for request in requests {
            sender.try_send(request).unwrap();
        }
        let requests = is_stream.then_some(sender);
        let mut request = Request::new(ReceiverStream::new(receiver));
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.parse().unwrap());
        }
        let mut grpc = self.grpc.clone();
        soon("a connection", grpc.ready()).await.unwrap();
        let path = format!("/{method}").parse().unwrap();
        let responses = soon(method, grpc.streaming(request, path, RawCodec)).await?.into_inner();
        Ok(Call { _requests: requests, responses })
    }

    /// Sends one request to a method of etcd's API (`KV/Range`) and returns the first response.
    /// `()` is any response.
    pub(crate) async fn call<R: Message + Default>(
        &self,
        method: &str,
        request: impl Message,
    ) -> Result<R, Status> {
        let method = format!("etcdserverpb.{method}");
        let mut call = self.open(&method, vec![request.encode_to_vec().into()]).await?;
        let response = call.next().await?.expect("a response");
        Ok(R::decode(response).expect("a response of this type"))
    }

    /// Calls a method that must succeed.
    #[track_caller]
    pub(crate) fn done(
        &self,
        method: &'static str,
        request: impl Message,
    ) -> impl Future<Output = ()> {
        let caller = std::panic::Location::caller();
        async move {
            if let Err(status) = self.call::<()>(method, request).await {
                panic!("{method} failed at {caller}: {status:?}");
            }
        }
    }

    /// Adds a user who has a role of the same name with these permissions.
    pub(crate) async fn add_user(
        &self,
        name: &str,
        password: &str,
        granted: &[(Type, &'static str, &'static str)],
    ) {
        let name = name.to_owned();
        let password = password.to_owned();
        let user = AuthUserAddRequest { name: name.clone(), password, ..Default::default() };
        self.done("Auth/UserAdd", user).await;
        self.done("Auth/RoleAdd", AuthRoleAddRequest { name: name.clone() }).await;
        for &(of, key, range_end) in granted {
            let (key, range_end) = (key.into(), range_end.into());
            let perm = Some(Permission { perm_type: of.into(), key, range_end });
            let grant = AuthRoleGrantPermissionRequest { name: name.clone(), perm };
            self.done("Auth/RoleGrantPermission", grant).await;
        }
        let grant = AuthUserGrantRoleRequest { user: name.clone(), role: name };
        self.done("Auth/UserGrantRole", grant).await;
    }

    /// Grants a lease of an hour and writes a key with it.
    pub(crate) async fn put_leased(&self, lease: i64, key: &'static str) {
        self.done("Lease/LeaseGrant", LeaseGrantRequest { id: lease, ttl: 3600 }).await;
        self.done("KV/Put", PutRequest { lease, ..put(key) }).await;
    }
}

/// Writes `value` to a key.
pub(crate) fn put(key: &'static str) -> PutRequest {
    PutRequest { key: key.into(), value: "value".into(), ..Default::default() }
}

/// Reads a range. An empty `range_end` means one key.
pub(crate) fn range(key: &'static str, range_end: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: range_end.into(), ..Default::default() }
}

/// Deletes one key.
pub(crate) fn delete(key: &'static str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into(), ..Default::default() }
}

/// A transaction without comparisons, so that `success` runs.
pub(crate) fn txn(success: Vec<request_op::Request>) -> TxnRequest {
    let operation = |request| RequestOp { request: Some(request) };
    TxnRequest { success: success.into_iter().map(operation).collect(), ..Default::default() }
}

/// Asserts that a call was refused because the user lacks a permission.
#[track_caller]
pub(crate) fn denied<T: std::fmt::Debug>(result: Result<T, Status>) {
    refused(result, Code::PermissionDenied, "etcdserver: permission denied");
}

/// Asserts that a call failed with this code and exactly this text.
#[track_caller]
pub(crate) fn refused<T: std::fmt::Debug>(result: Result<T, Status>, code: Code, text: &str) {
    let status = result.expect_err("a refusal");
    assert_eq!((status.code(), status.message()), (code, text));
}
