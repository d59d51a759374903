//! The headers with which a client proves who it is.

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName, HeaderValue};
use kvorum_member::engine::Credentials;

use crate::transport::listener::Connection;

/// The metadata keys with a token, in the order in which etcd looks for them. Its clients use the
/// first one, and HTTP clients the second one.
static TOKEN_KEYS: [HeaderName; 2] = [HeaderName::from_static("token"), AUTHORIZATION];
/// etcd's JSON gateway passes a client's `Accept` header in this key. It can be in front of this server.
static GATEWAY_KEY: HeaderName = HeaderName::from_static("grpcgateway-accept");

/// It has no `Debug`, so that no token gets into a log.
pub(in crate::api) struct Proof {
    token: Option<HeaderValue>,
    /// Otherwise the certificate is the one of etcd's gateway, not of the client. The gateway of this server
    /// (`crate::api::gateway`) removes the certificate itself.
    is_direct: bool,
}

impl Proof {
    pub(in crate::api) fn of(headers: &HeaderMap) -> Proof {
        let token = TOKEN_KEYS.iter().find_map(|key| headers.get(key)).cloned();
        Proof { token, is_direct: !headers.contains_key(&GATEWAY_KEY) }
    }

    pub(in crate::api) fn credentials(&self, connection: Option<&Connection>) -> Credentials {
        let token = self.token.as_ref().map(|token| {
            // A token that is not text is invalid, not missing.
            let token = token.to_str().unwrap_or_default();
            token.strip_prefix("Bearer ").unwrap_or(token).to_owned()
        });
        Credentials {
            token,
            common_name: connection
                .filter(|_| self.is_direct)
                .and_then(|connection| connection.peer_common_name.clone())
                .filter(|name| !name.is_empty()),
            remote: connection.and_then(|connection| connection.remote),
            method: None,
        }
    }
}
