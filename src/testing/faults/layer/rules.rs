//! The faults of requests and watchers that have not ended, and which of them a request meets.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_member::error::Error;
use kvorum_member::random::Rng;

use super::call::Call;
use super::errors::is_possible;
use crate::actions::Action;
use crate::actions::method::Methods;
use crate::actions::occasion::{Occasion, check, occasion};
use crate::actions::selector::{PARTS, Selector};

/// The most faults of requests and watchers at a time.
const RULES_MAX: usize = 1000;
/// The same read within this time is a repetition. Go's client gives up after 100 attempts, which take 2.5 seconds.
pub(crate) const REPEAT_TIME: Duration = Duration::from_secs(1);
pub(crate) const REPEATS_MAX: Duration = Duration::from_secs(6);

/// What happens to a request or a watcher.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Fault {
    LoseResponse,
    FailRequest(Error),
    DelayRequest(Duration),
    LateWrite,
    HoldResponse,
    FailRead,
    HoldWatch,
    DelayWatch(Duration),
}

struct Rule {
    /// Later rules have higher ones.
    number: u64,
    fault: Fault,
    selector: Selector,
    /// The action that has caused it.
    action: Arc<Action>,
    /// The number of requests that it can still meet.
    left: u32,
    /// Its own numbers, so that other rules do not change which requests it meets.
    random: Rng,
    /// Whether `heal` leaves it.
    stays: bool,
    /// The lowest revision that it has held back from a watcher.
    first_held: Option<i64>,
}

/// A read whose repetitions fail too.
struct Failing {
    client: String,
    checksum: u32,
    first: Instant,
    last: Instant,
    action: Arc<Action>,
}

/// See the module documentation.
#[derive(Default)]
pub(crate) struct Rules {
    rules: Vec<Rule>,
    failing: Vec<Failing>,
    /// The number of the last rule.
    last: u64,
    /// Decides which requests a probability selects.
    pub(crate) seed: u64,
    /// The highest revision that was compacted.
    pub(crate) compacted: i64,
    /// Whether authentication is enabled.
    pub(crate) has_auth: bool,
}

impl Rules {
    /// Adds a fault, which this action causes. The error says why that is impossible.
    pub(crate) fn add(
        &mut self,
        fault: Fault,
        selector: Selector,
        action: &Action,
    ) -> Result<(), String> {
        selector.check_method()?;
        if let Fault::FailRequest(error) = &fault {
            let methods = selector.methods.iter().map(Some);
            let mut methods = methods.chain(selector.methods.is_empty().then_some(None));
            methods.try_for_each(|method| check(error, method))?;
        }
        if self.rules.len() >= RULES_MAX {
            return Err(format!("{RULES_MAX} faults of requests are still active; use heal"));
        }
        let left = selector.count.unwrap_or(if selector.parts.is_some() { u32::MAX } else { 1 });
        self.last += 1;
        let (number, action) = (self.last, Arc::new(action.clone()));
        let random = Rng::new(self.seed.wrapping_add(number << 32));
        let rule =
            Rule { number, fault, selector, action, left, random, stays: false, first_held: None };
        self.rules.extend((left > 0).then_some(rule));
        Ok(())
    }

    /// Ends all faults, except for those of [`Rules::keep`].
    pub(crate) fn heal(&mut self) {
        self.rules.retain(|rule| rule.stays);
        self.failing.clear();
    }

    /// Lets the fault of this action stay after a `heal`.
    pub(crate) fn keep(&mut self, action: &Action) {
        self.rules
            .iter_mut()
            .rev()
            .filter(|rule| *rule.action == *action)
            .take(1)
            .for_each(|rule| rule.stays = true);
    }

    /// Ends the faults of this action, or of all.
    pub(crate) fn end(&mut self, action: Option<&Action>) {
        self.rules.retain(|rule| action.is_some_and(|action| *rule.action != *action));
    }

    pub(crate) fn end_holds(&mut self) {
        self.rules.retain(|rule| rule.fault != Fault::HoldWatch);
    }

    /// `None` if the fault of this action has ended. Otherwise the lowest revision that it has held back.
    pub(crate) fn find(&self, action: &Action) -> Option<Option<i64>> {
        self.rules.iter().rev().find(|rule| *rule.action == *action).map(|rule| rule.first_held)
    }

