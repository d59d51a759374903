//! Stands in for TLS in a build without the feature `tls`: there are settings, but loading them fails.

mod settings;

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

pub use settings::{AutoTls, Side, TlsError, TlsSettings, TlsVersion};

/// # Errors
/// Always.
pub fn test_certificates(_: &[String]) -> io::Result<[String; 3]> {
    Err(io::Error::other("this build lacks the feature `tls`"))
}

/// The TLS configuration of listeners. No function returns one.
#[derive(Debug, Clone)]
pub struct Tls(());

impl Tls {
    /// # Errors
    /// Always [`TlsError::NotBuilt`].
    pub fn load(settings: TlsSettings) -> Result<Tls, TlsError> {
        Tls::load_with_crl(settings, None)
    }

    /// # Errors
    /// Always [`TlsError::NotBuilt`].
    pub fn load_with_crl(_: TlsSettings, _: Option<PathBuf>) -> Result<Tls, TlsError> {
        Err(TlsError::NotBuilt)
    }

    /// Returns the same value.
    #[must_use]
    pub fn with_san_check(self) -> Tls {
        self
    }

    pub(crate) fn with_client_cas(self, _: PathBuf) -> Result<Tls, TlsError> {
        Err(TlsError::NotBuilt)
    }

    pub(crate) async fn is_member(&self, _: &Outcome) -> bool {
        false
    }

    pub(crate) fn is_for_peers(&self) -> bool {
        false
    }

    pub(crate) async fn handshake(&self) -> (NoConfig, Arc<Outcome>) {
        (NoConfig, Arc::default())
    }

    pub(crate) async fn check_address(&self, _: IpAddr, _: &Outcome) -> Result<(), Refusal> {
        Ok(())
    }
}

/// In place of the library's configuration.
pub(crate) struct NoConfig;

pub(crate) async fn accept<S>(_: NoConfig, stream: S) -> Result<S, (io::Error, S)> {
    Err((io::ErrorKind::Unsupported.into(), stream))
}

/// The outcome of a handshake that cannot happen.
#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) server_name: OnceLock<String>,
}

impl Outcome {
    pub(crate) fn common_name(&self) -> Option<String> {
        None
    }

    pub(crate) fn refusal(&self) -> Option<Refusal> {
        None
    }
}

/// Why a client is refused.
#[derive(Debug, thiserror::Error)]
#[error("{subject} is refused")]
pub(crate) struct Refusal {
    pub(crate) subject: String,
    pub(crate) ip_addresses: Vec<IpAddr>,
    pub(crate) dns_names: Vec<String>,
}

/// Connections to other servers.
pub mod client {
    use std::io;
    use std::path::PathBuf;

    use super::{TlsError, TlsSettings};

    /// Whose certificate the other side has not accepted.
    #[expect(dead_code, reason = "this build has no certificates")]
    pub(crate) enum Rejected {
        ClientCertificate,
        ServerCertificate,
    }

    pub(crate) fn rejected(_: &io::Error) -> Option<Rejected> {
        None
    }

    /// The TLS configuration for connections to servers. No function returns one.
    #[derive(Debug, Clone)]
    pub struct ClientTls(());

    impl ClientTls {
        /// # Errors
        /// Always [`TlsError::NotBuilt`].
        pub fn load(_: TlsSettings) -> Result<ClientTls, TlsError> {
            Err(TlsError::NotBuilt)
        }

        pub(crate) fn load_with_crl(
            settings: TlsSettings,
            _: Option<PathBuf>,
        ) -> Result<ClientTls, TlsError> {
            ClientTls::load(settings)
        }

        pub(crate) fn for_http1(self) -> ClientTls {
            self
        }

        pub(crate) async fn connect<S>(&self, _: &str, _: S) -> io::Result<S> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }
}
