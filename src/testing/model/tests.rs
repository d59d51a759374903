//! Traces for tests, written as steps such as `watch 1 1, kill 1, closed 1 1`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::Model;
use crate::actions::method::Method;
use crate::state::State;
use crate::trace::seen::{CallError, Interruption, Put, Request, Seen};
use crate::trace::{CheckResult, Event, Member, Reader, Situation};

/// The time between two steps.
pub(crate) const STEP: Duration = Duration::from_millis(250);

/// Steps in which nothing happens for this many seconds. They end with a comma.
pub(crate) fn wait(seconds: usize) -> String {
    "wait, ".repeat(4 * seconds)
}

/// What is wrong after these steps, and what has not been seen: the names of the variants, between spaces. A problem that
/// is not certain has a question mark, and missing evidence is in parentheses.
pub(super) fn assessed(steps: &str) -> String {
    let mut model = Model::default();
    let mut now = Duration::ZERO;
    for (number, step) in (1..).zip(steps.split(", ")) {
        now += STEP;
        events(step, number).iter().for_each(|event| model.read(now, event));
    }
    let variant = |debug: String| debug.split(['(', ' ']).next().unwrap().to_owned();
    let assessment = model.assess(now, model.named());
    let mut words = Vec::new();
    for problem in model.irreparable.iter().chain(&assessment.problems) {
        let mark = if problem.is_certain { "" } else { "?" };
        words.push(variant(format!("{:?}", problem.symptom)) + mark);
    }
    for (_, evidence) in &assessment.missing_evidence {
        words.push(format!("({})", variant(format!("{evidence:?}"))));
    }
    words.join(" ")
}

