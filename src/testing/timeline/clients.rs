//! What the clients of a cluster did: their failed requests, sessions, locks and watches, and the mistakes
//! that these suggest. This module has no clock.
//!
//! A mistake is only a hint. The server cannot know whether a program depends on what it did wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::{MERGE_WITHIN, SLOW};

/// The most entries in each list of a client. Later ones are only counted, or are left out.
const ENTRIES_MAX: usize = 2000;

/// Longer keys are shortened in texts.
const KEY_CHARS_MAX: usize = 80;

/// A request of a client.
#[derive(Debug, Default)]
pub(crate) struct Request {
    pub(crate) method: &'static str,
    pub(crate) is_write: bool,
    pub(crate) has_comparison: bool,
    /// The keys that it reads, and the ends of their ranges.
    pub(crate) read: Vec<(Bytes, Bytes)>,
    /// The keys that it writes, or the first keys of their ranges.
    pub(crate) put: Vec<Bytes>,
    pub(crate) deleted: Vec<Bytes>,
}

/// What a client has done.
pub(crate) enum Seen<'a> {
    /// A call has ended. An error has a text, and says whether a write may have happened.
    Call {
        request: &'a Request,
        took: Duration,
        error: Option<(&'a str, bool)>,
    },
    Granted(i64),
    Revoked(i64),
    Locked {
        key: &'a Bytes,
        lease: i64,
    },
    /// A watcher gets the events after a revision.
    Watching {
        number: u64,
        key: &'a Bytes,
        after: i64,
    },
    /// A watcher has ended with the events up to `seen`. Its client has cancelled it if there is no reason.
    WatchEnded {
        number: u64,
        seen: i64,
        reason: Option<&'a str>,
    },
}

/// What one client did. All clients without a name count as one, `unnamed`.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Client {
    /// Its name.
    pub name: String,
    /// The number of its requests, without those in streams.
    pub requests: u64,
    /// How many of them failed without an effect.
    pub failed: u64,
    /// How many writes failed, and may have happened nevertheless.
    pub ambiguous: u64,
    /// How many succeeded, but took longer than [`SLOW`].
    pub slow: u64,
    /// The failed and the ambiguous ones.
    pub failures: Vec<Failure>,
    /// Its sessions, locks and watches.
    pub spans: Vec<Span>,
    /// What it may have done wrong.
    pub hints: Vec<Hint>,
    /// The indexes of the spans that have not ended.
    open: BTreeSet<usize>,
    /// The keys whose last write was ambiguous.
    uncertain: BTreeSet<Bytes>,
    /// The key of a lock that it has lost, until it has another one or releases that one.
    lost_lock: Option<Bytes>,
    /// The keys of interrupted watchers that it has not read since, and the last revisions that they got.
    interrupted: BTreeMap<Bytes, i64>,
}

/// Requests in a row with the same method and error.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failure {
    /// When the first one was sent.
    pub from: Duration,
    /// When the last one ended.
    pub to: Duration,
    /// How many there were.
    pub count: u64,
    /// Their method: `put`, `txn`, …
    pub method: &'static str,
    /// Why they failed.
    pub error: String,
    /// Whether they are writes that may have happened.
    pub is_ambiguous: bool,
}

/// The kind of a [`Span`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Held {
    /// A lease.
    Session,
    /// A key with a lease, which was created only if it was missing. A client that waits for a lock can
    /// have one too.
    Lock,
    /// A watcher.
    Watch,
}

/// The time during which a client had a session, a lock or a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Span {
    /// What it had.
    pub kind: Held,
    /// The key, or the ID of the lease.
    pub name: String,
    /// When it began.
    pub from: Duration,
    /// When it ended, if it has.
    pub to: Option<Duration>,
    /// Why it ended, unless the client ended it.
    pub lost: Option<String>,
    key: Bytes,
    /// The ID of the lease, or the number of the watcher.
    id: i64,
}

/// Something that a client did, and that is often a bug.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hint {
    /// When it happened first.
    pub at: Duration,
    /// How often it happened.
    pub count: u64,
    /// What happened, and what to check.
    pub text: String,
}

/// All clients.
#[derive(Debug, Clone, Default)]
pub(crate) struct Clients(pub(super) Vec<Client>);

