//! Gets the snapshot of a member that has started without a quorum.
//!
//! Such a member answers no HTTP/2 connection, as in etcd. But kvorum accepts this one gRPC call over HTTP/1.

use std::time::Duration;

use axum::body::Body;
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderValue, Request};
use kvorum::pb::etcdserverpb::{AuthenticateRequest, SnapshotResponse};
use kvorum_member::pb::rpc;
use kvorum_server::api::LOGIN_KEY;
use kvorum_server::client::remote::Credentials;
use kvorum_server::transport::connector::send_http1;
use prost::Message as _;
use tokio::time::timeout;
use tonic::codec::BufferSettings;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Status, Streaming};
use tonic_prost::ProstDecoder;

use crate::program::cli::client::{Client, failure};
use crate::program::failure::Failure;

const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
/// A gRPC message without content: the flag for compression, and the length.
const EMPTY_MESSAGE: &[u8] = &[0; 5];

/// Asks for the snapshot. Returns `None` if no such member answers within `limit`.
///
/// # Errors
/// The member refuses the call.
pub(super) async fn begin(
    client: &Client,
    limit: Duration,
) -> Result<Option<Streaming<SnapshotResponse>>, Failure> {
    let (url, settings) = (client.url(), &client.settings);
    let tls = settings.tls_for(url).map_err(Failure::new)?;
    let sent = send_http1(url, settings.dial, tls, request(&settings.credentials)?);
    let Ok(Ok(response)) = timeout(limit, sent).await else { return Ok(None) };
    if response.headers().get(CONTENT_TYPE) != Some(&GRPC) {
        return Ok(None);
    }
    if let Some(refusal) = Status::from_header_map(response.headers()) {
        return Err(failure(url, &refusal));
    }
    let (status, decoder) = (response.status(), ProstDecoder::new(BufferSettings::default()));
    Ok(Some(Streaming::new_response(decoder, response.into_body(), status, None, None)))
}

fn request(credentials: &Credentials) -> Result<Request<Body>, Failure> {
    let mut metadata = MetadataMap::new();
    match credentials.clone() {
        Credentials::None => {}
        // A login needs a quorum, so the password is part of the call.
        Credentials::Password(name, password) => {
            let login = AuthenticateRequest { name, password }.encode_to_vec();
            metadata.insert_bin(LOGIN_KEY, MetadataValue::from_bytes(&login));
        }
        Credentials::Token(token) => {
            let invalid = |_| Failure::new("--auth-jwt-token has characters that no token has");
            metadata.insert("token", token.parse().map_err(invalid)?);
        }
    }
    let request =
        Request::post(rpc::SNAPSHOT.path).header(CONTENT_TYPE, GRPC).header(TE, "trailers");
    let mut request = request.body(Body::from(EMPTY_MESSAGE)).map_err(Failure::new)?;
    request.headers_mut().extend(metadata.into_headers());
    Ok(request)
}
