//! The judge, with a service that breaks each rule and with correct ones that differ in one step.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::judge::{Judge, Verdict};
use crate::testing::actions::method::Method;
use crate::testing::state::State;
use crate::testing::timeline::Timeline;
use crate::testing::trace::file::replay;
use crate::testing::trace::seen::{CallError, Interruption, Put, Request, Seen};
use crate::testing::trace::{Event, Expected, Member, Reader, Situation, Usual};

const STEP: Duration = Duration::from_millis(250);

fn word(verdict: &Verdict) -> &'static str {
    match verdict {
        Verdict::Recovered(_) => "passed",
        Verdict::Failed(cause) => cause.name(),
        Verdict::Undecided(_) => "undecided",
    }
}

/// The events of a step. Its first number is a member, and its second one identifies a watcher, a lease or a key.
fn events(step: &str, number: u64) -> Vec<Event> {
    let words: Vec<&str> = step.split(' ').collect();
    let argument = |at: usize| words.get(at).map_or(0, |word| word.parse().unwrap_or(number));
    let (member, id) = (argument(1).saturating_sub(1) as usize, argument(2));
    let client = |seen| Event::Client { name: "command".into(), member, library: None, seen };
    let range = (Bytes::from("jobs/"), Bytes::from("jobs0"));
    let request = |method, read| {
        Arc::new(Request { number, method, read, checksum: id as u32, ..Request::default() })
    };
    let call = |request: Arc<Request>, error| {
        let sent = client(Seen::Sent(Arc::clone(&request)));
        vec![sent, client(Seen::Call { request, took: Duration::ZERO, error, is_ambiguous: false })]
    };
    let ended = |why| Seen::WatchEnded {
        number: id,
        range: range.clone(),
        seen: None,
        lacks: None,
        interruption: why,
    };
    let probe = |failure| vec![Event::Probe { took: Duration::ZERO, failure }];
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
        "hang" => vec![client(Seen::Sent(request(Method::Put, vec![])))],
        "list" => call(request(Method::Range, vec![range]), None),
        "storm" => (0..100).flat_map(|_| events("list 2", number)).collect(),
        "watch" => vec![client(Seen::Watching { number: id, range, after: 1 })],
        "closed" => vec![client(ended(Some(Interruption::Closed)))],
        "compacted" => vec![client(ended(Some(Interruption::Compacted)))],
        "cancel" => vec![client(ended(None))],
        "grant" => {
            vec![client(Seen::Granted { lease: id as i64, ttl: Duration::from_secs(argument(3)) })]
        }
        "renew" => vec![client(Seen::Renewed { lease: id as i64, exists: true })],
        "expire" => vec![Event::Expired(id as i64)],
        "operator" => vec![Event::ControlPlane { is_ready: true }],
        "leads" | "api-server" => {
            let name =
                if words[0] == "leads" { "shop/operator" } else { "kube-system/apiserver-1" };
            let put =
                vec![Put { key: format!("/registry/leases/{name}").into(), ..Put::default() }];
            call(Arc::new(Request { number, put, ..Request::default() }), None)
        }
        "good" => probe(None),
        "bad" => probe(Some("stale".to_owned())),
        "exit" => vec![Event::Ended { code: Some(2), output: String::new() }],
        "start" => vec![Event::Started],
        "stall" => vec![Event::Stalled(Duration::from_secs(10))],
        "wait" => vec![],
        other => panic!("{other}"),
    }
}

/// The first verdict after the fault. The steps after `|` are repeated. `*` is another number each time.
fn verdict(steps: &str) -> &'static str {
    let (once, repeated) = steps.split_once(" | ").unwrap_or((steps, "wait"));
    let expected = Expected {
        within: Duration::from_secs(30),
        is_supervised: steps.contains("start"),
        has_probe: steps.contains("good") || steps.contains("bad"),
        usual: Usual { gap: once.starts_with("put").then_some(STEP), ..Usual::default() },
        ..Expected::default()
    };
    let mut judge = Judge::default();
    for event in [Event::Expected(expected), Event::Started, Event::Ready]
        .into_iter()
        .chain(events("list 2", 0))
    {
        judge.read(Duration::ZERO, &event);
    }
    let all = once.split(", ").chain(repeated.split(", ").cycle());
    for (number, step) in (1..1000).zip(all) {
        events(step, number.into()).iter().for_each(|event| judge.read(number * STEP, event));
        if let Some(verdict) = judge.verdict(number * STEP) {
            return word(&verdict);
        }
    }
    "none"
}