impl Clients {
    pub(crate) fn record(&mut self, name: &str, now: Duration, seen: &Seen<'_>) {
        if !self.0.iter().any(|client| client.name == name) {
            self.0.push(Client { name: name.to_owned(), ..Client::default() });
        }
        let Some(client) = self.0.iter_mut().find(|client| client.name == name) else { return };
        match *seen {
            Seen::Call { request, took, error } => client.call(now, request, took, error),
            Seen::Granted(lease) => client.begin(now, Held::Session, Bytes::new(), lease),
            Seen::Revoked(lease) => {
                client.end(now, None, |span| span.kind != Held::Watch && span.id == lease);
            }
            Seen::Locked { key, lease } => {
                client.lost_lock = None;
                client.begin(now, Held::Lock, key.clone(), lease);
            }
            Seen::Watching { number, key, after } => {
                if client.interrupted.remove(key).is_some_and(|seen| seen < after) {
                    client.hint(now, format!(
                        "resumed its watch of {} at a later revision than it had reached, without reading \
                         the keys again. It misses the events between",
                        text(key)
                    ));
                }
                client.begin(now, Held::Watch, key.clone(), number as i64);
            }
            Seen::WatchEnded { number, seen, reason } => {
                let is_it = |span: &Span| span.kind == Held::Watch && span.id == number as i64;
                let keys = client.end(now, reason, is_it).into_iter().filter(|_| reason.is_some());
                client.interrupted.extend(keys.map(|(_, key)| (key, seen)));
            }
        }
    }

    /// Whether a client has a session or a lock.
    pub(crate) fn have_sessions(&self) -> bool {
        self.0.iter().flat_map(Client::open).any(|span| span.kind != Held::Watch)
    }

    /// Ends the sessions and locks that began before `began_before`, and whose leases no longer exist.
    pub(crate) fn record_leases(
        &mut self,
        began_before: Duration,
        now: Duration,
        exists: impl Fn(i64) -> bool,
    ) {
        for client in &mut self.0 {
            let is_over = |span: &Span| {
                span.kind != Held::Watch && span.from <= began_before && !exists(span.id)
            };
            let mut ended = client.end(now, Some("the lease expired"), is_over).into_iter();
            let lock = ended.find(|(kind, _)| *kind == Held::Lock).map(|(_, key)| key);
            client.lost_lock = lock.or(client.lost_lock.take());
        }
    }
}

impl Client {
    fn call(
        &mut self,
        now: Duration,
        request: &Request,
        took: Duration,
        error: Option<(&str, bool)>,
    ) {
        self.requests += 1;
        let written = || request.put.iter().chain(&request.deleted);
        for key in written() {
            // Deleting twice does no harm.
            if self.uncertain.remove(key) && !request.has_comparison && request.put.contains(key) {
                self.hint(now.saturating_sub(took), format!(
                    "wrote {} without a comparison after a write of it with an unknown result. Both may \
                     have happened, in any order",
                    text(key)
                ));
            }
        }
        let Some((error, is_ambiguous)) = error else {
            self.slow += u64::from(took > SLOW);
            return self.succeeded(now, request, took);
        };
        if is_ambiguous {
            self.ambiguous += 1;
            let keys = written().take(ENTRIES_MAX - self.uncertain.len());
            // A key refers to the buffer of its whole request.
            self.uncertain.extend(keys.map(|key| Bytes::copy_from_slice(key)));
        } else {
            self.failed += 1;
        }
        let (from, method, has_room) =
            (now.saturating_sub(took), request.method, self.failures.len() < ENTRIES_MAX);
        let is_same = |last: &&mut Failure| {
            (last.method, &*last.error) == (method, error) && from <= last.to + MERGE_WITHIN
        };
        match self.failures.iter_mut().rev().take(4).find(is_same) {
            Some(last) => (last.to, last.count) = (now, last.count + 1),
            None if has_room => {
                let error = error.to_owned();
                self.failures.push(Failure {
                    from,
                    to: now,
                    count: 1,
                    method,
                    error,
                    is_ambiguous,
                });
            }
            None => {}
        }
    }

    fn succeeded(&mut self, now: Duration, request: &Request, took: Duration) {
        for (first, end) in &request.read {
            let is_read =
                |key: &Bytes| key == first || key > first && (end[..] == [0] || key < end);
            self.interrupted.retain(|key, _| !is_read(key));
        }
        if !request.deleted.is_empty() {
            self.end(now, None, |span| {
                span.kind == Held::Lock && request.deleted.contains(&span.key)
            });
            self.lost_lock.take_if(|key| request.deleted.contains(key));
        }
        let Some((lock, key)) = self.lost_lock.as_ref().zip(request.put.first()) else { return };
        // A write that was sent before the loss was seen may have been in time.
        let span = self.spans.iter().rev().find(|span| span.key == *lock);
        let Some((lost, lease)) = span.and_then(|span| Some((span.to?, span.id))) else { return };
        if !request.has_comparison && lost + took <= now {
            self.hint(now, format!(
                "wrote {} without a comparison after its lock {} had expired. Compare the lock's key in \
                 the same transaction",
                text(key),
                // The key of a lock ends with its lease, which differs each time.
                text(lock.strip_suffix(format!("/{lease:x}").as_bytes()).unwrap_or(lock))
            ));
            self.lost_lock = None;
        }
    }

