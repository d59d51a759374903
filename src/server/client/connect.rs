//! The settings of a client for servers in other processes.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kvorum_member::error::Error;
use tonic::metadata::MetadataMap;

use super::Client;
use super::remote::{Credentials, Endpoints, Link, endpoint_url, has_tls};
use super::servers::Servers;
use crate::tls::client::ClientTls;
use crate::tls::{Side, TlsSettings};
use crate::transport::connector::{CLIENT_PING_INTERVAL, Dial};

/// Longer than a server waits for its cluster, so that its own error arrives first.
const TIMEOUT: Duration = Duration::from_secs(10);
/// As in etcdctl.
const PING_TIMEOUT: Duration = Duration::from_secs(6);

/// One text with URLs between commas, or a list of URLs. The compiler infers `IS_LIST`.
pub trait UrlList<const IS_LIST: bool> {
    /// Returns them between commas.
    fn joined(self) -> String;
}

impl<T: AsRef<str>> UrlList<false> for T {
    fn joined(self) -> String {
        self.as_ref().to_owned()
    }
}

impl<T: IntoIterator<Item: AsRef<str>>> UrlList<true> for T {
    fn joined(self) -> String {
        Vec::from_iter(self.into_iter().map(|url| url.as_ref().to_owned())).join(",")
    }
}

/// The request of [`Client::connect`]. It waits until a server answers and has accepted the login.
///
/// It fails with [`Error::InvalidSettings`], [`Error::Unreachable`] or [`Error::AuthFailed`].
#[derive(Clone)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Connect {
    endpoints: String,
    credentials: Credentials,
    tls: TlsSettings,
    timeout: Duration,
}

impl fmt::Debug for Connect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connect").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}

impl Connect {
    pub(super) fn new(endpoints: String) -> Connect {
        let tls = TlsSettings { side: Side::Library, ..TlsSettings::default() };
        Connect { endpoints, credentials: Credentials::None, tls, timeout: TIMEOUT }
    }

    /// Logs in as this user, and again whenever the token has expired.
    pub fn user(self, name: impl Into<String>, password: impl Into<String>) -> Connect {
        Connect { credentials: Credentials::Password(name.into(), password.into()), ..self }
    }

    /// Verifies the servers with the CAs in this PEM file, instead of those of the system. It needs the feature `tls`.
    pub fn ca_file(mut self, file: impl Into<PathBuf>) -> Connect {
        self.tls.trusted_ca_file = Some(absolute(file.into()));
        self
    }

    /// Sends the certificate in these PEM files. They are read again when they change. It needs the feature `tls`.
    pub fn certificate(
        mut self,
        cert_file: impl Into<PathBuf>,
        key_file: impl Into<PathBuf>,
    ) -> Connect {
        (self.tls.cert_file, self.tls.key_file) =
            (Some(absolute(cert_file.into())), Some(absolute(key_file.into())));
        self
    }

    /// Sets the time for each call, including its search for an endpoint. The default is 10 seconds.
    pub fn timeout(self, timeout: Duration) -> Connect {
        Connect { timeout, ..self }
    }

    fn urls(&self) -> Result<Vec<String>, String> {
        let is_secure = self.tls.trusted_ca_file.is_some() || self.tls.cert_file.is_some();
        let words = self
            .endpoints
            .split(|char: char| char.is_whitespace() || ",\"'\u{feff}".contains(char));
        let url = |word| match endpoint_url(word, is_secure) {
            url if url.starts_with("http") && url.contains('@') => {
                Err("an endpoint contains a user name or password; use Connect::user".to_owned())
            }
            url if is_secure && !has_tls(&url) => {
                Err(format!("{url} would not use the TLS files; write https://"))
            }
            url => Ok(url),
        };
        words.filter(|word| !word.is_empty()).map(url).collect()
    }

    fn into_endpoints(self) -> Result<Endpoints, String> {
        let urls = self.urls()?;
        let tls = urls.iter().any(|url| has_tls(url)).then(|| ClientTls::load(self.tls));
        let dial = Dial {
            ping_interval: CLIENT_PING_INTERVAL,
            ping_timeout: PING_TIMEOUT,
            ..Dial::default()
        };
        let tls = tls.transpose().map_err(|error| error.to_string())?;
        let mut links = Vec::new();
        for url in urls {
            let link = Link::new(&url, dial, tls.clone()).map_err(|error| error.to_string())?;
            links.push((url, link));
        }
        Endpoints::new(links, self.credentials, MetadataMap::new()).ok_or_else(|| {
            "Client::connect has no endpoint; give a URL such as http://127.0.0.1:2379".to_owned()
        })
    }
}

/// The program may change its working directory. A wrong path fails when the file is read.
fn absolute(path: PathBuf) -> PathBuf {
    std::path::absolute(&path).unwrap_or(path)
}

impl IntoFuture for Connect {
    type Output = Result<Client, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            Error::check_runtime()?;
            let timeout = self.timeout;
            let servers =
                Servers::reach(self.into_endpoints().map_err(Error::InvalidSettings)?, timeout)
                    .await?;
            Ok(Client::of_servers(servers))
        })
    }
}
