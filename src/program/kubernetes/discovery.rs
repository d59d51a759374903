//! Reads which resources the API server offers, from the documents that kubectl and client-go read.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::client::{Client, Error};
use crate::program::json::{field, items, text};

pub(super) const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// Kubernetes before 1.27 has only the last of these, a list of groups without their resources.
const FORMATS: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,\
    application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList,application/json";

/// The resources outside the core API, each as `PLURAL.GROUP`. A group whose server is down has none.
pub(super) async fn resources(client: &Client) -> Result<BTreeSet<String>, Error> {
    let document = client.get_as("/apis", FORMATS).await?;
    let mut names = BTreeSet::new();
    for group in items(&document, "/items") {
        for resource in items(group, "/versions").flat_map(|version| items(version, "/resources")) {
            names.insert(format!(
                "{}.{}",
                text(resource, "/resource"),
                text(group, "/metadata/name")
            ));
        }
    }
    for group in items(&document, "/groups") {
        for version in items(group, "/versions") {
            let path = format!("/apis/{}", text(version, "/groupVersion"));
            for resource in items(&client.get(&path).await.unwrap_or_default(), "/resources") {
                names.insert(format!("{}.{}", text(resource, "/name"), text(group, "/name")));
            }
        }
    }
    Ok(names)
}

/// The list of the APIServices that the API server provides itself.
pub(super) const BUILT_IN_API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices?labelSelector=kube-aggregator.kubernetes.io/automanaged%3Donstart";

/// Where the objects of one kind are created.
pub(super) struct Collection {
    /// The path of its group and version.
    version: String,
    plural: String,
    pub(super) is_namespaced: bool,
}

impl Collection {
    pub(super) fn path(&self, namespace: &str) -> String {
        let Collection { version, plural, .. } = self;
        if self.is_namespaced {
            format!("{version}/namespaces/{namespace}/{plural}")
        } else {
            self.path_of_all()
        }
    }

    /// The path that lists the objects of all namespaces.
    pub(super) fn path_of_all(&self) -> String {
        format!("{}/{}", self.version, self.plural)
    }
}

/// Finds the collections of objects. It asks once for each group and version, and so misses later CRDs.
pub(super) struct Kinds<'a> {
    client: &'a Client,
    /// By their paths, the lists of resources. That of an unknown version is null.
    versions: BTreeMap<String, Value>,
}

impl Kinds<'_> {
    pub(super) fn new(client: &Client) -> Kinds<'_> {
        Kinds { client, versions: BTreeMap::new() }
    }

    /// The versions of a group, each as `GROUP/VERSION`. The preferred one is the first.
    pub(super) async fn versions_of(&self, group: &str) -> Result<Vec<String>, Error> {
        let group = self.client.get(&format!("/apis/{group}")).await?;
        Ok(items(&group, "/versions").map(|one| text(one, "/groupVersion").to_owned()).collect())
    }

    /// Returns `None` if the API server does not know the kind of this object.
    pub(super) async fn collection_of(&mut self, object: &Value) -> Option<Collection> {
        let api_version = text(object, "/apiVersion");
        let prefix = if api_version.contains('/') { "apis" } else { "api" };
        let version = format!("/{prefix}/{api_version}");
        if !self.versions.contains_key(&version) {
            let resources = self.client.get(&version).await.unwrap_or_default();
            self.versions.insert(version.clone(), resources);
        }
        let is_it = |one: &&Value| {
            text(one, "/kind") == text(object, "/kind") && !text(one, "/name").contains('/')
        };
        let resource = items(self.versions.get(&version)?, "/resources").find(is_it)?;
        Some(Collection {
            version,
            plural: text(resource, "/name").to_owned(),
            is_namespaced: field(resource, "/namespaced") == true,
        })
    }
}