    fn open(&self) -> impl Iterator<Item = &Span> {
        self.open.iter().filter_map(|index| self.spans.get(*index))
    }

    fn begin(&mut self, from: Duration, kind: Held, key: Bytes, id: i64) {
        let name = if kind == Held::Session { format!("{id:x}") } else { text(&key) };
        if self.spans.len() < ENTRIES_MAX {
            self.open.insert(self.spans.len());
            let key = Bytes::copy_from_slice(&key);
            self.spans.push(Span { kind, name, from, to: None, lost: None, key, id });
        }
    }

    /// Ends the open spans that fit. Returns their kinds and keys.
    fn end(
        &mut self,
        now: Duration,
        lost: Option<&str>,
        fits: impl Fn(&Span) -> bool,
    ) -> Vec<(Held, Bytes)> {
        let mut ended = Vec::new();
        self.open.retain(|index| {
            let Some(span) = self.spans.get_mut(*index).filter(|span| fits(span)) else {
                return true;
            };
            (span.to, span.lost) = (Some(now), lost.map(str::to_owned));
            ended.push((span.kind, span.key.clone()));
            false
        });
        ended
    }

    fn hint(&mut self, at: Duration, text: String) {
        if let Some(same) = self.hints.iter_mut().find(|hint| hint.text == text) {
            same.count += 1;
        } else if self.hints.len() < ENTRIES_MAX {
            self.hints.push(Hint { at, count: 1, text });
        }
    }
}

/// A key in quotes, with escapes for what cannot be printed.
fn text(key: &[u8]) -> String {
    let text = String::from_utf8_lossy(key);
    format!("{:?}", text.chars().take(KEY_CHARS_MAX).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: Bytes = Bytes::from_static(b"k");

    fn hints(record: impl FnOnce(&mut dyn FnMut(Option<Seen<'_>>))) -> String {
        let (mut clients, mut now) = (Clients::default(), Duration::ZERO);
        record(&mut |seen| {
            now += Duration::from_secs(1);
            match seen {
                Some(seen) => clients.record("a", now, &seen),
                None => clients.record_leases(now, now, |_| false),
            }
        });
        clients.0[0].hints.iter().map(|hint| &*hint.text).collect()
    }

    fn call<'a>(request: &'a Request, error: Option<(&'a str, bool)>) -> Option<Seen<'a>> {
        Some(Seen::Call { request, took: Duration::ZERO, error })
    }

    fn put(has_comparison: bool) -> Request {
        Request { is_write: true, has_comparison, put: vec![KEY], ..Request::default() }
    }

    #[test]
    fn a_write_after_an_ambiguous_one_needs_a_comparison() {
        for (is_ambiguous, compares) in [(true, false), (true, true), (false, false)] {
            let hints = hints(|record| {
                record(call(&put(compares), Some(("error", is_ambiguous))));
                record(call(&put(compares), None));
            });
            assert_eq!(hints.contains("unknown result"), is_ambiguous && !compares);
        }
    }

    #[test]
    fn a_write_after_the_loss_of_a_lock_needs_a_comparison() {
        for (is_revoked, compares) in [(false, false), (false, true), (true, false)] {
            let hints = hints(|record| {
                record(Some(Seen::Locked { key: &"lock".into(), lease: 7 }));
                record(call(&put(false), None));
                record(is_revoked.then_some(Seen::Revoked(7)));
                record(call(&put(compares), None));
            });
            assert_eq!(hints.contains("\"lock\" had expired"), !is_revoked && !compares);
        }
    }

    #[test]
    fn a_watch_resumes_where_it_ended_or_after_a_read() {
        for (after, reads) in [(9, false), (9, true), (5, false)] {
            let hints = hints(|record| {
                record(Some(Seen::Watching { number: 1, key: &KEY, after: 2 }));
                record(Some(Seen::WatchEnded { number: 1, seen: 5, reason: Some("error") }));
                let read = if reads { vec![("a".into(), "z".into())] } else { Vec::new() };
                record(call(&Request { read, ..Request::default() }, None));
                record(Some(Seen::Watching { number: 2, key: &KEY, after }));
            });
            assert_eq!(hints.contains("misses the events"), after > 5 && !reads);
        }
    }
}
