//! TLS for listeners, with etcd's flags and behaviour.
//!
//! ```text
//! TlsSettings (flags) ── Tls::load ──▶ Tls ── server_config() per handshake ──▶ rustls
//!                          │                     ▲
//!                     invalid files:             └ files changed on disk: load them again,
//!                     refuse to start              if invalid: keep the old ones and warn
//! ```
//!
//! - With a trusted CA, every client must have a certificate that is signed by it, with or without
//!   `--client-cert-auth`, as in etcd.
//! - ALPN offers `h2` and then `http/1.1`. gRPC clients refuse a server that does not offer `h2`,
//!   and health probes use HTTP/1.1 on the same port.
//! - A handshake checks whether the certificate, key and CA files have changed if the last check
//!   was more than `RELOAD_CHECK_INTERVAL` ago. Existing connections are not affected.
//! - `verifier` checks certificates by the rules of Go, which `x509` implements, during the handshake.
//! - `san` compares the address of a peer with the names in its certificate, after the handshake.
//! - There is no process-wide state: the crypto provider is passed explicitly.
//!
//! Not supported: verifying clients with the system's trusted CAs (a CA file is required), and the CBC
//! and RSA key exchange cipher suites that Go marks as insecure.

pub mod authority;
pub mod client;
pub mod download;
mod files;
mod generated_key;
mod lookup;
mod pem;
mod reload;
mod revoked;
mod san;
mod self_signed;
mod settings;
mod test_certificates;
#[cfg(test)]
pub(crate) mod tests;
mod verifier;
mod x509;

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::{CryptoProvider, aws_lc_rs};
use tokio_rustls::rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{
    self, ConfigBuilder, ServerConfig, SupportedProtocolVersion, WantsVerifier,
};
use tokio_rustls::server::TlsStream;

use self::reload::Reloading;
use self::san::SanCheck;
use self::self_signed::self_signed;
use self::verifier::{Allowed, Trust, Verifier};
use self::x509::Roots;

#[cfg(test)]
pub(crate) use reload::RELOAD_CHECK_INTERVAL;
pub(crate) use settings::{AutoTls, TlsVersion};
pub use settings::{Side, TlsError, TlsSettings};
pub use test_certificates::test_certificates;
#[cfg(test)]
pub(crate) use tests::common_name;
pub(crate) use verifier::{Outcome, Refusal};

/// Whether a text in PEM begins with a certificate, which is valid for the host if one is given.
pub fn has_certificate(text: &[u8], host: Option<&str>) -> bool {
    let first = pem::blocks(text)
        .ok()
        .and_then(|blocks| x509::Certificate::parse(&blocks.first()?.der).ok());
    first.is_some_and(|certificate| host.is_none_or(|host| certificate.is_for(host)))
}

/// The protocols to offer, in order of preference.
const ALPN: [&[u8]; 2] = [b"h2", b"http/1.1"];

impl Side {
    fn flag(self, name: &str) -> String {
        match self {
            Side::Client => match name {
                "crl-file" | "cert-allowed-cn" | "cert-allowed-hostname" => {
                    format!("--client-{name}")
                }
                other => format!("--{other}"),
            },
            Side::Peer => format!("--peer-{name}"),
            Side::Library if name == "trusted-ca-file" => "Connect::ca_file".to_owned(),
            Side::Library => "Connect::certificate".to_owned(),
            Side::Command => match name {
                "cert-file" => "--cert".to_owned(),
                "key-file" => "--key".to_owned(),
                "trusted-ca-file" => "--cacert".to_owned(),
                other => format!("--{other}"),
            },
            Side::Discovery => match name {
                "cert-file" => "--discovery-cert".to_owned(),
                "key-file" => "--discovery-key".to_owned(),
                "trusted-ca-file" => "--discovery-cacert".to_owned(),
                other => format!("--discovery-{other}"),
            },
        }
    }
}

impl TlsSettings {
    fn allowed(&self) -> Allowed {
        Allowed {
            common_names: self.allowed_common_names.clone(),
            hostnames: self.allowed_hostnames.clone(),
        }
    }

    /// Returns the paths of the certificate and its key, if there is one. Generates both if `auto`
    /// is set and there is no usable certificate.
    fn pair(&self) -> Result<Option<(PathBuf, PathBuf)>, TlsError> {
        let missing = |name| Err(TlsError::Incomplete { missing: self.side.flag(name) });
        match (&self.cert_file, &self.key_file, &self.auto) {
            (Some(cert), Some(key), _) => Ok(Some((cert.clone(), key.clone()))),
            (Some(_), None, _) => missing("key-file"),
            (None, Some(_), _) => missing("cert-file"),
            (None, None, Some(auto)) => self_signed(self.side, auto).map(Some),
            (None, None, None) => Ok(None),
        }
    }
}

