//! Decides whether the other side of a TLS connection is who it must be.
//!
//! ```text
//! Trust (from the files) ─┐
//!                         ├─ Verifier ── rustls calls it during the handshake
//! Outcome (of this one) ──┘      └─▶ Outcome: the names in the certificate, or why it was refused
//! ```
//!
//! - Everything is checked during the handshake, also the flags that allow only some certificates.
//!   So the other side receives a TLS alert, which says why it was refused.
//! - Each handshake has its own [`Outcome`]. The user name of a client comes from there, so it cannot
//!   come from a certificate that was not verified.

use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible,
    SignatureScheme,
};

use super::revoked::Revoked;
use super::x509::{Algorithm, Certificate, Curve, Hash, Invalid, LEAF, PublicKey, Roots, Usage};

/// Limit for RSA keys in a handshake, as in Go: larger ones would take too much time.
const MAX_RSA_BITS: u64 = 8192;
/// A handshake is signed with PSS, which `aws-lc-rs` does not verify for shorter keys.
const MIN_RSA_BITS: u64 = 2048;

/// Which certificates are accepted.
#[derive(Debug, Default)]
pub(super) struct Trust {
    roots: Roots,
    revoked: Option<Revoked>,
    allowed: Allowed,
    /// The names of the CAs. Clients use them to choose a certificate.
    hints: Vec<DistinguishedName>,
}

/// `--peer-cert-allowed-cn`, `--peer-cert-allowed-hostname` and `--client-cert-allowed-hostname`.
///
/// A CA often signs certificates for several clusters, or for both clients and members. These lists
/// say which certificates belong here. If both are empty, all do.
#[derive(Debug, Clone, Default)]
pub(super) struct Allowed {
    pub(super) common_names: Vec<String>,
    pub(super) hostnames: Vec<String>,
}

/// What a certificate says about the other side.
#[derive(Debug, Clone, Default)]
pub(super) struct Verified {
    pub(super) common_name: Option<String>,
    pub(super) subject: String,
    pub(super) ip_addresses: Vec<IpAddr>,
    pub(super) dns_names: Vec<String>,
    /// The certificate, and the CAs that the other side has sent with it.
    pub(super) chain: Vec<Certificate>,
}

/// Why a certificate was refused.
#[derive(Debug, Clone)]
pub(crate) struct Refusal {
    /// The subject of the certificate.
    pub(crate) subject: String,
    /// Its subject alternative names.
    pub(crate) ip_addresses: Vec<IpAddr>,
    pub(crate) dns_names: Vec<String>,
    pub(super) reason: Invalid,
}

/// What a handshake found out about the other side.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    certificate: Mutex<Option<Result<Verified, Refusal>>>,
    /// The name that a client asked for (SNI). Empty if it named none.
    pub(crate) server_name: OnceLock<String>,
}

impl Outcome {
    /// The verified certificate, if there is one. Valid after a successful handshake only.
    pub(super) fn verified(&self) -> Option<Verified> {
        self.certificate.lock().as_ref().and_then(|result| result.as_ref().ok().cloned())
    }

    /// The common name of the verified certificate. Valid after a successful handshake only.
    pub(crate) fn common_name(&self) -> Option<String> {
        self.verified().and_then(|verified| verified.common_name)
    }

    /// Why the certificate was refused, if it was.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        self.certificate.lock().as_ref().and_then(|result| result.as_ref().err().cloned())
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.reason.fmt(f)
    }
}

impl std::error::Error for Refusal {}

impl Refusal {
    /// The error for which rustls sends the same alert as Go.
    fn alert(&self) -> Error {
        Error::InvalidCertificate(match &self.reason {
            Invalid::Revoked => CertificateError::Revoked,
            Invalid::Malformed(_) => CertificateError::BadEncoding,
            Invalid::Expired(_) => CertificateError::Expired,
            Invalid::NotYetValid(_) => CertificateError::NotValidYet,
            Invalid::UnknownIssuer(_) => CertificateError::UnknownIssuer,
            // This is the alert "bad certificate", whatever the rule was.
            Invalid::Refused(_) => CertificateError::NotValidForName,
        })
    }
}

