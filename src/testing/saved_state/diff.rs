//! Describes how a store differs from a saved state, as text and as JSON.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use kvorum_member::pb::mvccpb::KeyValue;
use serde_json::{Value, json};

use super::compare::{Pair, Purpose, differences};
use super::kubernetes::{self, Object};
use super::{SavedState, StateError, Store, text};

/// The text shows so many fields of a key, and so many characters of a value.
const SHOWN_FIELDS_MAX: usize = 50;
const SHOWN_CHARS_MAX: usize = 120;

/// Stands for a value of a secret.
const HIDDEN: &str = "(hidden)";
/// A key with one of these words has a secret, unless it is a Kubernetes object of another kind.
const SECRET_WORDS: [&str; 3] = ["secret", "password", "token"];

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
    /// What differs in a changed key.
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

/// A part of a key that differs. The values are the text `(hidden)` for a Kubernetes Secret, and for other
/// data with `secret`, `password` or `token` in its key, unless you call [`SavedState::show_secrets`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Field {
    /// `lease`, `value`, a field in a JSON value such as `.spec.ports[0].name`, or `other fields` for all
    /// that follows the metadata of a Kubernetes object in protobuf.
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
        Ok(Diff { changes: self.diff_with(store, |change| change).await? })
    }

    /// [`diff`](SavedState::diff), but keeps only what `keep` returns for each change. That takes less memory.
    ///
    /// # Errors
    /// [`StateError::Store`].
    pub async fn diff_with<T>(
        &self,
        store: &impl Store,
        keep: impl Fn(Change) -> T,
    ) -> Result<Vec<T>, StateError> {
        let keep = |pair: Pair| keep(Change::of(&pair, self.shows_secrets));
        Ok(differences(self, store, Purpose::Diff, keep).await?.1)
    }
}

impl Change {
    /// The change from one version of a key to the next, for `kvorum history`. A new key has its value as a
    /// field, unless it is a Kubernetes object.
    #[doc(hidden)]
    pub fn between(
        previous: Option<&KeyValue>,
        current: Option<KeyValue>,
        shows_secrets: bool,
    ) -> Change {
        let value = current.as_ref().map(plain);
        let mut change = Change::of(&Pair { saved: previous, current }, shows_secrets);
        if change.kind == ChangeKind::Added && change.object.is_none() {
            let value = if !shows_secrets && is_secret(&change.key, None) {
                Some(HIDDEN.into())
            } else {
                value
            };
            change.fields.push(field("value".to_owned(), None, value.as_ref()));
        }
        change
    }

    fn of(pair: &Pair, shows_secrets: bool) -> Change {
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
        let is_secret = !shows_secrets && is_secret(&key, object.as_ref());
        let mut fields = Vec::new();
        // In a secret that is no Kubernetes object, the names of fields may be secret too.
        if let (Some(old @ Value::Object(_)), Some(new @ Value::Object(_)))
        | (Some(old @ Value::Array(_)), Some(new @ Value::Array(_))) = (&old, &new)
            && (object.is_some() || !is_secret)
        {
            compare(String::new(), Some(old), Some(new), &mut fields);
        }
        match kubernetes::body(&saved.value).zip(kubernetes::body(&current.value)) {
            Some((old, new)) if old != new => {
                fields.push(field("other fields".to_owned(), Some(&size(&old)), Some(&size(&new))));
            }
            _ if fields.is_empty() && saved.value != current.value => {
                fields.push(field("value".to_owned(), Some(&plain(saved)), Some(&plain(current))));
            }
            _ => {}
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

fn is_secret(key: &[u8], object: Option<&Object>) -> bool {
    match object {
        Some(object) => object.kind.contains("Secret"),
        None => SECRET_WORDS.iter().any(|word| text(key).to_lowercase().contains(word)),
    }
}

/// A value that is not compared by its fields.
fn plain(kv: &KeyValue) -> Value {
    match str::from_utf8(&kv.value) {
        Ok(text) if !text.contains('\0') => text.into(),
        _ => size(&kv.value),
    }
}

fn size(bytes: &[u8]) -> Value {
    format!("({} bytes)", bytes.len()).into()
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
        json!({"changes": self.changes.iter().map(Change::to_json).collect::<Value>()})
    }
}

impl Change {
    /// An element of [`Diff::to_json`].
    pub fn to_json(&self) -> Value {
        let field = |Field { path, saved, current }: &Field| -> Value {
            let members = [
                ("path", Some(json!(path))),
                ("saved", saved.clone()),
                ("current", current.clone()),
            ];
            members.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
        };
        let object = |Object { kind, namespace, name, managers }: &Object| json!({"kind": kind, "namespace": namespace, "name": name, "managers": managers});
        json!({
            "key": text(&self.key),
            "change": format!("{:?}", self.kind).to_lowercase(),
            "object": self.object.as_ref().map(object),
            "fields": self.fields.iter().map(field).collect::<Value>(),
        })
    }
}

impl fmt::Display for Diff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.changes.iter().try_for_each(|change| change.fmt(f))
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Change { key, kind, object, fields } = self;
        let sign = match kind {
            ChangeKind::Added => '+',
            ChangeKind::Changed => '~',
            ChangeKind::Deleted => '-',
        };
        write!(f, "{sign} {}", text(key))?;
        if let Some(object) = object {
            write!(f, " ({object})")?;
        }
        writeln!(f)?;
        for field in fields.iter().take(SHOWN_FIELDS_MAX) {
            writeln!(f, "    {field}")?;
        }
        if fields.len() > SHOWN_FIELDS_MAX {
            writeln!(f, "    and {} more fields", fields.len() - SHOWN_FIELDS_MAX)?;
        }
        Ok(())
    }
}

/// As in `Deployment shop/web`.
impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Object { kind, namespace, name, .. } = self;
        let slash = if namespace.is_empty() { "" } else { "/" };
        f.write_str(&text(format!("{kind} {namespace}{slash}{name}").trim_end().as_bytes()))
    }
}

/// As in `.spec.replicas: 1 -> 3`. Long values are cut at the precision, if one is given.
impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [saved, current] =
            shown([&self.saved, &self.current], f.precision().unwrap_or(SHOWN_CHARS_MAX));
        write!(f, "{}: {saved} -> {current}", text(self.path.as_bytes()))
    }
}

/// Both values of a field. Long ones begin shortly before they differ.
fn shown(values: [&Option<Value>; 2], chars_max: usize) -> [String; 2] {
    let [saved, current] = values.map(|value| match value {
        None => "(none)".to_owned(),
        // It stands for a value.
        Some(Value::String(note)) if note.starts_with('(') && note.ends_with(')') => {
            text(note.as_bytes())
        }
        Some(value) => text(value.to_string().as_bytes()),
    });
    let equal = saved.chars().zip(current.chars()).take_while(|(one, other)| one == other).count();
    let skipped = if equal > chars_max / 2 { equal - chars_max / 4 } else { 0 };
    let dots = |is_cut: bool| if is_cut { "..." } else { "" };
    [saved, current].map(|whole| {
        let mut chars = whole.chars().skip(skipped);
        let part: String = chars.by_ref().take(chars_max).collect();
        format!("{}{part}{}", dots(skipped > 0), dots(chars.next().is_some()))
    })
}
