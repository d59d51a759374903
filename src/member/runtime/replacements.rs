//! Notices that a member was replaced by a new one with the same name.
//!
//! With `auto` or `--join`, a node that has lost its data directory replaces its member without an operator. So a
//! volume that is lost at each restart has no other symptom, until a majority restarts at once.

use std::collections::VecDeque;

use crate::pb::kvorumpb::MemberRecord;

/// The maximum number of removed members whose names are kept.
const NAMES_MAX: usize = 64;

/// The names of removed members that no other member has taken yet, the oldest first.
#[derive(Default)]
pub(super) struct Replacements(VecDeque<String>);

impl Replacements {
    /// Records a membership change. Returns the names of the members that have just replaced a removed member.
    pub(super) fn note(&mut self, before: &[MemberRecord], now: &[MemberRecord]) -> Vec<String> {
        // The names of the members that this change has removed are remembered. An initial member has its name before
        // it runs. If its node is late and joins instead, no data was lost.
        for old in before {
            let has_run = !old.client_urls.is_empty();
            if has_run && now.iter().all(|member| member.id != old.id) {
                self.0.push_back(old.name.clone());
            }
        }
        let mut replaced = Vec::new();
        for member in now {
            // A new member has no name until it has started. It counts as a replacement when it first appears with the
            // name of a removed member.
            let had_name = before.iter().any(|old| old.id == member.id && !old.name.is_empty());
            if !had_name && let Some(position) = self.0.iter().position(|name| *name == member.name)
            {
                replaced.extend(self.0.remove(position));
            }
        }
        while self.0.len() > NAMES_MAX {
            self.0.pop_front();
        }
        replaced
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_replaced_when_a_new_one_publishes_its_name() {
        const NEVER_RAN: u64 = 6;
        type Members<'a> = &'a [(u64, &'a str)];
        let steps: [(Members<'_>, &[&str]); 8] = [
            (&[(1, "a"), (2, "b"), (3, "a")], &[]),
            (&[(1, "a"), (3, "a")], &[]),
            (&[(1, "a"), (3, "a"), (4, "")], &[]),
            (&[(1, "a"), (3, "a"), (4, "b")], &["b"]),
            // Several changes can be seen at once.
            (&[(1, "a"), (3, "a"), (5, "b")], &["b"]),
            // The member with the same name is not new.
            (&[(1, "a"), (5, "b")], &[]),
            (&[(1, "a"), (5, "b"), (NEVER_RAN, "c")], &[]),
            (&[(1, "a"), (5, "b"), (7, "c")], &[]),
        ];
        let (mut replacements, mut before) = (Replacements::default(), Vec::new());
        for (members, expected) in steps {
            let record = |&(id, name): &(u64, &str)| MemberRecord {
                id,
                name: name.into(),
                client_urls: Vec::from_iter(
                    (!name.is_empty() && id != NEVER_RAN).then(String::new),
                ),
                ..Default::default()
            };
            let now: Vec<MemberRecord> = members.iter().map(record).collect();
            assert_eq!(replacements.note(&before, &now), expected, "{members:?}");
            before = now;
        }
    }
}
