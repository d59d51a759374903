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
        message.map_or_else(|| "null".to_owned(), |message| members(&message))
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

fn members(message: &DynamicMessage) -> String {
    let kind = message.descriptor();
    let fields: Vec<(String, String)> = kind
        .fields()
        .filter(|field| message.has_field(field))
        .map(|field| {
            let value = value(&message.get_field(&field));
            match field.containing_oneof() {
                // The Go field of a oneof has no JSON name, so it is that of the Go field.
                Some(oneof) if !oneof.is_synthetic() => {
                    let (first, rest) = oneof.name().split_at(1);
                    (first.to_uppercase() + rest, object(&[(field.name(), value)]))
                }
                _ => (field.name().to_owned(), value),
            }
        })
        .collect();
    object(&fields)
}

fn value(value: &Value) -> String {
    match value {
        Value::Bool(value) => value.to_string(),
        Value::I32(value) | Value::EnumNumber(value) => value.to_string(),
        Value::I64(value) => value.to_string(),
        Value::U32(value) => value.to_string(),
        Value::U64(value) => value.to_string(),
        Value::F32(value) => value.to_string(),
        Value::F64(value) => value.to_string(),
        Value::String(value) => string(value),
        Value::Bytes(value) => bytes(value),
        Value::Message(message) => members(message),
        Value::List(values) => array(values.iter().map(self::value)),
        // etcd's messages have no maps.
        Value::Map(_) => "null".to_owned(),
    }
}
