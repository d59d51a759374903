//! Sockets that listened before the server started: from systemd, or from a program that embeds the
//! server.

use std::os::fd::OwnedFd;

use socket2::Socket;

use super::StartError;
use crate::api::listener::Listener;
use crate::api::tls::Tls;
use crate::config::Url;

/// Listening sockets that a server uses instead of binding its listen URLs, for
/// [`Server::start_on`](super::Server::start_on). TCP sockets and Unix sockets are possible, such as
/// `std::net::TcpListener::bind("127.0.0.1:0")?.into()`.
///
/// The schemes of the listen URLs say whether clients or peers use TLS on these sockets.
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
    let is_secure = urls.iter().any(|url| url.scheme().is_tls());
    let is_both = is_secure && !urls.iter().all(|url| url.scheme().is_tls());
    let mut listeners = Vec::new();
    for socket in sockets {
        let security = tls.filter(|_| is_secure).cloned();
        if is_secure && security.is_none() {
            let text = "cannot use TLS on an inherited socket: set --cert-file and --key-file, or --auto-tls; for peers \
                        --peer-cert-file and --peer-key-file, or --peer-auto-tls";
            let error = std::io::Error::new(std::io::ErrorKind::InvalidInput, text);
            return Err(StartError::Listen(error));
        }
        let mut listener =
            Listener::adopt(Socket::from(socket), security.clone()).map_err(StartError::Listen)?;
        if let Some(tls) = security.filter(|_| is_both) {
            listener.serve_both(tls);
        }
        listeners.push(listener);
    }
    let urls = listeners.iter().map(|listener| listener.local_url().clone()).collect();
    Ok((listeners, urls))
}
