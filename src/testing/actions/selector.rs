//! Which requests or watchers a fault is for, and how that is written: `prefix=/jobs/ count=3`.

use std::fmt;

use bytes::Bytes;
use kvorum_server::config::closest;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use super::method::Methods;

/// The bytes of a key that are written as `%20`, because they separate parts of a schedule or a URL.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');

/// A probability is a number of this many parts.
pub(crate) const PARTS: u32 = 1_000_000;

/// Which requests or watchers a fault is for. The default is the next write of any client, or all watchers.
///
/// ```
/// # use kvorum_testing::Selector;
///
/// let some = Selector::default().prefix("/jobs/").client("worker").probability(0.1);
/// assert_eq!(some.to_string(), " prefix=/jobs/ client=worker probability=0.1");
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[must_use]
pub struct Selector {
    // One value of each list must fit, unless the list is empty.
    pub(crate) prefixes: Vec<Bytes>,
    pub(crate) clients: Vec<String>,
    pub(crate) methods: Vec<Methods>,
    pub(crate) count: Option<u32>,
    /// Of [`PARTS`].
    pub(crate) parts: Option<u32>,
}

impl Selector {
    /// The names of the options in an action, with an explanation of each.
    pub const OPTIONS: [(&str, &str); 5] = [
        ("prefix", "Affect only requests and watchers for keys with one of these prefixes"),
        ("client", "Affect only the clients with these names"),
        (
            "method",
            "Affect only these kinds of requests: write, read, any, put, txn, lease-grant, … [default: write]",
        ),
        (
            "count",
            "Number of requests to affect [default: 1, or with --probability all until heal]",
        ),
        ("probability", "Affect each request with this probability, such as 0.1 or 10%"),
    ];

    /// Only those that concern a key with this prefix.
    pub fn prefix(self, prefix: impl Into<Bytes>) -> Selector {
        Selector {
            prefixes: [prefix.into()].into_iter().filter(|one| !one.is_empty()).collect(),
            ..self
        }
    }

    /// Only those of a client of [`Cluster::add_client`](crate::Cluster::add_client).
    pub fn client(self, name: &str) -> Selector {
        Selector { clients: vec![name.to_lowercase()], ..self }
    }

    /// Only `write`, `read` or `any` requests, or one method: `range`, `put`, `txn`, `lease-grant`, …
    pub fn method(self, method: &str) -> Selector {
        self.of(Methods::read(method))
    }

    pub(crate) fn of(self, methods: Methods) -> Selector {
        Selector { methods: vec![methods], ..self }
    }

    /// So many requests. The default is one, or with a probability all until
    /// [`Cluster::heal`](crate::Cluster::heal).
    pub fn count(self, count: u32) -> Selector {
        Selector { count: Some(count), ..self }
    }

    /// Each request with this probability, from 0 to 1.
    pub fn probability(self, probability: f64) -> Selector {
        let parts = (probability.clamp(0.0, 1.0) * f64::from(PARTS)).round() as u32;
        Selector { parts: Some(parts), ..self }
    }

    /// Sets an option from its text. Prefixes, clients and methods add up, and commas separate several.
    pub(crate) fn with(mut self, name: &str, value: &str) -> Result<Selector, String> {
        let text_of = |value: &str| String::from_utf8_lossy(&unescaped(value)).trim().to_owned();
        let (text, new) = (text_of(value), Selector::default);
        let values = value.split(',').filter(|one| !one.is_empty() || value.is_empty());
        match name {
            "prefix" => {
                self.prefixes.extend(values.flat_map(|one| new().prefix(unescaped(one)).prefixes));
                Ok(self)
            }
            "client" => {
                self.clients.extend(values.map(|one| text_of(one).to_lowercase()));
                Ok(self)
            }
            "method" => {
                self.methods.extend(values.flat_map(|one| new().method(&text_of(one)).methods));
                Ok(self)
            }
            "count" if self.count.is_some() => Err("count is given twice; give it once".to_owned()),
            "probability" if self.parts.is_some() => {
                Err("probability is given twice; give it once".to_owned())
            }
            "count" => match text.parse() {
                Ok(count @ 1..) => Ok(self.count(count)),
                _ => Err(format!("count={text}: give a whole number from 1")),
            },
            "probability" => {
                let (number, whole) = text.strip_suffix('%').map_or((&*text, 1.0), |n| (n, 100.0));
                match number.trim().replace(',', ".").parse().map(|number: f64| number / whole) {
                    Ok(share) if share > 0.0 && share <= 1.0 => Ok(self.probability(share)),
                    _ => Err(format!("probability={text}: give one up to 1, such as 0.1 or 10%")),
                }
            }
            _ => Err(unknown("option", name, &Selector::OPTIONS.map(|(name, _)| name))),
        }
    }

