//! TLS for connections to other members, on the client side.
//!
//! ```text
//! TlsSettings (flags) ── ClientTls::load ──▶ ClientTls ── connect() per connection
//! ```
//!
//! - The peer's certificate must be valid for the host in the peer URL and signed by
//!   `--peer-trusted-ca-file` or, if this flag is not set, by a CA that the system trusts. Such a CA
//!   signs for anyone, and DNS may be forged. So if a new member finds its peers in DNS
//!   (`--discovery-srv`) and has no CA file, the certificate must be valid for the discovery domain
//!   instead, until the next start. This is as in etcd. With `--peer-auto-tls` every member has a
//!   self-signed certificate, which cannot be verified. As in etcd, it is not verified: this mode
//!   protects against eavesdropping but not against impersonation.
//! - The client certificate is `--peer-client-cert-file` or, if this flag is not set,
//!   `--peer-cert-file`.
//! - Changed files are loaded again, as for listeners. Changes of the system's trusted CAs are
//!   ignored.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::sign::SingleCertAndKey;
use tokio_rustls::rustls::{self, ClientConfig, SupportedProtocolVersion};

use super::reload::Reloading;
use super::verifier::{Outcome, Refusal, Trust, Verifier};
use super::x509::Certificate;
use super::{ALPN, Side, TlsError, TlsSettings, files, provider, versions};

/// Whose certificate the other side has not accepted.
pub(crate) enum Rejected {
    ClientCertificate,
    ServerCertificate,
}

/// The TLS configuration for connections to peers. Clones share the loaded files.
#[derive(Debug, Clone)]
pub struct ClientTls {
    /// With the client certificate.
    config: Arc<Reloading<ClientConfig>>,
    /// The CAs of the servers; without them, servers are not verified.
    trust: Option<Arc<Reloading<Trust>>>,
    /// Replaces the host for which a certificate must be valid.
    server_name: Option<Arc<str>>,
    is_http1: bool,
}

impl ClientTls {
    /// Loads the files and checks that the certificate and the key match. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// See [`TlsError`]. If the files become invalid later, the old ones stay in use.
    pub fn load(settings: TlsSettings) -> Result<ClientTls, TlsError> {
        ClientTls::load_with_crl(settings, None)
    }

    /// Like [`ClientTls::load`]. Refuses servers whose certificates are in `crl_file`.
    pub(crate) fn load_with_crl(
        settings: TlsSettings,
        crl_file: Option<PathBuf>,
    ) -> Result<ClientTls, TlsError> {
        let pair = settings.pair()?;
        let is_generated = settings.auto.is_some() && settings.cert_file.is_none();
        let verify = !is_generated && !settings.skip_verify;
        let versions = versions(settings.min_version, settings.max_version)?;
        let provider = Arc::new(provider(&settings.cipher_suites));
        let (side, allowed) = (settings.side, settings.allowed());
        if !verify && !allowed.admits_all() {
            let (auth, ca) = (side.flag("cert-allowed-cn"), side.flag("trusted-ca-file"));
            return Err(TlsError::NoTrustedCa { auth, ca });
        }
        let ca = settings.trusted_ca_file;
        let trust = verify.then(|| {
            let paths = ca.iter().chain(&crl_file).cloned().collect();
            let read = Box::new(move || {
                let flag = side.flag("trusted-ca-file");
                let roots = match &ca {
                    Some(ca) => files::roots(&flag, ca)?,
                    None => system_roots(&flag),
                };
                let revoked =
                    crl_file.as_ref().map(|crl| files::revoked(&side.flag("crl-file"), crl));
                Ok(Trust::new(roots, revoked.transpose()?, allowed.clone()))
            });
            Reloading::load(paths, read).map(Arc::new)
        });
        let trust = trust.transpose()?;
        let paths = pair.iter().flat_map(|(cert, key)| [cert, key]).cloned().collect();
        let read = Box::new(move || config(side, pair.as_ref(), &provider, &versions));
        let server_name = settings.server_name.map(Arc::from);
        Ok(ClientTls {
            config: Arc::new(Reloading::load(paths, read)?),
            trust,
            server_name,
            is_http1: false,
        })
    }

