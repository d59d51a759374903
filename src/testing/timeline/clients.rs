//! What the clients of a cluster did: their failed requests, sessions, locks and watches. This module has no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use kvorum_member::invariant::Must as _;

use super::findings::{Finding, Findings};
use super::{MERGE_WITHIN, SLOW};
use crate::model::{Change, Holding};
use crate::trace::seen::{Request, Seen, quoted};
use crate::trace::{Event, Reader};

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
    /// The indexes of the spans that have not ended.
    open: BTreeMap<Holding, usize>,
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

impl Held {
    /// All kinds, with their names in reports.
    pub(crate) const NAMES: [(Held, &str); 3] =
        [(Held::Session, "sessions"), (Held::Lock, "locks"), (Held::Watch, "watches")];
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
    /// When a client that was in the queue of a lock got that lock.
    pub(crate) acquired: Option<Duration>,
    /// The times at which a watcher became unreachable and reachable again, in turn.
    pub(crate) unreachable: Vec<Duration>,
}

/// All clients.
#[derive(Debug, Clone, Default)]
pub(crate) struct Clients {
    pub(super) all: Vec<Client>,
    pub(crate) findings: Findings,
}

impl Reader for Clients {
    fn read(&mut self, now: Duration, event: &Event) {
        self.findings.read(now, event);
        for (name, change) in std::mem::take(&mut self.findings.model.changes) {
            self.named(&name).change(now, change);
        }
    }
}

impl Clients {
    fn named(&mut self, name: &str) -> &mut Client {
        if !self.all.iter().any(|client| client.name == name) {
            self.all.push(Client { name: name.to_owned(), ..Client::default() });
        }
        self.all.iter_mut().find(|client| client.name == name).must("it was just added")
    }

    pub(super) fn record(&mut self, name: &str, now: Duration, seen: &Seen) {
        let client = self.named(name);
        if let Seen::Call { request, took, error, is_ambiguous } = seen {
            let error = error.as_ref().map(ToString::to_string);
            client.call(now, request, *took, error.as_deref().map(|error| (error, *is_ambiguous)));
        }
    }

    /// Ends the recording.
    pub(super) fn finish(&mut self, now: Duration) {
        for client in &mut self.all {
            // Beyond the limit, new spans have taken the places of old ones.
            client.spans.sort_by_key(|span| span.from);
            client.open.clear();
        }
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
            return;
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

    fn change(&mut self, now: Duration, change: Change) {
        match change {
            Change::Began(holding) => self.begin(now, holding),
            Change::Acquired(holding) => {
                if let Some(span) = self.open_span(&holding) {
                    span.acquired.get_or_insert(now);
                }
            }
            Change::Ended(holding, lost) => {
                if let Some(span) = self.open_span(&holding) {
                    span.to = Some(now);
                    span.lost = lost;
                }
                self.open.remove(&holding);
            }
            Change::Reachability(holding) => {
                if let Some(span) = self.open_span(&holding)
                    && span.unreachable.len() < ENTRIES_MAX
                {
                    span.unreachable.push(now);
                }
            }
        }
    }

    fn open_span(&mut self, holding: &Holding) -> Option<&mut Span> {
        self.spans.get_mut(*self.open.get(holding)?)
    }

    fn begin(&mut self, now: Duration, holding: Holding) {
        let (kind, name) = match &holding {
            Holding::Lease(id) => (Held::Session, format!("{id:x}")),
            Holding::Lock(key) => (Held::Lock, quoted(key)),
            Holding::Watcher(_, key) => (Held::Watch, quoted(key)),
        };
        let span = Span {
            kind,
            name,
            from: now,
            to: None,
            lost: None,
            acquired: None,
            unreachable: Vec::new(),
        };
        if self.spans.len() < ENTRIES_MAX {
            self.open.insert(holding, self.spans.len());
            self.spans.push(span);
            return;
        }
        // A fault may still meet the new one, so it replaces one that has ended without an incident.
        let mut spans = self.spans.iter_mut().enumerate();
        if let Some((index, old)) = spans.find(|(_, old)| old.has_ended_normally()) {
            *old = span;
            self.open.insert(holding, index);
        }
    }
}

impl Span {
    fn has_ended_normally(&self) -> bool {
        self.to.is_some() && self.lost.is_none() && self.unreachable.is_empty()
    }
}
