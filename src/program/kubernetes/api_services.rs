//! Makes the APIService of an aggregated API server available, if `--webhook` names its Service, and warns of the others.
//!
//! The API server calls such a Service only if it has a ready endpoint, so kvorum adds one when the server listens.
//! It reads the Endpoints before Kubernetes 1.34, and the EndpointSlices since then. The endpoint has the address of
//! the Service itself, which [`egress`](super::egress) leads to the server.

use std::convert::Infallible;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::client::{Client, Error, failed_condition};
use super::warnings::{LONG_GRACE, Warnings};
use super::webhooks::{API_SERVICES, Ports, port_of};
use crate::program::json::{field, items, text};

/// The reasons of the condition `Available` if the Service has no ready endpoint, and if its server does not answer.
const WITHOUT_ENDPOINT: [&str; 2] = ["EndpointsNotFound", "MissingEndpoints"];
const WITHOUT_ANSWER: &str = "FailedDiscoveryCheck";

/// A change of this annotation makes the API server try the server at once, instead of after up to 30 seconds.
const ATTEMPT: &str = "kvorum/api-service-version";

/// Adds the endpoints.
pub(super) async fn connect(client: &Client, ports: &Ports) -> Infallible {
    let handle = async |api: Value, _| {
        let Some(condition) = failed_condition(&api, "Available") else { return Ok(()) };
        let Some(port) = port_of(ports, field(&api, "/spec/service")) else { return Ok(()) };
        let reason = text(condition, "/reason");
        let lacks_endpoint = WITHOUT_ENDPOINT.contains(&reason);
        if !lacks_endpoint && reason != WITHOUT_ANSWER {
            return Ok(());
        }
        if !listens(port).await {
            return Err(Error::Postponed);
        }
        let service = service_of(client, &api).await?;
        // The API server cannot call a headless Service, and needs no endpoint for an external name.
        if ["None", ""].contains(&text(&service, "/spec/clusterIP")) {
            return Ok(());
        }
        let attempt = text(&api, "/metadata/resourceVersion");
        match add_endpoint(client, &service, attempt, lacks_endpoint).await {
            // The controller manager can overwrite the Endpoints before the API server has seen them.
            Ok(()) | Err(Error::Outdated) if lacks_endpoint => Err(Error::Postponed),
            added => added,
        }
    };
    client.follow(API_SERVICES, handle).await
}

async fn listens(port: u16) -> bool {
    TcpStream::connect(("127.0.0.1", port)).await.is_ok()
}

async fn service_of(client: &Client, api: &Value) -> Result<Value, Error> {
    let (namespace, name) = (text(api, "/spec/service/namespace"), text(api, "/spec/service/name"));
    client.cached(&format!("/api/v1/namespaces/{namespace}/services/{name}")).await
}

/// The Endpoints of simulated pods stay as they are, unless the Service `lacks_endpoint`.
async fn add_endpoint(
    client: &Client,
    service: &Value,
    attempt: &str,
    lacks_endpoint: bool,
) -> Result<(), Error> {
    let (namespace, name) = (text(service, "/metadata/namespace"), text(service, "/metadata/name"));
    let address = text(service, "/spec/clusterIP");
    let ports = Value::from_iter(items(service, "/spec/ports").map(|port| {
        json!({ "name": text(port, "/name"), "port": field(port, "/port"), "protocol": text(port, "/protocol") })
    }));
    let annotations = json!({ ATTEMPT: attempt });

    let slice = json!({
        "metadata": {
            "name": format!("{name}-kvorum"),
            "annotations": annotations,
            "labels": { "kubernetes.io/service-name": name, "endpointslice.kubernetes.io/managed-by": "kvorum" },
            "ownerReferences": [{ "apiVersion": "v1", "kind": "Service", "name": name, "uid": text(service, "/metadata/uid") }],
        },
        "addressType": if address.contains(':') { "IPv6" } else { "IPv4" },
        "endpoints": [{ "addresses": [address], "conditions": { "ready": true } }],
        "ports": ports,
    });
    let slices = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices");
    patch_or_create(client, &slices, &slice).await?;

    let metadata = json!({ "name": name, "annotations": annotations });
    let endpoints = if lacks_endpoint {
        json!({ "metadata": metadata, "subsets": [{ "addresses": [{ "ip": address }], "ports": ports }] })
    } else {
        json!({ "metadata": metadata })
    };
    patch_or_create(client, &format!("/api/v1/namespaces/{namespace}/endpoints"), &endpoints).await
}

async fn patch_or_create(client: &Client, collection: &str, object: &Value) -> Result<(), Error> {
    let path = format!("{collection}/{}", text(object, "/metadata/name"));
    match client.send(Method::PATCH, &path, object).await {
        Err(Error::Outdated) => client.send(Method::POST, collection, object).await,
        patched => patched,
    }
}

/// Names each APIService that nothing answers.
pub(super) async fn check(client: &Client, ports: &Ports) -> Infallible {
    let warnings = Warnings::default();
    let check = async |api: Value, waited: Duration| {
        let Some(condition) = failed_condition(&api, "Available") else { return Ok(()) };
        let (name, service) = (text(&api, "/metadata/name"), field(&api, "/spec/service"));
        let service_name = format!("{}/{}", text(service, "/namespace"), text(service, "/name"));
        let (grace, next) = match port_of(ports, service) {
            None => (
                Duration::ZERO,
                format!(
                    "start its server yourself, and give kvorum --webhook {service_name}:{}=PORT",
                    field(service, "/port")
                ),
            ),
            Some(port) if WITHOUT_ENDPOINT.contains(&text(condition, "/reason")) => {
                (LONG_GRACE, format!("start its server at 127.0.0.1:{port}"))
            }
            Some(port) => (
                LONG_GRACE,
                format!(
                    "check its Service and its server at port {port}: {}",
                    text(condition, "/message")
                ),
            ),
        };
        let warning = format!(
            "nothing answers for the APIService {name} (Service {service_name}), so discovery fails and no namespace \
             can be deleted; run `kubectl delete apiservice {name}`, or {next}"
        );
        warnings.give(&api, name, waited >= grace, &warning)
    };
    client.follow(API_SERVICES, check).await
}
