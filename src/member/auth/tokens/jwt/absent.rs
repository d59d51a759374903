//! Stands in for JSON Web Tokens in a build without the feature `tls`, whose library signs them.

use std::convert::Infallible;
use std::time::Duration;

use super::{Claims, Clock, Options, TokenOptionError};
use crate::error::Error;

/// Unknown options are not the problem here.
pub(super) const OPTIONS: &[&str] = &["sign-method", "priv-key", "pub-key", "ttl"];

/// Would issue and verify JSON Web Tokens.
pub struct JwtTokens(Infallible);

impl JwtTokens {
    pub(super) fn load(
        _: &mut Options<'_>,
        _: impl Fn(&str) -> Result<Duration, String>,
        _: Clock,
    ) -> Result<JwtTokens, TokenOptionError> {
        Err(TokenOptionError(
            "the type \"jwt\" is not available, because this program was built without kvorum's \
             feature `tls`: add the feature in Cargo.toml, or use simple"
                .to_owned(),
        ))
    }

    /// See `jwt`.
    pub fn issue(&self, _: &Claims) -> Result<String, Error> {
        match self.0 {}
    }

    /// See `jwt`.
    pub fn verify(&self, _: &str) -> Option<Claims> {
        match self.0 {}
    }
}
