//! Binds the listeners from the flags, and determines the URLs to advertise.

use std::net::{IpAddr, Ipv6Addr};
use std::os::fd::OwnedFd;
use std::time::Duration;

use kvorum_member::peer::{Connector, Timeouts};
use kvorum_member::storage::snapshot_stream::CHUNK_BYTES;

use super::StartError;
use super::open_sockets::adopt;
use crate::config::{Config, Gate, Url};
use crate::tls::client::ClientTls;
use crate::tls::{AutoTls, Side, Tls, TlsSettings, TlsVersion};
use crate::transport::connector::{
    CONNECT_TIMEOUT, Dial, PING_INTERVAL, PING_TIMEOUT, Wire, lazy_connector,
};
use crate::transport::listener::{
    Listener, MEMBER_STREAM_WINDOW_BYTES, ServeOptions, SocketOptions,
};

/// Interval between keepalive pings on a connection from a peer, and the time limit for the answer.
/// A peer that vanished opens a new connection when it returns; its old ones must not accumulate.
const PEER_KEEPALIVE: Duration = Duration::from_secs(5);
/// [`peer_silence`] is at most this: the kernel refuses a timeout of a month.
const PEER_SILENCE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The names and client ports that an error suggests for further servers, beside one with the default settings.
const SECOND_SERVER: (&str, u16) = ("second", 22379);
const THIRD_SERVER: (&str, u16) = ("third", 32379);

/// The bound listeners, except those for peers. They are bound before anything is written to disk,
/// because an address in use is the most likely mistake.
pub(super) struct Bound {
    /// `--listen-client-urls`.
    pub(super) clients: Vec<Listener>,
    /// `--listen-client-http-urls`.
    pub(super) http_only: Vec<Listener>,
    /// `--listen-metrics-urls`.
    pub(super) metrics: Vec<Listener>,
    /// The URLs of `--listen-client-urls`, in order, with port 0 replaced by the actual port.
    pub(super) client_urls: Vec<url::Url>,
    /// The URLs of `--listen-metrics-urls`, in the same way.
    pub(super) metrics_urls: Vec<url::Url>,
    /// The URLs of `--listen-client-http-urls`, in the same way.
    pub(super) http_urls: Vec<url::Url>,
}

impl Bound {
    /// Binds the listeners, except for clients if there are `open` sockets for them.
    pub(super) fn bind(config: &Config, open: Vec<OwnedFd>) -> Result<Bound, StartError> {
        let (settings, crl_file) = (tls_settings(config), config.client_crl_file.clone());
        let tls = match settings.is_empty() {
            true => None,
            false => Some(Tls::load_with_crl(settings, crl_file)?),
        };
        let bind = |flag, urls| bind(config, flag, urls, tls.as_ref());
        let (clients, client_urls) = match open.is_empty() {
            true => bind("--listen-client-urls", &config.listen_client_urls)
                .map_err(|error| suggest_other_ports(error, &config.listen_client_urls))?,
            false => adopt(open, &config.listen_client_urls, tls.as_ref())?,
        };
        let (http_only, http_urls) =
            bind("--listen-client-http-urls", &config.listen_client_http_urls)?;
        let (metrics, metrics_urls) = bind("--listen-metrics-urls", &config.listen_metrics_urls)?;
        Ok(Bound { clients, http_only, metrics, client_urls, metrics_urls, http_urls })
    }
}

/// Binds `--listen-peer-urls`, unless there are `open` sockets for peers. This happens later than the
/// other listeners: a member that accepts connections but does not answer delays the peers that ask it
/// for the member list.
pub(super) fn bind_peers(config: &Config, open: Vec<OwnedFd>) -> Result<Vec<Listener>, StartError> {
    let (settings, crl_file) = (peer_tls_settings(config), config.peer_crl_file.clone());
    let mut tls = match settings.is_empty() {
        true => None,
        false => Some(Tls::load_with_crl(settings, crl_file)?),
    };
    if !config.peer_skip_client_san_verification {
        tls = tls.map(Tls::with_san_check);
    }
    if let Some(path) = &config.trusted_ca_file {
        tls = tls.map(|tls| tls.with_client_cas(path.clone())).transpose()?;
    }
    let urls = &config.listen_peer_urls;
    let (listeners, _) = match open.is_empty() {
        true => bind(config, "--listen-peer-urls", urls, tls.as_ref())?,
        false => adopt(open, urls, tls.as_ref())?,
    };
    Ok(listeners)
}

