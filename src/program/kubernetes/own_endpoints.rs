//! The Endpoints and the EndpointSlice of the Service `kubernetes`, where clients look up the API server's address.
//!
//! The API server cannot write them, because its validation refuses a loopback address. So kvorum puts them into the
//! store, from which the API server reads JSON too.

use std::cell::Cell;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde_json::{Value, json};
use time::OffsetDateTime;
use tokio::time::sleep;

use super::client::{Client, Error, timestamp};
use super::user_flags::values_of;
use crate::program::terminal::warn;
use crate::program::test_cluster::store::{Store, is_named_instance};

/// The API server checks its own Service this often.
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct OwnEndpoints<'a> {
    client: &'a Client,
    store: &'a Store,
    may_be_encrypted: bool,
    objects: Vec<Object>,
}

struct Object {
    resource: &'static str,
    /// Its path in the API, and its key in the store.
    path: String,
    key: String,
    /// All fields except `metadata`.
    content: Value,
    labels: Value,
    /// Whether the API server reads this resource only if it is encrypted.
    needs_encryption: Cell<bool>,
}

impl<'a> OwnEndpoints<'a> {
    /// `flags` are the user's flags of the API server.
    pub(super) fn new(flags: &[String], client: &'a Client, store: &'a Store) -> OwnEndpoints<'a> {
        let has = |name| !values_of(flags, name).is_empty();
        // Instances share these objects, but each has its own CA, and must stay with its own API server.
        let is_shared = store.own.is_none() && is_named_instance();
        let objects = if is_shared || has("endpoint-reconciler-type") {
            Vec::new()
        } else {
            objects(advertised(flags, client.address), &key_prefix(flags)).into()
        };
        OwnEndpoints { client, store, may_be_encrypted: has("encryption-provider-config"), objects }
    }

    pub(super) async fn create(&self) {
        if let Err(error) = self.write(self.objects.iter()).await {
            warn(&format!(
                "cannot write the endpoints of the Service kubernetes: {error}; kvorum tries again in {REPAIR_INTERVAL:?}"
            ));
        }
    }

    /// Writes the objects again if a test has deleted or changed them, as `kubectl delete all --all` does.
    pub(super) async fn maintain(&self) -> Infallible {
        loop {
            sleep(REPAIR_INTERVAL).await;
            for object in self.objects.iter().filter(|object| !object.needs_encryption.get()) {
                let is_wrong = match self.client.cached(&object.path).await {
                    Ok(found) => !object.is_content_of(&found),
                    Err(error) => matches!(error, Error::Outdated),
                };
                if is_wrong {
                    // The store can have a fault. The next round tries again.
                    let _ = self.write([object].into_iter()).await;
                }
            }
        }
    }

    async fn write(&self, objects: impl Iterator<Item = &Object>) -> Result<(), kvorum::Error> {
        let mut objects = objects.peekable();
        if objects.peek().is_none() {
            return Ok(());
        }
        let store = self.store.connect().await?;
        for object in objects {
            store.put(object.key.clone(), object.stored().to_string()).await?;
            if self.may_be_encrypted && self.is_unreadable(object).await {
                // Each list of the resource would fail.
                store.delete(object.key.clone()).await?;
                object.needs_encryption.set(true);
                warn(&format!(
                    "the Service kubernetes has no {0}, because kvorum cannot encrypt them; add `identity: {{}}` as \
                     the last provider for {0} in --encryption-provider-config",
                    object.resource
                ));
            }
        }
        Ok(())
    }

    async fn is_unreadable(&self, object: &Object) -> bool {
        matches!(self.client.check(&object.path).await, Err(Error::Unavailable(_)))
    }
}

impl Object {
    fn stored(&self) -> Value {
        let mut object = self.content.clone();
        let metadata = json!({
            "namespace": "default", "name": "kubernetes", "labels": self.labels,
            "uid": new_uid(), "creationTimestamp": timestamp(OffsetDateTime::now_utc()),
        });
        if let Value::Object(fields) = &mut object {
            fields.insert("metadata".to_owned(), metadata);
        }
        object
    }

