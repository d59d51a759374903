//! Finds the outages and disturbances in the requests of one kind.

use std::time::Duration;

use super::{ActionRecord, Disturbance, MERGE_WITHIN, Outage, SLOW};

/// The requests of one kind to one member, or of a kind that chooses its members itself.
#[derive(Debug, Clone)]
pub(crate) struct Series {
    pub(crate) kind: String,
    pub(crate) member: Option<String>,
    /// In the order in which they were sent, after the end of the run.
    pub(super) requests: Vec<Request>,
    /// Computed when the run has ended.
    pub(super) outages: Vec<Outage>,
}

#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) sent: Duration,
    pub(super) took: Duration,
    pub(super) error: Option<Box<str>>,
}

/// The numbers of requests of one kind to one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Counts {
    pub(crate) all: usize,
    pub(crate) failed: usize,
    pub(crate) slow: usize,
    pub(crate) slowest: Duration,
}

impl Series {
    pub(crate) fn disturbances(&self) -> Vec<Disturbance> {
        let mut found: Vec<Disturbance> = Vec::new();
        for request in self.requests.iter().filter(|request| request.is_disturbed()) {
            let end = request.sent + request.took;
            let is_near = |last: &&mut Disturbance| {
                last.error.as_deref() == request.error.as_deref()
                    && request.sent.saturating_sub(last.to) <= MERGE_WITHIN
            };
            // Others can lie between, for example when timeouts and refusals alternate.
            match found.iter_mut().rev().take(4).find(is_near) {
                Some(last) => {
                    last.to = last.to.max(end);
                    last.count += 1;
                    last.slowest = last.slowest.max(request.took);
                }
                None => found.push(Disturbance {
                    requests: self.kind.clone(),
                    member: self.member.clone(),
                    from: request.sent,
                    to: end,
                    count: 1,
                    slowest: request.took,
                    error: request.error.as_deref().map(str::to_owned),
                }),
            }
        }
        found
    }

    pub(crate) fn counts(&self) -> Counts {
        let mut counts = Counts { all: self.requests.len(), ..Counts::default() };
        for request in &self.requests {
            counts.failed += usize::from(request.error.is_some());
            counts.slow += usize::from(request.error.is_none() && request.is_disturbed());
            counts.slowest = counts.slowest.max(request.took);
        }
        counts
    }
}

impl Request {
    /// A request that fails at once.
    pub(super) fn refused(sent: Duration) -> Request {
        Request { sent, took: Duration::ZERO, error: Some("there is no such member".into()) }
    }

    fn is_disturbed(&self) -> bool {
        self.error.is_some() || self.took > SLOW
    }
}

/// A time, from its begin to its end.
pub(super) type Span = (Duration, Duration);

/// When a client that sent such a request again until it succeeded waited longer than [`SLOW`].
/// The requests are in the order in which they were sent.
pub(super) fn spans_without_answer<'a, R>(requests: R, end: Duration) -> Vec<Span>
where
    R: IntoIterator<Item = &'a Request, IntoIter: DoubleEndedIterator>,
{
    let mut spans: Vec<Span> = Vec::new();
    // The first answer to a request that was sent now or later.
    let mut answer = end;
    for request in requests.into_iter().rev() {
        if request.error.is_none() {
            answer = answer.min(request.sent + request.took);
        }
        if answer.saturating_sub(request.sent) <= SLOW {
            continue;
        }
        match spans.last_mut() {
            Some(later) if answer >= later.0 => later.0 = request.sent,
            _ => spans.push((request.sent, answer)),
        }
    }
    spans.reverse();
    spans
}

/// The times that are in both lists, and longer than [`SLOW`]. Both are in the order of time.
pub(super) fn in_both(a: &[Span], b: &[Span]) -> Vec<Span> {
    let (mut a, mut b) = (a.iter().peekable(), b.iter().peekable());
    let mut both = Vec::new();
    while let (Some(first), Some(second)) = (a.peek(), b.peek()) {
        let (from, to) = (first.0.max(second.0), first.1.min(second.1));
        if to.saturating_sub(from) > SLOW {
            both.push((from, to));
        }
        if first.1 < second.1 {
            a.next()
        } else {
            b.next()
        };
    }
    both
}

/// Adds the action to which each outage belongs, see the documentation of the module. The actions
/// are in the order of time.
pub(super) fn attributed(actions: &[ActionRecord], spans: &[Span]) -> Vec<Outage> {
    let outage = |&(from, to): &Span| {
        let next = actions.partition_point(|action| action.at < from);
        let is_cause =
            actions.get(next).is_some_and(|action| action.at <= from + SLOW && action.at < to);
        Outage { from, to, action: if is_cause { Some(next) } else { next.checked_sub(1) } }
    };
    spans.iter().map(outage).collect()
}
