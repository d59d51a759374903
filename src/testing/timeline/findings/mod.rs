//! Finds what clients do that is nearly always a bug. This module has no clock.
//!
//! Each rule would rather miss a bug than blame a correct program. The processes and threads of one name count as
//! one client, so what one of them does right can hide what another does wrong. The memory has limits that only
//! unfinished things count against, so the rules work in runs of any length.

mod losses;
mod sessions;
#[cfg(test)]
mod tests;
mod watches;
mod writes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use self::losses::Losses;
use self::sessions::Sessions;
use self::watches::Watches;
use self::writes::Writes;
use crate::testing::trace::seen::{Seen, quoted, stem};

/// The most findings.
const FINDINGS_MAX: usize = 1000;
/// The most leases, locks, watches or keys that a rule follows for one client.
const FOLLOWED_MAX: usize = 100_000;

/// The effects of a fault can arrive so long after its end.
const AFTERMATH: Duration = Duration::from_secs(1);
/// A client has this time to repair something, beyond what the faults take from it.
const REPAIR_TIME: Duration = Duration::from_secs(8);
/// A client that gets the same refusal so often, for so long, does not understand it.
const REPEATS: (u32, Duration) = (4, Duration::from_secs(3));

/// Something that a client did, and that is nearly always a bug.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// When it happened first.
    pub at: Duration,
    /// How often it happened, also with similar keys.
    pub count: u64,
    /// What the client did.
    pub text: String,
    /// The name of the rule, such as `dead-lease-used`.
    pub kind: &'static str,
    /// The name of the client.
    pub client: String,
    /// The key, in quotes.
    pub key: String,
    /// The action of the last fault before it.
    pub fault: Option<String>,
    /// The usual fix.
    pub fix: &'static str,
    /// Findings of a kind and a client are the same if their keys begin so.
    stem: Vec<u8>,
}

impl Finding {
    /// The names of the rules.
    pub(crate) const KINDS: [&str; 8] = [
        sessions::USED.0,
        sessions::NOT_REPLACED.0,
        sessions::FORMER_HOLDER.0,
        sessions::TOKEN.0,
        watches::ABANDONED.0,
        watches::GAP.0,
        watches::COMPACTED.0,
        writes::TWICE.0,
    ];
}

/// See the module documentation.
#[derive(Debug, Clone, Default)]
pub(crate) struct Findings {
    clients: BTreeMap<String, Client>,
    losses: Losses,
    situation: Situation,
    found: Vec<Finding>,
    /// Whether the client is an API server of Kubernetes. Its user cannot change what it does.
    pub(super) is_of_api_server: bool,
}

#[derive(Debug, Clone, Default)]
struct Client {
    /// When it last sent something, or was connected.
    active: Duration,
    sessions: Sessions,
    watches: Watches,
    writes: Writes,
}

/// The faults so far.
#[derive(Debug, Clone, Default)]
struct Situation {
    /// The last fault that had an effect, and when.
    fault: Option<Cause>,
    /// The begin and the end of the last time with faults of members or connections.
    disturbed: Option<(Duration, Duration)>,
    /// When connections broke last, and whose if not those of all clients.
    broken: Option<(Duration, Option<String>)>,
}

/// When something happened to a client, and the fault before it.
#[derive(Debug, Clone)]
struct Cause {
    at: Duration,
    fault: Option<Arc<str>>,
}

/// Counts the same refusal.
#[derive(Debug, Clone)]
struct Repeats {
    first: Cause,
    count: u32,
}

/// What a rule needs to know, and where it reports.
struct Context<'a> {
    client: &'a str,
    now: Duration,
    situation: &'a Situation,
    found: &'a mut Vec<Finding>,
}

/// The name of a rule, and the usual fix.
type Kind = (&'static str, &'static str);

impl Findings {
    pub(super) fn record(&mut self, name: &str, now: Duration, seen: &Seen) {
        match *seen {
            Seen::Wrote { ref request, revision, succeeded, .. } => {
                for put in request.put.iter().filter(|put| put.branch == Some(succeeded)) {
                    self.clients
                        .values_mut()
                        .for_each(|one| one.watches.note_change(&put.key, revision));
                }
            }
            Seen::Revoked(lease) => {
                self.clients.values_mut().for_each(|one| one.sessions.forget(lease))
            }
            _ => {}
        }
        let client = self.clients.entry(name.to_owned()).or_default();
        let mut context =
            Context { client: name, now, situation: &self.situation, found: &mut self.found };
        if !matches!(seen, Seen::WatchEnded { .. }) {
            client.active = now;
        }
        client.sessions.record(&mut context, seen);
        client.watches.record(&mut context, seen);
        client.writes.record(&mut context, seen);
    }

    pub(super) fn note_expiry(&mut self, now: Duration, lease: i64) {
        self.each(now, |client, context| client.sessions.note_expiry(context, lease));
    }

    /// A fault begins. It has an action if it concerns members or connections. It may break the connections of one
    /// client, or of all.
    pub(super) fn note_fault(
        &mut self,
        now: Duration,
        action: Option<&str>,
        breaks: Option<Option<&str>>,
    ) {
        // The fault may repair a client.
        self.check(now, false);
        if let Some(action) = action {
            self.situation.disturb(now);
            if let Some(client) = breaks {
                self.situation.broken = Some((now, client.map(str::to_owned)));
            }
            self.note_met(now, action);
        }
    }

