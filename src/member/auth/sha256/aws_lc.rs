//! SHA-256 of aws-lc.

use aws_lc_rs::{digest, hmac};

use super::Hash;

/// Computes a hash from successive pieces.
pub(crate) struct Sha256(digest::Context);

impl Default for Sha256 {
    fn default() -> Sha256 {
        Sha256(digest::Context::new(&digest::SHA256))
    }
}

impl Sha256 {
    /// Adds the next bytes.
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The hash of all bytes.
    pub(crate) fn finish(self) -> Hash {
        hash(self.0.finish().as_ref())
    }
}

/// A key that authenticates messages.
pub(crate) struct Key(hmac::Key);

impl Key {
    /// Any number of bytes can be a key.
    pub(crate) fn new(key: &[u8]) -> Key {
        Key(hmac::Key::new(hmac::HMAC_SHA256, key))
    }

    /// The tag of the message that consists of these parts.
    pub(crate) fn sign(&self, parts: &[&[u8]]) -> Hash {
        let mut context = hmac::Context::with_key(&self.0);
        parts.iter().for_each(|part| context.update(part));
        hash(context.sign().as_ref())
    }

    /// Whether `tag` is the tag of `message`. Takes the same time for all tags.
    pub(crate) fn verify(&self, message: &[u8], tag: &Hash) -> bool {
        hmac::verify(&self.0, message, tag).is_ok()
    }
}

fn hash(bytes: &[u8]) -> Hash {
    // SHA-256 always has this length.
    bytes.try_into().unwrap_or_default()
}