/// Binds the URLs of a flag. As in etcd, two URLs with the same address, one with TLS and one
/// without, share a socket that serves both. The returned URLs are in the order of the flag.
fn bind(
    config: &Config,
    flag: &str,
    urls: &[Url],
    tls: Option<&Tls>,
) -> Result<(Vec<Listener>, Vec<url::Url>), StartError> {
    let mut listeners: Vec<(&Url, Listener)> = Vec::new();
    let mut bound = Vec::new();
    for url in urls {
        let shared = listeners.iter_mut().find(|(other, _)| have_one_socket(other, url));
        if let Some(((other, listener), tls)) = shared.zip(tls) {
            if other.scheme() != url.scheme() {
                listener.serve_both(tls.clone());
                tracing::info!(%url, "serving TLS on the same socket as {other}");
            }
            bound.push(listen_url(url)?);
            continue;
        }
        // An IPv6 address with the same port gets its own socket.
        let is_ipv6_apart = urls.iter().any(|other| is_ipv6(other) && other.port() == url.port());
        let options = SocketOptions {
            reuse_port: config.socket_reuse_port,
            ipv4_only: is_ipv6_apart,
            same_user_only: url.is_for_same_user(),
        };
        let listener = Listener::bind(&listen_url(url)?, tls.cloned(), &options)
            .map_err(|error| listen_error(&error, flag))?;
        bound.push(listener.local_url().clone());
        listeners.push((url, listener));
    }
    Ok((listeners.into_iter().map(|(_, listener)| listener).collect(), bound))
}

fn listen_error(error: &std::io::Error, flag: &str) -> StartError {
    let next = match error.kind() {
        std::io::ErrorKind::AddrInUse => {
            "stop the program that uses this address, or choose another one with"
        }
        _ => "check",
    };
    StartError::Listen(std::io::Error::new(error.kind(), format!("{error}; {next} {flag}")))
}

/// Adds the flags for another server to the error of an occupied address, which is one of `tried`.
fn suggest_other_ports(error: StartError, tried: &[Url]) -> StartError {
    let is_second = tried.iter().any(|url| url.port() == Some(SECOND_SERVER.1));
    let (name, port) = if is_second { THIRD_SERVER } else { SECOND_SERVER };
    match error {
        StartError::Listen(error) if error.kind() == std::io::ErrorKind::AddrInUse => {
            let [client, peer] = [port, port + 1].map(|port| format!("http://localhost:{port}"));
            let text = format!(
                "{error}. A {name} server on this machine needs flags such as: --name {name} \
                 --listen-client-urls {client} --advertise-client-urls {client} \
                 --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"
            );
            StartError::Listen(std::io::Error::new(error.kind(), text))
        }
        other => other,
    }
}

/// Whether two URLs have the same address and port. Port 0 is a different port each time.
fn have_one_socket(one: &Url, other: &Url) -> bool {
    one.address() == other.address() && one.port() != Some(0)
}

fn is_ipv6(url: &Url) -> bool {
    let address = url.host().and_then(|host| host.parse::<Ipv6Addr>().ok());
    address.is_some_and(|address| address.to_canonical().is_ipv6())
}

fn listen_url(url: &Url) -> Result<url::Url, StartError> {
    url::Url::parse(url.as_str()).map_err(|error| {
        let text = format!("cannot listen on {url}: {error}");
        StartError::Listen(std::io::Error::new(std::io::ErrorKind::InvalidInput, text))
    })
}

/// The IANA numbers of `--cipher-suites`.
fn cipher_suites(config: &Config) -> Vec<u16> {
    config.tls_cipher_suites().iter().map(|suite| suite.id).collect()
}

/// The TLS settings of the client port.
pub fn tls_settings(config: &Config) -> TlsSettings {
    TlsSettings {
        side: Side::Client,
        cert_file: config.cert_file.clone(),
        key_file: config.key_file.clone(),
        trusted_ca_file: config.trusted_ca_file.clone(),
        client_cert_auth: config.client_cert_auth,
        min_version: Some(tls_version(config.tls_min_version)),
        max_version: config.tls_max_version.map(tls_version),
        cipher_suites: cipher_suites(config),
        allowed_common_names: Vec::new(),
        allowed_hostnames: config.client_cert_allowed_hostname.clone(),
        auto: config.auto_tls.then(|| auto_tls(config, "client", &config.listen_client_urls)),
        skip_verify: false,
        server_name: None,
    }
}

