//! The keys and values of a run, in a form that can be compared.
//!
//! A value consists of *fields*: the leaves of a JSON object or array, or else the whole value.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use serde_json::Value;

use super::mask::{Mask, binary_numbers, numbers, shown};

/// If a test writes more fields, each value counts as one. A field takes about 200 bytes in each run.
pub(crate) const FIELDS_MAX: usize = 50_000;
/// IDs are looked for in this many of the first bytes of a binary value.
const BINARY_BYTES_MAX: usize = 64;

#[derive(Default, PartialEq)]
pub(crate) struct Facts {
    all: BTreeSet<Fact>,
    /// The beginnings of the values that have a zero byte, by their texts.
    binary_values: BTreeMap<Box<str>, Box<[u8]>>,
}

/// A field with the text of its value. Each key also has a fact without a field, which comes before its others.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fact {
    pub(super) key: Bytes,
    path: Option<Box<str>>,
    pub(super) value: Box<str>,
}

/// The facts for each pattern of keys and of a field.
pub(super) type Groups<'a> = BTreeMap<(Rc<str>, Option<String>), Vec<&'a Fact>>;

impl Fact {
    fn of_key(key: Bytes) -> Fact {
        Fact { key, path: None, value: "".into() }
    }
}

impl Facts {
    /// A value that a key has had twice counts once. This keeps no reference to the buffers.
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8], has_fields: bool) {
        let mut fields = Vec::new();
        if has_fields
            && let Ok(json @ (Value::Object(_) | Value::Array(_))) = serde_json::from_slice(value)
        {
            flatten(String::new(), &json, &mut fields);
        }
        if fields.is_empty() {
            let text = format!("\"{}\"", shown(value));
            let beginning = value.get(..BINARY_BYTES_MAX).unwrap_or(value);
            if beginning.contains(&0) {
                self.binary_values.insert(text.as_str().into(), beginning.into());
            }
            fields.push((String::new(), text));
        }
        let key = Bytes::copy_from_slice(key);
        for (path, value) in fields {
            self.all.insert(Fact {
                key: key.clone(),
                path: Some(path.into()),
                value: value.into(),
            });
        }
        self.all.insert(Fact::of_key(key));
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn has_key(&self, key: &Bytes) -> bool {
        self.all.contains(&Fact::of_key(key.clone()))
    }

    /// The keys and the paths of fields.
    pub(crate) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.all.iter().map(|fact| fact.path.as_ref().map_or(&fact.key[..], |path| path.as_bytes()))
    }

    /// The numbers in the value with this text.
    pub(super) fn numbers_in<'a>(&'a self, text: &'a str) -> impl Iterator<Item = u128> + 'a {
        // The text of a binary value has digits in its escapes.
        let bytes = self.binary_values.get(text).map_or(text.as_bytes(), |bytes| bytes);
        numbers(bytes).chain(binary_numbers(bytes))
    }

    /// The number of keys for each family and pattern.
    pub(super) fn patterns(&self, mask: &Mask) -> BTreeMap<String, BTreeMap<String, usize>> {
        let mut families = BTreeMap::<_, BTreeMap<_, _>>::new();
        for Fact { key, .. } in self.all.iter().filter(|fact| fact.path.is_none()) {
            let patterns = families.entry(mask.family(key)).or_default();
            *patterns.entry(mask.pattern(key)).or_default() += 1;
        }
        families
    }

    /// All keys of a family in `pooled` are one group.
    pub(super) fn groups(&self, mask: &Mask, pooled: &BTreeSet<String>) -> Groups<'_> {
        let mut groups = Groups::new();
        let mut group = Rc::from("");
        for fact in &self.all {
            // This is the first fact of each key.
            if fact.path.is_none() {
                let family = mask.family(&fact.key);
                let name = if pooled.contains(&family) { family } else { mask.pattern(&fact.key) };
                group = name.into();
            }
            let field = fact.path.as_ref().map(|path| mask.pattern(path.as_bytes()));
            groups.entry((Rc::clone(&group), field)).or_default().push(fact);
        }
        groups
    }
}

/// The order of an array does not count, but its length does. The parser limits the depth.
fn flatten(path: String, json: &Value, fields: &mut Vec<(String, String)>) {
    match json {
        Value::Object(all) => {
            for (name, one) in all {
                flatten(shown(format!("{path}.{name}").as_bytes()), one, fields);
            }
        }
        Value::Array(all) => {
            for one in all {
                flatten(format!("{path}[]"), one, fields);
            }
            fields.push((format!("{path}[].length"), all.len().to_string()));
        }
        leaf => fields.push((path, shown(leaf.to_string().as_bytes()))),
    }
}
