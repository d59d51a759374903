//! Compares keys and values with those of the clean runs, without what varies between those.
//!
//! Keys with the same pattern form a group. If the runs differ in the keys of a family, the whole family is one group.
//!
//! | In the clean runs, a field of a group has | Another run must have |
//! |---|---|
//! | the same values, equally often | the same |
//! | the same values, not equally often | no other value |
//! | different values | nothing |

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::facts::{Fact, Facts};
use super::mask::{Mask, binary_numbers, numbers, shown};
use super::output::at_most;

/// A difference names this many keys or values.
const NAMED_MAX: usize = 3;

/// How the keys of a group or one of their fields differ.
pub(crate) struct Difference {
    /// The family of the keys, and the field.
    pub(crate) subject: String,
    /// One of the keys, and that key with the field.
    pub(crate) key: Bytes,
    pub(crate) name: String,
    pub(crate) is_of_keys: bool,
    pub(crate) change: Change,
    /// Whether a number has become another number, or a text has a part of that of the clean runs once more.
    pub(crate) is_step: bool,
    /// The values, or else the keys, that only the clean runs have, and only the other one.
    pub(crate) missing: String,
    pub(crate) extra: String,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Change {
    /// The clean runs have nothing like it.
    New,
    /// There are more such keys, or a number is higher.
    More,
    /// There are as many keys with other names, or a value has the ID of such a key.
    Renamed,
    Other,
}

/// The keys that have each value.
type Values<'a> = BTreeMap<&'a str, Vec<&'a Bytes>>;

/// The keys of one group, or one of their fields, in the first clean run and in the other run.
struct Comparison<'a> {
    usual: Values<'a>,
    found: Values<'a>,
    /// The values that the other run has too rarely, and too often.
    missing: Vec<&'a str>,
    extra: Vec<&'a str>,
}

/// The numbers in the keys of groups whose keys have other names than in the clean runs.
#[derive(Default)]
struct Ids {
    of_new_keys: BTreeSet<u128>,
    of_all_keys: BTreeSet<u128>,
}

pub(crate) fn differences(mask: &Mask, clean: &[&Facts], other: &Facts) -> Vec<Difference> {
    let Some(&usual) = clean.first() else { return Vec::new() };
    if clean.contains(&other) {
        return Vec::new();
    }
    let vary_anyway = varying_families(mask, clean);
    let pooled = varying_families(mask, &[clean, &[other]].concat());
    let other_groups = other.groups(mask, &pooled);
    let clean_groups: Vec<_> = clean.iter().map(|run| run.groups(mask, &pooled)).collect();
    let names: BTreeSet<_> =
        clean_groups.iter().chain([&other_groups]).flat_map(BTreeMap::keys).collect();

    let mut differences = Vec::new();
    let mut of_fields = Vec::new();
    let mut ids = Ids::default();
    // The keys of a group come before its fields, which differ anyway if it has more or fewer keys.
    let mut resized_group = None;
    for name @ (group, field) in names {
        if resized_group == Some(group) {
            continue;
        }
        let in_clean_runs = clean_groups.iter().map(|run| values(run.get(name))).collect();
        let Some(comparison) = Comparison::new(in_clean_runs, values(other_groups.get(name)))
        else {
            continue;
        };
        if let Some(path) = field {
            if let Some(difference) = comparison.of_field(mask, path) {
                of_fields.push((differences.len(), comparison));
                differences.push(difference);
            }
            continue;
        }
        // The names of keys mean something only if the clean runs agree on them.
        let (mut lost, mut new) = (Vec::new(), Vec::new());
        if pooled.contains(&**group) && !vary_anyway.contains(&**group) {
            lost = keys(&comparison.usual).filter(|key| !other.has_key(key)).collect();
            new = keys(&comparison.found).filter(|key| !usual.has_key(key)).collect();
        }
        let Some(difference) = comparison.of_keys(mask, group, &lost, &new) else { continue };
        if difference.change == Change::Renamed {
            ids.of_new_keys.extend(new.iter().flat_map(|key| ids_in(key)));
            ids.of_all_keys.extend(keys(&comparison.found).flat_map(|key| ids_in(key)));
        } else {
            resized_group = Some(group);
        }
        differences.push(difference);
    }
    for (index, comparison) in of_fields {
        if let Some(difference) = differences.get_mut(index)
            && comparison.has_only_other_ids(&ids, usual, other)
        {
            difference.change = Change::Renamed;
        }
    }
    differences
}

/// The families whose keys are not the same in all these runs.
fn varying_families(mask: &Mask, runs: &[&Facts]) -> BTreeSet<String> {
    let patterns: Vec<_> = runs.iter().map(|run| run.patterns(mask)).collect();
    let families = patterns.iter().flat_map(BTreeMap::keys);
    let varying = families.filter(|family| !are_equal(patterns.iter().map(|run| run.get(*family))));
    varying.cloned().collect()
}