/// The TLS configuration of one or more listeners. Clones share the loaded files.
#[derive(Debug, Clone)]
pub struct Tls {
    server: Arc<Reloading<Server>>,
    /// The CAs of the clients, and the revoked certificates. If there are none, clients need no
    /// certificate. They are loaded separately: a certificate without its key must not keep a new
    /// revocation list from being used.
    trust: Option<Arc<Reloading<Trust>>>,
    /// If set, clients must connect from an address that their certificate names.
    san_check: Option<Arc<SanCheck>>,
    /// For a listener for peers: the CAs of the client port, if it has any.
    client_cas: Option<Arc<Reloading<Roots>>>,
    side: Side,
}

impl Tls {
    /// Loads the files and checks that the certificate and the key match. If `auto` is set and
    /// there is no usable certificate, generates one first. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// See [`TlsError`]. If the files become invalid later, the old ones stay in use.
    pub fn load(settings: TlsSettings) -> Result<Tls, TlsError> {
        Tls::load_with_crl(settings, None)
    }

    /// Like [`Tls::load`]. `crl_file` is `--client-crl-file` or `--peer-crl-file`: a certificate
    /// revocation list in DER or PEM. Clients with a certificate in the list are refused.
    ///
    /// # Errors
    ///
    /// See [`Tls::load`].
    pub(crate) fn load_with_crl(
        settings: TlsSettings,
        crl_file: Option<PathBuf>,
    ) -> Result<Tls, TlsError> {
        let side = settings.side;
        let Some((cert, key)) = settings.pair()? else {
            return Err(TlsError::Incomplete { missing: side.flag("cert-file") });
        };
        // Without a CA no certificate is requested, so these settings would admit everybody.
        let needs_ca = [
            (settings.client_cert_auth, "client-cert-auth"),
            (!settings.allowed_common_names.is_empty(), "cert-allowed-cn"),
            (!settings.allowed_hostnames.is_empty(), "cert-allowed-hostname"),
            (crl_file.is_some(), "crl-file"),
        ];
        let needs_ca = needs_ca.into_iter().find(|(is_set, _)| *is_set);
        if let (Some((_, flag)), None) = (needs_ca, &settings.trusted_ca_file) {
            let ca = side.flag("trusted-ca-file");
            return Err(TlsError::NoTrustedCa { auth: side.flag(flag), ca });
        }
        let versions = versions(settings.min_version, settings.max_version)?;
        let provider = Arc::new(provider(&settings.cipher_suites));
        let allowed = settings.allowed();
        let paths = vec![cert.clone(), key.clone()];
        let read = Box::new(move || Server::read(side, &cert, &key, &provider, &versions));
        let server = Arc::new(Reloading::load(paths, read)?);
        let trust = settings.trusted_ca_file.map(|ca| {
            let paths = std::iter::once(&ca).chain(&crl_file).cloned().collect();
            let read = Box::new(move || {
                let revoked =
                    crl_file.as_ref().map(|crl| files::revoked(&side.flag("crl-file"), crl));
                let revoked = revoked.transpose()?;
                let roots = files::roots(&side.flag("trusted-ca-file"), &ca)?;
                Ok(Trust::new(roots, revoked, allowed.clone()))
            });
            Reloading::load(paths, read).map(Arc::new)
        });
        Ok(Tls { server, trust: trust.transpose()?, san_check: None, client_cas: None, side })
    }

    /// Also compares the address of each client with the IP addresses and DNS names in its
    /// certificate, as etcd does for peers unless `--peer-skip-client-san-verification` is set.
    #[must_use]
    pub(crate) fn with_san_check(self) -> Tls {
        Tls { san_check: Some(Arc::default()), ..self }
    }

    /// Tells a listener for peers the `--trusted-ca-file` of the client port. Blocks on disk I/O.
    pub(crate) fn with_client_cas(self, path: PathBuf) -> Result<Tls, TlsError> {
        let paths = vec![path.clone()];
        let read =
            Box::new(move || files::roots(&Side::Client.flag("trusted-ca-file"), &path).map(Roots));
        Ok(Tls { client_cas: Some(Arc::new(Reloading::load(paths, read)?)), ..self })
    }

    /// Whether a successful handshake has shown the certificate of a member: one from a CA that the peers do not share
    /// with the clients.
    pub(crate) async fn is_member(&self, outcome: &Outcome) -> bool {
        if !self.is_for_peers() {
            return false;
        }
        let (Some(trust), Some(verified)) = (&self.trust, outcome.verified()) else { return false };
        let Some(client_cas) = &self.client_cas else { return true };
        let client_cas = client_cas.current().await;
        if trust.current().await.depends_on(&client_cas) {
            return false;
        }
        // The clients' CA can be an intermediate one below that of the peers.
        !verified.chain.iter().any(|certificate| client_cas.covers(certificate))
    }

    /// Whether its listeners are for peers.
    pub(crate) fn is_for_peers(&self) -> bool {
        self.side == Side::Peer
    }

