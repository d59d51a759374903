//! URLs in flags. They keep their exact text.
//!
//! Members publish their URLs, and clients compare them as strings, so the text must not change.
//! General URL types change it: they drop `:80`, append `/` and convert hosts to lower case. This
//! type supports only etcd's four schemes:
//!
//! ```text
//! http://10.0.0.1:2379   https://[::1]:2379     a TCP address with a port (0 = any free port)
//! unix:///run/etcd.sock  unixs://localhost:m1   a socket file: the text after the scheme
//! ```
//!
//! This module does not resolve names or open connections.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::str::FromStr;

use super::secrets::without_users;
use super::tidy::items;

/// The error for `http://user:password@host:port`.
pub(super) const HAS_USER: &str = "URL must not contain a user or a password";

/// The scheme of a URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    /// Plain TCP.
    Http,
    /// TLS over TCP.
    Https,
    /// A plain unix socket.
    Unix,
    /// TLS over a unix socket.
    Unixs,
}

impl Scheme {
    /// Returns whether connections use TLS.
    pub fn is_tls(self) -> bool {
        matches!(self, Scheme::Https | Scheme::Unixs)
    }

    /// Returns whether the address is a socket file.
    pub fn is_unix(self) -> bool {
        matches!(self, Scheme::Unix | Scheme::Unixs)
    }
}

/// The address in a URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Address<'a> {
    /// An IP address or host name (IPv6 without brackets) and a port.
    Tcp {
        /// An IP address or host name. IPv6 without brackets. Empty if the URL has none.
        host: &'a str,
        /// The port. 0 means any free port.
        port: u16,
    },
    /// The path of a socket file. It is relative if the URL has a host part, as in etcd.
    Unix(&'a Path),
}

/// A URL from a flag. Compared and sorted by its text.
#[derive(Debug, Clone)]
pub struct Url {
    text: String,
    /// See [`Url::for_same_user`].
    is_for_same_user: bool,
}

impl PartialEq for Url {
    fn eq(&self, other: &Url) -> bool {
        self.text == other.text
    }
}

impl Eq for Url {}

impl PartialOrd for Url {
    fn partial_cmp(&self, other: &Url) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Url {
    fn cmp(&self, other: &Url) -> Ordering {
        self.text.cmp(&other.text)
    }
}

impl Hash for Url {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}

/// The parts of a URL. The text of every [`Url`] was parsed once before, so the accessors cannot
/// fail.
struct Parts<'a> {
    scheme: Scheme,
    address: Address<'a>,
}

fn split(text: &str) -> Result<Parts<'_>, String> {
    let unknown = || format!("URL scheme must be http, https, unix, or unixs: {text}");
    let (scheme, rest) = text.split_once(':').ok_or_else(unknown)?;
    let scheme = match scheme {
        "http" => Scheme::Http,
        "https" => Scheme::Https,
        "unix" => Scheme::Unix,
        "unixs" => Scheme::Unixs,
        _ => return Err(unknown()),
    };
    if scheme.is_unix() {
        let path = rest.strip_prefix("//").unwrap_or(rest);
        if path.is_empty() || path == "/" {
            return Err(format!("URL does not name a socket file: {text}"));
        }
        return Ok(Parts { scheme, address: Address::Unix(Path::new(path)) });
    }
    let not_an_address = || format!("URL address does not have the form \"host:port\": {text}");
    let authority = rest.strip_prefix("//").ok_or_else(not_an_address)?;
    if authority.contains('/') {
        return Err(format!("URL must not contain a path: {text}"));
    }
    if authority.contains(['?', '#', '@', '%']) || authority.contains(char::is_whitespace) {
        return Err(format!("URL must be a scheme, a host and a port and nothing else: {text}"));
    }
    let (host, port) = authority.rsplit_once(':').ok_or_else(not_an_address)?;
    let host = match host.strip_prefix('[') {
        Some(inner) => inner.strip_suffix(']').ok_or_else(not_an_address)?,
        None if host.contains(':') => return Err(not_an_address()),
        None => host,
    };
    // `u16` also parses "+80", which is not a valid port.
    if port.is_empty() || !port.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(not_an_address());
    }
    let port = port.parse().map_err(|_| format!("URL port must be at most 65535: {text}"))?;
    Ok(Parts { scheme, address: Address::Tcp { host, port } })
}

impl Url {
    /// Returns an `http://` URL with this address.
    pub(super) fn at(address: SocketAddr) -> Url {
        Url { text: format!("http://{address}"), is_for_same_user: false }
    }

