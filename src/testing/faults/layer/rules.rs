//! The faults of requests and watchers that have not ended, and which of them a request meets.

use std::time::Duration;

use bytes::Bytes;

use super::call::Call;
use crate::error::Error;
use crate::random::Rng;
use crate::testing::faults::selector::{PARTS, READ_METHODS, Selector};

/// The most faults of requests and watchers at a time.
const RULES_MAX: usize = 1000;

/// What happens to a request or a watcher.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Fault {
    LoseResponse,
    FailRequest(Error),
    DelayRequest(Duration),
    HoldWatch,
    DelayWatch(Duration),
}

struct Rule {
    fault: Fault,
    selector: Selector,
    /// The action that has caused it.
    text: String,
    /// The number of requests that it can still meet.
    left: u32,
    /// Its own numbers, so that other rules do not change which requests it meets.
    random: Rng,
}

/// See the module documentation.
#[derive(Default)]
pub(super) struct Rules {
    rules: Vec<Rule>,
    /// The highest revision that was compacted.
    pub(super) compacted: i64,
}

/// The requests to which etcd can return an error.
#[derive(Clone, Copy, PartialEq)]
enum Occasion {
    Any,
    Reads,
    Writes,
    /// Only a method or a content that the user must choose.
    Special,
}

fn occasion(error: &Error) -> Occasion {
    match error {
        Error::NoLeader
        | Error::Timeout
        | Error::TimeoutWaitAppliedIndex
        | Error::DeadlineExceeded
        | Error::Stopped
        | Error::Corrupt
        | Error::UserEmpty
        | Error::PermissionDenied
        | Error::InvalidAuthToken
        | Error::AuthOldRevision => Occasion::Any,
        Error::LeaderChanged | Error::Compacted | Error::FutureRevision => Occasion::Reads,
        Error::TimeoutLeaderFail
        | Error::TimeoutConnectionLost
        | Error::NoSpace
        | Error::RequestTooLarge
        | Error::TooManyRequests
        | Error::LeaseNotFound => Occasion::Writes,
        _ => Occasion::Special,
    }
}

/// Whether etcd returns this error only to certain methods.
pub(crate) fn needs_method(error: &Error) -> bool {
    occasion(error) == Occasion::Special
}

/// Whether etcd can return this error to this request.
fn is_possible(error: &Error, call: &Call) -> bool {
    let request = &call.described;
    match error {
        Error::LeaderChanged => !request.is_write && !call.is_serializable,
        Error::Compacted | Error::FutureRevision => call.has_revision,
        Error::NoSpace => !request.put.is_empty() || request.method == "lease-grant",
        Error::LeaseNotFound => call.has_lease,
        _ => request.is_write || occasion(error) != Occasion::Writes,
    }
}

impl Rules {
    /// Adds a fault. The error says why that is impossible.
    pub(super) fn add(
        &mut self,
        fault: Fault,
        selector: Selector,
        text: String,
    ) -> Result<(), String> {
        selector.check_method()?;
        if let Fault::FailRequest(error) = &fault {
            let is_read = |method| method == "read" || READ_METHODS.contains(&method);
            let only = match (occasion(error), selector.method.as_deref()) {
                (Occasion::Special, None | Some("any" | "read" | "write")) => {
                    Some("certain methods; name one")
                }
                (_, None | Some("any" | "txn" | "compact")) => None,
                (Occasion::Reads, Some(method)) if !is_read(method) => {
                    Some("reads; leave out the method")
                }
                (Occasion::Writes, Some(method)) if is_read(method) => {
                    Some("writes; leave out the method")
                }
                _ => None,
            };
            only.map_or(Ok(()), |only| Err(format!("etcd returns \"{error}\" only to {only}")))?;
        }
        if self.rules.len() >= RULES_MAX {
            return Err(format!("{RULES_MAX} faults of requests have not ended; use heal"));
        }
        let left = selector.count.unwrap_or(if selector.parts.is_some() { u32::MAX } else { 1 });
        let random = Rng::new(self.rules.len() as u64);
        self.rules.extend((left > 0).then_some(Rule { fault, selector, text, left, random }));
        Ok(())
    }

    pub(super) fn clear(&mut self) {
        self.rules.clear();
    }

    /// The client that each fault is for, if it names one, and its action.
    pub(super) fn texts(&self) -> impl Iterator<Item = (Option<&str>, &str)> {
        self.rules.iter().map(|rule| (rule.selector.client.as_deref(), &*rule.text))
    }

    /// The first fault that is for this request. It counts the request.
    pub(super) fn take(&mut self, client: &str, call: &Call) -> Option<Fault> {
        let index = self.rules.iter_mut().position(|rule| rule.meets(client, call))?;
        let rule = self.rules.get_mut(index)?;
        rule.left -= 1;
        Some(if rule.left == 0 { self.rules.remove(index).fault } else { rule.fault.clone() })
    }

    /// How long the responses for a watcher are delayed; `None` if they are held.
    pub(super) fn delay(&self, client: &str, range: &[(Bytes, Bytes)]) -> Option<Duration> {
        let mut rules = self.rules.iter().filter(|rule| rule.selector.concerns(client, range));
        rules.try_fold(Duration::ZERO, |delay, rule| match rule.fault {
            Fault::HoldWatch => None,
            Fault::DelayWatch(by) => Some(by),
            _ => Some(delay),
        })
    }
}

impl Rule {
    fn meets(&mut self, client: &str, call: &Call) -> bool {
        let is_write = call.described.is_write;
        let prefers_reads = match &self.fault {
            Fault::FailRequest(error) if is_possible(error, call) => {
                occasion(error) == Occasion::Reads
            }
            Fault::LoseResponse | Fault::DelayRequest(_) => false,
            _ => return false,
        };
        let is_read = !is_write && ["range", "txn"].contains(&call.described.method);
        let is_method = match self.selector.method.as_deref() {
            None if prefers_reads => is_read,
            None | Some("write") => is_write,
            Some("read") => is_read,
            Some(method) => method == "any" || method == call.described.method,
        };
        is_method
            && self.selector.concerns(client, &call.ranges)
            && self
                .selector
                .parts
                .is_none_or(|parts| self.random.below(PARTS as usize) < parts as usize)
    }
}
