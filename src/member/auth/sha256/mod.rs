//! SHA-256, and message authentication with it (HMAC).
//!
//! Both come from the library that TLS uses, or from a smaller one in a build without the feature `tls`.

#[cfg(feature = "tls")]
mod aws_lc;
#[cfg(not(feature = "tls"))]
mod rust_crypto;
#[cfg(test)]
mod tests;

#[cfg(feature = "tls")]
pub(crate) use aws_lc::{Key, Sha256};
#[cfg(not(feature = "tls"))]
pub(crate) use rust_crypto::{Key, Sha256};

/// The length of a hash, and of a tag that authenticates a message.
pub(crate) const HASH_BYTES: usize = 32;

/// A SHA-256.
pub(crate) type Hash = [u8; HASH_BYTES];

/// The hash of `bytes`.
pub(crate) fn sha256(bytes: &[u8]) -> Hash {
    let mut hash = Sha256::default();
    hash.update(bytes);
    hash.finish()
}
