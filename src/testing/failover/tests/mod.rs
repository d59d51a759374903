//! The judge, with a service that breaks each rule and with correct ones that differ in one step.

mod mutants;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::Scenario;
use super::judge::Judge;
use super::verdict::Verdict;
use crate::testing::actions::method::Method;
use crate::testing::state::State;
use crate::testing::timeline::Timeline;
use crate::testing::trace::seen::{CallError, Interruption, Put, Request, Seen};
use crate::testing::trace::{Event, Expected, Member, Reader, Routine, Situation, Usual};

const STEP: Duration = Duration::from_millis(250);

fn word(verdict: &Verdict) -> &'static str {
    match verdict {
        Verdict::Passed(..) => "passed",
        Verdict::Failed(cause) => cause.name(),
        Verdict::Unproved(_) => "unproved",
        Verdict::Untested(_) | Verdict::Interrupted => "untested",
    }
}

/// The events of a step. Its first number is a member, and its second one identifies a watcher, a lease or a key.
/// A step of another client begins with its name and a colon.
fn events(step: &str, number: u64) -> Vec<Event> {
    let (name, step) = step.split_once(": ").unwrap_or(("command", step));
    let words: Vec<&str> = step.split(' ').collect();
    let argument = |at: usize| words.get(at).map_or(0, |word| word.parse().unwrap_or(number));
    let (member, id) = (argument(1).saturating_sub(1) as usize, argument(2));
    let client = |seen| Event::Client { name: name.into(), member, library: None, seen };
    let range = (Bytes::from("jobs/"), Bytes::from("jobs0"));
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
        "lock" => write("leader", id)
            .into_iter()
            .chain([client(Seen::Locked { key: "leader".into(), lease: id as i64 })])
            .collect(),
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
fn verdict(steps: &str) -> Verdict {
    let (once, repeated) = steps.split_once(" | ").unwrap_or((steps, "wait"));
    let expected = Expected {
        within: Duration::from_secs(30),
        is_supervised: steps.contains("start"),
        has_probe: steps.contains("good") || steps.contains("bad"),
        usual: Usual {
            routines: Vec::from_iter(once.starts_with("put").then_some((Routine::Any, STEP))),
            is_operator: once.starts_with("operator"),
            ..Usual::default()
        },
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
            return verdict;
        }
    }
    panic!("no verdict: {steps}")
}

