//! Generates and reuses the self-signed certificate of `--auto-tls`.
//!
//! Files that cannot be used are renamed, never deleted. The certificate is written after its key,
//! so both files are complete if both exist.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use kvorum_member::os::atomic_file::{self, Syncs};
use tokio_rustls::rustls::crypto::aws_lc_rs;

use super::generated_key::generate_key;
use super::x509::{Certificate, LEAF};
use super::{AutoTls, Side, TlsError, files};

/// etcd's length of a year for the validity of a self-signed certificate.
const DAYS_PER_YEAR: u32 = 365;

/// Returns the paths of the certificate and the key in `auto.dir`. Generates them unless both exist
/// and are usable.
pub(super) fn self_signed(side: Side, auto: &AutoTls) -> Result<(PathBuf, PathBuf), TlsError> {
    let (cert_path, key_path) = (auto.dir.join("cert.pem"), auto.dir.join("key.pem"));
    let fail = |reason: String| TlsError::Generate {
        flag: side.flag("auto-tls"),
        dir: auto.dir.clone(),
        reason,
    };
    if cert_path.exists() && key_path.exists() {
        let Err(error @ TlsError::Content { .. }) = check_pair(side, &cert_path, &key_path) else {
            return Ok((cert_path, key_path));
        };
        // The certificate has expired, or a file is damaged.
        for path in [&cert_path, &key_path] {
            fs::rename(path, path.with_extension("pem.unusable"))
                .map_err(|source| fail(format!("{error}; cannot rename the file: {source}")))?;
        }
        tracing::warn!(
            %error,
            kept_as = %cert_path.with_extension("pem.unusable").display(),
            "cannot use the existing self-signed certificate: renaming it and generating a new one"
        );
    }
    if auto.validity_years == 0 {
        return Err(fail("--self-signed-cert-validity must be at least 1 year".to_owned()));
    }

    let hosts: Vec<String> = auto.hosts.iter().filter(|host| !host.is_empty()).cloned().collect();
    let mut params =
        rcgen::CertificateParams::new(hosts).map_err(|error| fail(error.to_string()))?;
    let mut name = rcgen::DistinguishedName::new();
    name.push(rcgen::DnType::OrganizationName, "kvorum");
    params.distinguished_name = name;
    params.key_usages =
        vec![rcgen::KeyUsagePurpose::DigitalSignature, rcgen::KeyUsagePurpose::KeyEncipherment];
    params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
    if side == Side::Peer {
        params.extended_key_usages.push(rcgen::ExtendedKeyUsagePurpose::ClientAuth);
    }
    let days = DAYS_PER_YEAR.saturating_mul(auto.validity_years.min(1000));
    let now = SystemTime::now();
    params.not_before = now.into();
    params.not_after = (now + Duration::from_secs(u64::from(days) * 24 * 60 * 60)).into();
    let (cert, key) = generate_key()
        .and_then(|key| Ok((params.self_signed(&key)?, key)))
        .map_err(|error| fail(error.to_string()))?;

    let store = || -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&auto.dir)?;
        // Write the certificate last, so that both files are complete if both exist.
        replace(&key_path, &key.serialize_pem(), 0o600)?;
        replace(&cert_path, &cert.pem(), 0o644)
    };
    store().map_err(|error| fail(error.to_string()))?;
    tracing::warn!(
        cert_file = %cert_path.display(),
        validity_years = auto.validity_years,
        "generated self-signed certificate. To renew it, remove the certificate and its key, and \
         restart"
    );
    Ok((cert_path, key_path))
}

/// Checks that the certificate and the key match, and that the certificate has not expired.
fn check_pair(side: Side, cert: &Path, key: &Path) -> Result<(), TlsError> {
    let pair = files::certified_key(side, cert, key, &aws_lc_rs::default_provider())?;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    pair.cert
        .first()
        .map_or(Ok(()), |leaf| Certificate::parse(leaf)?.check_dates(LEAF, now))
        .map_err(|error| files::content(&side.flag("cert-file"), cert, error.to_string()))
}

fn replace(path: &Path, content: &str, mode: u32) -> io::Result<()> {
    let temporary = path.with_extension("pem.new");
    atomic_file::write(&temporary, path, content.as_bytes(), mode, Syncs::Content)
}
