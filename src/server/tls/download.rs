//! Blocking TLS for downloads, with the CAs that curl would trust.
//!
//! The verifier is kvorum's own. That of rustls refuses a server whose self-signed certificate is also a CA, which is
//! what `openssl req -x509` creates.

use std::env;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ALL_VERSIONS, ClientConnection, StreamOwned};

use super::verifier::{Allowed, Outcome, Refusal, Trust, Verifier};
use super::x509::{Certificate, Invalid};
use super::{Side, client, files, provider};

/// The default of `SSL_CERT_DIR`.
const SYSTEM_DIRECTORY: &str = "/etc/ssl/certs";

/// A connection after its handshake.
pub type TlsStream<S> = StreamOwned<ClientConnection, S>;

/// Why a handshake has failed.
#[derive(Debug)]
pub enum HandshakeError {
    /// The server's certificate is refused. The text has the cause and the next step.
    Certificate(String),
    /// The connection has failed.
    Io(io::Error),
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> HandshakeError {
        HandshakeError::Io(error)
    }
}

/// The trusted CAs.
#[derive(Debug)]
pub struct DownloadTls {
    trust: Arc<Trust>,
    /// The next step if none of them has signed a certificate.
    advice: String,
}

impl DownloadTls {
    /// Loads the CAs of `SSL_CERT_FILE` and `SSL_CERT_DIR`, or of their defaults. Ignores invalid certificates.
    pub fn from_environment() -> DownloadTls {
        let mut roots = rustls_native_certs::load_native_certs().certs;
        let mut advice =
            "if the site has a private CA, set $SSL_CERT_FILE to a file with it".to_owned();
        if let Some(file) = path_in("SSL_CERT_FILE") {
            // This reader also accepts a file that an editor has saved with a byte-order mark.
            advice = match files::certificates("$SSL_CERT_FILE", &file) {
                Ok(blocks) => {
                    roots.extend(blocks.into_iter().map(|block| block.der.into()));
                    format!(
                        "the CA of the site must be in $SSL_CERT_FILE, which is {}",
                        file.display()
                    )
                }
                Err(error) => error.to_string(),
            };
            // The variable replaces only the default file. A private mirror may redirect to a public site.
            if path_in("SSL_CERT_DIR").is_none() {
                let directory = Some(Path::new(SYSTEM_DIRECTORY));
                roots.extend(rustls_native_certs::load_certs_from_paths(None, directory).certs);
            }
        }
        let roots = roots.iter().filter_map(|der| Certificate::parse(der).ok()).collect();
        DownloadTls { trust: Arc::new(Trust::new(roots, None, Allowed::default())), advice }
    }

    /// Does the handshake with a server whose certificate must be valid for `host`.
    ///
    /// # Errors
    /// See [`HandshakeError`].
    pub fn connect<S: Read + Write>(
        &self,
        host: &str,
        mut stream: S,
    ) -> Result<TlsStream<S>, HandshakeError> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let outcome = Arc::new(Outcome::default());
        let verifier = Verifier::new(Some(Arc::clone(&self.trust)), Arc::clone(&outcome));
        let mut config =
            client::config(Side::Command, None, &Arc::new(provider(&[])), ALL_VERSIONS)
                .map_err(io::Error::other)?;
        // Downloads use HTTP/1.1.
        config.alpn_protocols.clear();
        config.dangerous().set_certificate_verifier(Arc::new(verifier));
        let mut connection =
            ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
        let handshake = connection.complete_io(&mut stream);
        if let Some(refusal) = outcome.refusal() {
            return Err(HandshakeError::Certificate(self.explain(host, &refusal)));
        }
        handshake?;
        Ok(StreamOwned::new(connection, stream))
    }

    fn explain(&self, host: &str, refusal: &Refusal) -> String {
        let next = match refusal.reason {
            Invalid::UnknownIssuer(_) => &self.advice,
            Invalid::Expired(_) | Invalid::NotYetValid(_) => {
                "check the clock, or renew the certificate"
            }
            _ => "check the host name, or replace the certificate",
        };
        format!("the certificate of {host} is refused: {refusal}; {next}")
    }
}

fn path_in(variable: &str) -> Option<PathBuf> {
    env::var_os(variable).filter(|value| !value.is_empty()).map(PathBuf::from)
}
