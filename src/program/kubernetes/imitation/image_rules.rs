//! The rules of the ConfigMap in which a test says what its images do.
//!
//! ```yaml
//! crash: shop/web:2, *:broken
//! succeed: shop/web -- migrate
//! ```
//!
//! A key is a [`Behaviour`]. Commas or lines separate the entries of its value. An entry has a pattern of images, and
//! after `--` perhaps words that the container's command must have.

use serde_json::Value;

use super::image::Image;
use crate::program::json::{items, text};

/// The keys of the ConfigMap.
pub(super) const KEYS: [(&str, Behaviour); 5] = [
    ("run", Behaviour::Run),
    ("ignore-sigterm", Behaviour::IgnoreSigterm),
    ("succeed", Behaviour::Succeed),
    ("crash", Behaviour::Crash),
    ("fail-pull", Behaviour::FailPull),
];
/// People write these around the items of a list.
const PUNCTUATION: [char; 5] = ['"', '\'', '[', ']', '\u{feff}'];

/// What the containers of an image do. Of two equally specific rules, that with the later behaviour counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Behaviour {
    Run,
    /// Runs until the grace period of its deletion has ended.
    IgnoreSigterm,
    Succeed,
    Crash,
    FailPull,
}

impl Behaviour {
    pub(super) fn of_key(key: &str) -> Option<Behaviour> {
        let key = key.to_lowercase().replace('_', "-");
        KEYS.into_iter().find(|(name, _)| *name == key).map(|(_, behaviour)| behaviour)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rule {
    pub(super) behaviour: Behaviour,
    pattern: String,
    /// Words with a space between them. It is empty if any command fits.
    command: String,
}

impl Rule {
    /// The rules in the value of one key. An error is an entry with several words before `--`, which could be images or
    /// a command.
    pub(super) fn parse(behaviour: Behaviour, value: &str) -> Vec<Result<Rule, &str>> {
        let mut rules = Vec::new();
        for entry in value.lines().map(without_comment).flat_map(|line| line.split(',')) {
            let mut words = entry.split_whitespace().map(|word| word.trim_matches(PUNCTUATION));
            // A dash begins an item in YAML.
            let before_command = words.by_ref().take_while(|word| *word != "--");
            let patterns = Vec::from_iter(before_command.filter(|word| !["", "-"].contains(word)));
            let command = Vec::from_iter(words).join(" ");
            match patterns[..] {
                [] if command.is_empty() => {}
                [pattern] => {
                    rules.push(Ok(Rule { behaviour, pattern: pattern.to_owned(), command }))
                }
                _ => rules.push(Err(entry.trim())),
            }
        }
        rules
    }

    #[cfg(test)]
    pub(super) fn parse_valid(behaviour: Behaviour, value: &str) -> Vec<Rule> {
        Rule::parse(behaviour, value).into_iter().map(Result::unwrap).collect()
    }

    /// The rule as it is written in the ConfigMap.
    pub(super) fn entry(&self) -> String {
        match self.command.as_str() {
            "" => self.pattern.clone(),
            command => format!("{} -- {command}", self.pattern),
        }
    }

    fn matches(&self, container: &Value) -> bool {
        let (pattern, image) =
            (Image::split(&self.pattern), Image::split(text(container, "/image")));
        let has_part = |wanted: Option<&str>, part: Option<&str>| {
            wanted.is_none_or(|wanted| fits(wanted, part.unwrap_or_default()))
        };
        let repository = pattern.short_repository().to_lowercase();
        let has_repository = [image.short_repository(), &image.full_repository()]
            .iter()
            .any(|name| fits(&repository, &name.to_lowercase()));
        has_repository
            && has_part(pattern.given_tag(), image.tag())
            && has_part(pattern.digest, image.digest)
            && self.fits_command(container)
    }

    fn fits_command(&self, container: &Value) -> bool {
        if self.command.is_empty() {
            return true;
        }
        let arguments = items(container, "/command").chain(items(container, "/args"));
        let words = Vec::from_iter(arguments.filter_map(Value::as_str).flat_map(words_of));
        let wanted = Vec::from_iter(words_of(&self.command));
        !wanted.is_empty() && words.windows(wanted.len()).any(|part| part == wanted)
    }

    /// Rules are compared by their commands, then by their digests, tags and repositories.
    fn specificity(&self) -> [usize; 4] {
        let pattern = Image::split(&self.pattern);
        let fixed_bytes = |part: &str| part.bytes().filter(|byte| *byte != b'*').count();
        let parts = [pattern.digest, pattern.given_tag(), Some(pattern.short_repository())];
        let [digest, tag, repository] = parts.map(|part| part.map_or(0, fixed_bytes));
        [self.command.len(), digest, tag, repository]
    }
}

/// The most specific rule for the specification of a container.
pub(super) fn choose<'a>(rules: &'a [Rule], container: &Value) -> Option<&'a Rule> {
    let matching = rules.iter().filter(|rule| rule.matches(container));
    matching.max_by_key(|rule| (rule.specificity(), rule.behaviour))
}

