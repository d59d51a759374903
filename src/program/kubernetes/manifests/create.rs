//! Creates plain objects as `kubectl apply` does, without the time that kubectl needs to start and to read the OpenAPI
//! schemas.
//!
//! An object is plain if each version of kubectl sends it as it is. For any other, leave the rules to kubectl.

use http::Method;
use serde_json::{Value, json};

use super::super::client::Client;
use super::super::discovery::Kinds;
use super::definition::{Definition, as_in_go};
use crate::program::json::text;

/// A later `kubectl apply` reads the fields that it may remove from this annotation, and from this field manager.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
const OPTIONS: &str = "fieldManager=kubectl-client-side-apply&fieldValidation=Strict";
/// An older API server can ignore `fieldValidation`. Only kubectl then finds a misspelled field.
const STRICT_SINCE_MINOR: u32 = 27;

/// Creates the objects in their order, until one is not plain, exists already or is refused. Returns that one and the
/// rest, which are for kubectl.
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
        && is_plain(&definition.object)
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

fn is_plain(object: &Value) -> bool {
    let mut object = object.clone();
    // controller-gen writes null here. The API server ignores this field, so it does not matter whether kubectl sends it.
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata.remove("creationTimestamp");
    }
    is_plain_value(&object)
}

fn is_plain_value(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(_) => true,
        Value::Number(number) => number.is_i64(),
        Value::String(text) => is_plain_text(text),
        Value::Array(items) => items.iter().all(is_plain_value),
        Value::Object(fields) => {
            fields.iter().all(|(name, value)| is_plain_text(name) && is_plain_value(value))
        }
    }
}

/// Encoders of JSON differ in how they write control characters and Unicode's separators of lines and paragraphs.
fn is_plain_text(text: &str) -> bool {
    text.chars().all(|char| match char {
        '\n' | '\r' | '\t' => true,
        '\u{2028}' | '\u{2029}' => false,
        _ => !char.is_control(),
    })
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
    let annotations = metadata.entry("annotations").or_insert(json!({}));
    annotations.as_object_mut()?.remove(LAST_APPLIED);
    let applied = as_in_go(&object) + "\n";
    let annotations = object.pointer_mut("/metadata/annotations")?.as_object_mut()?;
    annotations.insert(LAST_APPLIED.to_owned(), applied.into());
    Some(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_of_controller_gen_is_plain_and_other_nulls_are_not() {
        let metadata = json!({ "name": "a", "creationTimestamp": null });
        let with = |spec: Value| json!({ "metadata": metadata, "spec": spec });
        assert!(is_plain(&with(json!({ "rule": "a < 1 && b\n\t‘ü’", "max": i64::MAX, "": [{}] }))));
        for spec in [
            json!(null),
            json!([[null]]),
            json!({ "metadata": metadata }),
            json!(0.5),
            json!(u64::MAX),
            json!("\u{8}"),
            json!({ "\u{2028}": 1 }),
        ] {
            assert!(!is_plain(&with(spec.clone())), "{spec}");
        }
    }
}