/// The events of a step. Its first number is a member, and its second one identifies a watcher, a lease or a key.
/// A step of another client begins with its name and a colon. A step that ends with `of KEY` has this key as its range.
pub(crate) fn events(step: &str, number: u64) -> Vec<Event> {
    let (name, step) = step.split_once(": ").unwrap_or(("command", step));
    let (step, range) = match step.split_once(" of ") {
        Some((step, key)) => (step, (Bytes::from(key.to_owned()), Bytes::new())),
        None => (step, (Bytes::from("jobs/"), Bytes::from("jobs0"))),
    };
    let words: Vec<&str> = step.split(' ').collect();
    let argument = |at: usize| words.get(at).map_or(0, |word| word.parse().unwrap_or(number));
    let (member, id) = (argument(1).saturating_sub(1) as usize, argument(2));
    let client = |seen| Event::Client { name: name.into(), member, library: None, seen };
    let request = |method, read| {
        Arc::new(Request { number, method, read, checksum: id as u32, ..Request::default() })
    };
    let call = |request: Arc<Request>, error| {
        let sent = client(Seen::Sent(Arc::clone(&request)));
        vec![sent, client(Seen::Call { request, took: Duration::ZERO, error, is_ambiguous: false })]
    };
    let write = |key: &'static str, lease: u64| {
        let put = vec![Put {
            key: key.into(),
            lease: lease as i64,
            branch: Some(true),
            ..Put::default()
        }];
        let request = Arc::new(Request { number, put, is_write: true, ..Request::default() });
        let mut events = call(Arc::clone(&request), None);
        events.insert(
            1,
            client(Seen::Wrote {
                request,
                revision: number as i64,
                succeeded: true,
                is_lost: false,
            }),
        );
        events
    };
    let ended = |why| Seen::WatchEnded {
        number: id,
        range: range.clone(),
        seen: Some(1),
        lacks: None,
        interruption: why,
    };
    let probe = |failure| vec![Event::Probe { took: Duration::ZERO, failure }];
    let check =
        |seconds, result| vec![Event::Invariant { took: Duration::from_secs(seconds), result }];
    match words[0] {
        "pause" | "kill" | "heal" => {
            let member = if words[0] == "heal" { usize::MAX } else { member };
            let state = if words[0] == "kill" { State::Down } else { State::Paused };
            let one = |index| Member {
                name: String::new(),
                state: if index == member { state } else { State::Running },
                is_leader: false,
                term: 1,
                is_lost: index == member,
                is_steady: index != member,
            };
            vec![
                Event::Action {
                    number,
                    action: step.parse().unwrap(),
                    member: None,
                    is_scheduled: false,
                },
                Event::Situation(Situation {
                    members: (0..3).map(one).collect(),
                    ..Situation::default()
                }),
                Event::Effect { number, error: None },
                Event::Recovering { allowance: Duration::ZERO },
            ]
        }
        "hold" => vec![
            Event::Action {
                number,
                action: "hold-renewals all".parse().unwrap(),
                member: None,
                is_scheduled: false,
            },
            Event::Effect { number, error: None },
        ],
        "put" => call(request(Method::Put, vec![]), None),
        "lose" => call(request(Method::Put, vec![]), Some(CallError::GaveUp)),
        "retry" => [events("lose 1 *", number), events("put 2 *", number + 5000)]
            .into_iter()
            .flatten()
            .collect(),
        "job" | "lose-job" => {
            let key = Bytes::from(format!("done/{number}"));
            let request = Request {
                number,
                method: Method::Put,
                is_write: true,
                ranges: vec![(key.clone(), Bytes::new())],
                put: vec![Put { key, ..Put::default() }],
                ..Request::default()
            };
            call(Arc::new(request), if words[0] == "job" { None } else { Some(CallError::GaveUp) })
        }
        "get" => call(request(Method::Range, vec![("jobs/1".into(), Bytes::new())]), None),
        "hang" => vec![client(Seen::Sent(request(Method::Put, vec![])))],
        "list" => call(request(Method::Range, vec![range]), None),
        "count" => call(
            Arc::new(Request { number, read: vec![range], is_count: true, ..Request::default() }),
            None,
        ),
        "storm" => (0..100).flat_map(|_| events("list 2", number)).collect(),
        "watch" => vec![client(Seen::Watching {
            number: id,
            range,
            after: argument(3).max(1) as i64,
            is_from_present: false,
        })],
        "watch-present" => {
            vec![client(Seen::Watching { number: id, range, after: 9, is_from_present: true })]
        }
        "register" => write("nodes/a", id),
        "change" => write("jobs/1", 0),
        "work" => write("work", 0),
        "fenced" => {
            let put = vec![Put { key: "work".into(), branch: Some(true), ..Put::default() }];
            let request =
                Arc::new(Request { number, put, has_comparison: true, ..Request::default() });
            let wrote = Seen::Wrote {
                request: Arc::clone(&request),
                revision: 1,
                succeeded: false,
                is_lost: false,
            };
            call(request, None).into_iter().chain([client(wrote)]).collect()
        }
        "lock" => write("leader", id)
            .into_iter()
            .chain([client(Seen::Locked { key: "leader".into(), lease: id as i64 })])
            .collect(),
        "queue" => {
            let name = if range.1.is_empty() { str::from_utf8(&range.0).unwrap() } else { "lock" };
            vec![client(Seen::Locked { key: format!("{name}/{id:x}").into(), lease: id as i64 })]
        }
        "closed" => vec![client(ended(Some(Interruption::Closed)))],
        "compacted" => vec![client(ended(Some(Interruption::Compacted)))],
        "time-out" => vec![client(Seen::WatchEnded {
            number: id,
            range,
            seen: Some(1),
            lacks: Some(2),
            interruption: Some(Interruption::Closed),
        })],
        "cancel" => vec![client(ended(None))],
        "grant" => {
            vec![client(Seen::Granted { lease: id as i64, ttl: Duration::from_secs(argument(3)) })]
        }
        "renew" => vec![client(Seen::Renewed { lease: id as i64, exists: true })],
        "revoke" => vec![client(Seen::Revoked(id as i64))],
        "expire" => vec![Event::Expired(id as i64)],
        "operator" => vec![Event::ControlPlane { is_ready: true }],
        "leads" | "api-server" => {
            let name =
                if words[0] == "leads" { "shop/operator" } else { "kube-system/apiserver-1" };
            let put =
                vec![Put { key: format!("/registry/leases/{name}").into(), ..Put::default() }];
            call(Arc::new(Request { number, put, ..Request::default() }), None)
        }
        "holds" => check(0, CheckResult::Succeeded),
        "holds-slowly" => check(60, CheckResult::Succeeded),
        "hangs" => check(10, CheckResult::TimedOut),
        "violated" => check(0, CheckResult::Failed("a leads\nb <leads>\ntwo primaries".to_owned())),
        "good" => probe(None),
        "bad" => probe(Some("stale".to_owned())),
        "bad-slowly" => {
            vec![Event::Probe { took: Duration::from_secs(1), failure: Some("stale".to_owned()) }]
        }
        "exit" => vec![Event::Ended { code: Some(2), output: String::new(), instance: None }],
        "start" => vec![Event::Started],
        "stall" => vec![Event::Stalled(Duration::from_secs(10))],
        "wait" => vec![],
        other => panic!("{other}"),
    }
}
