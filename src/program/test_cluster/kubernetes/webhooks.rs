//! `--webhook`: lets the API server reach a Service at a local port, and provides the certificate for that port.
//!
//! ```text
//! API server ── CONNECT 10.0.0.7:443 ──▶ this process ──▶ 127.0.0.1:9443
//! ```
//!
//! The API server makes all its connections to the cluster's network so. It therefore never calls a real host that
//! has the address of a Service.

use std::convert::Infallible;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, io};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::Method;
use kvorum::testing::Certificates;
use kvorum::tls::has_certificate;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpStream, UnixListener, UnixStream};

use super::super::json::{field, items, text};
use super::super::store::{WEBHOOK_FILES, remove_link_into};
use super::super::warn;
use super::client::{Client, Error};
use super::{Name, nodes};

/// The longest head of a request to connect.
const HEAD_BYTES_MAX: u64 = 8 << 10;
/// The pause after a connection that cannot be accepted.
const PAUSE: Duration = Duration::from_millis(200);

/// The resources that name a Service and its CA.
const CONFIGURATIONS: [&str; 3] = [
    "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations",
    "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
    "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
];

/// Services with their local ports.
pub(crate) type Ports = Arc<[(Name, u16)]>;

pub(super) struct Webhooks {
    ports: Ports,
    listener: Option<UnixListener>,
    /// The file for `--egress-selector-config-file`, if there is a listener.
    pub(super) egress: Option<PathBuf>,
    /// It has `tls.crt`, `tls.key` and `ca.crt`.
    pub(super) directory: PathBuf,
    /// The CA, in Base64.
    ca: String,
}

impl Webhooks {
    pub(super) fn prepare(ports: &Ports, parent: &Path) -> io::Result<Webhooks> {
        let (socket, egress) = (parent.join("egress"), parent.join("egress.json"));
        // The path of a socket has a low limit. Only webhooks cannot do without it.
        let listener = match UnixListener::bind(&socket) {
            Err(error) if !ports.is_empty() => return Err(error),
            listener => listener.ok(),
        };
        let connection = json!({ "proxyProtocol": "HTTPConnect", "transport": { "uds": { "udsName": socket.to_string_lossy() } } });
        let config = json!({
            "apiVersion": "apiserver.k8s.io/v1beta1", "kind": "EgressSelectorConfiguration",
            "egressSelections": [{ "name": "cluster", "connection": connection }],
        });
        fs::write(&egress, config.to_string())?;
        let own = parent.join(WEBHOOK_FILES);
        let directory = own.join("serving-certs");
        fs::create_dir_all(&directory)?;
        let hosts: Vec<String> = ports.iter().map(|(service, _)| host(service)).collect();
        let files = Certificates::generate_for(&directory, &hosts).map_err(io::Error::other)?;
        let ca = BASE64_STANDARD.encode(fs::read(&files.ca)?);
        for (file, name) in [(files.ca, "ca.crt"), (files.cert, "tls.crt"), (files.key, "tls.key")]
        {
            fs::rename(file, directory.join(name))?;
        }
        if !ports.is_empty() {
            link_to(&own);
        }
        let egress = listener.as_ref().map(|_| egress);
        Ok(Webhooks { ports: Arc::clone(ports), listener, egress, directory, ca })
    }

    pub(super) async fn serve(&self, client: &Arc<Client>) -> Infallible {
        let Some(listener) = &self.listener else { return std::future::pending().await };
        let connections = async {
            loop {
                match listener.accept().await {
                    Ok((stream, _)) => drop(tokio::spawn(connect(
                        stream,
                        Arc::clone(client),
                        Arc::clone(&self.ports),
                    ))),
                    Err(_) => tokio::time::sleep(PAUSE).await,
                }
            }
        };
        if self.ports.is_empty() {
            return connections.await;
        }
        let configurations = CONFIGURATIONS.map(|path| {
            client.follow(path, async move |mut object| {
                let path = format!("{path}/{}", text(&object, "/metadata/name"));
                if self.add_ca(&mut object) {
                    client.send(Method::PUT, &path, &object).await
                } else {
                    Ok(())
                }
            })
        });
        let secrets = client.follow("/api/v1/secrets", async |secret| {
            self.mount(&secret).map_err(|error| Error::Unavailable(error.to_string()))
        });
        tokio::join!(connections, futures_util::future::join_all(configurations), secrets).0
    }

