//! `-w simple`: keys and values on lines of their own.

use kvorum::pb::mvccpb::KeyValue;

use super::notation::escaped;
use super::text::Text;

/// Adds a key and its value. `--hex` writes each byte as `\x61`.
pub(super) fn key_value(text: &mut Text, kv: &KeyValue) {
    if !text.is_value_only {
        field(text, &kv.key);
    }
    field(text, &kv.value);
}

fn field(text: &mut Text, bytes: &[u8]) {
    if text.is_hex {
        text.bytes.extend(bytes.iter().flat_map(|byte| escaped(*byte)));
        text.line("");
    } else {
        text.line(bytes);
    }
}
