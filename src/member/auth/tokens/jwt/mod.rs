//! JSON Web Tokens (RFC 7519) with etcd's claims: `username`, `revision` and `exp`. kvorum adds `password_id`.
//!
//! The crate jsonwebtoken lacks ES512, and the keys of `openssl ecparam -genkey`. Tokens are judged as by etcd's
//! library, golang-jwt: `exp` and `nbf` may be missing, and `iat` is ignored. The token must name the method of
//! `sign-method`: it cannot select another one.

mod key;
mod key_files;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::time::Duration;

use base64::Engine as _;
use serde_json::{Value, json};

use super::{BASE64, Claims, Clock, Options, TOKEN_BYTES_MAX, TokenOptionError, checked_length};
use crate::error::Error;
use key::Method;
use key_files::KeyFiles;

/// The names of the options.
pub(super) const OPTIONS: &[&str] = &["sign-method", "priv-key", "pub-key", "ttl"];
/// etcd's default of the option `ttl`.
const TTL_DEFAULT: Duration = Duration::from_secs(300);

/// Issues and verifies JSON Web Tokens.
pub struct JwtTokens {
    method: String,
    ttl: Duration,
    clock: Clock,
    keys: Arc<KeyFiles>,
    /// Keeps the thread running that checks the key files.
    _checking: Sender<()>,
}

impl JwtTokens {
    pub(super) fn load(
        options: &mut Options<'_>,
        parse_duration: impl Fn(&str) -> Result<Duration, String>,
        clock: Clock,
    ) -> Result<JwtTokens, TokenOptionError> {
        let name = options.take("sign-method").unwrap_or_default();
        let method = Method::named(name).ok_or_else(|| {
            TokenOptionError(format!(
                "sign-method is {name:?}; use HS256, RS256, PS256, ES256, the same with 384 or 512, \
                 or EdDSA"
            ))
        })?;
        let ttl = options.take("ttl").map_or(Ok(TTL_DEFAULT), |ttl| {
            let parsed = parse_duration(ttl).ok().filter(|ttl| !ttl.is_zero());
            parsed.ok_or_else(|| {
                TokenOptionError(format!("ttl is {ttl:?}; use a duration above zero, such as 10m"))
            })
        })?;
        let (private, public) = (options.take("priv-key"), options.take("pub-key"));
        let keys = Arc::new(KeyFiles::load(method, private, public)?);
        let _checking = keys.check_regularly()?;
        Ok(JwtTokens { method: name.to_owned(), ttl, clock, keys, _checking })
    }

    /// Issues a token with these claims.
    pub(crate) fn issue(&self, claims: &Claims) -> Result<String, Error> {
        let Claims { user, revision, password_id } = claims;
        let now = (self.clock)();
        let expires_secs = now.saturating_add(self.ttl).as_secs();
        let header = json!({"alg": self.method, "typ": "JWT"});
        let claims = json!({
            "username": user, "revision": revision, "password_id": password_id, "exp": expires_secs
        });
        let [header, claims] = [header, claims].map(|part| BASE64.encode(part.to_string()));
        let message = format!("{header}.{claims}");
        let signature = self.keys.current().sign(message.as_bytes())?;
        checked_length(format!("{message}.{}", BASE64.encode(signature)))
    }

    /// Returns the claims if the token is valid.
    pub fn verify(&self, token: &str) -> Option<Claims> {
        if token.len() > TOKEN_BYTES_MAX {
            return None;
        }
        let (message, signature) = token.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        let now = (self.clock)();
        let header: Value = serde_json::from_slice(&BASE64.decode(header).ok()?).ok()?;
        let is_authentic = header.get("alg")?.as_str()? == self.method
            && self.keys.current().verify(message.as_bytes(), &BASE64.decode(signature).ok()?);
        if !is_authentic {
            return None;
        }
        let claims: Value = serde_json::from_slice(&BASE64.decode(claims).ok()?).ok()?;
        // 0 means the same as a missing claim.
        let time = |name| claims.get(name).map_or(Some(0.0), Value::as_f64).map(f64::trunc);
        let (begins, expires, now) = (time("nbf")?, time("exp")?, now.as_secs() as f64);
        if now < begins || (expires != 0.0 && now >= expires) {
            return None;
        }
        let user = claims.get("username")?.as_str()?;
        let revision = claims.get("revision")?;
        let revision = revision.as_u64().or_else(|| revision.as_f64().map(|n| n as u64))?;
        let password_id = claims.get("password_id").and_then(Value::as_str).map(str::to_owned);
        Some(Claims { user: user.to_owned(), revision, password_id })
    }
}
