//! Stands in for TLS in a build without the feature `tls`: there are settings, but loading them fails.

mod settings;

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

pub use settings::{AutoTls, Side, TlsError, TlsSettings, TlsVersion};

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

    pub(super) async fn handshake(&self) -> (NoConfig, Arc<Outcome>) {
        (NoConfig, Arc::new(Outcome))
    }

    pub(super) async fn check_address(&self, _: IpAddr, _: &Outcome) -> Result<(), Refusal> {
        Ok(())
    }
}

/// In place of the library's configuration.
pub(super) struct NoConfig;

pub(super) async fn accept<S>(_: NoConfig, stream: S) -> Result<S, (io::Error, S)> {
    Err((io::ErrorKind::Unsupported.into(), stream))
}

/// The outcome of a handshake that cannot happen.
pub(super) struct Outcome;

impl Outcome {
    pub(super) fn common_name(&self) -> Option<String> {
        None
    }

    pub(super) fn refusal(&self) -> Option<Refusal> {
        None
    }
}

/// Why a client is refused.
#[derive(Debug, thiserror::Error)]
#[error("{subject} is refused")]
pub(super) struct Refusal {
    pub(super) subject: String,
}

/// Connections to other servers.
pub mod client {
    use std::io;

    use super::{TlsError, TlsSettings};

    /// The TLS configuration for connections to servers. No function returns one.
    #[derive(Debug, Clone)]
    pub struct ClientTls(());

    impl ClientTls {
        /// # Errors
        /// Always [`TlsError::NotBuilt`].
        pub fn load(_: TlsSettings) -> Result<ClientTls, TlsError> {
            Err(TlsError::NotBuilt)
        }

        pub(in crate::api) async fn connect<S>(&self, _: &str, _: S) -> io::Result<S> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }
}
