//! Generates the key of a certificate.

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};

/// Generates an ECDSA key on the curve P-256. The default curve of rcgen depends on its version.
pub(super) fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}