#[test]
fn each_rule_blames_its_bug_and_no_correct_service() {
    let wait = |seconds: usize| "wait, ".repeat(4 * seconds);
    let lease = |ttl| format!("grant 1 7 {ttl}, register 1 7, renew 1 7, pause 1, {}", wait(ttl));
    let deposed = "grant 1 7 5, lock 1 7, work 1, pause 1, expire 1 7, b: grant 2 8 5, b: lock 2 8";
    let mut wrong = Vec::new();
    for (steps, expected) in [
        ("watch 1 1, pause 1", "watch-on-lost-member"),
        ("watch 2 1, pause 1", "passed"),
        (&format!("watch 1 1, pause 1, {}closed 1 1, watch 2 2", wait(13)), "passed"),
        (&format!("watch 1 1, pause 1, {}closed 1 1, watch 2 2", wait(31)), "watch-on-lost-member"),
        (&format!("watch 1 1, pause 1 | {}list 2", wait(20)), "passed"),
        ("watch 1 1, kill 1, closed 1 1", "watch-not-resumed"),
        ("watch 1 1, pause 1, cancel 1 1", "unproved"),
        ("watch 1 1, kill 1, closed 1 1, list 2", "unproved"),
        ("watch 1 1, kill 1, closed 1 1, watch-present 2 2", "watch-gap"),
        ("watch 1 1, kill 1, closed 1 1, list 2, watch-present 2 2", "passed"),
        ("watch 2 1, kill 1 | compacted 2 1, watch 2 1", "compacted-watch-repeated"),
        ("watch 2 1, kill 1, compacted 2 1, watch 2 2 9", "watch-gap"),
        ("watch 2 1, kill 1, compacted 2 1, watch 2 2 9, list 2", "passed"),
        ("watch 2 1, kill 1, compacted 2 1, list 2, watch 2 2 9", "passed"),
        ("watch 2 1, kill 1, compacted 2 1, count 2, watch 2 2 9", "watch-gap"),
        ("watch 1 1, kill 1, closed 1 1, list 2, change 2, watch-present 2 2", "watch-gap"),
        (&format!("work 1, {}{deposed} | work 2, b: work 2, b: renew 2 8", wait(2)), "unproved"),
        (
            &format!("{deposed} | work 2, b: work 2, b: renew 2 8, {}wait", wait(8)),
            "former-lock-holder",
        ),
        (
            &format!("put 1, b: put 1, kill 1, {}b: put 2 | put 2 *", "put 2 *, ".repeat(200)),
            "unproved",
        ),
        ("put 1, pause 1 | bad", "probe"),
        ("watch 2 1, kill 1, closed 2 1", "unproved"),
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
        (&format!("kill 1, list 2, {}good, bad | good", "bad, ".repeat(110)), "passed"),
        (&format!("kill 1, list 2, {}good, bad | good", "bad, ".repeat(118)), "late"),
        ("kill 1", "unproved"),
        ("kill 1 | good", "unproved"),
        ("kill 1, list 2", "passed"),
        ("kill 1 | storm", "request-storm"),
        ("storm, storm, kill 1 | storm", "passed"),
        (&format!("{}expire 1 7", lease(60)), "lease-lost"),
        (&format!("{}expire 1 7", lease(5)), "lease-not-replaced"),
        (&format!("{}expire 1 7, grant 2 8 5 | renew 2 8", lease(5)), "lease-not-replaced"),
        (&format!("{}expire 1 7, grant 2 8 5, register 2 8 | renew 2 8", lease(5)), "passed"),
        (
            &format!("{}grant 2 8 5, {}expire 1 7 | renew 2 8", lease(3), "renew 2 8, ".repeat(20)),
            "lease-not-replaced",
        ),
        (&format!("{deposed} | work 2, b: work 2, b: renew 2 8"), "former-lock-holder"),
        (&format!("{deposed}, work 2 | list 2, b: work 2, b: renew 2 8"), "passed"),
        (
            &format!("grant 1 7 60, register 1 7, renew 1 7, pause 1, {}renew 2 7", wait(40)),
            "passed",
        ),
        ("grant 1 7 5, register 1 7, pause 1, expire 1 7, list 2", "passed"),
        ("kill 1, exit", "exit"),
        ("kill 1, exit, start, list 2", "passed"),
        ("kill 1 | exit, start", "exit"),
        ("kill 1 | good, good, bad", "probe"),
        (&format!("kill 1, list 2 | {}bad", "good, ".repeat(12)), "passed"),
        ("kill 1, stall | bad", "untested"),
        ("kill 1, stall, exit", "exit"),
        ("operator, leads 1, watch 1 1, pause 1 | lose 1 *, leads 2", "passed"),
        ("operator, leads 1, kill 1 | put 2 *, api-server 2", "no-requests"),
        (&format!("operator, leads 1, kill 1 | {}leads 2", wait(40)), "passed"),
        ("operator, leads 1, kill 1, exit", "exit"),
        ("operator, good, watch 1 1, pause 1 | good", "passed"),
        ("operator, good, kill 1 | bad", "probe"),
        ("operator, leads 1, good, kill 1 | good", "passed"),
    ] {
        let found = word(&verdict(steps));
        wrong.extend(
            (found != expected).then(|| format!("{}: {found}", steps.replace("wait, ", ""))),
        );
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn a_pass_has_the_time_to_recover_and_what_was_checked() {
    let outage = "wait, ".repeat(79);
    for (steps, expected) in [
        (format!("watch 1 1, pause 1, {outage}watch 2 2"), "answers, 1 watch"),
        (format!("put 1, kill 1, {outage}put 2 | put 2 *"), "answers, regular requests"),
        (format!("operator, good, kill 1, {outage}bad | good"), "the probe"),
    ] {
        let Verdict::Passed(time, checked) = verdict(&steps) else { panic!("{steps}") };
        assert_eq!((time, &*checked.to_string()), (Duration::from_secs(20), expected));
    }
}

#[test]
fn a_fault_waits_for_the_lock_that_the_service_usually_takes() {
    let at = Duration::from_secs;
    let usual = Usual { has_lock: true, settling: at(5), ..Usual::default() };
    let mut judge = Judge::default();
    for event in
        [Event::Expected(Expected { usual, ..Expected::default() }), Event::Started, Event::Ready]
    {
        judge.read(at(0), &event);
    }
    assert!(!judge.is_warm(at(15), false));
    events("lock 1 7", 1).iter().for_each(|event| judge.read(at(15), event));
    assert!(!judge.is_warm(at(16), false) && judge.is_warm(at(17), false));
}

#[test]
fn a_group_runs_once_unless_its_members_are_named() {
    for (list, expected) in [
        ("kill", "kill-leader"),
        ("kill-m1,kill-m2,kill-m3", "kill-m1 kill-m2 kill-m3"),
        ("kill,-kill-m1", "kill-m2 kill-m3"),
        ("kill,pause,-kill-leader", "pause-leader"),
        ("kill,RESTORE,-kill-m1,-kill-m2,-kill-m3", "restore-backup"),
        (
            "all,-kill,-pause,-isolate,-start,-restart,-majority",
            "stale-member cut-off-instance expired-tokens",
        ),
    ] {
        let names =
            Vec::from_iter(Scenario::select(list).unwrap().iter().map(|scenario| scenario.name));
        assert_eq!(names.join(" "), expected, "{list}");
    }
}

#[test]
fn a_timeline_has_the_same_findings_after_a_long_loss() {
    let times = |seconds: usize, steps: &str| {
        format!("{steps}, ").repeat(4 * seconds / steps.split(", ").count())
    };
    let (long, short, puts) = (times(40, "wait"), times(20, "wait"), times(5, "put 1 *"));
    let lease = "grant 1 7 60, register 1 7, renew 1 7, pause 1";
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
