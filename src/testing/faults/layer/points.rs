//! Counts requests, so that a schedule can wait for one: `at the 3rd write below /orders/`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::oneshot;

use super::call::Call;
use crate::actions::method::{Method, Methods};
use crate::actions::selector::{Selector, escaped, unescaped};
use crate::trace::seen::stem;

/// The most kinds of requests that are counted with their keys.
const KINDS_MAX: usize = 4096;
/// A kind has the first so many keys of a request.
const KEYS_MAX: usize = 8;

const ORDINALS: [&str; 10] =
    ["first", "second", "third", "fourth", "fifth", "sixth", "seventh", "eighth", "ninth", "tenth"];

/// One request of a run: the one with this number among those of a selector.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Point {
    pub(crate) requests: Selector,
    /// From 1.
    pub(crate) number: u64,
}

/// The request at a point waits until this is dropped.
pub(crate) type Held = oneshot::Sender<()>;

/// A schedule that waits for a request.
pub(super) struct Waiting {
    sender: oneshot::Sender<Held>,
    /// Whether it acts after the request has had its effect.
    pub(super) is_during: bool,
}

impl Waiting {
    /// Returns when the schedule lets the request go on.
    pub(super) async fn act(self) {
        let (held, released) = oneshot::channel();
        drop(self.sender.send(held));
        let _ = released.await;
    }
}

/// A client, a method, and the [stems](stem) of the keys.
type Kind = (Arc<str>, Method, Vec<Bytes>);

/// See the module documentation.
#[derive(Default)]
pub(crate) struct Points {
    /// How many requests of each kind there were, and when the last one came if it was a write.
    counts: BTreeMap<Kind, (u64, Option<Instant>)>,
    /// Their numbers count down.
    awaited: Vec<(Point, Waiting)>,
}

impl Point {
    /// Reads `the third write below /orders/ of worker` and `write 3`. `None` if the words name no request.
    pub(crate) fn read(words: &[&str]) -> Option<Result<Point, String>> {
        let (at, mut requests) = words.iter().take(3).enumerate().find_map(|(at, word)| {
            let method = if word.eq_ignore_ascii_case("request") { "any" } else { word };
            let requests = Selector::default().method(method);
            requests.check_method().is_ok().then_some((at, requests))
        })?;
        let (mut number, mut others) =
            (1, words.iter().enumerate().filter(|(index, _)| *index != at));
        while let Some((_, word)) = others.next() {
            let word = word.to_lowercase();
            let digits = word.trim_end_matches(['s', 't', 'n', 'd', 'r', 'h']).parse().ok();
            let ordinal =
                (1..).zip(ORDINALS).find(|(_, name)| *name == word).map(|(number, _)| number);
            let mut value = || others.next().map(|(_, value)| *value);
            let read = match (&*word, digits.or(ordinal)) {
                ("the", _) => Some(()),
                ("below", _) => value().map(|prefix| requests.prefixes.push(unescaped(prefix))),
                ("of", _) => value().map(|client| requests.clients.push(client.to_lowercase())),
                (_, Some(given @ 1..)) => {
                    number = given;
                    Some(())
                }
                _ => None,
            };
            if read.is_none() {
                return Some(Err(format!(
                    "`{word}` is no number, method, `below` or `of`; name a request as in `at the third write below /orders/ of worker:`"
                )));
            }
        }
        Some(Ok(Point { requests, number }))
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = match (self.number % 100, self.number % 10) {
            (11..=13, _) | (_, 0 | 4..) => "th",
            (_, 1) => "st",
            (_, 2) => "nd",
            _ => "rd",
        };
        write!(f, "the {}{end}", self.number)?;
        for methods in &self.requests.methods {
            write!(f, " {}", if *methods == Methods::Any { "request" } else { methods.name() })?;
        }
        self.requests
            .prefixes
            .iter()
            .try_for_each(|prefix| write!(f, " below {}", escaped(prefix)))?;
        self.requests.clients.iter().try_for_each(|client| write!(f, " of {client}"))
    }
}

impl Points {
    /// Counts from 0 again.
    pub(crate) fn reset(&mut self) {
        self.counts.clear();
    }

