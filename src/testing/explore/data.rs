//! Compares keys and values with those of the clean runs, without what varies between those.
//!
//! A value consists of *fields*: the leaves of a JSON object or array, or else the whole value. Keys with the same
//! pattern form a group. If the runs differ in the keys of a family, the whole family is one group.
//!
//! | In the clean runs, a field of a group has | Another run must have |
//! |---|---|
//! | the same values, equally often | the same |
//! | the same values, not equally often | no other value |
//! | different values | nothing |

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use serde_json::Value;

use super::mask::{Mask, numbers, shown};
use super::output::at_most;

/// If a test writes more fields, each value counts as one. A field takes about 200 bytes in each run.
pub(super) const FIELDS_MAX: usize = 50_000;
/// A difference names so many keys or values.
const NAMED_MAX: usize = 3;

/// Keys, the paths of their fields, and the beginnings of their values. Each key also has an item without a field.
#[derive(Default, PartialEq)]
pub(super) struct Facts(BTreeSet<Fact>);

type Fact = (Bytes, Option<Box<str>>, Box<str>);

/// The facts for each pattern of keys and of a field.
type Groups<'a> = BTreeMap<(Rc<str>, Option<String>), Vec<&'a Fact>>;

/// The keys that have each value.
type Values<'a> = BTreeMap<&'a str, Vec<&'a Bytes>>;

/// How the keys of a group or one of their fields differ.
pub(super) struct Difference {
    /// The family of the keys, and the field.
    pub(super) subject: String,
    /// One of the keys, and that key with the field.
    pub(super) key: Bytes,
    pub(super) name: String,
    pub(super) is_of_keys: bool,
    pub(super) change: Change,
    /// Whether a number has become another number, or a text has a part of that of the clean runs once more.
    pub(super) is_step: bool,
    /// The values, or else the keys, that only the clean runs have, and only the other one.
    pub(super) missing: String,
    pub(super) extra: String,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Change {
    /// The clean runs have nothing like it.
    New,
    /// There are more such keys, or a number is higher.
    More,
    /// There are as many keys with other names, or a value has the number of such a key.
    Renamed,
    Other,
}

impl Facts {
    /// A value that a key has had twice counts once. This keeps no reference to the buffers.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8], has_fields: bool) {
        let (key, mut fields) = (Bytes::copy_from_slice(key), Vec::new());
        if has_fields
            && let Ok(json @ (Value::Object(_) | Value::Array(_))) = serde_json::from_slice(value)
        {
            flatten(String::new(), &json, &mut fields);
        }
        if fields.is_empty() {
            fields.push((String::new(), format!("\"{}\"", shown(value))));
        }
        self.0.insert((key.clone(), None, "".into()));
        self.0.extend(
            fields.into_iter().map(|(path, value)| (key.clone(), Some(path.into()), value.into())),
        );
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn has_key(&self, key: &Bytes) -> bool {
        self.0.contains(&(key.clone(), None, "".into()))
    }

    /// The keys and the paths of fields.
    pub(super) fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().map(|(key, field, _)| field.as_ref().map_or(&key[..], |path| path.as_bytes()))
    }

    /// The number of keys for each family and pattern.
    fn patterns(&self, mask: &Mask) -> BTreeMap<String, BTreeMap<String, usize>> {
        let mut families = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (key, ..) in self.0.iter().filter(|(_, field, _)| field.is_none()) {
            *families.entry(mask.family(key)).or_default().entry(mask.pattern(key)).or_default() +=
                1;
        }
        families
    }

    fn groups(&self, mask: &Mask, pooled: &BTreeSet<&String>) -> Groups<'_> {
        let (mut groups, mut group) = (Groups::new(), Rc::from(""));
        for fact @ (key, field, _) in &self.0 {
            // This is the first item of each key.
            if field.is_none() {
                let family = Some(mask.family(key)).filter(|family| pooled.contains(family));
                group = family.unwrap_or_else(|| mask.pattern(key)).into();
            }
            let field = field.as_ref().map(|field| mask.pattern(field.as_bytes()));
            groups.entry((Rc::clone(&group), field)).or_default().push(fact);
        }
        groups
    }
}

/// The order of an array does not count, but its length does. The parser limits the depth.
fn flatten(path: String, json: &Value, fields: &mut Vec<(String, String)>) {
    match json {
        Value::Object(all) => all.iter().for_each(|(name, one)| {
            flatten(shown(format!("{path}.{name}").as_bytes()), one, fields)
        }),
        Value::Array(all) => {
            all.iter().for_each(|one| flatten(format!("{path}[]"), one, fields));
            fields.push((format!("{path}[].length"), all.len().to_string()));
        }
        leaf => fields.push((path, shown(leaf.to_string().as_bytes()))),
    }
}