    fn is_content_of(&self, found: &Value) -> bool {
        let mut fields = self.content.as_object().into_iter().flatten();
        fields.all(|(name, value)| found.get(name) == Some(value))
    }
}

fn objects(address: SocketAddr, prefix: &str) -> [Object; 2] {
    let ip = address.ip().to_string();
    let ports = json!([{ "name": "https", "port": address.port(), "protocol": "TCP" }]);
    let endpoints = Object {
        resource: "endpoints",
        path: "/api/v1/namespaces/default/endpoints/kubernetes".to_owned(),
        key: format!("{prefix}/services/endpoints/default/kubernetes"),
        content: json!({
            "apiVersion": "v1", "kind": "Endpoints",
            "subsets": [{ "addresses": [{ "ip": ip }], "ports": ports }],
        }),
        labels: json!({ "endpointslice.kubernetes.io/skip-mirror": "true" }),
        needs_encryption: Cell::new(false),
    };
    let slice = Object {
        resource: "endpointslices",
        path: "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes".to_owned(),
        key: format!("{prefix}/endpointslices/default/kubernetes"),
        content: json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "addressType": if address.is_ipv4() { "IPv4" } else { "IPv6" },
            "endpoints": [{ "addresses": [ip], "conditions": { "ready": true } }],
            "ports": ports,
        }),
        labels: json!({ "kubernetes.io/service-name": "kubernetes" }),
        needs_encryption: Cell::new(false),
    };
    [endpoints, slice]
}

/// The user's `--advertise-address` counts only if the API server listens on it.
fn advertised(flags: &[String], local: SocketAddr) -> SocketAddr {
    let ip = |name| values_of(flags, name).pop().and_then(|text| text.parse::<IpAddr>().ok());
    match (ip("bind-address"), ip("advertise-address")) {
        (Some(bound), Some(advertised))
            if bound.is_unspecified() && !advertised.is_unspecified() =>
        {
            SocketAddr::new(advertised, local.port())
        }
        _ => local,
    }
}

/// The API server cleans `--etcd-prefix` like an absolute path.
fn key_prefix(flags: &[String]) -> String {
    let prefix = values_of(flags, "etcd-prefix").pop().unwrap_or("/registry");
    let parts = prefix.split('/').filter(|part| !["", "."].contains(part));
    parts.flat_map(|part| ["/", part]).collect()
}

/// A random UUID.
fn new_uid() -> String {
    let [a, b, c, d] = [(); 4].map(|()| getrandom::u32().unwrap_or_default());
    format!("{a:08x}-{:04x}-4{:03x}-8{:03x}-{:04x}{d:08x}", b >> 16, b & 0xfff, c & 0xfff, c >> 16)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(flags: &str) -> Vec<String> {
        flags.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn the_address_is_one_at_which_the_api_server_listens() {
        for (flags, expected) in [
            ("--advertise-address=192.0.2.1", "127.0.0.1:1"),
            ("--bind-address=0.0.0.0", "127.0.0.1:1"),
            ("--bind-address=0.0.0.0 --advertise-address=0.0.0.0", "127.0.0.1:1"),
            ("--bind-address=0.0.0.0 --advertise-address=192.0.2.1", "192.0.2.1:1"),
        ] {
            let address = advertised(&words(flags), "127.0.0.1:1".parse().unwrap());
            assert_eq!(address.to_string(), expected, "{flags}");
        }
    }

    #[test]
    fn the_prefix_is_that_of_the_api_server() {
        for (flags, expected) in
            [("", "/registry"), ("--etcd-prefix=a//b/", "/a/b"), ("--etcd-prefix=/", "")]
        {
            assert_eq!(key_prefix(&words(flags)), expected, "{flags}");
        }
    }
}
