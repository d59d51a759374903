//! Tokens that clients get for their password: `--auth-token` and `--auth-token-ttl`.

mod claims;
#[cfg(feature = "tls")]
mod jwt;
#[cfg(not(feature = "tls"))]
#[path = "jwt/absent.rs"]
mod jwt;
#[warn(missing_debug_implementations, missing_docs)]
mod options;
mod simple;
#[cfg(test)]
mod tests;

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use base64::engine::general_purpose::{GeneralPurpose, URL_SAFE_NO_PAD};

use crate::auth::sha256::sha256;
use crate::error::Error;
pub(crate) use claims::Claims;
pub(crate) use jwt::JwtTokens;
use options::Options;
pub(crate) use simple::SimpleTokens;

/// A longer token is neither issued nor read.
const TOKEN_BYTES_MAX: usize = 16 * 1024;
/// etcd's TTL of simple tokens if `--auth-token-ttl` is 0.
const SIMPLE_TTL_DEFAULT: Duration = Duration::from_secs(300);

/// Refuses all that it would not write itself, so that a changed token is never valid.
const BASE64: GeneralPurpose = URL_SAFE_NO_PAD;

/// The time since 1970, or since another moment. Tests have a clock of their own.
type Clock = Box<dyn Fn() -> Duration + Send + Sync>;

/// The kind of tokens that `--auth-token` selects.
pub enum Tokens {
    /// `simple`: signed with a secret of the user.
    Simple(SimpleTokens),
    /// `jwt,…`: signed with a key from a file.
    Jwt(JwtTokens),
    /// An empty option: no token is valid, and clients use certificates.
    None,
}

/// `--auth-token` cannot be used. The text says why, and what to do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("--auth-token: {0}")]
pub struct TokenOptionError(String);

impl TokenOptionError {
    /// Adds the names of options that may be misspelled.
    fn with_unknown(self, unknown: &[&str]) -> TokenOptionError {
        match unknown {
            [] => self,
            names => TokenOptionError(format!(
                "{}. Unknown options: {}; the options are {}",
                self.0,
                names.join(", "),
                jwt::OPTIONS.join(", ")
            )),
        }
    }
}

impl Tokens {
    /// Reads `--auth-token` and the key files that it names. `parse_duration` parses Go's durations.
    pub fn load(
        option: &str,
        simple_ttl: Duration,
        parse_duration: impl Fn(&str) -> Result<Duration, String>,
    ) -> Result<Tokens, TokenOptionError> {
        let clock =
            Box::new(|| SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO));
        let mut options = Options::parse(option)?;
        let tokens = match options.kind {
            "simple" => {
                let ttl = if simple_ttl.is_zero() { SIMPLE_TTL_DEFAULT } else { simple_ttl };
                let began = Instant::now();
                Tokens::Simple(SimpleTokens::new(ttl, clock, Box::new(move || began.elapsed())))
            }
            "jwt" => {
                let unknown = options.unknown(jwt::OPTIONS);
                let loaded = JwtTokens::load(&mut options, parse_duration, clock);
                Tokens::Jwt(loaded.map_err(|error| error.with_unknown(&unknown))?)
            }
            "" => {
                tracing::warn!(
                    "--auth-token is empty, so users cannot log in with a password; set it to \
                     simple, or use client certificates"
                );
                Tokens::None
            }
            _ => {
                // The value is not shown, because it may be a token.
                let text = "the type is unknown; use simple or jwt. The value is not a token";
                return Err(TokenOptionError(text.to_owned()));
            }
        };
        options.warn_of_unused();
        Ok(tokens)
    }
}

/// Identifies a token in logs without revealing it, as in etcd.
pub(crate) fn fingerprint(token: &str) -> String {
    sha256(token.as_bytes()).iter().take(6).map(|byte| format!("{byte:02x}")).collect()
}

/// Refuses a token that [`TOKEN_BYTES_MAX`] makes useless: the user's name is too long.
fn checked_length(token: String) -> Result<String, Error> {
    if token.len() > TOKEN_BYTES_MAX { Err(Error::RequestTooLarge) } else { Ok(token) }
}
