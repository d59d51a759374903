//! SHA-256 of RustCrypto, which needs no C compiler.

use hmac::{Hmac, Mac as _};
use sha2::Digest as _;

use super::Hash;

/// The longest key that HMAC uses as it is. A longer one is replaced by its hash.
const BLOCK_BYTES: usize = 64;

/// Computes a hash from successive pieces.
#[derive(Default)]
pub(crate) struct Sha256(sha2::Sha256);

impl Sha256 {
    /// Adds the next bytes.
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The hash of all bytes.
    pub(crate) fn finish(self) -> Hash {
        self.0.finalize().into()
    }
}

/// A key that authenticates messages.
pub(crate) struct Key(Hmac<sha2::Sha256>);

impl Key {
    /// Any number of bytes can be a key.
    pub(crate) fn new(key: &[u8]) -> Key {
        let mut block = [0; BLOCK_BYTES];
        let hashed;
        let short = if key.len() > BLOCK_BYTES {
            hashed = super::sha256(key);
            &hashed[..]
        } else {
            key
        };
        block.iter_mut().zip(short).for_each(|(to, from)| *to = *from);
        Key(Hmac::new(&block.into()))
    }

    /// The tag of the message that consists of these parts.
    pub(crate) fn sign(&self, parts: &[&[u8]]) -> Hash {
        let mut mac = self.0.clone();
        parts.iter().for_each(|part| mac.update(part));
        mac.finalize().into_bytes().into()
    }

    /// Whether `tag` is the tag of `message`. Takes the same time for all tags.
    pub(crate) fn verify(&self, message: &[u8], tag: &Hash) -> bool {
        self.0.clone().chain_update(message).verify(tag.into()).is_ok()
    }
}
