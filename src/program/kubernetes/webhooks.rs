//! `--webhook`: provides the certificate for a Service that the API server [reaches](super::egress) at a local port.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::Method;
use kvorum::testing::Certificates;
use kvorum_member::os::atomic_file::{self, SHARED, Syncs};
use kvorum_server::tls::has_certificate;
use serde_json::{Map, Value};

use super::Name;
use super::client::{Client, Error};
use crate::program::json::{field, items, text};
use crate::program::terminal::warn;
use crate::program::test_cluster::certificate_link::{self, Link};
use crate::program::test_cluster::store::Store;

pub(super) const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
/// The resources that name a Service and its CA.
const CONFIGURATIONS: [&str; 4] = [
    "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations",
    "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations",
    "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
    API_SERVICES,
];

/// Services with their local ports.
pub(crate) type Ports = Arc<[Route]>;

/// One value of `--webhook`.
pub(crate) struct Route {
    pub(crate) service: Name,
    /// Without one, the route is for each port of the Service that has no route of its own.
    pub(crate) service_port: Option<u16>,
    pub(crate) local_port: u16,
}

pub(super) struct Webhooks {
    ports: Ports,
    _link: Option<Link>,
    /// It has `tls.crt`, `tls.key` and `ca.crt`.
    pub(super) directory: PathBuf,
    /// The first content of these files, as the `data` of a Secret.
    pub(super) secret_data: Value,
}

/// The [directory](Webhooks::directory) in that of a control plane.
pub(super) fn directory_in(parent: &Path) -> PathBuf {
    parent.join(certificate_link::NAME).join("serving-certs")
}

impl Webhooks {
    pub(super) fn prepare(ports: &Ports, parent: &Path, store: &Store) -> io::Result<Webhooks> {
        let own = parent.join(certificate_link::NAME);
        let directory = directory_in(parent);
        fs::create_dir_all(&directory)?;
        let hosts: Vec<String> = ports.iter().map(|route| host(&route.service)).collect();
        let files = Certificates::generate_for(&directory, &hosts).map_err(io::Error::other)?;
        let mut secret_data = Map::new();
        for (file, name) in [(files.ca, "ca.crt"), (files.cert, "tls.crt"), (files.key, "tls.key")]
        {
            secret_data.insert(name.to_owned(), BASE64_STANDARD.encode(fs::read(&file)?).into());
            fs::rename(file, directory.join(name))?;
        }
        certificate_link::remove_abandoned();
        let link = if ports.is_empty() { None } else { link_to(&own, store) };
        Ok(Webhooks {
            ports: Arc::clone(ports),
            _link: link,
            directory,
            secret_data: secret_data.into(),
        })
    }

    /// Keeps the CAs of the webhooks and the files consistent.
    pub(super) async fn maintain(&self, client: &Client) -> Infallible {
        let configurations = CONFIGURATIONS.map(|path| {
            client.follow(path, async move |mut object, _| {
                let path = format!("{path}/{}", text(&object, "/metadata/name"));
                if self.add_ca(&mut object) {
                    client.send(Method::PUT, &path, &object).await
                } else {
                    Ok(())
                }
            })
        });
        let secrets = client.follow("/api/v1/secrets", async |secret, _| {
            self.mount(&secret).map_err(|error| Error::Unavailable(error.to_string()))
        });
        tokio::join!(secrets, futures_util::future::join_all(configurations)).0
    }

    /// Gives the CA to the webhooks and APIServices of these Services that have none, as cert-manager would. Returns whether there is one.
    pub(super) fn add_ca(&self, object: &mut Value) -> bool {
        let hooks = (0..items(object, "/webhooks").count())
            .map(|index| format!("/webhooks/{index}/clientConfig"));
        let mut has_changed = false;
        for pointer in
            hooks.chain(["/spec/conversion/webhook/clientConfig", "/spec"].map(str::to_owned))
        {
            let config = field(object, &pointer);
            let is_mapped = port_of(&self.ports, field(config, "/service")).is_some();
            // An APIService must not have both this and a CA.
            let is_verified = field(config, "/insecureSkipTLSVerify") != true;
            let lacks_ca = is_mapped && is_verified && !has_ca(config);
            if let Some(Value::Object(config)) = object.pointer_mut(&pointer).filter(|_| lacks_ca) {
                config.insert("caBundle".to_owned(), field(&self.secret_data, "/ca.crt").clone());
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
        if !self.ports.iter().any(|route| is_for(&route.service)) {
            return Ok(());
        }
        for name in ["ca.crt", "tls.key", "tls.crt"] {
            let content = decoded(secret, &format!("/data/{name}"));
            if !content.is_empty() {
                let (temporary, path) = (self.directory.join("new"), self.directory.join(name));
                atomic_file::write(&temporary, &path, &content, SHARED, Syncs::Nothing)?;
            }
        }
        Ok(())
    }
}

/// Lets the usual directory lead to this one, unless it exists.
fn link_to(directory: &Path, store: &Store) -> Option<Link> {
    let path = certificate_link::path();
    if let Some(((_, cluster), path)) = store.own.as_ref().zip(std::path::absolute(&path).ok()) {
        cluster.remove_after_sigkill(&path, &directory.to_string_lossy());
    }
    let link = Link::create(directory).inspect_err(|error| {
        warn(&format!(
            "cannot put the certificate of the webhooks into {}: {error}; remove that directory, or set TMPDIR \
             to another one, or let the operator read $KVORUM_WEBHOOK_CERT_DIR",
            path.display()
        ));
    });
    link.ok()
}

fn host(service: &Name) -> String {
    format!("{}.{}.svc", service.name, service.namespace)
}

/// Whether the `caBundle` of a webhook or an APIService has a certificate, and not only a placeholder.
pub(super) fn has_ca(config: &Value) -> bool {
    has_certificate(&decoded(config, "/caBundle"), None)
}

fn decoded(object: &Value, pointer: &str) -> Vec<u8> {
    BASE64_STANDARD.decode(text(object, pointer)).unwrap_or_default()
}

/// The local port. `service` has the fields `namespace`, `name` and `port`.
pub(super) fn port_of(ports: &Ports, service: &Value) -> Option<u16> {
    let is_it = |one: &Name| {
        one.namespace == text(service, "/namespace") && one.name == text(service, "/name")
    };
    let find = |port: Option<u64>| {
        ports
            .iter()
            .find(|route| is_it(&route.service) && route.service_port.map(u64::from) == port)
    };
    find(field(service, "/port").as_u64()).or_else(|| find(None)).map(|route| route.local_port)
}