impl<'a> Comparison<'a> {
    /// `None` if the clean runs have different values.
    fn new(clean: Vec<Values<'a>>, found: Values<'a>) -> Option<Comparison<'a>> {
        if !are_equal(clean.iter().map(|run| Vec::from_iter(run.keys()))) {
            return None;
        }
        let are_counts_equal =
            are_equal(clean.iter().map(|run| Vec::from_iter(run.values().map(Vec::len))));
        let usual = clean.into_iter().next()?;
        let mut missing = surplus(&usual, &found);
        let mut extra = surplus(&found, &usual);
        if !are_counts_equal {
            missing.clear();
            extra.retain(|value| !usual.contains_key(value));
        }
        Some(Comparison { usual, found, missing, extra })
    }

    /// A key that has an extra or a missing value. `None` if there is no such value.
    fn example(&self) -> Option<&'a Bytes> {
        let keys = match self.extra.first() {
            Some(value) => self.found.get(value)?,
            None => self.usual.get(self.missing.first()?)?,
        };
        keys.first().copied()
    }

    fn of_field(&self, mask: &Mask, path: &str) -> Option<Difference> {
        let key = self.example()?;
        let path = if path.is_empty() { String::new() } else { format!(" {path}") };
        let is_more = self.extra.iter().any(|new| self.usual.keys().all(|old| is_higher(old, new)));
        let mut first_extra = self.extra.iter().take(NAMED_MAX);
        Some(Difference {
            subject: mask.family(key) + &path,
            key: key.clone(),
            name: shown(key) + &path,
            is_of_keys: false,
            change: if is_more { Change::More } else { Change::Other },
            is_step: first_extra.any(|new| self.usual.keys().any(|old| is_step(old, new))),
            missing: listed(self.missing.iter().map(ToString::to_string)),
            extra: listed(self.extra.iter().map(ToString::to_string)),
        })
    }

    /// `lost` and `new` are the keys that only one of the runs has, if their names mean something.
    fn of_keys(
        &self,
        mask: &Mask,
        group: &str,
        lost: &[&Bytes],
        new: &[&Bytes],
    ) -> Option<Difference> {
        let key = new.first().copied().or(self.example())?;
        let before = keys(&self.usual).count();
        let now = keys(&self.found).count();
        let lost_names = listed(lost.iter().map(|key| shown(key)));
        let (change, missing, extra) = if before == now {
            (Change::Renamed, lost_names, listed(new.iter().map(|key| shown(key))))
        } else if before == 0 {
            (Change::New, String::new(), listed(keys(&self.found).map(|key| shown(key))))
        } else if before < now {
            (Change::More, String::new(), format!("{now} keys like {group}, not {before}"))
        } else if lost.len() == before - now {
            (Change::Other, lost_names, String::new())
        } else {
            let missing = format!("{} of {before} keys like {group}", before - now);
            (Change::Other, missing, String::new())
        };
        Some(Difference {
            subject: mask.family(key),
            key: key.clone(),
            name: shown(key),
            is_of_keys: true,
            change,
            is_step: false,
            missing,
            extra,
        })
    }

    /// Whether each extra value is the ID of a renamed key. A skipped ID shifts all later IDs, so a value may also name an
    /// existing key that it never names in the clean runs.
    fn has_only_other_ids(&self, ids: &Ids, usual: &Facts, other: &Facts) -> bool {
        if self.extra.is_empty() || ids.of_all_keys.is_empty() {
            return false;
        }
        let usual_numbers: BTreeSet<u128> =
            self.usual.keys().flat_map(|value| usual.numbers_in(value)).collect();
        self.extra.iter().all(|value| {
            other.numbers_in(value).any(|number| {
                ids.of_new_keys.contains(&number)
                    || (ids.of_all_keys.contains(&number) && !usual_numbers.contains(&number))
            })
        })
    }
}

fn ids_in(key: &[u8]) -> impl Iterator<Item = u128> {
    numbers(key).chain(binary_numbers(key))
}

fn number(value: &str) -> Option<f64> {
    value.trim_matches('"').parse().ok()
}

fn is_higher(old: &str, new: &str) -> bool {
    matches!((number(old), number(new)), (Some(old), Some(new)) if old < new)
}

/// Whether one more turn of the same operation can lead from the old value to the new one.
fn is_step(old: &str, new: &str) -> bool {
    if number(old).is_some() && number(new).is_some() {
        return true;
    }
    let old = old.trim_matches('"');
    let new = new.trim_matches('"');
    let Some(added) = new.strip_prefix(old).or(new.strip_suffix(old)) else { return false };
    let added = added.trim_matches(|char: char| !char.is_alphanumeric());
    !added.is_empty() && old.contains(added)
}

fn values<'a>(facts: Option<&Vec<&'a Fact>>) -> Values<'a> {
    let mut values = Values::new();
    for fact in facts.into_iter().flatten() {
        values.entry(&fact.value).or_default().push(&fact.key);
    }
    values
}

fn keys<'a>(values: &Values<'a>) -> impl Iterator<Item = &'a Bytes> {
    values.values().flatten().copied()
}

/// The values that more keys have in the first than in the second.
fn surplus<'a>(first: &Values<'a>, second: &Values<'_>) -> Vec<&'a str> {
    let more =
        first.iter().filter(|(value, keys)| keys.len() > second.get(*value).map_or(0, Vec::len));
    more.map(|(value, _)| *value).collect()
}

fn listed(all: impl Iterator<Item = String>) -> String {
    at_most(NAMED_MAX, all).join(", ")
}

fn are_equal<T: PartialEq>(mut all: impl Iterator<Item = T>) -> bool {
    all.next().is_none_or(|first| all.all(|other| other == first))
}
