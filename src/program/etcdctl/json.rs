//! `-w json`: what Go's `encoding/json` makes of etcd's messages, byte for byte.
//!
//! Fields have the names of the protobuf files and their order. Fields with default values are left
//! out. Bytes are base64, and enums are numbers.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, ReflectMessage as _, Value};

/// Decoding these takes longer than most commands, so only those that print JSON do it.
static MESSAGES: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(kvorum::pb::DESCRIPTORS).unwrap_or_default());

/// Writes messages as JSON.
pub(super) struct Json {
    /// `--hex`, which some responses heed.
    pub(super) is_hex: bool,
}

impl Json {
    /// Returns a message of `etcdserverpb` as an object. `name` is its name there, such as
    /// `PutResponse`.
    pub(super) fn message(&self, name: &str, message: &impl Message) -> String {
        self.encoded(&format!("etcdserverpb.{name}"), &message.encode_to_vec())
    }

    /// Returns an encoded message as an object. `name` is its full name, such as `mvccpb.Event`.
    pub(super) fn encoded(&self, name: &str, bytes: &[u8]) -> String {
        let kind = MESSAGES.get_message_by_name(name);
        let message = kind.and_then(|kind| DynamicMessage::decode(kind, bytes).ok());
        let Some(message) = message else { return "null".to_owned() };
        let mut json = String::new();
        push_message(&mut json, &message);
        json
    }
}

/// Returns an object with these fields, whose values are JSON.
pub(super) fn object(fields: &[(impl AsRef<str>, String)]) -> String {
    let fields = fields.iter().map(|(name, value)| format!("{}:{value}", string(name.as_ref())));
    format!("{{{}}}", fields.collect::<Vec<_>>().join(","))
}

/// Returns an array of these values, which are JSON.
pub(super) fn array(values: impl IntoIterator<Item = String>) -> String {
    format!("[{}]", values.into_iter().collect::<Vec<_>>().join(","))
}

/// Returns bytes as base64.
pub(super) fn bytes(bytes: &[u8]) -> String {
    format!("\"{}\"", STANDARD.encode(bytes))
}

/// Returns a text with quotes. Go also escapes what has a meaning in HTML.
pub(super) fn string(text: &str) -> String {
    let mut quoted = serde_json::Value::from(text).to_string();
    for (symbol, escaped) in [
        ('&', "\\u0026"),
        ('<', "\\u003c"),
        ('>', "\\u003e"),
        ('\u{2028}', "\\u2028"),
        ('\u{2029}', "\\u2029"),
    ] {
        if quoted.contains(symbol) {
            quoted = quoted.replace(symbol, escaped);
        }
    }
    quoted
}

fn push_message(json: &mut String, message: &DynamicMessage) {
    json.push('{');
    let kind = message.descriptor();
    for (position, field) in kind.fields().filter(|field| message.has_field(field)).enumerate() {
        if position > 0 {
            json.push(',');
        }
        // The Go field of a oneof has no JSON name, so it is that of the Go field.
        let oneof = field.containing_oneof().filter(|oneof| !oneof.is_synthetic());
        if let Some(oneof) = &oneof {
            let (first, rest) = oneof.name().split_at(1);
            json.extend(["\"", &first.to_uppercase(), rest, "\":{"]);
        }
        json.extend(["\"", field.name(), "\":"]);
        push_value(json, &message.get_field(&field));
        if oneof.is_some() {
            json.push('}');
        }
    }
    json.push('}');
}

fn push_value(json: &mut String, value: &Value) {
    match value {
        Value::Bool(value) => json.push_str(&value.to_string()),
        Value::I32(value) | Value::EnumNumber(value) => json.push_str(&value.to_string()),
        Value::I64(value) => json.push_str(&value.to_string()),
        Value::U32(value) => json.push_str(&value.to_string()),
        Value::U64(value) => json.push_str(&value.to_string()),
        Value::F32(value) => json.push_str(&value.to_string()),
        Value::F64(value) => json.push_str(&value.to_string()),
        Value::String(value) => json.push_str(&string(value)),
        Value::Bytes(value) => {
            json.push('"');
            STANDARD.encode_string(value, json);
            json.push('"');
        }
        Value::Message(message) => push_message(json, message),
        Value::List(values) => {
            json.push('[');
            for (position, value) in values.iter().enumerate() {
                if position > 0 {
                    json.push(',');
                }
                push_value(json, value);
            }
            json.push(']');
        }
        // etcd's messages have no maps.
        Value::Map(_) => json.push_str("null"),
    }
}
