//! Each rule, with a client that breaks it and with correct ones that differ in one step.

use kvorum_member::error::Error;

use super::*;
use crate::actions::method::Method;
use crate::model::tests::{STEP, events};
use crate::timeline::Timeline;
use crate::trace::Situation;
use crate::trace::seen::{CallError, Interruption, Put, Request};

/// The kinds of the findings after these steps, one second apart. See the arms below for their words.
fn found(steps: &str) -> String {
    let (mut findings, mut now) = (Findings::default(), Duration::ZERO);
    let range = (Bytes::from("jobs/"), Bytes::from("jobs0"));
    for step in steps.split(", ") {
        now += Duration::from_secs(1);
        let words: Vec<&str> = step.split(' ').collect();
        let number = |at: usize| words.get(at).map_or(0, |word| word.parse::<i64>().unwrap());
        let key = Bytes::from(words.get(1).map_or("", |key| key).to_owned());
        let mut record = |seen: Seen| {
            findings.read(now, &Event::Client { name: "a".into(), member: 0, library: None, seen })
        };
        let put = |value: i64, lease| {
            let put = Put {
                key: key.clone(),
                value: value.to_string().into(),
                lease,
                branch: Some(true),
            };
            Request { put: vec![put], ranges: vec![range.clone()], ..Request::default() }
        };
        let call = |request: Arc<Request>, error: Option<Error>| {
            let error = error.map(CallError::Answer);
            Seen::Call { request, took: Duration::ZERO, error, is_ambiguous: false }
        };
        let mut write = |request: Request, succeeded, is_lost: bool| {
            let (request, revision) = (Arc::new(request), now.as_secs() as i64);
            record(Seen::Wrote { request: Arc::clone(&request), revision, succeeded, is_lost });
            record(call(request, is_lost.then_some(Error::Timeout)));
        };
        let swap =
            |value| Request { swap: Some(value as u32), has_comparison: true, ..put(value, 0) };
        let ended = |interruption| Seen::WatchEnded {
            number: number(1) as u64,
            range: range.clone(),
            seen: Some(1),
            lacks: None,
            interruption,
        };

        match words[0] {
            "put" | "lost-put" => write(put(number(2), number(3)), true, words[0] != "put"),
            "swap" | "lost-swap" => write(swap(number(2)), true, words[0] != "swap"),
            "conflict" => write(swap(number(2)), false, false),
            "grant" => record(Seen::Granted { lease: number(1), ttl: Duration::from_secs(2) }),
            "renew" | "renew-dead" => {
                record(Seen::Renewed { lease: number(1), exists: words[0] == "renew" })
            }
            "lock" => record(Seen::Locked { key, lease: number(2) }),
            "unlock" => {
                record(call(Arc::new(Request { deleted: vec![key], ..Request::default() }), None))
            }
            "watch" => record(Seen::Watching {
                number: number(2) as u64,
                range: range.clone(),
                after: number(1),
                is_from_present: false,
            }),
            "broken" => record(ended(Some(Interruption::Failed(Error::Stopped)))),
            "closed" => record(ended(Some(Interruption::Closed))),
            "compacted" => record(ended(Some(Interruption::Compacted))),
            "list" => record(call(
                Arc::new(Request { read: vec![range.clone()], ..Request::default() }),
                None,
            )),
            "login" => record(call(
                Arc::new(Request { method: Method::Authenticate, ..Request::default() }),
                None,
            )),
            "refused" => record(call(Arc::new(put(0, 0)), Some(Error::InvalidAuthToken))),
            "expire" => {
                let action = "expire-lease all".parse().unwrap();
                findings.read(now, &Event::Met { action, what: String::new(), point: None });
                findings.read(now, &Event::Expired(number(1)));
            }
            "kill" => {
                let action = "kill all".parse().unwrap();
                findings.read(
                    now,
                    &Event::Action { number: 0, action, member: None, is_scheduled: false },
                );
                findings.read(now, &Event::Effect { number: 0, error: None });
            }
            "wait" | "outage" => (0..number(1) * 2).for_each(|_| {
                now += Duration::from_millis(500);
                let (has_fault, connected) = (words[0] == "outage", vec!["a".into()]);
                findings.read(
                    now,
                    &Event::Situation(Situation { has_fault, connected, ..Situation::default() }),
                );
            }),
            other => panic!("{other}"),
        }
    }
    findings.finish(now).iter().map(|finding| finding.kind).collect::<Vec<_>>().join(" ")
}