fn peer_tls_settings(config: &Config) -> TlsSettings {
    TlsSettings {
        side: Side::Peer,
        cert_file: config.peer_cert_file.clone(),
        key_file: config.peer_key_file.clone(),
        trusted_ca_file: config.peer_trusted_ca_file.clone(),
        client_cert_auth: config.peer_client_cert_auth,
        min_version: Some(tls_version(config.tls_min_version)),
        max_version: config.tls_max_version.map(tls_version),
        cipher_suites: cipher_suites(config),
        allowed_common_names: config.peer_cert_allowed_cn.clone(),
        allowed_hostnames: config.peer_cert_allowed_hostname.clone(),
        auto: peer_auto_tls(config),
        skip_verify: false,
        server_name: None,
    }
}

/// The domain for which the certificates of peers must be valid, instead of their host names. This
/// is so if a new member finds its peers in DNS, and any CA that the system trusts may have signed
/// the certificates. Later starts ignore `--discovery-srv`, as in etcd.
fn discovery_domain(config: &Config, is_new: bool) -> Option<String> {
    let domain = config.discovery_srv.trim_end_matches('.');
    let is_used = is_new && !domain.is_empty() && config.peer_trusted_ca_file.is_none();
    is_used.then(|| domain.to_owned())
}

fn peer_auto_tls(config: &Config) -> Option<AutoTls> {
    config.peer_auto_tls.then(|| auto_tls(config, "peer", &config.listen_peer_urls))
}

fn auto_tls(config: &Config, side: &str, urls: &[Url]) -> AutoTls {
    AutoTls {
        dir: config.data_dir.join("fixtures").join(side),
        hosts: urls.iter().filter_map(|url| url.host().map(str::to_owned)).collect(),
        validity_years: u32::try_from(config.self_signed_cert_validity).unwrap_or(u32::MAX),
    }
}

/// Creates the connector for connections to peers, which pass through `wire`, if there is one. `is_new`
/// says whether this start creates the member.
pub(super) fn peer_connector(
    config: &Config,
    is_new: bool,
    wire: Option<Wire>,
) -> Result<Connector, StartError> {
    let dial = Dial {
        from: local_address(config),
        timeout: peer_timeouts(config).exchange(CONNECT_TIMEOUT),
        ping_timeout: peer_ping_timeout(config),
        watches_progress: true,
        ..Dial::default()
    };
    let (cert_file, key_file) = match &config.peer_client_cert_file {
        Some(cert_file) => (Some(cert_file.clone()), config.peer_client_key_file.clone()),
        None => (config.peer_cert_file.clone(), config.peer_key_file.clone()),
    };
    let server_name = discovery_domain(config, is_new);
    let settings = TlsSettings { cert_file, key_file, server_name, ..peer_tls_settings(config) };
    if peer_tls_settings(config).is_empty() && config.peer_trusted_ca_file.is_none() {
        // Without TLS settings, only the system's CAs can be loaded. Load them when they are first
        // needed.
        return Ok(lazy_connector(dial, wire, move || ClientTls::load(settings.clone()).ok()));
    }
    // A peer takes part over the connections to it, too. So its certificate must not be revoked there either.
    let tls = ClientTls::load_with_crl(settings, config.peer_crl_file.clone())?;
    Ok(lazy_connector(dial, wire, move || Some(tls.clone())))
}

/// The local address for connections to peers. With the feature gate `SetMemberLocalAddr` this is
/// the first suitable address in `--initial-advertise-peer-urls`. A machine with several addresses
/// may need this so that peers accept its certificate.
fn local_address(config: &Config) -> Option<IpAddr> {
    if !config.feature_gates.enabled(Gate::SetMemberLocalAddr) {
        return None;
    }
    let hosts = config.initial_advertise_peer_urls.iter().filter_map(Url::host);
    let mut addresses = hosts.filter_map(|host| Some(host.parse::<IpAddr>().ok()?.to_canonical()));
    let found = addresses.find(|address| !address.is_loopback() && !address.is_unspecified());
    if found.is_none() {
        tracing::warn!(
            "unable to set a member local address due to lack of suitable local addresses"
        );
    }
    found
}

fn tls_version(version: crate::config::TlsVersion) -> TlsVersion {
    match version {
        crate::config::TlsVersion::Tls12 => TlsVersion::Tls12,
        crate::config::TlsVersion::Tls13 => TlsVersion::Tls13,
    }
}

/// The options for client connections.
pub(super) fn serve_options(config: &Config) -> ServeOptions {
    // 0 disables a limit. Without a timeout, keepalive pings are useless.
    let keepalive_interval = match config.grpc_keepalive_timeout {
        Duration::ZERO => Duration::ZERO,
        _ => config.grpc_keepalive_interval,
    };
    let max_concurrent_streams = match config.max_concurrent_streams {
        0 => u32::MAX,
        streams => streams,
    };
    ServeOptions {
        max_concurrent_streams,
        keepalive_interval,
        keepalive_timeout: config.grpc_keepalive_timeout,
        ..ServeOptions::default()
    }
}

