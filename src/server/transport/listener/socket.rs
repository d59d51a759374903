//! Binds the socket of a listen URL and accepts connections on it.
//!
//! Nagle's algorithm is off on every accepted socket. With it, a call would take 40 ms.

use std::ffi::OsString;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use kvorum_member::os::listening::Listening;
use kvorum_member::os::localhost;
use kvorum_member::os::same_user::{Ancestor, SameUser};
use percent_encoding::percent_decode_str;
use socket2::{Domain, Protocol, SockRef, Socket as RawSocket, TcpKeepalive, Type};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use url::Url;

use crate::tls::Tls;

/// Length of the kernel's queue of connections that are not yet accepted. The kernel may use a
/// smaller limit.
const BACKLOG: i32 = 4096;
/// Time between TCP keepalive probes on an idle connection.
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);

/// A connection, with or without TLS.
pub trait Io: AsyncRead + AsyncWrite + Send + Sync + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Io for T {}

/// Options of a TCP listener. `--socket-reuse-address` is not among them: as in Go, and therefore
/// in etcd, it is always enabled.
#[derive(Debug, Clone, Copy, Default)]
pub struct SocketOptions {
    /// Allow several sockets to listen on the port.
    pub reuse_port: bool,
    /// Listen only on IPv4 for `0.0.0.0`. Otherwise the listener also accepts IPv6 if the machine
    /// has it, as in Go.
    pub ipv4_only: bool,
    /// Close the connections of other users of this machine. See [`SameUser`].
    pub same_user_only: bool,
}

/// The two ends of a connection. A Unix socket has no addresses.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Addresses {
    pub(super) remote: Option<SocketAddr>,
    pub(super) local: Option<SocketAddr>,
}

/// Whether a socket accepts connections. macOS does not tell, so there every stream socket without a peer does.
///
/// # Errors
/// The descriptor is no socket.
pub fn is_listening(socket: &RawSocket) -> io::Result<bool> {
    #[cfg(target_os = "linux")]
    return socket.is_listener();
    #[cfg(not(target_os = "linux"))]
    socket.r#type().map(|kind| kind == Type::STREAM && socket.peer_addr().is_err())
}

/// A bound socket that does not accept connections yet. Dropping it closes the socket.
#[derive(Debug)]
pub struct Listener {
    pub(super) socket: Socket,
    pub(super) security: Security,
    url: Url,
    /// Whether the URL had port 0.
    has_any_port: bool,
    /// `None` if everybody may connect.
    same_user: Option<SameUser>,
}

/// Keeps the socket of a [`Listener`] open without a tokio runtime.
pub(crate) struct Spare {
    socket: RawSocket,
    security: Security,
}

impl Spare {
    /// Returns a listener for the current runtime.
    pub(crate) fn listen(self) -> io::Result<Listener> {
        Ok(Listener { security: self.security, ..Listener::adopt(self.socket, None)? })
    }
}

/// Whether the connections of a socket use TLS.
#[derive(Debug, Clone)]
pub(super) enum Security {
    Plain,
    Tls(Tls),
    /// Both kinds of connections. The first byte shows whether a client uses TLS.
    Both(Tls),
}

#[derive(Debug)]
pub(super) enum Socket {
    Tcp(Listening<TcpListener>),
    /// An inherited socket has no path here: its file belongs to the program that made it.
    Unix {
        listener: UnixListener,
        _path: Option<UnixPath>,
    },
}

/// The file of a Unix socket. Dropping this value removes the file, unless another file has
/// replaced it.
#[derive(Debug)]
pub(super) struct UnixPath {
    path: PathBuf,
    inode: (u64, u64),
}

impl Drop for UnixPath {
    fn drop(&mut self) {
        let ours = fs::symlink_metadata(&self.path)
            .is_ok_and(|meta| (meta.dev(), meta.ino()) == self.inode);
        if ours && let Err(error) = fs::remove_file(&self.path) {
            tracing::warn!(
                path = %self.path.display(),
                %error,
                "cannot remove the Unix socket file: delete it manually"
            );
        }
    }
}