pub(super) fn differences(mask: &Mask, clean: &[&Facts], other: &Facts) -> Vec<Difference> {
    let Some(&usual) = clean.first().filter(|_| !clean.contains(&other)) else { return Vec::new() };
    let patterns = Vec::from_iter([&other].into_iter().chain(clean).map(|run| run.patterns(mask)));
    let vary =
        |family, skipped| !are_equal(patterns.iter().skip(skipped).map(|run| run.get(family)));
    let pooled =
        patterns.iter().flat_map(BTreeMap::keys).filter(|family| vary(*family, 0)).collect();
    let groups = other.groups(mask, &pooled);
    let runs = Vec::from_iter(clean.iter().map(|run| run.groups(mask, &pooled)));
    // The fields of a group differ anyway if it has more or fewer keys.
    let (mut differences, mut other_keys, mut new_numbers) = (Vec::new(), None, BTreeSet::new());
    let mut of_fields = Vec::new();
    for name @ (group, field) in
        BTreeSet::from_iter(runs.iter().chain([&groups]).flat_map(Groups::keys))
    {
        let clean = Vec::from_iter(runs.iter().map(|run| values(run.get(name))));
        let (Some(first), found) = (clean.first(), &values(groups.get(name))) else { continue };
        if other_keys == Some(group) || !are_equal(clean.iter().map(|it| Vec::from_iter(it.keys())))
        {
            continue;
        }
        let is_counted =
            are_equal(clean.iter().map(|it| Vec::from_iter(it.values().map(Vec::len))));
        let (missing, mut extra) = (surplus(first, found), surplus(found, first));
        let missing = if is_counted { missing } else { Vec::new() };
        extra.retain(|(value, _)| is_counted || !first.contains_key(value));
        // Names mean something only if the clean runs agree on them.
        let has_names =
            field.is_none() && pooled.get(&group.to_string()).is_some_and(|it| !vary(*it, 1));
        let only_in = |one: &Values<'_>, facts: &Facts| {
            let keys = one.values().flatten().filter(|key| has_names && !facts.has_key(key));
            Vec::from_iter(keys.map(|key| Bytes::clone(key)))
        };
        let (lost, new) = (only_in(first, other), only_in(found, usual));
        let keys = extra.iter().chain(&missing).flat_map(|(_, keys)| keys.iter().copied());
        let Some(key) = new.iter().chain(keys).next().cloned() else { continue };
        let count = |values: &Values<'_>| values.values().map(Vec::len).sum::<usize>();
        let (before, now) = (count(first), count(found));
        let listed = |keys: &[Bytes]| some(keys.iter().map(|key| shown(key)));
        let named =
            |values: &[(&str, _)]| some(values.iter().map(|(value, _)| (*value).to_owned()));
        let is_step =
            extra.iter().take(NAMED_MAX).any(|(new, _)| first.keys().any(|old| is_step(old, new)));
        let (change, missing, extra) = match field {
            Some(_) => {
                let is_higher = |value| {
                    first.keys().all(|old| number(old).is_some_and(|old| Some(old) < number(value)))
                };
                let is_more = extra.iter().any(|(value, _)| is_higher(value));
                of_fields.push((
                    differences.len(),
                    Vec::from_iter(extra.iter().map(|(value, _)| *value)),
                ));
                (if is_more { Change::More } else { Change::Other }, named(&missing), named(&extra))
            }
            None if before == now => {
                new_numbers.extend(new.iter().flat_map(|key| numbers(key)));
                (Change::Renamed, listed(&lost), listed(&new))
            }
            None if before == 0 => {
                (Change::New, String::new(), some(found.values().flatten().map(|key| shown(key))))
            }
            None if before < now => {
                (Change::More, String::new(), format!("{now} keys like {group}, not {before}"))
            }
            None if lost.len() == before - now => (Change::Other, listed(&lost), String::new()),
            None => (
                Change::Other,
                format!("{} of {before} keys like {group}", before - now),
                String::new(),
            ),
        };
        let path = field.iter().filter(|path| !path.is_empty()).map(|path| format!(" {path}"));
        let (path, is_of_keys) = (path.collect::<String>(), field.is_none());
        other_keys = (is_of_keys && before != now).then_some(group);
        let (subject, name) = (mask.family(&key) + &path, shown(&key) + &path);
        differences.push(Difference {
            subject,
            key,
            name,
            is_of_keys,
            change,
            is_step,
            missing,
            extra,
        });
    }
    for (index, values) in of_fields {
        let is_id =
            |value: &&str| numbers(value.as_bytes()).any(|number| new_numbers.contains(&number));
        if let Some(one) =
            differences.get_mut(index).filter(|_| !values.is_empty() && values.iter().all(is_id))
        {
            one.change = Change::Renamed;
        }
    }
    differences
}

fn number(value: &str) -> Option<f64> {
    value.trim_matches('"').parse().ok()
}

fn is_step(old: &str, new: &str) -> bool {
    let (text, longer) = (old.trim_matches('"'), new.trim_matches('"'));
    let added = longer.strip_prefix(text).or(longer.strip_suffix(text)).unwrap_or_default();
    let added = added.trim_matches(|char: char| !char.is_alphanumeric());
    number(old).and(number(new)).is_some() || !added.is_empty() && text.contains(added)
}

fn values<'a>(facts: Option<&Vec<&'a Fact>>) -> Values<'a> {
    let mut values = Values::new();
    facts
        .into_iter()
        .flatten()
        .for_each(|(key, _, value)| values.entry(&**value).or_default().push(key));
    values
}

/// The values that more keys have in the first than in the second.
fn surplus<'a, 'b>(
    first: &'b Values<'a>,
    second: &Values<'_>,
) -> Vec<(&'a str, &'b Vec<&'a Bytes>)> {
    let more =
        first.iter().filter(|(value, keys)| keys.len() > second.get(*value).map_or(0, Vec::len));
    more.map(|(value, keys)| (*value, keys)).collect()
}

fn some(all: impl Iterator<Item = String>) -> String {
    at_most(NAMED_MAX, all).join(", ")
}

fn are_equal<T: PartialEq>(mut all: impl Iterator<Item = T>) -> bool {
    all.next().is_none_or(|first| all.all(|other| other == first))
}
