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
pub use aws_lc::{Key, Sha256};
#[cfg(not(feature = "tls"))]
pub use rust_crypto::{Key, Sha256};

/// The length of a hash, and of a tag that authenticates a message.
pub const HASH_BYTES: usize = 32;

/// A SHA-256.
pub type Hash = [u8; HASH_BYTES];

/// The hash of `bytes`.
pub fn sha256(bytes: &[u8]) -> Hash {
    let mut hash = Sha256::default();
    hash.update(bytes);
    hash.finish()
}