    /// A fault has an effect.
    pub(super) fn note_met(&mut self, at: Duration, action: &str) {
        self.situation.fault = Some(Cause { at, fault: Some(action.into()) });
    }

    pub(super) fn note_situation(
        &mut self,
        now: Duration,
        has_fault: bool,
        connected: &[Arc<str>],
    ) {
        if has_fault {
            self.situation.disturb(now);
        }
        self.prolong(now, has_fault, connected);
    }

    /// The last situation has lasted until now.
    pub(super) fn prolong(&mut self, now: Duration, has_fault: bool, connected: &[Arc<str>]) {
        if let Some((_, to)) = self.situation.disturbed.as_mut().filter(|_| has_fault) {
            *to = now;
        }
        for name in connected {
            self.clients.get_mut(&**name).into_iter().for_each(|client| client.active = now);
        }
    }

    /// Whether members or connections have a fault, or had one a moment ago.
    pub(super) fn is_disturbed(&self, now: Duration) -> bool {
        self.situation.is_disturbed(now)
    }

    /// Forgets what clients know, because the store has gone back in time.
    pub(crate) fn reset(&mut self) {
        self.clients.clear();
    }

    /// The member that the named clients need most.
    pub(crate) fn most_needed(&self) -> Option<usize> {
        self.losses.recovery.most_needed()
    }

    pub(super) fn finish(&mut self, now: Duration) -> Vec<Finding> {
        if self.is_of_api_server {
            return Vec::new();
        }
        self.judge_loss(now);
        self.check(now, true);
        std::mem::take(&mut self.found)
    }

    /// Reports what clients have not repaired in time.
    fn check(&mut self, now: Duration, is_end: bool) {
        self.each(now, |client, context| {
            // A client that has ended repairs nothing.
            context.now = client.active;
            client.sessions.check(context, is_end);
            client.watches.check(context, is_end);
        });
    }

    fn each(&mut self, now: Duration, visit: impl Fn(&mut Client, &mut Context<'_>)) {
        for (name, client) in &mut self.clients {
            visit(
                client,
                &mut Context {
                    client: name,
                    now,
                    situation: &self.situation,
                    found: &mut self.found,
                },
            );
        }
    }
}

impl Situation {
    fn disturb(&mut self, now: Duration) {
        let going_on = self.disturbed.filter(|_| self.is_disturbed(now));
        self.broken.take_if(|_| going_on.is_none());
        self.disturbed = Some((going_on.map_or(now, |(from, _)| from), now));
    }

    fn is_disturbed(&self, time: Duration) -> bool {
        self.disturbed.is_some_and(|(_, to)| time < to + AFTERMATH)
    }
}

impl Context<'_> {
    /// Something happens now.
    fn cause(&self) -> Cause {
        Cause {
            at: self.now,
            fault: self.situation.fault.as_ref().and_then(|last| last.fault.clone()),
        }
    }

    /// Whether the client has had this time since something happened. After an outage, clients wait about as long
    /// as it has lasted before they connect again.
    fn has_had(&self, time: Duration, since: &Cause) -> bool {
        let recovered =
            self.situation.disturbed.map_or(Duration::ZERO, |(from, to)| to + (to - from));
        since.at.max(recovered).saturating_add(time) <= self.now
    }

    /// Whether a fault may just have broken a stream that was open at this time.
    fn has_broken(&self, open: Duration) -> bool {
        let is_it = |(at, client): &(Duration, Option<String>)| {
            open <= *at && client.as_ref().is_none_or(|name| name == self.client)
        };
        self.situation.is_disturbed(self.now) && self.situation.broken.as_ref().is_some_and(is_it)
    }

    /// Counts a refusal. Returns the first one when there are [`REPEATS`].
    fn repeat(&self, repeats: &mut Option<Repeats>) -> Option<Cause> {
        let Repeats { first, count } =
            repeats.get_or_insert_with(|| Repeats { first: self.cause(), count: 0 });
        *count += 1;
        let is_enough = *count >= REPEATS.0 && first.at + REPEATS.1 <= self.now;
        repeats.take_if(|_| is_enough).map(|repeats| repeats.first)
    }

    /// `KEY` in the text stands for the key.
    fn report(&mut self, kind: Kind, cause: &Cause, key: &[u8], text: &str) {
        self.add(kind, cause, key, text.replacen("KEY", &quoted(key), 1));
    }

    fn add(&mut self, (kind, fix): Kind, cause: &Cause, key: &[u8], text: String) {
        let is_same = |one: &&mut Finding| {
            (one.kind, &*one.client, &*one.stem) == (kind, self.client, stem(key))
        };
        if let Some(same) = self.found.iter_mut().find(is_same) {
            same.count += 1;
        } else if self.found.len() < FINDINGS_MAX {
            self.found.push(Finding {
                at: cause.at,
                count: 1,
                text,
                kind,
                client: self.client.to_owned(),
                key: quoted(key),
                fault: cause.fault.as_deref().map(str::to_owned),
                fix,
                stem: stem(key).to_vec(),
            });
        }
    }
}
