//! Creates objects as `kubectl apply` does, without the time that kubectl needs to start and to read the OpenAPI schemas.

use http::Method;
use serde_json::{Value, json};

use super::super::client::Client;
use super::super::discovery::Kinds;
use super::definition::Definition;
use crate::program::json::text;

/// A later `kubectl apply` reads the fields that it may remove from this annotation, and from this field manager.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
const OPTIONS: &str = "fieldManager=kubectl-client-side-apply&fieldValidation=Strict";
/// An older API server can ignore `fieldValidation`. Only kubectl then finds a misspelled field.
const STRICT_SINCE_MINOR: u32 = 27;

/// Creates the objects in their order, until one exists already or is refused. Returns that one and the rest, which
/// kubectl must merge or explain.
pub(super) async fn create_new<'a, 'b>(
    definitions: &'a [&'b Definition],
    client: &Client,
) -> &'a [&'b Definition] {
    if definitions.is_empty() || !refuses_unknown_fields(client).await {
        return definitions;
    }
    let mut kinds = Kinds::new(client);
    let mut rest = definitions;
    while let [definition, later @ ..] = rest
        && !definition.is_server_side
        && let Some(collection) = kinds.collection_of(&definition.object).await
    {
        let namespace = collection.is_namespaced.then(|| definition.namespace());
        let Some(object) = as_applied(&definition.object, namespace) else { break };
        let path = format!("{}?{OPTIONS}", collection.path(definition.namespace()));
        if client.send(Method::POST, &path, &object).await.is_err() {
            break;
        }
        rest = later;
    }
    rest
}

async fn refuses_unknown_fields(client: &Client) -> bool {
    let version = client.get("/version").await.unwrap_or_default();
    text(&version, "/minor").parse().is_ok_and(|minor: u32| minor >= STRICT_SINCE_MINOR)
}

/// Sets the namespace and the annotation. Returns `None` if the metadata has a wrong type.
fn as_applied(object: &Value, namespace: Option<&str>) -> Option<Value> {
    let mut object = object.clone();
    let metadata = object.get_mut("metadata")?.as_object_mut()?;
    match namespace {
        Some(namespace) => metadata.insert("namespace".to_owned(), namespace.into()),
        None => metadata.remove("namespace"),
    };
    let annotations = metadata.entry("annotations").or_insert(Value::Null);
    if annotations.is_null() {
        *annotations = json!({});
    }
    annotations.as_object_mut()?.remove(LAST_APPLIED);
    let applied = format!("{object}\n");
    let annotations = object.pointer_mut("/metadata/annotations")?.as_object_mut()?;
    annotations.insert(LAST_APPLIED.to_owned(), applied.into());
    Some(object)
}
