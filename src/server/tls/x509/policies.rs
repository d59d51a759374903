//! Certificate policies. They matter only if a CA requires that all certificates below it have one.
//!
//! This is the algorithm of RFC 5280, section 6.1, for a verifier that accepts any policy. Then a
//! chain is valid if the last level of the policy tree is not empty, so only that level is kept.

use std::collections::{BTreeMap, BTreeSet};

use super::der::{Der, OBJECT_IDENTIFIER, SEQUENCE, context, number};

/// The object identifier 2.5.29.32.0.
const ANY: &[u8] = &[0x55, 0x1d, 0x20, 0x00];

/// What a certificate says about policies.
#[derive(Debug, Clone, Default)]
pub(super) struct Policies {
    list: BTreeSet<Vec<u8>>,
    /// Policies of the issuer, and those of the subject that are equivalent.
    mappings: Vec<(Vec<u8>, Vec<u8>)>,
    /// After so many certificates, the rule applies.
    require_explicit: Option<u64>,
    inhibit_mapping: Option<u64>,
    inhibit_any: Option<u64>,
}

impl Policies {
    pub(super) fn read_list(&mut self, value: &[u8]) -> Option<()> {
        let mut list = Der(value).enter(SEQUENCE)?;
        while !list.is_empty() {
            let policy = list.enter(SEQUENCE)?.expect(OBJECT_IDENTIFIER)?;
            self.list.insert(policy.to_owned()).then_some(())?;
        }
        Some(())
    }

    pub(super) fn read_mappings(&mut self, value: &[u8]) -> Option<()> {
        let mut list = Der(value).enter(SEQUENCE)?;
        while !list.is_empty() {
            let mut pair = list.enter(SEQUENCE)?;
            let (issuer, subject) =
                (pair.expect(OBJECT_IDENTIFIER)?, pair.expect(OBJECT_IDENTIFIER)?);
            self.mappings.push((issuer.to_owned(), subject.to_owned()));
        }
        Some(())
    }

    pub(super) fn read_constraints(&mut self, value: &[u8]) -> Option<()> {
        let mut list = Der(value).enter(SEQUENCE)?;
        for (tag, field) in [(0, &mut self.require_explicit), (1, &mut self.inhibit_mapping)] {
            if let Some(content) = list.optional(context(tag))? {
                *field = Some(number(content)?);
            }
        }
        Some(())
    }

    pub(super) fn read_inhibit_any(&mut self, value: &[u8]) -> Option<()> {
        self.inhibit_any = Some(number(Der(value).expect(super::der::INTEGER)?)?);
        Some(())
    }
}

/// Whether the policies of a chain are valid. The chain begins with the leaf and ends with the root.
/// The flag says whether a certificate is issued by its own subject.
pub(super) fn are_valid(chain: &[(&Policies, bool)]) -> bool {
    // The policies of the root do not count.
    let Some((_, below_root)) = chain.split_last() else { return true };
    let length = below_root.len() as u64;
    let (mut explicit, mut mapping, mut any) = (length + 1, length + 1, length + 1);
    // The last level: each policy with those that the next certificate may have instead.
    let any_policy = || BTreeSet::from([ANY.to_owned()]);
    let mut level = Some(BTreeMap::from([(ANY.to_owned(), any_policy())]));
    for (index, (policies, is_self_issued)) in below_root.iter().enumerate().rev() {
        if policies.list.is_empty() {
            level = None;
        }
        if explicit == 0 && level.is_none() {
            return false;
        }
        let is_leaf = index == 0;
        if let Some(parents) = &level {
            let allows_any = any > 0 || !is_leaf && *is_self_issued;
            let mut next = next_level(parents, policies, allows_any);
            if !is_leaf && !map(&mut next, policies, mapping > 0) {
                return false;
            }
            level = Some(next);
        }
        if is_leaf {
            break;
        }
        let step = u64::from(!is_self_issued);
        let lower = |left: u64, limit: Option<u64>| {
            left.saturating_sub(step).min(limit.unwrap_or(u64::MAX))
        };
        explicit = lower(explicit, policies.require_explicit);
        mapping = lower(mapping, policies.inhibit_mapping);
        any = lower(any, policies.inhibit_any);
    }
    let leaf_requires =
        below_root.first().is_some_and(|(leaf, _)| leaf.require_explicit == Some(0));
    let is_required = explicit <= 1 || leaf_requires;
    !is_required || level.is_some_and(|level| !level.is_empty())
}

type Level = BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>;

fn next_level(parents: &Level, policies: &Policies, allows_any: bool) -> Level {
    let expected: BTreeSet<&Vec<u8>> = parents.values().flatten().collect();
    let has_any = parents.contains_key(ANY);
    let is_valid = |policy: &&Vec<u8>| *policy != ANY && (has_any || expected.contains(policy));
    let mut next: BTreeSet<&Vec<u8>> = policies.list.iter().filter(is_valid).collect();
    if allows_any && policies.list.contains(ANY) {
        next.extend(expected);
    }
    next.into_iter().map(|policy| (policy.clone(), BTreeSet::from([policy.clone()]))).collect()
}

/// Applies the mappings. Returns whether they are valid.
fn map(level: &mut Level, policies: &Policies, is_allowed: bool) -> bool {
    if !is_allowed {
        for (issuer, _) in &policies.mappings {
            level.remove(issuer);
        }
        return true;
    }
    let mut mapped = Level::new();
    for (issuer, subject) in &policies.mappings {
        if issuer == ANY || subject == ANY {
            return false;
        }
        if level.contains_key(issuer) || level.contains_key(ANY) {
            mapped.entry(issuer.clone()).or_default().insert(subject.clone());
        }
    }
    level.extend(mapped);
    true
}
