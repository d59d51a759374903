//! Reads the fields of JSON in which any field may be missing.

use serde_json::Value;

/// The value at a JSON pointer. It is null if there is none.
pub(super) fn field<'a>(object: &'a Value, pointer: &str) -> &'a Value {
    object.pointer(pointer).unwrap_or(&Value::Null)
}

/// The text at a JSON pointer. It is empty if there is none.
pub(super) fn text<'a>(object: &'a Value, pointer: &str) -> &'a str {
    field(object, pointer).as_str().unwrap_or_default()
}

/// The items of the array at a JSON pointer.
pub(super) fn items<'a>(
    object: &'a Value,
    pointer: &str,
) -> impl Iterator<Item = &'a Value> + use<'a> {
    field(object, pointer).as_array().into_iter().flatten()
}
