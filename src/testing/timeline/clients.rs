//! What the clients of a cluster did: their failed requests, sessions, locks and watches. This module has no clock.

use std::collections::BTreeSet;
use std::time::Duration;

use super::findings::{Finding, Findings};

use super::{MERGE_WITHIN, SLOW};
use crate::testing::trace::seen::{Request, Seen, quoted};

/// The most entries in each list of a client. Later ones are only counted, or are left out.
const ENTRIES_MAX: usize = 2000;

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
    /// Its [findings](super::Timeline::findings).
    pub hints: Vec<Finding>,
    /// The spans that have not ended: whether they are watches, their IDs, and their indexes.
    open: BTreeSet<(bool, i64, usize)>,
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
}

/// Another name of [`Finding`].
pub type Hint = Finding;

/// All clients.
#[derive(Debug, Clone, Default)]
pub(crate) struct Clients {
    pub(super) all: Vec<Client>,
    pub(crate) findings: Findings,
}

impl Clients {
    pub(super) fn record(&mut self, name: &str, now: Duration, seen: &Seen) {
        if !self.all.iter().any(|client| client.name == name) {
            self.all.push(Client { name: name.to_owned(), ..Client::default() });
        }
        self.findings.record(name, now, seen);
        let Some(client) = self.all.iter_mut().find(|client| client.name == name) else { return };
        match *seen {
            Seen::Call { ref request, took, ref error, is_ambiguous } => {
                let error = error.as_ref().map(ToString::to_string);
                client.call(
                    now,
                    request,
                    took,
                    error.as_deref().map(|error| (error, is_ambiguous)),
                );
            }
            Seen::Granted { lease, .. } => {
                client.begin(now, Held::Session, format!("{lease:x}"), lease)
            }
            Seen::Revoked(lease) => {
                self.all.iter_mut().for_each(|one| one.end(now, false, lease, None))
            }
            Seen::Locked { ref key, lease } => client.begin(now, Held::Lock, quoted(key), lease),
            Seen::Watching { number, ref range, .. } => {
                client.begin(now, Held::Watch, quoted(&range.0), number as i64)
            }
            Seen::WatchEnded { number, ref interruption, .. } => {
                client.end(
                    now,
                    true,
                    number as i64,
                    interruption.as_ref().map(ToString::to_string).as_deref(),
                );
            }
            _ => {}
        }
    }

    /// Records that a lease has ended, and that no client has asked for it.
    pub(crate) fn record_expiry(&mut self, now: Duration, lease: i64) {
        self.all
            .iter_mut()
            .for_each(|client| client.end(now, false, lease, Some("the lease expired")));
        self.findings.note_expiry(now, lease);
    }

    /// Ends the recording.
    pub(super) fn finish(&mut self, now: Duration) {
        for finding in self.findings.finish(now) {
            let client = self.all.iter_mut().find(|client| client.name == finding.client);
            client.into_iter().for_each(|client| client.hints.push(finding.clone()));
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
        let Some((error, is_ambiguous)) = error else {
            self.slow += u64::from(took > SLOW);
            return self.unlock(now, request);
        };
        self.ambiguous += u64::from(is_ambiguous);
        self.failed += u64::from(!is_ambiguous);
        let (from, method, has_room) =
            (now.saturating_sub(took), request.method.name(), self.failures.len() < ENTRIES_MAX);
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

    /// Ends the locks whose keys a request has deleted.
    fn unlock(&mut self, now: Duration, request: &Request) {
        for key in request.deleted.iter().map(|key| quoted(key)) {
            self.open.retain(|(.., index)| {
                let lock = self
                    .spans
                    .get_mut(*index)
                    .filter(|span| span.kind == Held::Lock && span.name == key);
                lock.map(|lock| lock.to = Some(now)).is_none()
            });
        }
    }

    /// `id` is that of the lease, or the number of the watcher.
    fn begin(&mut self, from: Duration, kind: Held, name: String, id: i64) {
        if self.spans.len() < ENTRIES_MAX {
            self.open.insert((kind == Held::Watch, id, self.spans.len()));
            self.spans.push(Span { kind, name, from, to: None, lost: None });
        }
    }

    /// Ends a watch, or a session with its locks.
    fn end(&mut self, now: Duration, is_watch: bool, id: i64, lost: Option<&str>) {
        while let Some(&open) =
            self.open.range((is_watch, id, 0)..=(is_watch, id, usize::MAX)).next()
        {
            self.open.remove(&open);
            if let Some(span) = self.spans.get_mut(open.2) {
                (span.to, span.lost) = (Some(now), lost.map(str::to_owned));
            }
        }
    }
}
