//! Finds the closest known name for a misspelled one.

/// Returns the name with the fewest different letters, if there are only a few. A prefix of a name
/// counts as one wrong letter. Case does not matter, and neither do `-` and `_` between words. Never
/// returns `written` itself: a known name that was refused has another mistake than its spelling.
pub fn closest<'a>(written: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let letters = |name: &str| -> String {
        let letters = name.chars().filter(|c| c.is_alphanumeric() || *c == '.');
        letters.flat_map(char::to_lowercase).collect()
    };
    let (exact, written) = (written, letters(written));
    // At most a third of the letters may be wrong. Otherwise all short names would match.
    let most = written.chars().count() / 3;
    let distance = |name: &str| {
        let name = letters(name);
        let is_beginning = written.chars().count() >= 3 && name.starts_with(&written);
        strsim::osa_distance(&written, &name).min(if is_beginning { 1 } else { usize::MAX })
    };
    let distances = names.into_iter().map(|name| (distance(name), name));
    let (least, name) = distances.min_by_key(|(distance, _)| *distance)?;
    (least <= most && name != exact).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_closest_name_is_found_if_there_is_one() {
        let names = ["name", "data-dir", "wal-dir", "listen-peer-urls", "listen-client-urls"];
        for (written, expected) in [
            ("data_dir", Some("data-dir")),
            ("DataDir", Some("data-dir")),
            ("nmae", Some("name")),
            ("nam", Some("name")),
            ("listen-clients-url", Some("listen-client-urls")),
            ("listen-peer-url", Some("listen-peer-urls")),
            ("listen-client", Some("listen-client-urls")),
            ("data-dir", None),
            ("x", None),
            ("", None),
            ("something-else", None),
        ] {
            assert_eq!(closest(written, names), expected, "{written}");
        }
    }
}