    /// The receiver gets the request at this point, counted from now. See [`Waiting::is_during`].
    pub(crate) fn expect(&mut self, point: Point, is_during: bool) -> oneshot::Receiver<Held> {
        let (sender, receiver) = oneshot::channel();
        self.awaited.push((point, Waiting { sender, is_during }));
        receiver
    }

    /// Counts a request, and returns who waits for it.
    pub(super) fn count(&mut self, client: &Arc<str>, call: &Call) -> Vec<Waiting> {
        let stems = call
            .described
            .ranges
            .iter()
            .take(KEYS_MAX)
            .map(|(key, _)| Bytes::copy_from_slice(stem(key)));
        let mut kind = (Arc::clone(client), call.described.method, stems.collect::<Vec<_>>());
        if self.counts.len() >= KINDS_MAX && !self.counts.contains_key(&kind) {
            kind.2.clear();
        }
        let (count, written) = self.counts.entry(kind).or_default();
        (*count, *written) = (*count + 1, call.described.is_write.then(Instant::now).or(*written));
        let reached = self.awaited.extract_if(.., |(Point { requests, number }, waiting)| {
            let is_it = requests.methods.iter().any(|method| call.is(method));
            *number -= u64::from(is_it && requests.concerns(client, &call.described.ranges));
            *number == 0 || waiting.sender.is_closed()
        });
        reached.map(|(_, waiting)| waiting).filter(|waiting| !waiting.sender.is_closed()).collect()
    }

    /// The point of the request that was counted last. It names the client only if `names_client`.
    pub(super) fn of(&self, client: &str, call: &Call, names_client: bool) -> Point {
        let key = call.described.ranges.first().filter(|_| self.counts.len() < KINDS_MAX);
        let prefix = key.map_or(&[][..], |(key, _)| stem(key));
        let same = self.counts.iter().filter(|((of, method, stems), _)| {
            (!names_client || **of == *client)
                && *method == call.described.method
                && (prefix.is_empty() || stems.iter().any(|stem| stem.starts_with(prefix)))
        });
        let requests =
            Selector::default().of(Methods::Only(call.described.method)).prefix(prefix.to_vec());
        let requests = if names_client { requests.client(client) } else { requests };
        Point { requests, number: same.map(|(_, (count, _))| count).sum() }
    }

    /// The kinds of writes that clients have repeated, the last one within this time.
    pub(crate) fn usual_writes(&self, within: Duration) -> Vec<Selector> {
        let is_usual = |(count, written): &(u64, Option<Instant>)| {
            *count > 1 && written.is_some_and(|written| written.elapsed() < within)
        };
        let kinds = self.counts.iter().filter(|(_, counted)| is_usual(counted));
        let selector = |(_, method, stems): &Kind| {
            Selector::default()
                .of(Methods::Only(*method))
                .prefix(stems.first().cloned().unwrap_or_default())
        };
        kinds.map(|(kind, _)| selector(kind)).collect()
    }
}

#[cfg(test)]
mod tests {
    use kvorum_member::pb::etcdserverpb::PutRequest;

    use super::super::wire::encode;
    use super::*;

    #[test]
    fn the_point_of_a_request_finds_it_again() {
        let put = |key: &'static str| {
            Call::read(Method::Put, &encode(&PutRequest { key: key.into(), ..Default::default() }))
                .unwrap()
        };
        let calls = ["/Orders/1", "other", "/Orders/all", "/Orders/x2"].map(put);
        let (mut points, client) = (Points::default(), Arc::from("db"));
        calls.iter().for_each(|call| drop(points.count(&client, call)));
        let point = points.of("db", &calls[3], true);
        assert_eq!(point.to_string(), "the 3rd put below /Orders/ of db");
        let read = |text: &str| Point::read(&text.split(' ').collect::<Vec<_>>());
        for text in [
            &*point.to_string(),
            "The third PUT of DB below /Orders/",
            "put 3 below /Orders/ of db",
        ] {
            assert_eq!(read(text), Some(Ok(point.clone())), "{text}");
        }
        assert!(read("10s").is_none() && read("write 0").unwrap().is_err());
        let _receiver = points.expect(point, false);
        assert_eq!(calls.map(|call| points.count(&client, &call).len()), [0, 0, 0, 1]);
    }
}