/// The options for client connections that carry gRPC. With TLS, the minimum ping interval applies
/// only if HTTP has its own port. Otherwise etcd serves gRPC through Go's HTTP server, which does
/// not enforce the interval.
pub(super) fn grpc_serve_options(config: &Config) -> ServeOptions {
    let min_interval = Some(config.grpc_keepalive_min_time).filter(|time| !time.is_zero());
    let is_grpc_only = !config.listen_client_http_urls.is_empty();
    ServeOptions {
        min_ping_interval: min_interval,
        min_ping_interval_tls: min_interval.filter(|_| is_grpc_only),
        ..serve_options(config)
    }
}

/// The time limits between members.
pub(super) fn peer_timeouts(config: &Config) -> Timeouts {
    Timeouts::of(config.election())
}

/// How long a peer may be silent. A peer that reads nothing answers no pings either, so the longer of
/// `--raft-read-timeout` and `--raft-write-timeout` applies to both directions.
fn peer_silence(config: &Config) -> Duration {
    config.raft_read_timeout.max(config.raft_write_timeout).clamp(PEER_KEEPALIVE, PEER_SILENCE_MAX)
}

/// The time that a peer has for the answer to a ping, on a connection to it.
fn peer_ping_timeout(config: &Config) -> Duration {
    let silence = peer_silence(config);
    let asked = if silence > PEER_KEEPALIVE { silence - PING_INTERVAL } else { PING_TIMEOUT };
    asked.max(peer_timeouts(config).exchange(PING_TIMEOUT))
}

/// The options for connections from peers. Connections of peers that vanished are closed soon.
pub(super) fn peer_serve_options(config: &Config) -> ServeOptions {
    let (timeouts, usual) = (peer_timeouts(config), ServeOptions::default());
    ServeOptions {
        keepalive_interval: PEER_KEEPALIVE,
        keepalive_timeout: peer_silence(config).max(timeouts.exchange(PEER_KEEPALIVE)),
        handshake_timeout: timeouts.exchange(usual.handshake_timeout),
        // Each frame costs system calls on both sides.
        frame_bytes_max: CHUNK_BYTES as u32,
        stream_window_bytes: MEMBER_STREAM_WINDOW_BYTES,
        watches_progress: true,
        ..usual
    }
}

/// The URLs to advertise, from `--advertise-client-urls`. Clients cannot connect to port 0, so port
/// 0 is replaced by the actual port of the listener at the same position in `--listen-client-urls`.
pub(super) fn advertised(config: &Config, listened: &[url::Url]) -> Vec<String> {
    let ports = listened.iter().map(url::Url::port_or_known_default);
    let mut ports = ports.chain(std::iter::repeat(None));
    let is_usable = |url: &&Url| url.port() != Some(0) || !listened.is_empty();
    let urls = config.advertise_client_urls.iter().filter(is_usable).map(|url| {
        let port = ports.next().flatten().filter(|_| url.port() == Some(0));
        port.map_or_else(|| url.clone(), |port| url.with_port(port)).as_str().to_owned()
    });
    urls.collect()
}

/// `--initial-advertise-peer-urls`, with the actual ports. Empty if no peer can connect.
pub(super) fn advertised_peer_urls(config: &Config, bound: &[Listener]) -> Vec<String> {
    let (with_ports, given) = (own_peer_urls(config, bound), &config.initial_advertise_peer_urls);
    let are_complete =
        with_ports.is_empty() && !bound.is_empty() && given.iter().all(|url| url.port() != Some(0));
    if are_complete { given.iter().map(Url::to_string).collect() } else { with_ports }
}