impl Listener {
    /// Binds a listen URL: `http://host:port`, `https://host:port`, `unix://path` or
    /// `unixs://path`. Port 0 selects a free port. An existing socket file of an earlier run is
    /// removed. `tls` is required for `https` and `unixs`, and ignored for the others.
    ///
    /// Call this function within a tokio runtime with I/O enabled.
    ///
    /// # Errors
    ///
    /// The error contains the URL and the cause: missing TLS settings, an unknown scheme, a host
    /// that cannot be resolved, an address that is in use or not on this machine, or an existing
    /// file that is not a socket.
    pub fn bind(url: &Url, tls: Option<Tls>, options: &SocketOptions) -> io::Result<Listener> {
        let invalid = |reason: &str| {
            io::Error::new(io::ErrorKind::InvalidInput, format!("cannot listen on {url}: {reason}"))
        };
        let security = match (url.scheme(), tls) {
            ("http" | "unix", _) => Security::Plain,
            ("https" | "unixs", Some(tls)) => Security::Tls(tls),
            ("https" | "unixs", None) => {
                return Err(invalid("TLS needs --cert-file and --key-file, or --auto-tls"));
            }
            _ => return Err(invalid("the scheme must be http, https, unix or unixs")),
        };
        let explain = |error: io::Error| {
            io::Error::new(error.kind(), format!("cannot listen on {url}: {error}"))
        };

        let mut local = url.clone();
        let has_any_port = url.port() == Some(0);
        let mut same_user = None;
        let socket = if url.scheme().starts_with("unix") {
            let path = unix_path(url).ok_or_else(|| invalid("the socket path is missing"))?;
            bind_unix(&path).map_err(explain)?
        } else {
            let port = url.port_or_known_default().ok_or_else(|| invalid("the port is missing"))?;
            let listener = bind_tcp(url, port, options).map_err(explain)?;
            let address = listener.local_addr()?;
            if options.same_user_only {
                same_user = SameUser::of_listener(address, Ancestor::Own);
            }
            local
                .set_port(Some(address.port()))
                .map_err(|()| invalid("this URL cannot have a port"))?;
            if has_any_port {
                // See `Listener::spare`.
                Socket::Tcp(Listening::Shared(listener))
            } else {
                Socket::Tcp(Listening::Exclusive(listener))
            }
        };
        Ok(Listener { socket, security, url: local, has_any_port, same_user })
    }

    /// Uses a socket that already listens. `tls` is required if its clients use TLS.
    ///
    /// Call this function within a tokio runtime with I/O enabled.
    ///
    /// # Errors
    ///
    /// The descriptor is not a listening TCP or Unix socket.
    pub(crate) fn adopt(socket: RawSocket, tls: Option<Tls>) -> io::Result<Listener> {
        let explain = |reason: &dyn std::fmt::Display| {
            let text = format!("cannot use an inherited socket: {reason}");
            io::Error::new(io::ErrorKind::InvalidInput, text)
        };
        let is_listener = is_listening(&socket).map_err(|error| explain(&error))?;
        if !is_listener || socket.r#type().ok() != Some(Type::STREAM) {
            return Err(explain(&"it does not listen for TCP or Unix connections"));
        }
        socket.set_nonblocking(true)?;
        let local = socket.local_addr()?;
        let (scheme, unix_scheme) = match tls {
            Some(_) => ("https", "unixs"),
            None => ("http", "unix"),
        };
        let (socket, url) = match local.as_socket() {
            Some(address) => (
                Socket::Tcp(Listening::Shared(TcpListener::from_std(socket.into())?)),
                format!("{scheme}://{}", canonical(address)),
            ),
            None => {
                // An abstract socket has a name, but no path.
                let path = local.as_pathname().map_or("@".into(), Path::to_string_lossy);
                let url = format!("{unix_scheme}://{path}");
                let listener = UnixListener::from_std(socket.into())?;
                (Socket::Unix { listener, _path: None }, url)
            }
        };
        let url = Url::parse(&url).map_err(|error| explain(&error))?;
        let security = tls.map_or(Security::Plain, Security::Tls);
        Ok(Listener { socket, security, url, has_any_port: false, same_user: None })
    }

    /// Accepts clients with and without TLS, for two listen URLs that differ only in the scheme.
    pub(crate) fn serve_both(&mut self, tls: Tls) {
        self.security = Security::Both(tls);
    }

    /// Another descriptor of a TCP socket. A fixed port has none, because the next server needs that port.
    pub(crate) fn spare(&self) -> Option<Spare> {
        let (Socket::Tcp(listener), true) = (&self.socket, self.has_any_port) else { return None };
        let socket = SockRef::from(&**listener).try_clone().ok()?;
        Some(Spare { socket, security: self.security.clone() })
    }

    /// The bound URL with the actual port.
    pub(crate) fn local_url(&self) -> &Url {
        &self.url
    }

    /// `host:port`, or the path of a Unix socket.
    pub(crate) fn address(&self) -> String {
        let address = match &self.socket {
            Socket::Tcp(listener) => listener.local_addr().ok().map(|it| canonical(it).to_string()),
            Socket::Unix { .. } => unix_path(&self.url).map(|path| path.display().to_string()),
        };
        address.unwrap_or_default()
    }

    /// For each kind of connection that it accepts, whether that uses TLS.
    pub(crate) fn uses_tls(&self) -> &'static [bool] {
        match self.security {
            Security::Plain => &[false],
            Security::Tls(_) => &[true],
            Security::Both(_) => &[false, true],
        }
    }

    pub(super) async fn accept(&self) -> io::Result<(Box<dyn Io>, Addresses)> {
        match &self.socket {
            Socket::Tcp(listener) => {
                let (stream, remote) = listener.accept().await?;
                let remote = canonical(remote);
                if self.same_user.as_ref().is_some_and(|same_user| same_user.check(remote).is_err())
                {
                    return Err(io::ErrorKind::ConnectionRefused.into());
                }
                let keepalive =
                    TcpKeepalive::new().with_time(TCP_KEEPALIVE).with_interval(TCP_KEEPALIVE);
                let set = stream
                    .set_nodelay(true)
                    .and_then(|()| SockRef::from(&stream).set_tcp_keepalive(&keepalive));
                if let Err(error) = set {
                    // The client has already disconnected. The next read will return an error.
                    tracing::debug!(%remote, %error, "cannot set socket options");
                }
                let local = stream.local_addr().ok().map(canonical);
                Ok((Box::new(stream), Addresses { remote: Some(remote), local }))
            }
            Socket::Unix { listener, .. } => {
                let (stream, _) = listener.accept().await?;
                Ok((Box::new(stream), Addresses::default()))
            }
        }
    }
}