    /// Checks that the methods exist.
    pub(crate) fn check_method(&self) -> Result<(), String> {
        let known = Methods::all();
        let names: Vec<&str> = known.iter().map(Methods::name).collect();
        let wrong = self.methods.iter().find(|method| !known.contains(method));
        wrong.map_or(Ok(()), |method| Err(unknown("method", method.name(), &names)))
    }

    pub(crate) fn has_client(&self, client: &str) -> bool {
        self.clients.is_empty() || self.clients.iter().any(|name| name == client)
    }

    /// Whether it is for this client, and for a key or one of the keys of a range.
    pub(crate) fn concerns(&self, client: &str, ranges: &[(Bytes, Bytes)]) -> bool {
        let has_key = |prefix: &Bytes| {
            ranges.iter().any(|(key, end)| {
                let contains_prefix = key < prefix && (end[..] == [0] || prefix < end);
                key.starts_with(prefix) || contains_prefix || is_resource_of(prefix, key)
            })
        };
        self.has_client(client) && (self.prefixes.is_empty() || self.prefixes.iter().any(has_key))
    }
}

/// Whether `key` is the prefix of a Kubernetes resource without its slash. An API server reads that key for the current
/// revision, and then answers from its cache.
fn is_resource_of(prefix: &[u8], key: &[u8]) -> bool {
    key.starts_with(b"/registry/") && prefix.strip_suffix(b"/") == Some(key)
}

/// The options, each after a space.
impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let values = [
            self.prefixes.iter().map(|prefix| escaped(prefix)).collect(),
            self.clients.clone(),
            self.methods.iter().map(|method| method.name().to_owned()).collect(),
            Vec::from_iter(self.count.map(|count| count.to_string())),
            Vec::from_iter(
                self.parts.map(|parts| (f64::from(parts) / f64::from(PARTS)).to_string()),
            ),
        ];
        for ((name, _), values) in Selector::OPTIONS.into_iter().zip(values) {
            values.iter().try_for_each(|value| write!(f, " {name}={value}"))?;
        }
        Ok(())
    }
}

/// A key as it is written in an action.
pub(crate) fn escaped(key: &[u8]) -> String {
    percent_encode(key, ESCAPED).to_string()
}

/// The key that is written in an action.
pub(crate) fn unescaped(text: &str) -> Bytes {
    percent_decode_str(text.trim_matches(['"', '\''])).collect()
}

/// Says that there is no such name, and which ones there are.
pub(crate) fn unknown(what: &str, written: &str, known: &[&str]) -> String {
    match closest(written, known.iter().copied()) {
        Some(meant) => format!("there is no {what} {written:?}; did you mean {meant}?"),
        None => format!("there is no {what} {written:?}; use one of {}", known.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_selects_the_ranges_that_contain_one_of_its_keys() {
        let selector = Selector::default().prefix("b/").client("Worker");
        let concerns = |client, key: &'static str, end: &'static str| {
            selector.concerns(client, &[(key.into(), end.into())])
        };
        for (key, end) in [("b/1", ""), ("b/", "b0"), ("a", "c"), ("a", "\0")] {
            assert!(concerns("worker", key, end) && !concerns("other", key, end), "{key}");
        }
        for (key, end) in [("b", ""), ("a", "b/"), ("b0", "\0")] {
            assert!(!concerns("worker", key, end), "{key}");
        }
        assert!(!selector.concerns("worker", &[]) && Selector::default().concerns("any", &[]));
    }

    #[test]
    fn the_prefix_of_a_kubernetes_resource_selects_the_read_of_its_revision() {
        let selector = Selector::default().prefix("/registry/pods/");
        let concerns = |key: &'static str| selector.concerns("", &[(key.into(), Bytes::new())]);
        assert!(concerns("/registry/pods"));
        assert!(!concerns("/registry/podtemplates") && !concerns("/registry/pod"));
    }
}
