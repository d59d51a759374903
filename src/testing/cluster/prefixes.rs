//! The prefixes of the keys that clients have used, to correct the prefix of a fault that has affected nothing.
//!
//! They come from requests and not from the store, because a test often deletes its keys, and its cluster can end
//! without a quorum. A *segment* is the part of a key between two slashes.

use std::collections::BTreeSet;

use kvorum_server::config::closest;

/// The most slashes in a prefix: `/registry/GROUP/RESOURCE/NAMESPACE/`.
const DEPTH_MAX: usize = 5;
/// The most prefixes of each depth. So the many deep prefixes cannot displace the few short ones.
const PREFIXES_MAX: usize = 1000;
/// Only so much of a key is read.
const KEY_BYTES_MAX: usize = 256;
/// The resources of Kubernetes whose segment is unlike their name.
const RENAMED: [(&str, &str); 1] = [("nodes", "minions")];

/// See the module documentation.
#[derive(Default)]
pub(super) struct Prefixes {
    by_depth: [BTreeSet<String>; DEPTH_MAX],
}

impl Prefixes {
    /// Records each beginning of this key that ends with a slash.
    pub(super) fn add(&mut self, key: &[u8]) {
        let key = key.get(..KEY_BYTES_MAX).unwrap_or(key);
        let text = key.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let prefixes = text.match_indices('/').filter_map(|(end, _)| text.get(..=end));
        for (known, prefix) in self.by_depth.iter_mut().zip(prefixes) {
            if known.len() < PREFIXES_MAX && !known.contains(prefix) {
                known.insert(prefix.to_owned());
            }
        }
    }

    /// The prefix that was probably meant. It corrects segments that are misspelled, missing or superfluous.
    pub(super) fn similar(&self, written: &str) -> Option<&str> {
        if self.all().any(|known| known.starts_with(written)) {
            return None;
        }
        let mut meant = "";
        let mut has_skipped = false;
        for segment in written.split('/').filter(|segment| !segment.is_empty()) {
            let mut below = self.below(meant);
            // Otherwise the namespace after an unknown resource would lead to any other resource.
            if has_skipped {
                below.retain(|known| parent(known) == meant);
            }
            match ending_like(segment, &below) {
                Some(known) => meant = known,
                None => has_skipped = true,
            }
        }
        if written.starts_with(meant) { None } else { Some(meant) }
    }

    /// Those with the fewest segments come first.
    fn all(&self) -> impl Iterator<Item = &str> {
        self.by_depth.iter().flatten().map(String::as_str)
    }

    fn below(&self, prefix: &str) -> Vec<&str> {
        self.all().filter(|known| known.starts_with(prefix) && *known != prefix).collect()
    }
}

/// The first of these prefixes that ends with this segment, or else with a similar one.
fn ending_like<'a>(segment: &str, prefixes: &[&'a str]) -> Option<&'a str> {
    let ending_with = |name: &str| prefixes.iter().copied().find(|one| last_segment(one) == name);
    if let Some(exact) = ending_with(segment) {
        return Some(exact);
    }
    if let Some((_, stored)) = RENAMED.iter().find(|(name, _)| *name == segment)
        && let Some(renamed) = ending_with(stored)
    {
        return Some(renamed);
    }
    ending_with(closest(segment, prefixes.iter().copied().map(last_segment))?)
}

fn last_segment(prefix: &str) -> &str {
    prefix.rsplit('/').nth(1).unwrap_or_default()
}

fn parent(prefix: &str) -> &str {
    let without_slash = prefix.strip_suffix('/').unwrap_or(prefix);
    without_slash.trim_end_matches(|char| char != '/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_prefix_is_corrected_and_a_right_one_is_not() {
        let mut prefixes = Prefixes::default();
        for number in 0..2 * PREFIXES_MAX {
            prefixes.add(format!("/registry/events/by/{number}/event").as_bytes());
        }
        for key in [
            &b"/registry/shop.example/widgets/default/lamp"[..],
            b"/registry/pods/default/web",
            b"/registry/deployments/",
            b"/registry/minions/node-1",
            b"/registry/csinodes/node-1",
            b"orders/\xff/1",
        ] {
            prefixes.add(key);
        }
        for (written, meant) in [
            ("/registry/widgets/", Some("/registry/shop.example/widgets/")),
            ("/registry/Widget", Some("/registry/shop.example/widgets/")),
            ("/registry/apps/deployments/", Some("/registry/deployments/")),
            ("/registry/nodes/", Some("/registry/minions/")),
            ("/registry/pod/default/web", Some("/registry/pods/default/")),
            ("pods/", Some("/registry/pods/")),
            ("/order/", Some("orders/")),
            ("/registry/pods", None),
            ("/registry/pods/default/other", None),
            ("/registry/pods/shop/", None),
            ("/registry/gadgets.other/default/", None),
            ("users/", None),
        ] {
            assert_eq!(prefixes.similar(written), meant, "{written}");
        }
    }
}
