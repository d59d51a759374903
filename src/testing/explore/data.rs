//! Compares keys and values with those of the clean runs, without what varies between those.
//!
//! A value consists of *fields*: the leaves of a JSON object or array, or else the whole value. Keys with the same
//! pattern form a group. If the clean runs differ in the keys of a family, the whole family is one group.
//!
//! | In the clean runs, a field of a group has | Another run must have |
//! |---|---|
//! | the same values, equally often | the same |
//! | the same values, not equally often | no other value |
//! | different values | nothing |

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde_json::Value;

use super::mask::{Mask, shown};
use crate::testing::trace::Entry;

/// A value with more fields counts as one.
const FIELDS_MAX: usize = 1000;
/// A difference names so many keys or values.
const NAMED_MAX: usize = 3;

/// Keys, the paths of their fields, and their values. Each key also has an item without a field.
#[derive(Default)]
pub(super) struct Facts(BTreeSet<(Bytes, Option<String>, String)>);

/// The patterns of a key and of a field.
type Name = (String, Option<String>);

/// The keys that have each value.
type Values = BTreeMap<String, Vec<Bytes>>;

/// What the clean runs have in common.
pub(super) struct Expected {
    /// The families that are one group each.
    pooled: BTreeSet<String>,
    runs: Vec<BTreeMap<Name, Values>>,
}

/// How the keys of a group or one of their fields differ.
pub(super) struct Difference {
    /// The family of the keys, and the field.
    pub(super) subject: String,
    /// One of the keys, and the field.
    pub(super) name: String,
    pub(super) is_of_keys: bool,
    /// Whether the clean runs have nothing like it.
    pub(super) is_new: bool,
    /// The values, or else the keys, that only the clean runs have, and only the other one.
    pub(super) missing: String,
    pub(super) extra: String,
}

impl Facts {
    /// A value that a key has had twice counts once.
    pub(super) fn new<'a>(entries: impl Iterator<Item = &'a Entry>) -> Facts {
        let mut facts = BTreeSet::new();
        for Entry { key, value, .. } in entries {
            facts.insert((key.clone(), None, String::new()));
            let mut fields = Vec::new();
            if let Ok(json @ (Value::Object(_) | Value::Array(_))) = serde_json::from_slice(value) {
                flatten(String::new(), &json, &mut fields);
            }
            if !(1..=FIELDS_MAX).contains(&fields.len()) {
                fields = vec![(String::new(), format!("\"{}\"", shown(value)))];
            }
            facts.extend(fields.into_iter().map(|(path, value)| (key.clone(), Some(path), value)));
        }
        Facts(facts)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The keys and the paths of fields.
    pub(super) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().map(|(key, field, _)| field.as_ref().map_or(&key[..], String::as_bytes))
    }

    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.0.iter().filter(|(_, field, _)| field.is_none()).map(|(key, ..)| key)
    }
}

/// The order of an array does not count, but its length does. The parser limits the depth.
fn flatten(path: String, json: &Value, fields: &mut Vec<(String, String)>) {
    match json {
        Value::Object(all) => {
            all.iter().for_each(|(name, one)| flatten(format!("{path}.{name}"), one, fields))
        }
        Value::Array(all) => {
            all.iter().for_each(|one| flatten(format!("{path}[]"), one, fields));
            fields.push((format!("{path}[].length"), all.len().to_string()));
        }
        leaf => fields.push((path, shown(leaf.to_string().as_bytes()))),
    }
}

impl Expected {
    pub(super) fn new(mask: &Mask, runs: &[&Facts]) -> Expected {
        let patterns = |facts: &&Facts| {
            let mut families = BTreeMap::<String, BTreeMap<String, usize>>::new();
            for key in facts.keys() {
                *families
                    .entry(mask.family(key))
                    .or_default()
                    .entry(mask.pattern(key))
                    .or_default() += 1;
            }
            families
        };
        let patterns: Vec<_> = runs.iter().map(patterns).collect();
        let varies = |family: &&String| !are_equal(patterns.iter().map(|run| run.get(*family)));
        let pooled = patterns.iter().flat_map(BTreeMap::keys).filter(varies).cloned().collect();
        let expected = Expected { pooled, runs: Vec::new() };
        Expected {
            runs: runs.iter().map(|facts| expected.groups(mask, facts)).collect(),
            ..expected
        }
    }

