//! The settings of TLS, and what can be wrong with them. They exist in a build without TLS too.

use std::io;
use std::path::PathBuf;

/// A TLS version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

/// The purpose of TLS settings. It selects the flag names in error messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Side {
    /// A listener for clients: `--cert-file` etc.
    #[default]
    Client,
    /// Connections between members: `--peer-cert-file` etc.
    Peer,
    /// A command that connects as a client: `--cert` etc.
    Command,
    /// A member that connects to a discovery service: `--discovery-cert` etc.
    Discovery,
    /// A client of `Client::connect`.
    Library,
}

/// The values of the TLS flags for one [`Side`].
#[derive(Debug, Clone, Default)]
pub struct TlsSettings {
    /// The side to which the flags belong.
    pub side: Side,
    /// `--cert-file`: a PEM file with the own certificate, followed by its chain. A client without
    /// it and without `auto` sends no certificate.
    pub cert_file: Option<PathBuf>,
    /// `--key-file`: a PEM file with the key of the first certificate.
    pub key_file: Option<PathBuf>,
    /// `--trusted-ca-file`: a PEM file with the CAs that sign the other side's certificates. With
    /// this file, a server's clients must have a certificate. Without it, a client trusts the CAs
    /// that the system trusts.
    pub trusted_ca_file: Option<PathBuf>,
    /// `--client-cert-auth` of a server: require a client certificate. Needs `trusted_ca_file`.
    pub client_cert_auth: bool,
    /// `--tls-min-version`; `None` means TLS 1.2.
    pub min_version: Option<TlsVersion>,
    /// `--tls-max-version`; `None` means the newest version.
    pub max_version: Option<TlsVersion>,
    /// `--cipher-suites` as IANA numbers; empty means all. It applies only to TLS 1.2, as in Go.
    pub cipher_suites: Vec<u16>,
    /// `--peer-cert-allowed-cn`: allowed common names in the other side's certificates; empty means
    /// any.
    pub allowed_common_names: Vec<String>,
    /// `--client-cert-allowed-hostname` and `--peer-cert-allowed-hostname`: allowed host names in
    /// the other side's certificates.
    pub allowed_hostnames: Vec<String>,
    /// `--auto-tls`: generate a certificate if `cert_file` and `key_file` are not set. A client
    /// then does not verify the server.
    pub auto: Option<AutoTls>,
    /// `--insecure-skip-tls-verify` of a command: do not verify the server.
    pub skip_verify: bool,
    /// The name for which a server's certificate must be valid; `None` means the host in its URL.
    pub server_name: Option<String>,
}

/// Settings for the self-signed certificate of `--auto-tls`.
#[derive(Debug, Clone)]
pub struct AutoTls {
    /// The directory of `cert.pem` and `key.pem`, which are reused until the certificate expires:
    /// `<data-dir>/fixtures/client` or `<data-dir>/fixtures/peer`.
    pub dir: PathBuf,
    /// Addresses and names in the certificate: the hosts of the listen URLs.
    pub hosts: Vec<String>,
    /// `--self-signed-cert-validity`, in years.
    pub validity_years: u32,
}

impl TlsSettings {
    /// Whether no flag configures TLS. If TLS is configured, etcd warns about `http` URLs.
    pub fn is_empty(&self) -> bool {
        self.cert_file.is_none() && self.key_file.is_none() && self.auto.is_none()
    }
}

/// An error in the TLS settings. The message contains the flag or file to change.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// Only one of certificate and key is set.
    #[error("TLS needs both a certificate and its key: set {missing}, or unset both flags")]
    Incomplete {
        /// The flag that is not set.
        missing: String,
    },
    /// A file cannot be read.
    #[error("cannot read {flag} {path}: {source}", path = path.display())]
    Read {
        /// The flag that names the file.
        flag: String,
        /// The path of the file.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The content of a file is invalid.
    #[error("{flag} {path} is not usable: {reason}", path = path.display())]
    Content {
        /// The flag that names the file.
        flag: String,
        /// The path of the file.
        path: PathBuf,
        /// What is wrong, and what the file must contain.
        reason: String,
    },
    /// Client certificates are required or restricted, but no CA is set to verify them.
    #[error("{auth} needs the CA that signs client certificates: set {ca}")]
    NoTrustedCa {
        /// The flag that requires client certificates.
        auth: String,
        /// The flag to set.
        ca: String,
    },
    /// The minimum version is higher than the maximum version.
    #[error("--tls-min-version TLS1.3 is above --tls-max-version TLS1.2: change one of them")]
    NoVersion,
    /// A certificate could not be generated or stored.
    #[error("cannot generate a certificate for {flag} in {dir}: {reason}", dir = dir.display())]
    Generate {
        /// The flag that enables generated certificates.
        flag: String,
        /// The directory for the certificate.
        dir: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The feature `tls` is missing.
    #[error(
        "TLS is not available, because this program was built without kvorum's feature `tls`: add the \
         feature in Cargo.toml, or use URLs without TLS"
    )]
    NotBuilt,
}