#[test]
fn each_rule_blames_its_bug_and_no_correct_service() {
    let wait = |seconds: usize| "wait, ".repeat(4 * seconds);
    let lease = |ttl| format!("grant 1 7 {ttl}, renew 1 7, pause 1, {}", wait(ttl));
    let mut wrong = Vec::new();
    for (steps, expected) in [
        ("watch 1 1, pause 1", "watch-on-lost-member"),
        ("watch 2 1, pause 1", "passed"),
        (&format!("watch 1 1, pause 1, {}closed 1 1, watch 2 2", wait(13)), "passed"),
        (&format!("watch 1 1, pause 1, {}closed 1 1, watch 2 2", wait(31)), "watch-on-lost-member"),
        (&format!("watch 1 1, pause 1 | {}list 2", wait(20)), "passed"),
        ("watch 1 1, kill 1, closed 1 1", "watch-not-resumed"),
        ("watch 1 1, pause 1, cancel 1 1", "passed"),
        ("watch 2 1, kill 1, compacted 2 1, watch 2 2", "watch-gap"),
        ("watch 2 1, kill 1, compacted 2 1, watch 2 2, list 2", "passed"),
        ("watch 2 1, kill 1, compacted 2 1, list 2, watch 2 2", "passed"),
        ("put 1, pause 1 | bad", "probe"),
        ("watch 2 1, kill 1, closed 2 1", "passed"),
        ("put 1, pause 1 | lose 1 *, put 2 *, put 3 *", "requests-to-lost-member"),
        ("put 1, pause 1 | lose 1 5, put 2 5, put 3 *", "passed"),
        ("put 1, pause 1 | retry", "passed"),
        ("put 1, pause 1, lose 1 *, lose 1 * | put 2 *", "passed"),
        ("put 1, pause 1, hang 1 5000 | put 2 *", "requests-to-lost-member"),
        ("put 1, pause 1, hang 1 5, put 2 5 | put 2 *", "passed"),
        ("put 1, kill 1", "no-requests"),
        (
            "pause 1 | lose 1 *, put 2 *, put 2 *, put 2 *, put 2 *, put 2 *",
            "requests-to-lost-member",
        ),
        (
            &format!(
                "pause 1, {}{}lose 1 * | put 2 *, {}wait",
                "lose 1 *, ".repeat(80),
                wait(5),
                wait(5)
            ),
            "passed",
        ),
        ("kill 1 | exit, start, list 2", "exit"),
        (&format!("kill 1, {}good, bad | good", "bad, ".repeat(119)), "passed"),
        ("kill 1", "passed"),
        ("kill 1 | storm", "request-storm"),
        ("storm, storm, kill 1 | storm", "passed"),
        (&format!("{}expire 1 7", lease(60)), "lease-lost"),
        (&format!("{}expire 1 7", lease(5)), "lease-not-replaced"),
        (&format!("{}expire 1 7, grant 2 8 5", lease(5)), "passed"),
        (&format!("grant 1 7 60, renew 1 7, pause 1, {}renew 2 7", wait(40)), "passed"),
        ("grant 1 7 5, pause 1, expire 1 7", "passed"),
        ("kill 1, exit", "exit"),
        ("kill 1, exit, start, list 2", "passed"),
        ("kill 1 | exit, start", "exit"),
        ("kill 1 | good, good, bad", "probe"),
        (&format!("kill 1 | {}bad", "good, ".repeat(12)), "passed"),
        ("kill 1, stall | bad", "undecided"),
        ("operator, leads 1, watch 1 1, pause 1 | lose 1 *, leads 2", "passed"),
        ("operator, leads 1, kill 1 | put 2 *, api-server 2", "no-requests"),
        (&format!("operator, leads 1, kill 1 | {}leads 2", wait(40)), "passed"),
        ("operator, leads 1, kill 1, exit", "exit"),
        ("operator, good, watch 1 1, pause 1 | good", "passed"),
        ("operator, good, kill 1 | bad", "probe"),
        ("operator, leads 1, good, kill 1 | good", "passed"),
    ] {
        let found = verdict(steps);
        wrong.extend(
            (found != expected).then(|| format!("{}: {found}", steps.replace("wait, ", ""))),
        );
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_timeline_has_the_same_findings_after_a_long_loss() {
    let times = |seconds: usize, steps: &str| {
        format!("{steps}, ").repeat(4 * seconds / steps.split(", ").count())
    };
    let (long, short, puts) = (times(40, "wait"), times(20, "wait"), times(5, "put 1 *"));
    let lease = "grant 1 7 60, renew 1 7, pause 1";
    for (steps, expected) in [
        (format!("watch 1 1, pause 1, {long}heal"), "watch-on-lost-member"),
        (format!("watch 1 1, pause 1, {long}wait"), "watch-on-lost-member"),
        (format!("operator, watch 1 1, pause 1, {long}wait"), ""),
        (format!("watch 1 1, pause 1, {short}heal, pause 1, {short}heal"), ""),
        (format!("watch 1 1, pause 1, {short}closed 1 1, watch 2 2, {short}heal"), ""),
        (format!("watch 1 1, pause 1, {short}closed 1 1, {short}heal"), ""),
        (format!("pause 1, {}heal", times(40, "lose 1 *, put 2 *")), "requests-to-lost-member"),
        (format!("pause 1, {}heal", times(40, "lose 1 5, put 2 5")), ""),
        (format!("{puts}kill 1, {long}heal, put 1 *"), "no-requests"),
        (format!("{puts}kill 1, {long}heal, put 2 *"), ""),
        (format!("{puts}kill 1, {long}heal"), ""),
        (format!("{puts}kill 1, {short}heal, put 1 *"), ""),
        (format!("{puts}{short}kill 1, {long}heal, put 1 *"), ""),
        (format!("{puts}kill 1, put 2 *, {long}heal, put 1 *"), ""),
        (format!("{lease}, {long}expire 1 7, wait"), "lease-lost"),
        (format!("{lease}, hold, {long}expire 1 7, wait"), ""),
        (format!("{lease}, heal, hold, {long}expire 1 7, pause 2, {long}heal"), ""),
        (format!("kill 1, {}heal", times(40, "storm")), "request-storm"),
        (format!("kill 1, {short}{}heal", times(20, "storm")), ""),
        (format!("heal, hold, {}kill 1, {}heal", times(5, "storm"), times(40, "storm")), ""),
    ] {
        let (mut timeline, mut now) = (Timeline::default(), Duration::ZERO);
        for (number, step) in (1..).zip(steps.split(", ")) {
            now += STEP;
            events(step, number).iter().for_each(|event| timeline.read(now, event));
        }
        timeline.finish(now + STEP);
        let kinds = Vec::from_iter(timeline.findings().iter().map(|finding| finding.kind));
        assert_eq!(kinds.join(" "), expected, "{}", steps.replace("wait, ", ""));
    }
}

/// Keeps the first verdict after the faults. A trace goes on until its cluster has ended.
#[derive(Default)]
struct First(Judge, Option<Verdict>);

impl Reader for First {
    fn read(&mut self, now: Duration, event: &Event) {
        let has_begun = self.0.recovery.cluster.began.is_some();
        self.1 = self.1.take().or(self.0.verdict(now).filter(|_| has_begun));
        self.0.read(now, event);
    }
}

/// `examples/python/failover/service.py` without `--fixed`, with `--within 5s`.
#[test]
fn a_saved_trace_has_its_verdict() {
    let mut first = First::default();
    replay(include_str!("watch-on-paused-member.jsonl"), &mut first);
    let Some(Verdict::Failed(cause)) = first.1 else { panic!("{:?}", first.1) };
    let text = "The service kept its watch of \"greeting\" on m1, where it gets no events.";
    assert_eq!(cause.text(Duration::ZERO, false, Default::default()), text);
}