#[test]
fn each_rule_blames_its_bug_and_no_correct_client() {
    let registered = "grant 7, put web 1 7, renew 7, expire 7";
    let dead = "renew-dead 7, renew-dead 7, renew-dead 7";
    let many_locks = "lock l 7, unlock l, ".repeat(3000);
    for (steps, kind) in [
        (&*format!("{registered}, {dead}, renew-dead 7, wait 20"), "dead-lease-used"),
        (&format!("{registered}, {dead}, {dead}, grant 8, wait 20"), ""),
        (&format!("{registered}, {dead}, wait 20, {dead}, grant 8"), "dead-lease-used"),
        (&format!("{registered}, wait 20"), "dead-lease-not-replaced"),
        (&format!("{registered}, wait 5"), ""),
        (&format!("{registered}, outage 30, wait 20"), ""),
        ("grant 7, put cache 1 7, expire 7, wait 20", ""),
        ("grant 7, put web 1 7, renew 7, grant 8, expire 7, wait 20", ""),
        (&format!("{many_locks}lock l 7, expire 7, put work 1"), "former-lock-holder"),
        ("lock l 7, put work 1, expire 7, renew-dead 7, put work 2", "former-lock-holder"),
        ("lock l 7, expire 7, swap work 1", ""),
        ("lock l 7, unlock l, expire 7, put work 1", ""),
        ("put status 1, lock l 7, expire 7, put status 2", ""),
        ("lock l 7, lock m 8, expire 7, put work 1", ""),
        ("refused a, refused a, refused a, refused a", "refused-token-used"),
        ("refused a, refused a, login, refused a, refused a", ""),
        ("watch 1, broken, put jobs/1 1, wait 20", "watch-abandoned"),
        ("watch 1, broken, put jobs/1 1, conflict jobs/1 1, wait 20", "watch-abandoned"),
        ("watch 1, broken, put other 1, wait 20", ""),
        ("watch 1, closed, put jobs/1 1, wait 20", ""),
        ("watch 1, broken, put jobs/1 1, watch 9", "watch-gap"),
        ("list, watch 1, compacted, watch 9, wait 3, kill, list", "watch-gap"),
        ("watch 1, compacted, put jobs/1 1, watch 9", "watch-gap"),
        ("watch 1, compacted, watch 9", ""),
        ("watch 1, broken, put jobs/1 1, watch 1, wait 20", ""),
        ("watch 1, broken, put jobs/1 1, watch 9, list", ""),
        ("watch 1, compacted, list, watch 9", ""),
        (&["watch 1, compacted"; 4].join(", "), "compacted-watch-repeated"),
        (&["watch 1, compacted, list"; 4].join(", "), ""),
        ("lost-swap n 1, conflict n 1, swap n 2", "applied-twice"),
        ("lost-swap n 1, swap n 2", ""),
        ("put q/8 8, put q/9 9, put q/1 1, lost-put q/2 2, put q/3 2", "applied-twice"),
        ("put q/8 8, put q/9 9, put q/1 1, lost-put q/2 2, put q/2 2", ""),
        ("put q/1 1, put q/2 1, put q/3 1, lost-put q/1 2, put q/2 2", ""),
        ("watch 1, kill, watch 1 2, closed, closed 2, put jobs/1 1, wait 20", ""),
    ] {
        assert_eq!(found(steps), kind, "{}", steps.trim_start_matches(&many_locks));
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

/// Otherwise the line that accepts the first finding would hide the second.
#[test]
fn only_findings_with_the_same_subject_are_merged() {
    let mut findings = Findings::default();
    for key in ["shop/1/next-id", "shop/2/next-id", "shop/3/balance", ""] {
        findings.add(&Problem {
            client: "a".into(),
            symptom: Symptom::SwappedTwice,
            key: key.into(),
            since: findings.model.faults.moment(Duration::ZERO),
            is_certain: true,
        });
    }
    let found = Vec::from_iter(findings.found.iter().map(|one| (&*one.subject, one.count)));
    assert_eq!(found, [("shop/*/next-id", 2), ("shop/*/balance", 1), ("*", 1)]);
}