    /// The configuration for the next handshake, and where its outcome will be. Loads changed files
    /// if a check is due.
    pub(crate) async fn handshake(&self) -> (Arc<ServerConfig>, Arc<Outcome>) {
        let trust = match &self.trust {
            None => None,
            Some(trust) => Some(trust.current().await),
        };
        self.server.current().await.handshake(trust)
    }

    /// Checks after a successful handshake whether the certificate may be used from this address.
    pub(crate) async fn check_address(
        &self,
        address: IpAddr,
        outcome: &Outcome,
    ) -> Result<(), Refusal> {
        match (&self.san_check, outcome.verified()) {
            (Some(check), Some(certificate)) => check.check(address, &certificate).await,
            // Without a trusted CA, no certificate is requested.
            _ => Ok(()),
        }
    }
}

/// Does the server's part of a handshake. An error comes with the stream.
pub(crate) async fn accept<S>(
    config: Arc<ServerConfig>,
    stream: S,
) -> Result<TlsStream<S>, (io::Error, S)>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    TlsAcceptor::from(config).accept(stream).into_fallible().await
}

/// The content of the files with the server's certificate and key.
#[derive(Debug)]
struct Server {
    builder: ConfigBuilder<ServerConfig, WantsVerifier>,
    key: Arc<SingleCertAndKey>,
    /// The configuration for clients without certificates.
    anonymous: Arc<ServerConfig>,
}

impl Server {
    fn read(
        side: Side,
        cert: &Path,
        key: &Path,
        provider: &Arc<CryptoProvider>,
        versions: &[&'static SupportedProtocolVersion],
    ) -> Result<Server, TlsError> {
        let key = files::certified_key(side, cert, key, provider)?;
        let key = Arc::new(SingleCertAndKey::from(key));
        // This cannot fail, because `provider` has cipher suites for all versions.
        let builder = ServerConfig::builder_with_provider(Arc::clone(provider))
            .with_protocol_versions(versions)
            .map_err(|_| TlsError::NoVersion)?;
        let mut anonymous =
            builder.clone().with_no_client_auth().with_cert_resolver(Arc::clone(&key) as _);
        anonymous.alpn_protocols = ALPN.map(<[u8]>::to_vec).to_vec();
        Ok(Server { builder, key, anonymous: Arc::new(anonymous) })
    }

    fn handshake(&self, trust: Option<Arc<Trust>>) -> (Arc<ServerConfig>, Arc<Outcome>) {
        let outcome = Arc::new(Outcome::default());
        let key = Arc::new(Greeted { key: Arc::clone(&self.key), outcome: Arc::clone(&outcome) });
        if trust.is_none() {
            let mut config = ServerConfig::clone(&self.anonymous);
            config.cert_resolver = key;
            return (Arc::new(config), outcome);
        }
        let verifier = Verifier::new(trust, Arc::clone(&outcome));
        let builder = self.builder.clone().with_client_cert_verifier(Arc::new(verifier));
        let mut config = builder.with_cert_resolver(key);
        config.alpn_protocols.clone_from(&self.anonymous.alpn_protocols);
        // A resumed session would skip the check of the certificate, which may have expired.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        (Arc::new(config), outcome)
    }
}

/// The server's certificate for one handshake. Notes the name that the client asks for.
#[derive(Debug)]
struct Greeted {
    key: Arc<SingleCertAndKey>,
    outcome: Arc<Outcome>,
}

impl ResolvesServerCert for Greeted {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.outcome.server_name.get_or_init(|| hello.server_name().unwrap_or_default().to_owned());
        self.key.resolve(hello)
    }
}

/// The TLS versions from `min` to `max`, the newest first.
fn versions(
    min: Option<TlsVersion>,
    max: Option<TlsVersion>,
) -> Result<Vec<&'static SupportedProtocolVersion>, TlsError> {
    let allowed = min.unwrap_or(TlsVersion::Tls12)..=max.unwrap_or(TlsVersion::Tls13);
    let all = [
        (TlsVersion::Tls13, &rustls::version::TLS13),
        (TlsVersion::Tls12, &rustls::version::TLS12),
    ];
    let versions: Vec<_> = all
        .into_iter()
        .filter(|(version, _)| allowed.contains(version))
        .map(|(_, version)| version)
        .collect();
    if versions.is_empty() { Err(TlsError::NoVersion) } else { Ok(versions) }
}

/// The `aws-lc-rs` provider with these TLS 1.2 cipher suites (IANA numbers), or with all if the list is
/// empty. The suites of TLS 1.3 are always enabled.
fn provider(ids: &[u16]) -> CryptoProvider {
    let mut provider = aws_lc_rs::default_provider();
    if !ids.is_empty() {
        provider
            .cipher_suites
            .retain(|suite| suite.tls13().is_some() || ids.contains(&u16::from(suite.suite())));
    }
    provider
}