/// The peer URLs of a member that is alone and listens on port 0, with the actual ports. Empty if
/// `--initial-advertise-peer-urls` has other ports.
pub(super) fn own_peer_urls(config: &Config, bound: &[Listener]) -> Vec<String> {
    let (listened, advertised) = (&config.listen_peer_urls, &config.initial_advertise_peer_urls);
    let has_any_port = |url: &Url| url.port() == Some(0);
    let is_default = *advertised == Config::default().initial_advertise_peer_urls;
    let urls = match is_default && listened.iter().all(Url::lacks_only_port) {
        true => listened,
        false => advertised,
    };
    if !listened.iter().chain(urls).all(has_any_port) {
        return Vec::new();
    }
    let ports = bound.iter().map(|listener| listener.local_url().port_or_known_default());
    urls.iter()
        .zip(ports)
        .map(|(url, port)| url.with_port(port.unwrap_or_default()).as_str().to_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_of_a_new_member_must_be_of_the_discovery_domain_unless_there_is_a_ca() {
        let mut config = Config::in_memory();
        assert_eq!(discovery_domain(&config, true), None);
        config.discovery_srv = "example.com.".to_owned();
        assert_eq!(discovery_domain(&config, true).as_deref(), Some("example.com"));
        assert_eq!(discovery_domain(&config, false), None);
        config.peer_trusted_ca_file = Some("ca.pem".into());
        assert_eq!(discovery_domain(&config, true), None);
    }

    #[test]
    fn only_an_occupied_port_gets_the_flags_for_another_one() {
        use std::io::ErrorKind::{AddrInUse, PermissionDenied};
        for (kind, port, suggested) in [
            (AddrInUse, 2379, Some("http://localhost:22379")),
            (AddrInUse, 22379, Some("http://localhost:32379")),
            (PermissionDenied, 80, None),
        ] {
            let tried = [format!("http://localhost:{port}").parse().unwrap()];
            let text = suggest_other_ports(StartError::Listen(kind.into()), &tried).to_string();
            let mut words = text.split(' ').skip_while(|word| *word != "--advertise-client-urls");
            assert_eq!(words.nth(1), suggested, "{text}");
        }
    }

    #[test]
    fn zero_turns_keepalive_off() {
        let secs = Duration::from_secs;
        let kept = |interval: u64, timeout: u64, min_time: u64| {
            let config = Config {
                grpc_keepalive_interval: secs(interval),
                grpc_keepalive_timeout: secs(timeout),
                grpc_keepalive_min_time: secs(min_time),
                ..Config::in_memory()
            };
            let options = grpc_serve_options(&config);
            assert_eq!(options.min_ping_interval_tls, None);
            (options.keepalive_interval, options.min_ping_interval)
        };
        assert_eq!(kept(60, 5, 10), (secs(60), Some(secs(10))));
        assert_eq!(kept(0, 5, 10), (secs(0), Some(secs(10))));
        assert_eq!(kept(60, 0, 0), (secs(0), None));
    }

    #[test]
    fn peers_may_be_silent_for_longer_if_asked_for() {
        for (read_timeout, to_peer, from_peer) in
            [(0, 3, 5), (5, 3, 5), (6, 5, 6), (30, 29, 30), (u64::MAX, 86_399, 86_400)]
        {
            let raft_read_timeout = Duration::from_secs(read_timeout);
            let config = Config { raft_read_timeout, ..Config::in_memory() };
            assert_eq!(peer_ping_timeout(&config).as_secs(), to_peer);
            assert_eq!(peer_serve_options(&config).keepalive_timeout.as_secs(), from_peer);
        }
    }

    #[test]
    fn the_limits_for_peers_grow_with_the_election_timeout_and_never_shrink() {
        for (election_timeout, secs) in
            [(50, [3, 5, 10]), (1000, [3, 5, 10]), (50_000, [52, 54, 59])]
        {
            let config = Config { election_timeout, ..Config::in_memory() };
            let served = peer_serve_options(&config);
            let limits =
                [peer_ping_timeout(&config), served.keepalive_timeout, served.handshake_timeout];
            assert_eq!(limits, secs.map(Duration::from_secs));
        }
    }

    #[test]
    fn no_streams_are_as_many_as_there_are() {
        let streams = |max_concurrent_streams| {
            let config = Config { max_concurrent_streams, ..Config::in_memory() };
            serve_options(&config).max_concurrent_streams
        };
        assert_eq!([streams(0), streams(5), streams(u32::MAX)], [u32::MAX, 5, u32::MAX]);
    }

    #[test]
    fn peers_are_called_from_the_address_that_is_advertised_if_asked_for() {
        let urls = [
            "http://a.test:1",
            "http://127.0.0.1:1",
            "http://[::ffff:127.0.0.1]:1",
            "http://10.0.0.9:1",
        ];
        let mut config = Config {
            initial_advertise_peer_urls: urls.iter().map(|url| url.parse().unwrap()).collect(),
            ..Config::in_memory()
        };
        assert_eq!(local_address(&config), None);
        config.feature_gates.set(Gate::SetMemberLocalAddr, true);
        assert_eq!(local_address(&config), Some(IpAddr::from([10, 0, 0, 9])));
        assert_eq!(
            local_address(&Config { initial_advertise_peer_urls: Vec::new(), ..config }),
            None
        );
    }
}