    /// The actions whose faults have not ended, and that can concern this client.
    pub(crate) fn texts(&self, client: &str) -> Vec<String> {
        let rules = self.rules.iter().filter(|rule| rule.selector.has_client(client));
        rules.map(|rule| rule.action.to_string()).collect()
    }

    /// The first fault that is for this request, and its action. It counts the request.
    pub(super) fn take(&mut self, client: &str, call: &Call) -> Option<(Fault, Arc<Action>)> {
        self.failing
            .retain(|one| one.last.elapsed() < REPEAT_TIME && one.first.elapsed() < REPEATS_MAX);
        let checksum = call.described.checksum;
        let is_same = |one: &&mut Failing| (&*one.client, one.checksum) == (client, checksum);
        if let Some(one) = self.failing.iter_mut().find(is_same).filter(|_| call.is(&Methods::Read))
        {
            one.last = Instant::now();
            return Some((Fault::FailRead, Arc::clone(&one.action)));
        }
        let index =
            self.rules.iter_mut().position(|rule| rule.meets(client, call, self.has_auth))?;
        let rule = self.rules.get_mut(index)?;
        rule.left -= 1;
        let found = (rule.fault.clone(), Arc::clone(&rule.action));
        if rule.left == 0 {
            self.rules.remove(index);
        }
        if found.0 == Fault::FailRead && self.failing.len() < RULES_MAX {
            let (client, now, action) = (client.to_owned(), Instant::now(), Arc::clone(&found.1));
            self.failing.push(Failing { client, checksum, first: now, last: now, action });
        }
        Some(found)
    }

    /// How long the responses for a watcher are delayed; `None` if they are held. `revision` is that of its next
    /// event. `meets` gets the number and the action of each fault that the watcher meets.
    pub(super) fn delay(
        &mut self,
        client: &str,
        range: &[(Bytes, Bytes)],
        revision: Option<i64>,
        mut meets: impl FnMut(u64, &Arc<Action>),
    ) -> Option<Duration> {
        let mut delay = Some(Duration::ZERO);
        for rule in self.rules.iter_mut().filter(|rule| rule.selector.concerns(client, range)) {
            match rule.fault {
                Fault::HoldWatch => delay = None,
                Fault::DelayWatch(by) => delay = delay.map(|_| by),
                _ => continue,
            }
            rule.first_held = rule.first_held.into_iter().chain(revision).min();
            meets(rule.number, &rule.action);
        }
        delay
    }
}

impl Rule {
    fn meets(&mut self, client: &str, call: &Call, has_auth: bool) -> bool {
        let usual = match &self.fault {
            Fault::FailRequest(error) if is_possible(error, call, has_auth) => {
                let kind =
                    if occasion(error) == Occasion::Reads { Methods::Read } else { Methods::Write };
                call.is(&kind) || *error == Error::TimeoutWaitAppliedIndex
            }
            Fault::FailRead if is_possible(&Error::LeaderChanged, call, has_auth) => {
                call.is(&Methods::Read)
            }
            Fault::LoseResponse | Fault::HoldResponse
                if is_possible(&Error::Timeout, call, has_auth) =>
            {
                call.is(&Methods::Write)
            }
            Fault::DelayRequest(_) => call.is(&Methods::Write),
            // A late lock could wait for ever.
            Fault::LateWrite
                if call.is(&Methods::Write) && call.described.method.can_write_keys() =>
            {
                true
            }
            _ => return false,
        };
        let Selector { methods, parts, .. } = &self.selector;
        (methods.iter().any(|method| call.is(method)) || methods.is_empty() && usual)
            && self.selector.concerns(client, &call.described.ranges)
            && parts.is_none_or(|parts| self.random.below(PARTS as usize) < parts as usize)
    }
}

#[cfg(test)]
mod tests {
    use kvorum_member::pb::etcdserverpb::PutRequest;

    use super::super::wire::encode;
    use super::*;
    use crate::actions::method::Method;

    #[test]
    fn the_seed_decides_which_requests_a_probability_selects() {
        let put = Call::read(Method::Put, &encode(&PutRequest::default())).unwrap();
        let met = |seed| {
            let mut rules = Rules { seed, ..Rules::default() };
            rules
                .add(Fault::LoseResponse, Selector::default().probability(0.5), &Action::Heal)
                .unwrap();
            (0..64).map(|_| rules.take("a", &put).is_some()).collect::<Vec<_>>()
        };
        assert!(met(1) == met(1) && met(1) != met(2));
    }
}