/// A dual-stack socket reports IPv4 addresses as IPv6-mapped addresses.
fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}

/// Returns the path of a Unix socket URL. `unix:///run/kvorum.sock` is absolute and
/// `unix://kvorum.sock` is relative. The name can contain a colon, as in etcd's
/// `unix://localhost:2379`. `%20` is a space.
pub(crate) fn unix_path(url: &Url) -> Option<PathBuf> {
    let host = url.host_str().unwrap_or_default();
    let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
    let path = format!("{host}{port}{}", url.path());
    let path: Vec<u8> = percent_decode_str(&path).collect();
    (!path.is_empty()).then(|| PathBuf::from(OsString::from_vec(path)))
}

fn bind_unix(path: &Path) -> io::Result<Socket> {
    match fs::symlink_metadata(path) {
        Ok(meta) if meta.file_type().is_socket() => fs::remove_file(path)?,
        Ok(_) => {
            let reason = format!("{} exists and is not a socket; remove it", path.display());
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, reason));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    let listener = UnixListener::bind(path)?;
    let meta = fs::symlink_metadata(path)?;
    let path = UnixPath { path: path.to_owned(), inode: (meta.dev(), meta.ino()) };
    Ok(Socket::Unix { listener, _path: Some(path) })
}

fn bind_tcp(url: &Url, port: u16, options: &SocketOptions) -> io::Result<TcpListener> {
    let mut addresses = match url.host_str().and_then(localhost::address) {
        Some(address) => vec![SocketAddr::new(address, port)],
        None => url.socket_addrs(|| Some(port))?,
    };
    // Like Go, prefer the IPv4 address if a host name has both.
    addresses.sort_by_key(SocketAddr::is_ipv6);
    let Some(&address) = addresses.first() else {
        return Err(io::Error::new(io::ErrorKind::NotFound, "the host name has no IP address"));
    };
    if address.ip() == Ipv4Addr::UNSPECIFIED && !options.ipv4_only {
        // Try one socket for IPv4 and IPv6. This fails if the machine has no IPv6 or another
        // process uses the port for IPv6.
        match bind_address(SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)), options) {
            Ok(listener) => return Ok(listener),
            Err(error) => {
                let listener = bind_address(address, options)?;
                if error.kind() == io::ErrorKind::AddrInUse {
                    tracing::warn!(
                        %url,
                        "listening on IPv4 only, because another process listens on this port for \
                         IPv6: clients that connect over IPv6 reach that process. Stop it, or use \
                         another port"
                    );
                } else {
                    tracing::info!(%url, %error, "listening on IPv4 only");
                }
                return Ok(listener);
            }
        }
    }
    bind_address(address, options)
}

fn bind_address(address: SocketAddr, options: &SocketOptions) -> io::Result<TcpListener> {
    let socket = RawSocket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    // Without this option, a restarted server could not bind until old connections have expired. Go
    // sets it on every listener.
    socket.set_reuse_address(true)?;
    if options.reuse_port {
        socket.set_reuse_port(true)?;
    }
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}
