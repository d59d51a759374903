//! Describes how a store differs from a saved state, as text and as JSON.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use serde_json::{Value, json};

use super::compare::{Pair, Purpose, differences};
use super::kubernetes::{self, Object};
use super::{SavedState, StateError, Store, text};
use crate::pb::mvccpb::KeyValue;

/// The text shows so many fields of a key, and so many characters of a value.
const SHOWN_FIELDS_MAX: usize = 50;
const SHOWN_CHARS_MAX: usize = 120;

/// Stands for a value of a secret.
const HIDDEN: &str = "(hidden)";

/// The keys that differ from a saved state. `Display` gives the text of `kvorum state diff`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Diff {
    /// In the order of their keys.
    pub changes: Vec<Change>,
}

/// A key that differs.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// What has happened to it.
    pub kind: ChangeKind,
    /// The Kubernetes object, if the value is one.
    pub object: Option<Object>,
    /// What differs in a changed key. Of a Kubernetes object in protobuf, only metadata is compared.
    pub fields: Vec<Field>,
}

/// What has happened to a key since it was saved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeKind {
    /// It is not in the saved state.
    Added,
    /// It has another value or lease.
    Changed,
    /// It is only in the saved state.
    Deleted,
}

/// A part of a key that differs. For a Secret, and for any key with `secret` in its name, the values are
/// the text `(hidden)`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Field {
    /// `lease`, `value`, or a field in a JSON value, such as `.spec.ports[0].name`.
    pub path: String,
    /// `None` if it did not exist.
    pub saved: Option<Value>,
    /// `None` if it no longer exists.
    pub current: Option<Value>,
}

impl SavedState {
    /// Returns what has changed. The store can be any cluster. Writes nothing.
    ///
    /// # Errors
    /// [`StateError::Store`].
    pub async fn diff(&self, store: &impl Store) -> Result<Diff, StateError> {
        let pairs = differences(self, store, Purpose::Diff).await?;
        Ok(Diff { changes: pairs.iter().map(Change::of).collect() })
    }
}

impl Change {
    fn of(pair: &Pair) -> Change {
        let key = pair.key();
        let [old, new] =
            [pair.saved, pair.current.as_ref()].map(|kv| kubernetes::decode(&kv?.value));
        let object = Object::of(old.as_ref(), new.as_ref());
        let (saved, current) = match (pair.saved, &pair.current) {
            (Some(saved), Some(current)) => (saved, current),
            (saved, _) => {
                let kind = if saved.is_some() { ChangeKind::Deleted } else { ChangeKind::Added };
                return Change { key, kind, object, fields: Vec::new() };
            }
        };
        let is_secret = key.windows(6).any(|part| part.eq_ignore_ascii_case(b"secret"))
            || [&old, &new]
                .into_iter()
                .flatten()
                .any(|value| value.get("kind") == Some(&json!("Secret")));
        let mut fields = Vec::new();
        match (old, new) {
            (Some(old @ Value::Object(_)), Some(new @ Value::Object(_)))
            | (Some(old @ Value::Array(_)), Some(new @ Value::Array(_))) => {
                compare(String::new(), Some(&old), Some(&new), &mut fields);
            }
            _ if saved.value == current.value => {}
            _ => fields.push(field("value".to_owned(), Some(&plain(saved)), Some(&plain(current)))),
        }
        if is_secret {
            let values = fields.iter_mut().flat_map(|field| [&mut field.saved, &mut field.current]);
            values.flatten().for_each(|value| *value = HIDDEN.into());
        }
        let lease = |kv: &KeyValue| (kv.lease != 0).then(|| Value::from(format!("{:x}", kv.lease)));
        compare("lease".to_owned(), lease(saved).as_ref(), lease(current).as_ref(), &mut fields);
        Change { key, kind: ChangeKind::Changed, object, fields }
    }
}

/// A value that is not compared by its fields.
fn plain(kv: &KeyValue) -> Value {
    match str::from_utf8(&kv.value) {
        Ok(text) if !text.contains('\0') => text.into(),
        _ => format!("({} bytes)", kv.value.len()).into(),
    }
}

fn field(path: String, saved: Option<&Value>, current: Option<&Value>) -> Field {
    Field { path, saved: saved.cloned(), current: current.cloned() }
}

/// Adds the innermost fields that differ. The JSON parser limits the depth.
fn compare(path: String, saved: Option<&Value>, current: Option<&Value>, fields: &mut Vec<Field>) {
    match (saved, current) {
        _ if saved == current || path == ".metadata.managedFields" => {}
        (Some(Value::Object(saved)), Some(Value::Object(current))) => {
            for name in saved.keys().chain(current.keys()).collect::<BTreeSet<_>>() {
                compare(format!("{path}.{name}"), saved.get(name), current.get(name), fields);
            }
        }
        (Some(Value::Array(saved)), Some(Value::Array(current))) => {
            for at in 0..saved.len().max(current.len()) {
                compare(format!("{path}[{at}]"), saved.get(at), current.get(at), fields);
            }
        }
        _ => fields.push(field(path, saved, current)),
    }
}

impl Diff {
    /// The output of `kvorum state diff -w json`.
    pub fn to_json(&self) -> Value {
        let field = |Field { path, saved, current }: &Field| json!({"path": path, "saved": saved, "current": current});
        let object = |Object { kind, namespace, name, managers }: &Object| json!({"kind": kind, "namespace": namespace, "name": name, "managers": managers});
        let change = |change: &Change| {
            json!({
                "key": text(&change.key),
                "change": format!("{:?}", change.kind).to_lowercase(),
                "object": change.object.as_ref().map(object),
                "fields": change.fields.iter().map(field).collect::<Value>(),
            })
        };
        json!({"changes": self.changes.iter().map(change).collect::<Value>()})
    }
}

impl fmt::Display for Diff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Change { key, kind, object, fields } in &self.changes {
            let sign = match kind {
                ChangeKind::Added => '+',
                ChangeKind::Changed => '~',
                ChangeKind::Deleted => '-',
            };
            write!(f, "{sign} {}", text(key))?;
            if let Some(Object { kind, namespace, name, managers }) = object {
                let slash = if namespace.is_empty() { "" } else { "/" };
                let by = if managers.is_empty() { "" } else { ", last written by " };
                let about = format!("{kind} {namespace}{slash}{name}{by}{}", managers.join(" or "));
                write!(f, " ({})", text(about.replacen(" ,", ",", 1).trim_end().as_bytes()))?;
            }
            writeln!(f)?;
            for Field { path, saved, current } in fields.iter().take(SHOWN_FIELDS_MAX) {
                let [saved, current] = [saved, current].map(|value| shown(value.as_ref()));
                writeln!(f, "    {}: {saved} -> {current}", text(path.as_bytes()))?;
            }
            if fields.len() > SHOWN_FIELDS_MAX {
                writeln!(f, "    and {} more fields", fields.len() - SHOWN_FIELDS_MAX)?;
            }
        }
        Ok(())
    }
}

fn shown(value: Option<&Value>) -> String {
    let mut shown = match value {
        None => return "(none)".to_owned(),
        Some(value) if value == HIDDEN => return HIDDEN.to_owned(),
        Some(value) => text(value.to_string().as_bytes()),
    };
    if let Some((end, _)) = shown.char_indices().nth(SHOWN_CHARS_MAX) {
        shown.replace_range(end.., "...");
    }
    shown
}
