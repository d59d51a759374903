//! The proxy through which the API server makes all its connections to the cluster's network.
//!
//! ```text
//! API server ── CONNECT 10.0.0.7:443 ──▶ this process ──▶ 127.0.0.1:9443
//! ```
//!
//! So it reaches a Service of `--webhook` at a local port, and never calls a real host that has the address of a
//! Service. No API server starts without this proxy. That of an opened snapshot reaches nothing through it.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use kvorum_testing::members::directory::Directory;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpStream, UnixListener, UnixStream};

use super::client::Client;
use super::imitation::addresses;
use super::variables;
use super::webhooks::{Ports, port_of};
use crate::program::json::{items, text};

/// The longest head of a request to connect.
const HEAD_BYTES_MAX: u64 = 8 << 10;
/// The pause after a connection that cannot be accepted.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(200);
/// The path of a socket can have only about 100 bytes. If that in `TMPDIR` is longer, the socket goes to one of these.
const SHORT_DIRECTORIES: [&str; 3] = ["/tmp", "/var/tmp", "/dev/shm"];
const SOCKET: &str = "egress";

/// What the API server can connect to.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Reach {
    Usual,
    Nothing,
}

pub(super) struct Egress {
    reach: Reach,
    listener: UnixListener,
    /// The file for `--egress-selector-config-file`.
    pub(super) config: PathBuf,
    _short: Option<Directory>,
}

impl Egress {
    pub(super) fn open(directory: &Path, reach: Reach) -> Result<Egress, String> {
        let in_short = |parent: &str| {
            let short = Directory::temporary_in(Path::new(parent)).ok()?;
            Some((UnixListener::bind(short.path().join(SOCKET)).ok()?, Some(short)))
        };
        let (listener, short) = match UnixListener::bind(directory.join(SOCKET)) {
            Ok(listener) => (listener, None),
            Err(error) => SHORT_DIRECTORIES.into_iter().find_map(in_short).ok_or_else(|| {
                format!(
                    "cannot create a socket in {}: {error}; set TMPDIR to a shorter path",
                    directory.display()
                )
            })?,
        };
        let socket = short.as_ref().map_or(directory, Directory::path).join(SOCKET);
        let connection = json!({ "proxyProtocol": "HTTPConnect", "transport": { "uds": { "udsName": socket.to_string_lossy() } } });
        // The second one is for webhooks with a URL.
        let networks =
            if reach == Reach::Nothing { &["cluster", "controlplane"][..] } else { &["cluster"] };
        let selections =
            networks.iter().map(|name| json!({ "name": name, "connection": connection }));
        let config = json!({
            "apiVersion": "apiserver.k8s.io/v1beta1", "kind": "EgressSelectorConfiguration",
            "egressSelections": Vec::from_iter(selections),
        });
        let file = directory.join("egress.json");
        fs::write(&file, config.to_string())
            .map_err(|error| super::unwritable(directory, &error))?;
        Ok(Egress { reach, listener, config: file, _short: short })
    }

    pub(super) async fn serve(&self, client: &Arc<Client>, ports: &Ports) -> Infallible {
        loop {
            match self.listener.accept().await {
                Ok((stream, _)) => drop(tokio::spawn(connect(
                    stream,
                    self.reach,
                    Arc::clone(client),
                    Arc::clone(ports),
                ))),
                Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
            }
        }
    }
}

/// Answers one `CONNECT host:port` of the API server.
async fn connect(
    stream: UnixStream,
    reach: Reach,
    client: Arc<Client>,
    ports: Ports,
) -> io::Result<()> {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    let mut limited = (&mut stream).take(HEAD_BYTES_MAX);
    while !head.ends_with("\r\n\r\n") && limited.read_line(&mut head).await? > 0 {}
    let dialled = match reach {
        Reach::Usual => dial(head.split(' ').nth(1).unwrap_or_default(), &client, &ports).await,
        Reach::Nothing => {
            Err("kvorum connects to nothing that an opened snapshot names".to_owned())
        }
    };
    match dialled {
        Ok(mut server) => {
            server.set_nodelay(true)?;
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
            tokio::io::copy_bidirectional(&mut stream, &mut server).await.map(drop)
        }
        // The API server passes the status line on to its client.
        Err(reason) => {
            let reason = reason.replace(char::is_control, " ");
            stream.write_all(format!("HTTP/1.1 502 {reason}\r\n\r\n").as_bytes()).await
        }
    }
}

async fn dial(target: &str, client: &Client, ports: &Ports) -> Result<TcpStream, String> {
    let (host, service_port) = target.rsplit_once(':').unwrap_or((target, ""));
    if host.parse().is_ok_and(addresses::is_imitated) {
        return Err("kvorum only simulates nodes and pods, so no container runs".to_owned());
    }
    let services = client.cached("/api/v1/services").await.map_err(|error| error.to_string())?;
    let Some(service) = items(&services, "/items").find(|one| text(one, "/spec/clusterIP") == host)
    else {
        if host.parse().is_ok_and(variables::is_of_service) {
            return Err(format!("no Service has the address {host}; check that it still exists"));
        }
        // Such as the host of a Service of the type ExternalName.
        return TcpStream::connect(target).await.map_err(|error| error.to_string());
    };
    let (namespace, name) = (text(service, "/metadata/namespace"), text(service, "/metadata/name"));
    let called =
        json!({ "namespace": namespace, "name": name, "port": service_port.parse::<u16>().ok() });
    let name = format!("{namespace}/{name}");
    let port = port_of(ports, &called).ok_or_else(|| {
        let has_several_ports = items(service, "/spec/ports").count() > 1;
        let route = if has_several_ports { format!("{name}:{service_port}") } else { name.clone() };
        format!("no pod runs for the Service {name}; start its server yourself, and give kvorum --webhook {route}=PORT")
    })?;
    TcpStream::connect(("127.0.0.1", port)).await.map_err(|error| {
        format!("cannot reach 127.0.0.1:{port} for the Service {name}: {error}; start its server, or wait until it listens")
    })
}