    /// Marks a URL of 127.0.0.1 that kvorum has chosen itself. Nobody has asked it to serve other users of the
    /// machine there, so its listener refuses them.
    #[doc(hidden)]
    pub fn for_same_user(self) -> Url {
        Url { is_for_same_user: true, ..self }
    }

    /// See [`Url::for_same_user`].
    pub(crate) fn is_for_same_user(&self) -> bool {
        self.is_for_same_user
    }

    /// Returns the scheme.
    pub fn scheme(&self) -> Scheme {
        self.parts().scheme
    }

    /// Returns the address to listen on or to connect to.
    pub fn address(&self) -> Address<'_> {
        self.parts().address
    }

    /// Returns the host of a TCP URL (IPv6 without brackets), or `None` for a socket file.
    pub fn host(&self) -> Option<&str> {
        let Address::Tcp { host, .. } = self.address() else { return None };
        Some(host)
    }

    /// Returns the port of a TCP URL, or `None` for a socket file.
    pub fn port(&self) -> Option<u16> {
        let Address::Tcp { port, .. } = self.address() else { return None };
        Some(port)
    }

    /// Returns whether another text can mean the same address: a host name, an IP address instead
    /// of a name, or IPv6 with more zeros.
    pub(super) fn has_other_spellings(&self) -> bool {
        self.host().is_some_and(|host| host.parse::<Ipv4Addr>().is_err())
    }

    /// Returns the URL exactly as written.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether clients could use this URL to listen on if it had the actual port instead of 0.
    pub(crate) fn lacks_only_port(&self) -> bool {
        let address = self.host().and_then(|host| host.parse::<IpAddr>().ok());
        self.port() == Some(0)
            && address.is_some_and(|address| !address.to_canonical().is_unspecified())
    }

    /// Returns the URL with another port, for a listener that was bound to port 0. A socket file
    /// does not change.
    pub fn with_port(&self, port: u16) -> Url {
        match self.text.rsplit_once(':') {
            Some((front, _)) if !self.scheme().is_unix() => {
                Url { text: format!("{front}:{port}"), ..*self }
            }
            _ => self.clone(),
        }
    }

    fn parts(&self) -> Parts<'_> {
        #[expect(
            clippy::expect_used,
            reason = "the text was accepted by the same function when the URL was made"
        )]
        split(&self.text).expect("a Url holds a valid text")
    }
}

/// Why a text is no [`Url`]. It converts to its message, and has the methods of a `String`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidUrl(String);

impl From<InvalidUrl> for String {
    fn from(error: InvalidUrl) -> String {
        error.0
    }
}

impl std::ops::Deref for InvalidUrl {
    type Target = String;

    fn deref(&self) -> &String {
        &self.0
    }
}

impl PartialEq<&str> for InvalidUrl {
    fn eq(&self, text: &&str) -> bool {
        self.0 == *text
    }
}

impl FromStr for Url {
    type Err = InvalidUrl;

    /// Parses one URL. The error is etcd's text, if etcd has one.
    fn from_str(text: &str) -> Result<Url, InvalidUrl> {
        let text = text.trim();
        // As in Go, only the scheme is case-insensitive.
        let text = match text.split_once(':') {
            Some((scheme, rest)) => format!("{}:{rest}", scheme.to_ascii_lowercase()),
            None => text.to_owned(),
        };
        if without_users(&text) != text {
            return Err(InvalidUrl(HAS_USER.to_owned()));
        }
        split(&text).map_err(InvalidUrl)?;
        Ok(Url { text, is_for_same_user: false })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Parses a comma-separated list. Sorts it and removes duplicates, like etcd.
pub(super) fn parse_list(text: &str) -> Result<Vec<Url>, String> {
    let mut urls = items(text).map(str::parse).collect::<Result<Vec<Url>, _>>()?;
    if urls.is_empty() {
        // The text has only commas. Return the error for an empty URL.
        urls.push(text.parse()?);
    }
    urls.sort();
    urls.dedup();
    Ok(urls)
}

/// Removes the slash at the end of each URL of `--join`. These URLs are copied from logs and from `Server::peer_urls`,
/// which have one.
pub(super) fn without_final_slashes(text: &str) -> String {
    let urls = Vec::from_iter(items(text).map(|url| url.trim_end_matches('/')));
    // A text of only commas or slashes must stay an error.
    if urls.is_empty() || urls.contains(&"") { text.to_owned() } else { urls.join(",") }
}

/// Formats the list in the syntax of a flag.
pub(super) fn join(urls: &[Url]) -> String {
    urls.iter().map(Url::as_str).collect::<Vec<_>>().join(",")
}