impl Trust {
    pub(super) fn new(
        roots: Vec<Certificate>,
        revoked: Option<Revoked>,
        allowed: Allowed,
    ) -> Trust {
        let hint = |root: &Certificate| DistinguishedName::in_sequence(root.subject_attributes());
        // An empty name is not allowed as a hint.
        let named = roots.iter().filter(|root| !root.subject_attributes().is_empty());
        let hints = named.map(hint).collect();
        Trust { roots: Roots(roots), revoked, allowed, hints }
    }

    /// Checks the certificates that the other side sent, and returns what the first one says. A server
    /// must be the expected `host`.
    fn check(
        &self,
        certificates: &[Certificate],
        host: Option<&str>,
        usage: Usage,
        now: UnixTime,
    ) -> Result<Verified, Invalid> {
        let Some((leaf, intermediates)) = certificates.split_first() else {
            return Err(Invalid::Malformed("there is none"));
        };
        let refuse = |text: String| Err(Invalid::Refused(text));
        for certificate in certificates {
            if matches!(certificate.key(), PublicKey::Rsa(bits, _) if *bits > MAX_RSA_BITS) {
                return refuse(format!("an RSA key has more than {MAX_RSA_BITS} bits"));
            }
        }
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if let Some(host) = host.filter(|host| !leaf.is_for(host)) {
            leaf.check_dates(LEAF, now)?;
            return refuse(format!("the certificate is not for {host}: add it to subjectAltName"));
        }
        self.roots.verify(leaf, intermediates, usage, now)?;
        if matches!(leaf.key(), PublicKey::Other) {
            return refuse("the type of its key is not supported".to_owned());
        }
        if matches!(leaf.key(), PublicKey::Rsa(bits, _) if *bits < MIN_RSA_BITS) {
            return refuse(format!(
                "its RSA key has fewer than {MIN_RSA_BITS} bits: issue a certificate with a longer key"
            ));
        }
        if !self.allowed.admits(leaf) {
            return refuse(
                "the certificate is valid, but the flags do not allow its name".to_owned(),
            );
        }
        let is_revoked = |list: &Revoked| certificates.iter().any(|sent| list.contains(sent));
        if self.revoked.as_ref().is_some_and(is_revoked) {
            return Err(Invalid::Revoked);
        }
        Ok(Verified {
            common_name: leaf.common_name().map(str::to_owned),
            subject: leaf.subject().to_owned(),
            ip_addresses: leaf.ip_addresses(),
            dns_names: leaf.dns_names().to_owned(),
            chain: certificates.to_vec(),
        })
    }

    /// Whether one of `others` is a trusted CA too, or has signed one.
    pub(super) fn depends_on(&self, others: &Roots) -> bool {
        self.roots.0.iter().any(|root| others.covers(root))
    }
}

impl Allowed {
    pub(super) fn admits_all(&self) -> bool {
        self.common_names.is_empty() && self.hostnames.is_empty()
    }

    fn admits(&self, certificate: &Certificate) -> bool {
        let is_named = |name: &String| certificate.common_name().unwrap_or_default() == name;
        self.admits_all()
            || self.common_names.iter().any(is_named)
            || self.hostnames.iter().any(|host| certificate.is_for(host))
    }
}

/// The verifier of one handshake.
#[derive(Debug)]
pub(super) struct Verifier {
    /// Without it, any certificate is accepted if the other side has its key.
    trust: Option<Arc<Trust>>,
    outcome: Arc<Outcome>,
}

