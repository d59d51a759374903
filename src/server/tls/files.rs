//! Loads certificates, keys and revocation lists from files. Errors name the flag and the file.

use std::path::Path;
use std::sync::Arc;

use kvorum_member::os::input::{DATA_BYTES_MAX, read_file};
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::{CertifiedKey, SigningKey};

use super::pem::{self, Block};
use super::revoked::Revoked;
use super::x509::Certificate;
use super::{Side, TlsError};

pub(super) fn content(flag: &str, path: &Path, reason: impl Into<String>) -> TlsError {
    TlsError::Content { flag: flag.to_owned(), path: path.to_owned(), reason: reason.into() }
}

fn read(flag: &str, path: &Path) -> Result<Vec<u8>, TlsError> {
    if path.to_string_lossy().contains("PRIVATE KEY-----") {
        let reason = "the value is a key, not a path. Save it in a file, and give the path";
        return Err(content(flag, Path::new("(hidden)"), reason));
    }
    read_file(path, DATA_BYTES_MAX).map_err(|source| TlsError::Read {
        flag: flag.to_owned(),
        path: path.to_owned(),
        source,
    })
}

fn blocks(flag: &str, path: &Path) -> Result<Vec<Block>, TlsError> {
    pem::blocks(&read(flag, path)?).map_err(|reason| content(flag, path, reason))
}

/// The certificates in a file. There is at least one.
pub(super) fn certificates(flag: &str, path: &Path) -> Result<Vec<Block>, TlsError> {
    let mut blocks = blocks(flag, path)?;
    blocks.retain(|block| block.label == "CERTIFICATE");
    if blocks.is_empty() {
        return Err(content(flag, path, "it contains no PEM certificate"));
    }
    Ok(blocks)
}

/// Loads `--trusted-ca-file`. Other blocks in the file, for example keys, are ignored.
pub(super) fn roots(flag: &str, path: &Path) -> Result<Vec<Certificate>, TlsError> {
    let mut blocks = certificates(flag, path)?;
    // etcd starts with such a file, and does not trust the indented ones.
    if blocks.iter().any(|block| block.is_indented) && !blocks.iter().all(|block| block.is_indented)
    {
        blocks.retain(|block| !block.is_indented);
        tracing::warn!(
            flag,
            path = %path.display(),
            "ignored indented CA certificates, because others in the file are not indented. To \
             trust them, remove the white space"
        );
    }
    let parse = |block: &Block| {
        Certificate::parse(&block.der).map_err(|error| content(flag, path, error.to_string()))
    };
    blocks.iter().map(parse).collect()
}

/// Loads `--client-crl-file` or `--peer-crl-file`.
pub(super) fn revoked(flag: &str, path: &Path) -> Result<Revoked, TlsError> {
    Revoked::parse(&read(flag, path)?).map_err(|reason| content(flag, path, reason))
}

/// Loads the own certificate, its chain and its key, and checks that the key belongs to it. As in Go,
/// the certificate may have expired, and only the first one of the chain is read.
pub(super) fn certified_key(
    side: Side,
    cert: &Path,
    key: &Path,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, TlsError> {
    let (cert_flag, key_flag) = (side.flag("cert-file"), side.flag("key-file"));
    let chain = certificates(&cert_flag, cert)?;
    let leaf =
        Certificate::parse(chain.first().map(|block| block.der.as_slice()).unwrap_or_default())
            .map_err(|error| content(&cert_flag, cert, error.to_string()))?;
    let own = private_key(&key_flag, key, provider)?;
    if own.public_key().is_none_or(|public| public.as_ref() != leaf.key_info()) {
        let reason = format!("it is not the key of {cert_flag} {}", cert.display());
        return Err(content(&key_flag, key, reason));
    }
    Ok(CertifiedKey::new(
        chain.into_iter().map(|block| CertificateDer::from(block.der)).collect(),
        own,
    ))
}

fn private_key(
    flag: &str,
    path: &Path,
    provider: &CryptoProvider,
) -> Result<Arc<dyn SigningKey>, TlsError> {
    let is_key = |block: &Block| block.label.ends_with("PRIVATE KEY");
    let Some(block) = blocks(flag, path)?.into_iter().find(is_key) else {
        return Err(content(flag, path, "it contains no PEM private key"));
    };
    if block.is_encrypted {
        let reason = format!(
            "the key is encrypted, and a server cannot ask for its password. Decrypt it with \
             `openssl pkey -in {} -out decrypted.key`",
            path.display()
        );
        return Err(content(flag, path, reason));
    }
    // As in Go, the name of the block does not say which format it has.
    let formats = [
        PrivateKeyDer::Pkcs8(block.der.clone().into()),
        PrivateKeyDer::Pkcs1(block.der.clone().into()),
        PrivateKeyDer::Sec1(block.der.into()),
    ];
    let load = |key| provider.key_provider.load_private_key(key).ok();
    formats.into_iter().find_map(load).ok_or_else(|| {
        let reason = "its private key cannot be used. It must be RSA with 2048 to 8192 bits, ECDSA \
                      with P-256, P-384 or P-521, or Ed25519";
        content(flag, path, reason)
    })
}