    /// Gives the CA to the webhooks of these Services that have none, as cert-manager would. Returns whether there is one.
    fn add_ca(&self, object: &mut Value) -> bool {
        let hooks = (0..items(object, "/webhooks").count())
            .map(|index| format!("/webhooks/{index}/clientConfig"));
        let mut has_changed = false;
        for pointer in hooks.chain(["/spec/conversion/webhook/clientConfig".to_owned()]) {
            let config = field(object, &pointer);
            let is_mapped = port_of(&self.ports, field(config, "/service")).is_some();
            let lacks_ca = is_mapped && !has_certificate(&decoded(config, "/caBundle"), None);
            if let Some(Value::Object(config)) = object.pointer_mut(&pointer).filter(|_| lacks_ca) {
                config.insert("caBundle".to_owned(), self.ca.clone().into());
                has_changed = true;
            }
        }
        has_changed
    }

    /// Replaces the files with those of a Secret that has a certificate for one of the Services. A chart or an operator
    /// that makes its own certificate also sets its own CA.
    fn mount(&self, secret: &Value) -> io::Result<()> {
        let is_for = |service: &Name| {
            service.namespace == text(secret, "/metadata/namespace")
                && has_certificate(&decoded(secret, "/data/tls.crt"), Some(&host(service)))
        };
        if !self.ports.iter().any(|(service, _)| is_for(service)) {
            return Ok(());
        }
        for name in ["ca.crt", "tls.key", "tls.crt"] {
            let content = decoded(secret, &format!("/data/{name}"));
            if !content.is_empty() {
                fs::write(self.directory.join("new"), content)?;
                fs::rename(self.directory.join("new"), self.directory.join(name))?;
            }
        }
        Ok(())
    }
}

impl Drop for Webhooks {
    fn drop(&mut self) {
        self.directory.parent().into_iter().for_each(remove_link_into);
    }
}

/// Lets the usual directory lead to this one, unless it exists.
fn link_to(directory: &Path) {
    let link = env::temp_dir().join(WEBHOOK_FILES);
    // After a SIGKILL, an earlier link leads nowhere.
    if !link.exists() {
        let _ = fs::remove_file(&link);
    }
    if let Err(error) = symlink(directory, &link) {
        warn(&format!(
            "cannot put the certificate of the webhooks into {}: {error}; remove that directory, or set TMPDIR \
             to another one, or let the operator read $KVORUM_WEBHOOK_CERT_DIR",
            link.display()
        ));
    }
}

fn host(service: &Name) -> String {
    format!("{}.{}.svc", service.name, service.namespace)
}

fn decoded(object: &Value, pointer: &str) -> Vec<u8> {
    BASE64_STANDARD.decode(text(object, pointer)).unwrap_or_default()
}

/// `service` has the fields `namespace` and `name`.
fn port_of(ports: &Ports, service: &Value) -> Option<u16> {
    let is_it = |one: &Name| {
        one.namespace == text(service, "/namespace") && one.name == text(service, "/name")
    };
    ports.iter().find(|(one, _)| is_it(one)).map(|(_, port)| *port)
}

/// Answers one `CONNECT host:port` of the API server.
async fn connect(stream: UnixStream, client: Arc<Client>, ports: Ports) -> io::Result<()> {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    let mut limited = (&mut stream).take(HEAD_BYTES_MAX);
    while !head.ends_with("\r\n\r\n") && limited.read_line(&mut head).await? > 0 {}
    match dial(head.split(' ').nth(1).unwrap_or_default(), &client, &ports).await {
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
    let host = target.rsplit_once(':').map_or(target, |(host, _)| host);
    if host.parse().is_ok_and(nodes::is_imitated) {
        return Err("kvorum only imitates nodes and pods, so no container runs".to_owned());
    }
    let services = client.cached("/api/v1/services").await.map_err(|error| error.to_string())?;
    let Some(service) = items(&services, "/items").find(|one| text(one, "/spec/clusterIP") == host)
    else {
        // Such as the host of a Service of the type ExternalName.
        return TcpStream::connect(target).await.map_err(|error| error.to_string());
    };
    let name =
        format!("{}/{}", text(service, "/metadata/namespace"), text(service, "/metadata/name"));
    let port = port_of(ports, field(service, "/metadata")).ok_or_else(|| {
        format!("no pod runs for the Service {name}; start its server yourself, and give kvorum --webhook {name}=PORT")
    })?;
    TcpStream::connect(("127.0.0.1", port)).await.map_err(|error| {
        format!("cannot reach 127.0.0.1:{port} for the Service {name}: {error}; start its server, or wait until it listens")
    })
}