impl Verifier {
    pub(super) fn new(trust: Option<Arc<Trust>>, outcome: Arc<Outcome>) -> Verifier {
        Verifier { trust, outcome }
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        host: Option<&str>,
        usage: Usage,
        now: UnixTime,
    ) -> Result<(), Error> {
        let Some(trust) = &self.trust else { return Ok(()) };
        let sent = std::iter::once(leaf).chain(others);
        let certificates: Result<Vec<_>, _> = sent.map(|der| Certificate::parse(der)).collect();
        let result = certificates.and_then(|list| trust.check(&list, host, usage, now));
        let outcome = result.map_err(|reason| {
            let leaf = Certificate::parse(leaf).ok();
            let names = leaf.map(|leaf| {
                (leaf.subject().to_owned(), leaf.ip_addresses(), leaf.dns_names().to_owned())
            });
            let (subject, ip_addresses, dns_names) = names.unwrap_or_default();
            Refusal { subject, ip_addresses, dns_names, reason }
        });
        let answer = outcome.as_ref().map(|_| ()).map_err(Refusal::alert);
        *self.outcome.certificate.lock() = Some(outcome);
        answer
    }

    /// Checks that the other side has the key of its certificate. TLS 1.3 prescribes the curve.
    fn verify_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
        is_tls13: bool,
    ) -> Result<HandshakeSignatureValid, Error> {
        let encoding = |_| Error::InvalidCertificate(CertificateError::BadEncoding);
        let certificate = Certificate::parse(certificate).map_err(encoding)?;
        let known = SCHEMES.iter().find(|(scheme, ..)| *scheme == signed.scheme);
        let (_, algorithm, curve) = known.ok_or(PeerIncompatible::NoSignatureSchemesInCommon)?;
        let is_wrong = match (certificate.key(), algorithm) {
            (PublicKey::Ecdsa(own, _), _) => is_tls13 && Some(*own) != *curve,
            (_, Algorithm::RsaPkcs1(_)) => is_tls13,
            _ => false,
        };
        if is_wrong || !certificate.key().verifies(*algorithm, message, signed.signature()) {
            return Err(Error::InvalidCertificate(CertificateError::BadSignature));
        }
        Ok(HandshakeSignatureValid::assertion())
    }
}

/// The signature schemes that are offered, and the curve that each has in TLS 1.3.
const SCHEMES: [(SignatureScheme, Algorithm, Option<Curve>); 10] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, Algorithm::Ecdsa(Hash::Sha256), Some(Curve::P256)),
    (SignatureScheme::ECDSA_NISTP384_SHA384, Algorithm::Ecdsa(Hash::Sha384), Some(Curve::P384)),
    (SignatureScheme::ECDSA_NISTP521_SHA512, Algorithm::Ecdsa(Hash::Sha512), Some(Curve::P521)),
    (SignatureScheme::ED25519, Algorithm::Ed25519, None),
    (SignatureScheme::RSA_PSS_SHA256, Algorithm::RsaPss(Hash::Sha256), None),
    (SignatureScheme::RSA_PSS_SHA384, Algorithm::RsaPss(Hash::Sha384), None),
    (SignatureScheme::RSA_PSS_SHA512, Algorithm::RsaPss(Hash::Sha512), None),
    (SignatureScheme::RSA_PKCS1_SHA256, Algorithm::RsaPkcs1(Hash::Sha256), None),
    (SignatureScheme::RSA_PKCS1_SHA384, Algorithm::RsaPkcs1(Hash::Sha384), None),
    (SignatureScheme::RSA_PKCS1_SHA512, Algorithm::RsaPkcs1(Hash::Sha512), None),
];

fn schemes() -> Vec<SignatureScheme> {
    SCHEMES.iter().map(|(scheme, ..)| *scheme).collect()
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trust.as_ref().map(|trust| trust.hints.as_slice()).unwrap_or_default()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(end_entity, intermediates, None, Usage::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, cert, dss, false)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, cert, dss, true)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let host = server_name.to_str();
        self.verify(end_entity, intermediates, Some(&host), Usage::Server, now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, cert, dss, false)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, cert, dss, true)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}
