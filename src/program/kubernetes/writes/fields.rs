//! Compares two revisions of an object down to each value.
//!
//! A plain comparison shows a new object without its fields, and a new status as one value, which is too long for a
//! line. So the earlier revision first gets the maps and lists of the later one, without their values.

use kvorum::pb::mvccpb::KeyValue;
use kvorum::saved_state::ChangeKind;
use serde_json::{Map, Value, json};

use super::writers::Write;

pub(crate) fn with_each_new_value(
    revision: i64,
    previous: Option<KeyValue>,
    current: Option<KeyValue>,
    shows_secrets: bool,
) -> Write {
    let is_new = previous.is_none();
    let extended = current.as_ref().and_then(|current| extended(previous.as_ref(), current));
    let mut write = Write::new(revision, extended.or(previous).as_ref(), current, shows_secrets);
    if is_new && write.change.kind == ChangeKind::Changed {
        write.change.kind = ChangeKind::Added;
    }
    write
}

/// Returns `None` unless both are objects in JSON.
fn extended(previous: Option<&KeyValue>, current: &KeyValue) -> Option<KeyValue> {
    let later: Value = serde_json::from_slice(&current.value).ok()?;
    let mut earlier = match previous {
        Some(previous) => serde_json::from_slice(&previous.value).ok()?,
        None => identity(&later)?,
    };
    add_structure(&mut earlier, &later);
    Some(KeyValue { value: earlier.to_string().into(), ..previous.unwrap_or(current).clone() })
}

/// The fields that a line shows anyway.
fn identity(object: &Value) -> Option<Value> {
    let mut metadata = object.get("metadata")?.as_object()?.clone();
    metadata.retain(|name, _| name == "name" || name == "namespace");
    Some(
        json!({ "apiVersion": object.get("apiVersion")?, "kind": object.get("kind")?, "metadata": metadata }),
    )
}

fn add_structure(earlier: &mut Value, later: &Value) {
    match (earlier, later) {
        (Value::Object(earlier), Value::Object(later)) => {
            for (name, later) in later {
                if let Some(empty) = emptied(later) {
                    add_structure(earlier.entry(name).or_insert(empty), later);
                }
            }
        }
        (Value::Array(earlier), Value::Array(later)) => {
            earlier.extend(later.iter().skip(earlier.len()).map_while(emptied));
            earlier
                .iter_mut()
                .zip(later)
                .for_each(|(earlier, later)| add_structure(earlier, later));
        }
        _ => {}
    }
}

/// A map or a list that is already empty counts as a value, because it can have a meaning.
fn emptied(value: &Value) -> Option<Value> {
    match value {
        Value::Object(fields) if !fields.is_empty() => Some(Map::new().into()),
        Value::Array(items) if !items.is_empty() => Some(Value::Array(Vec::new())),
        _ => None,
    }
}