    /// The same for connections that do not use HTTP/2.
    pub(crate) fn for_http1(self) -> ClientTls {
        ClientTls { is_http1: true, ..self }
    }

    /// Does the TLS handshake with a peer, whose certificate must be valid for `host` or for
    /// [`TlsSettings::server_name`].
    ///
    /// # Errors
    ///
    /// The error of the handshake. It says why the peer's certificate was refused, if it was.
    pub(crate) async fn connect<S>(&self, host: &str, stream: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let host = self.server_name.as_deref().unwrap_or(host);
        let name = ServerName::try_from(host.to_owned())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let trust = match &self.trust {
            None => None,
            Some(trust) => Some(trust.current().await),
        };
        let outcome = Arc::new(Outcome::default());
        let verifier = Verifier::new(trust, Arc::clone(&outcome));
        let mut config = ClientConfig::clone(&*self.config.current().await);
        config.alpn_protocols.retain(|_| !self.is_http1);
        config.dangerous().set_certificate_verifier(Arc::new(verifier));
        TlsConnector::from(Arc::new(config)).connect(name, stream).await.map_err(|error| {
            let refusal = outcome.refusal();
            refusal
                .map_or(error, |refusal| io::Error::new(io::ErrorKind::PermissionDenied, refusal))
        })
    }
}

/// Whose certificate has made a connection fail, if one has.
pub(crate) fn rejected(error: &io::Error) -> Option<Rejected> {
    let inner = error.get_ref()?;
    if inner.is::<Refusal>() {
        return Some(Rejected::ServerCertificate);
    }
    match inner.downcast_ref::<rustls::Error>() {
        Some(rustls::Error::AlertReceived(_)) => Some(Rejected::ClientCertificate),
        Some(rustls::Error::InvalidCertificate(_)) => Some(Rejected::ServerCertificate),
        Some(_) => None,
        // With TLS 1.3, the server's alert arrives after the handshake. The HTTP/2 library then keeps only the
        // kind of the error, and its text.
        None if error.kind() == io::ErrorKind::InvalidData => Some(Rejected::ClientCertificate),
        None => None,
    }
}

/// The configuration with the certificate and the key in `pair`, but without a verifier.
pub(super) fn config(
    side: Side,
    pair: Option<&(PathBuf, PathBuf)>,
    provider: &Arc<CryptoProvider>,
    versions: &[&'static SupportedProtocolVersion],
) -> Result<ClientConfig, TlsError> {
    // It is replaced for each connection.
    let verifier = Verifier::new(None, Arc::default());
    // This cannot fail, because `provider` has cipher suites for all versions.
    let builder = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(versions)
        .map_err(|_| TlsError::NoVersion)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match pair {
        None => builder.with_no_client_auth(),
        Some((cert, key)) => {
            let key = files::certified_key(side, cert, key, provider)?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)))
        }
    };
    // Peers use only HTTP/2.
    config.alpn_protocols = ALPN.iter().take(1).map(|name| name.to_vec()).collect();
    // A resumed session would skip the check of the certificate.
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// The CAs that the system trusts: from `SSL_CERT_FILE` and `SSL_CERT_DIR`, or from the usual paths
/// of Linux distributions. Invalid certificates are ignored, as in Go.
fn system_roots(flag: &str) -> Vec<Certificate> {
    let found = rustls_native_certs::load_native_certs();
    let parsed = found.certs.iter().map(|certificate| Certificate::parse(certificate));
    let roots: Vec<_> = parsed.filter_map(Result::ok).collect();
    if roots.is_empty() {
        tracing::warn!(
            errors = ?found.errors,
            "connections to https URLs will fail, because the system trusts no CA: set {flag}"
        );
    }
    roots
}
