//! The HTTP client for downloads: ureq, with kvorum's TLS.

use std::fmt;
use std::io::{Read as _, Write as _};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kvorum_server::tls::download::{DownloadTls, HandshakeError, TlsStream};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{
    Buffers, ConnectProxyConnector, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout,
    TcpConnector, Transport, TransportAdapter,
};
use ureq::{Agent, Error};

/// The time for finding and reaching a server.
const CONNECT_MAX: Duration = Duration::from_secs(30);
/// A download may be slow, but a request fails if no byte arrives for this time.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// A request fails with this in [`Error::Other`]. The text has the cause and the next step.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct RefusedCertificate(String);

/// Returns a client that follows no redirects, and returns responses of any status.
pub(super) fn new() -> Agent {
    let config = Agent::config_builder()
        .user_agent(concat!("kvorum/", env!("CARGO_PKG_VERSION")))
        .http_status_as_error(false)
        .max_redirects(0)
        .timeout_resolve(Some(CONNECT_MAX))
        .timeout_connect(Some(CONNECT_MAX))
        .timeout_per_read(Some(SILENCE_MAX));
    let connector =
        ().chain(ConnectProxyConnector::default())
            .chain(TcpConnector::default())
            .chain(TlsConnector::default());
    Agent::with_parts(config.build(), connector, DefaultResolver::default())
}

/// Loads the CAs for the first connection that needs them.
#[derive(Debug, Default)]
struct TlsConnector(OnceLock<DownloadTls>);

impl<Plain: Transport> Connector<Plain> for TlsConnector {
    type Out = Either<Plain, TlsTransport>;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        plain: Option<Plain>,
    ) -> Result<Option<Self::Out>, Error> {
        let Some(plain) = plain else { return Ok(None) };
        if !details.needs_tls() || plain.is_tls() {
            return Ok(Some(Either::A(plain)));
        }
        let host = details.uri.host().ok_or(Error::HostNotFound)?.trim_matches(['[', ']']);
        let mut socket = TransportAdapter::new(plain.boxed(), Arc::clone(&details.current_time));
        socket.set_timeout(details.timeout);
        let stream = match self.0.get_or_init(DownloadTls::from_environment).connect(host, socket) {
            Ok(stream) => stream,
            Err(HandshakeError::Certificate(text)) => {
                return Err(Error::Other(Box::new(RefusedCertificate(text))));
            }
            Err(HandshakeError::Io(error)) => return Err(error.into()),
        };
        let buffers = LazyBuffers::new(
            details.config.input_buffer_size(),
            details.config.output_buffer_size(),
        );
        Ok(Some(Either::B(TlsTransport { stream, buffers })))
    }
}

struct TlsTransport {
    stream: TlsStream<TransportAdapter>,
    buffers: LazyBuffers,
}

impl fmt::Debug for TlsTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsTransport").finish_non_exhaustive()
    }
}

impl Transport for TlsTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, len: usize, timeout: NextTimeout) -> Result<(), Error> {
        self.stream.sock.set_timeout(timeout);
        self.stream.write_all(self.buffers.output().split_at(len).0)?;
        Ok(self.stream.flush()?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        self.stream.sock.set_timeout(timeout);
        let len = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(len);
        Ok(len > 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}
