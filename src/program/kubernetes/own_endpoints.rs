//! The Endpoints and the EndpointSlice of the Service `kubernetes`, where clients look up the API server's address.
//!
//! The API server cannot write them, because its validation refuses a loopback address. So kvorum puts them into the
//! store, from which the API server reads JSON too.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::slice;
use std::time::Duration;

use kvorum_member::os::input::{SETTINGS_BYTES_MAX, read_file};
use kvorum_server::config::decode_text;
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
    objects: Vec<Object>,
}

struct Object {
    /// Its path in the API, and its key in the store.
    path: &'static str,
    key: String,
    /// All fields except `metadata`.
    content: Value,
    labels: Value,
}

impl<'a> OwnEndpoints<'a> {
    /// `flags` are the user's flags of the API server.
    pub(super) fn new(flags: &[String], client: &'a Client, store: &'a Store) -> OwnEndpoints<'a> {
        // Instances share these objects, but each has its own CA, and must stay with its own API server.
        let is_shared = store.own.is_none() && is_named_instance();
        let objects = if is_shared || !values_of(flags, "endpoint-reconciler-type").is_empty() {
            Vec::new()
        } else if may_be_encrypted(flags) {
            warn(
                "the Service kubernetes has no endpoints, because kvorum cannot encrypt them; if a client needs them, \
                 remove endpoints, endpointslices and wildcards from --encryption-provider-config",
            );
            Vec::new()
        } else {
            objects(advertised(flags, client.address), &key_prefix(flags)).into()
        };
        OwnEndpoints { client, store, objects }
    }

    pub(super) async fn create(&self) {
        if let Err(error) = self.write(&self.objects).await {
            warn(&format!(
                "cannot write the endpoints of the Service kubernetes: {error}; kvorum tries again in {REPAIR_INTERVAL:?}"
            ));
        }
    }

    /// Writes the objects again if a test has deleted or changed them, as `kubectl delete all --all` does.
    pub(super) async fn maintain(&self) -> Infallible {
        loop {
            sleep(REPAIR_INTERVAL).await;
            for object in &self.objects {
                let is_wrong = match self.client.cached(object.path).await {
                    Ok(found) => !object.is_content_of(&found),
                    Err(error) => matches!(error, Error::Outdated),
                };
                if is_wrong {
                    // The store can have a fault. The next round tries again.
                    let _ = self.write(slice::from_ref(object)).await;
                }
            }
        }
    }

    async fn write(&self, objects: &[Object]) -> Result<(), kvorum::Error> {
        if objects.is_empty() {
            return Ok(());
        }
        let store = self.store.connect().await?;
        for object in objects {
            store.put(object.key.clone(), object.stored().to_string()).await?;
        }
        Ok(())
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
        path: "/api/v1/namespaces/default/endpoints/kubernetes",
        key: format!("{prefix}/services/endpoints/default/kubernetes"),
        content: json!({
            "apiVersion": "v1", "kind": "Endpoints",
            "subsets": [{ "addresses": [{ "ip": ip }], "ports": ports }],
        }),
        labels: json!({ "endpointslice.kubernetes.io/skip-mirror": "true" }),
    };
    let endpoint_slice = Object {
        path: "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes",
        key: format!("{prefix}/endpointslices/default/kubernetes"),
        content: json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "addressType": if address.is_ipv4() { "IPv4" } else { "IPv6" },
            "endpoints": [{ "addresses": [ip], "conditions": { "ready": true } }],
            "ports": ports,
        }),
        labels: json!({ "kubernetes.io/service-name": "kubernetes" }),
    };
    [endpoints, endpoint_slice]
}

/// One plain object of an encrypted resource would break its lists and watches, so any doubt counts.
fn may_be_encrypted(flags: &[String]) -> bool {
    let Some(path) = values_of(flags, "encryption-provider-config").pop() else { return false };
    let text = read_file(path, SETTINGS_BYTES_MAX).ok().and_then(|bytes| decode_text(&bytes).ok());
    text.is_none_or(|text| text.contains("endpoints") || text.contains("*."))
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
    fn only_the_encryption_of_other_resources_allows_plain_objects() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let flags = [format!("--encryption-provider-config={}", file.path().display())];
        for (resource, expected) in [
            ("secrets", false),
            ("endpoints", true),
            ("endpointslices.discovery.k8s.io", true),
            ("'*.'", true),
            ("'*.*'", true),
        ] {
            let config = format!(
                "resources: [{{resources: [{resource}], providers: [kms: {{endpoint: a}}]}}]"
            );
            std::fs::write(&file, config).unwrap();
            assert_eq!(may_be_encrypted(&flags), expected, "{resource}");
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