    fn groups(&self, mask: &Mask, facts: &Facts) -> BTreeMap<Name, Values> {
        let (mut groups, mut group) = (BTreeMap::<Name, Values>::new(), String::new());
        for (key, field, value) in &facts.0 {
            // This is the first item of each key.
            if field.is_none() {
                let family = Some(mask.family(key)).filter(|family| self.pooled.contains(family));
                group = family.unwrap_or_else(|| mask.pattern(key));
            }
            let name = (group.clone(), field.as_ref().map(|field| mask.pattern(field.as_bytes())));
            groups.entry(name).or_default().entry(value.clone()).or_default().push(key.clone());
        }
        groups
    }

    pub(super) fn differences(&self, mask: &Mask, facts: &Facts) -> Vec<Difference> {
        let (groups, none) = (self.groups(mask, facts), Values::new());
        let names: BTreeSet<&Name> =
            self.runs.iter().chain([&groups]).flat_map(BTreeMap::keys).collect();
        // The fields of a group differ anyway if its keys do.
        let (mut differences, mut other_keys) = (Vec::new(), None);
        for name @ (group, field) in names {
            let clean = || self.runs.iter().map(|run| run.get(name).unwrap_or(&none));
            let (Some(first), found) = (clean().next(), groups.get(name).unwrap_or(&none)) else {
                continue;
            };
            let counts = |values: &Values| values.values().map(Vec::len).collect::<Vec<_>>();
            if other_keys == Some(group)
                || !are_equal(clean().map(|values| Vec::from_iter(values.keys())))
            {
                continue;
            }
            let (missing, extra) = match are_equal(clean().map(counts)) {
                true => (surplus(first, found), surplus(found, first)),
                false => (
                    Vec::new(),
                    found.iter().filter(|(value, _)| !first.contains_key(*value)).collect(),
                ),
            };
            let mut keys = extra.iter().chain(&missing).flat_map(|(_, keys)| *keys);
            let Some(key) = keys.next() else { continue };
            let named =
                |values: &[(&String, &Vec<Bytes>)], others: &Values, is_extra: bool| -> String {
                    let mut all: Vec<String> = match (field, values) {
                        (None, [(_, keys)]) => match others.values().map(Vec::len).sum() {
                            0 => keys.iter().map(|key| shown(key)).collect(),
                            fewer if is_extra => {
                                vec![format!("{} keys like {group}, not {fewer}", keys.len())]
                            }
                            fewer => vec![format!(
                                "{} of {} keys like {group}",
                                keys.len() - fewer,
                                keys.len()
                            )],
                        },
                        _ => values.iter().map(|(value, _)| (*value).clone()).collect(),
                    };
                    if all.len() > NAMED_MAX {
                        let more = all.drain(NAMED_MAX..).count();
                        all.push(format!("and {more} more"));
                    }
                    all.join(", ")
                };
            let path = field
                .iter()
                .filter(|path| !path.is_empty())
                .map(|path| format!(" {path}"))
                .collect::<String>();
            other_keys = field.is_none().then_some(group);
            differences.push(Difference {
                subject: mask.family(key) + &path,
                name: shown(key) + &path,
                is_of_keys: field.is_none(),
                is_new: first.is_empty(),
                missing: named(&missing, found, false),
                extra: named(&extra, first, true),
            });
        }
        differences
    }
}

/// The values that more keys have in the first than in the second.
fn surplus<'a>(first: &'a Values, second: &Values) -> Vec<(&'a String, &'a Vec<Bytes>)> {
    first
        .iter()
        .filter(|(value, keys)| keys.len() > second.get(*value).map_or(0, Vec::len))
        .collect()
}

fn are_equal<T: PartialEq>(mut all: impl Iterator<Item = T>) -> bool {
    all.next().is_none_or(|first| all.all(|other| other == first))
}
