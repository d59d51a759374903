//! Sockets that listened before the server started: from systemd, or from a program that embeds the
//! server.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

use socket2::{SockAddr, Socket};

use super::StartError;
use crate::config::{Address, Url};
use crate::tls::Tls;
use crate::transport::listener::Listener;

/// Listening sockets that a server uses instead of binding its listen URLs, for
/// [`Server::start_on`](super::Server::start_on). TCP sockets and Unix sockets are possible, such as
/// `std::net::TcpListener::bind("127.0.0.1:0")?.into()`.
///
/// A socket has the scheme of the listen URL with its address. If there is no such URL, all listen
/// URLs must agree on whether TLS is used, or the server does not start.
#[derive(Debug, Default)]
pub struct OpenSockets {
    /// Used instead of the addresses in `--listen-client-urls`, unless it is empty.
    pub clients: Vec<OwnedFd>,
    /// Used instead of the addresses in `--listen-peer-urls`, unless it is empty.
    pub peers: Vec<OwnedFd>,
}

/// Makes listeners of open sockets. `urls` are those that they replace.
pub(super) fn adopt(
    sockets: Vec<OwnedFd>,
    urls: &[Url],
    tls: Option<&Tls>,
) -> Result<(Vec<Listener>, Vec<url::Url>), StartError> {
    let refuse =
        |text: String| StartError::Listen(io::Error::new(io::ErrorKind::InvalidInput, text));
    let mut listeners = Vec::new();
    for socket in sockets {
        let socket = Socket::from(socket);
        // `Listener::adopt` explains what is wrong with a socket without an address.
        let own = socket.local_addr().map(|local| urls_of(&local, urls)).unwrap_or_default();
        let has = |is_tls| match own.is_empty() {
            true => urls.iter().any(|url| url.scheme().is_tls() == is_tls),
            false => own.iter().any(|url| url.scheme().is_tls() == is_tls),
        };
        let (is_secure, is_both) = (has(true), has(true) && has(false));
        let security = tls.filter(|_| is_secure).cloned();
        if is_secure && security.is_none() {
            let text = "cannot use TLS on an inherited socket: set --cert-file and --key-file, or --auto-tls; for peers \
                        --peer-cert-file and --peer-key-file, or --peer-auto-tls";
            return Err(refuse(text.to_owned()));
        }
        let mut listener = Listener::adopt(socket, security.clone()).map_err(StartError::Listen)?;
        if is_both && own.is_empty() {
            return Err(refuse(format!(
                "cannot tell whether the inherited socket {} uses TLS: no listen URL has its address, \
                 and only some of {} use TLS. Add a listen URL with the address of the socket",
                listener.address(),
                urls.iter().map(Url::as_str).collect::<Vec<_>>().join(","),
            )));
        }
        if let Some(tls) = security.filter(|_| is_both) {
            listener.serve_both(tls);
        }
        listeners.push(listener);
    }
    let urls = listeners.iter().map(|listener| listener.local_url().clone()).collect();
    Ok((listeners, urls))
}

/// The URLs with the address of a socket. If none has exactly that address, `localhost` stands for
/// each loopback address, and `0.0.0.0` and `[::]` for each other.
fn urls_of<'a>(local: &SockAddr, urls: &'a [Url]) -> Vec<&'a Url> {
    let has_address = |url: &Url, is_exact: bool| match url.address() {
        Address::Unix(path) => local.as_pathname().is_some_and(|own| {
            own == path || own.canonicalize().is_ok_and(|own| path.canonicalize().ok() == Some(own))
        }),
        Address::Tcp { host, port } => local.as_socket().is_some_and(|own| {
            let ip = own.ip().to_canonical();
            let is_host = match host.parse::<IpAddr>().map(|host| host.to_canonical()) {
                Ok(host) => host == ip || !is_exact && host.is_unspecified() && ip.is_unspecified(),
                Err(_) => !is_exact && ip.is_loopback(),
            };
            is_host && own.port() == port
        }),
    };
    let found = |is_exact| urls.iter().filter(|url| has_address(url, is_exact)).collect::<Vec<_>>();
    Some(found(true)).filter(|exact| !exact.is_empty()).unwrap_or_else(|| found(false))
}

#[cfg(test)]
#[cfg(feature = "tls")]
mod tests {
    use std::net::TcpListener;
    use std::os::unix::net::UnixListener;

    use super::*;
    use crate::tls::{AutoTls, TlsSettings};

    /// See [`Listener::uses_tls`]. `None` if it is refused.
    fn served(socket: OwnedFd, urls: &str) -> Option<Vec<bool>> {
        let directory = tempfile::tempdir().unwrap();
        let auto = AutoTls { dir: directory.path().into(), hosts: Vec::new(), validity_years: 1 };
        let tls = Tls::load(TlsSettings { auto: Some(auto), ..TlsSettings::default() }).unwrap();
        let urls: Vec<Url> = urls.split(',').map(|url| url.parse().unwrap()).collect();
        let (listeners, _) = adopt(vec![socket], &urls, Some(&tls)).ok()?;
        Some(listeners[0].uses_tls().to_vec())
    }

    #[tokio::test]
    async fn a_socket_has_the_scheme_of_the_url_with_its_address() {
        let (plain, tls, both) = (Some(vec![false]), Some(vec![true]), Some(vec![false, true]));
        for (urls, expected) in [
            ("http://127.0.0.2:PORT,https://127.0.0.1:PORT", &tls),
            ("http://127.0.0.1:PORT,https://127.0.0.2:PORT", &plain),
            ("http://127.0.0.1:1,https://localhost:PORT", &tls),
            ("http://localhost:PORT,https://[::ffff:127.0.0.1]:PORT", &tls),
            ("http://127.0.0.1:PORT,https://127.0.0.1:PORT", &both),
            ("http://127.0.0.2:1", &plain),
            ("https://127.0.0.2:1,unixs://s", &tls),
            ("http://127.0.0.2:PORT,https://127.0.0.3:PORT", &None),
            ("http://127.0.0.1:0,https://127.0.0.1:0", &None),
        ] {
            let socket = TcpListener::bind("127.0.0.1:0").unwrap();
            let urls = urls.replace("PORT", &socket.local_addr().unwrap().port().to_string());
            assert_eq!(served(socket.into(), &urls), *expected, "{urls}");
        }
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("s");
        let urls = format!("http://127.0.0.1:1,unixs://{}", path.display());
        assert_eq!(served(UnixListener::bind(&path).unwrap().into(), &urls), tls);
    }
}