fn without_comment(line: &str) -> &str {
    if line.starts_with('#') { "" } else { line.split_once(" #").map_or(line, |(rest, _)| rest) }
}

/// Only letters and digits count, so that quotes, paths and the syntax of a shell hide no word.
fn words_of(command: &str) -> impl Iterator<Item = &str> {
    command.split(|char: char| !char.is_alphanumeric()).filter(|word| !word.is_empty())
}

/// In the pattern, `*` stands for any text.
fn fits(pattern: &str, text: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == text };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let between = text.strip_prefix(first).and_then(|text| text.strip_suffix(last));
    let skip_to_end_of = |text: Option<_>, part| Some(str::split_once(text?, part)?.1);
    middle.split('*').fold(between, skip_to_end_of).is_some()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// `container` is an image, and then its command.
    fn chosen(config: &[(&str, &str)], container: &str) -> Option<Behaviour> {
        let parse =
            |(key, value): &(&str, &str)| Rule::parse_valid(Behaviour::of_key(key).unwrap(), value);
        let rules: Vec<Rule> = config.iter().flat_map(parse).collect();
        let (image, script) = container.split_once(' ').unwrap_or((container, ""));
        let container = json!({ "image": image, "command": ["sh", "-c"], "args": [script] });
        choose(&rules, &container).map(|rule| rule.behaviour)
    }

    #[test]
    fn a_pattern_matches_each_spelling_of_its_images_and_no_others() {
        for (pattern, container, expected) in [
            ("nginx", "docker.io/library/nginx:1", true),
            ("docker.io/nginx:latest", "nginx", true),
            ("nginx:latest", "nginx@sha256:0a", false),
            ("nginx:1", "nginx:1@sha256:0a", true),
            ("nginx@sha256:0a", "nginx:1@sha256:0b", false),
            ("nginx:1", "nginx:1.2", false),
            ("nginx", "nginx-proxy", false),
            ("web", "shop/web", false),
            ("Shop/Web", "shop/web", true),
            ("*/web", "quay.io/shop/web:1", true),
            ("*/nginx", "nginx", true),
            ("*", "localhost:5000/web@sha256:0a", true),
            ("localhost:5000/*", "localhost:5000/web:1", true),
            ("*:1.*-rc*", "web:1.2-rc1", true),
            ("*:1.*-rc*", "web:1.2", false),
            ("a*a", "a", false),
            ("* -- /bin/false", "busybox /bin/false", true),
            ("busybox -- exit 1", "busybox sleep 1;  exit 1", true),
            ("busybox -- sh -c 'exit 1'", "busybox exit 1", true),
            ("busybox -- exit 1", "busybox exit 10", false),
            ("api -- migrate", "api ./manage migrate; echo ok", true),
            ("db -- upgrade", "db /bin/upgrade", true),
            ("web, busybox -- false, db", "web", true),
            ("web, busybox -- false, db", "db", true),
        ] {
            let found = chosen(&[("crash", pattern)], container);
            assert_eq!(found.is_some(), expected, "{pattern} and {container}");
        }
    }

    #[test]
    fn a_list_can_have_any_usual_form() {
        for list in [
            "a:1,b:2",
            "a:1, b:2",
            "\u{feff}a:1\r\n\r\nb:2\r\n",
            "[\"a:1\", 'b:2']",
            "- a:1 # the old one\n- b:2\n# c",
        ] {
            let lines =
                Vec::from_iter(Rule::parse_valid(Behaviour::Run, list).iter().map(Rule::entry));
            assert_eq!(lines, ["a:1", "b:2"], "{list}");
        }
        for ambiguous in ["app migrate", "app --migrate", "-- migrate"] {
            assert_eq!(Rule::parse(Behaviour::Run, ambiguous), [Err(ambiguous)]);
        }
        assert_eq!(Behaviour::of_key("FAIL_PULL"), Some(Behaviour::FailPull));
    }

    #[test]
    fn the_most_specific_rule_counts_and_of_equal_ones_the_failure() {
        let config = [
            ("run", "*, shop/web:1, shop/web:3"),
            ("crash", "shop/web, shop/web:3"),
            ("fail-pull", "*:9"),
            ("succeed", "* -- migrate"),
        ];
        for (container, expected) in [
            ("db", Behaviour::Run),
            ("shop/web:1", Behaviour::Run),
            ("shop/web:2", Behaviour::Crash),
            ("shop/web:3", Behaviour::Crash),
            ("shop/web:9", Behaviour::FailPull),
            ("shop/web:3 migrate", Behaviour::Succeed),
        ] {
            assert_eq!(chosen(&config, container), Some(expected), "{container}");
        }
    }
}
