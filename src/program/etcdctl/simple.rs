//! `-w simple`: keys and values on lines of their own.

use kvorum::pb::mvccpb::KeyValue;

use super::text::Text;

/// Adds a key and its value. `--hex` writes each byte as `\x61`.
pub(super) fn key_value(text: &mut Text, kv: &KeyValue) {
    if !text.is_value_only {
        field(text, &kv.key);
    }
    field(text, &kv.value);
}

fn field(text: &mut Text, bytes: &[u8]) {
    match text.is_hex {
        true => {
            let digits: String = bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect();
            text.line(digits);
        }
        false => text.line(bytes),
    }
}
