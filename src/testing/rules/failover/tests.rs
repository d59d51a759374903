//! The rules, with a service that breaks each one and with correct ones that differ in one step.

use std::time::Duration;

use super::verdict::{Pass, ScenarioVerdict};
use crate::model::ServiceModel;
use crate::model::tests::{STEP, events, wait};
use crate::trace::download::DownloadEvent;
use crate::trace::{Event, Expected, Profile, Reader, RequestGroup};

pub(super) fn word(verdict: &ScenarioVerdict) -> &'static str {
    match verdict {
        ScenarioVerdict::Passed(pass) if pass.warnings.is_empty() => "passed",
        ScenarioVerdict::Passed(_) => "warning",
        ScenarioVerdict::NeedsProbe(_) => "needs-probe",
        ScenarioVerdict::Failed(cause) => cause.kind().name(),
        ScenarioVerdict::Unproved(_) => "unproved",
        ScenarioVerdict::Untested(_) | ScenarioVerdict::Interrupted => "untested",
    }
}

/// A service sends regular requests if it begins with a put. One that begins with a job writes a job every five seconds.
fn intervals(steps: &str) -> Vec<(RequestGroup, Duration)> {
    match steps.split(' ').next() {
        Some("put") => vec![(RequestGroup::Any, STEP)],
        Some("job") => vec![(RequestGroup::Writes("done/".into()), Duration::from_secs(5))],
        _ => Vec::new(),
    }
}

/// The first verdict after the fault. The steps after `|` are repeated. `*` is another number each time.
fn verdict(steps: &str) -> ScenarioVerdict {
    let (once, repeated) = steps.split_once(" | ").unwrap_or((steps, "wait"));
    let expected = Expected {
        within: Duration::from_secs(30),
        is_supervised: steps.contains("start"),
        has_invariant: steps.contains("holds"),
        has_probe: steps.contains("good") || steps.contains("bad"),
        profile: Profile {
            intervals: intervals(once),
            is_operator: once.starts_with("operator"),
            ..Profile::default()
        },
        ..Expected::default()
    };
    let mut service = ServiceModel::default();
    for event in [Event::Expected(expected), Event::Started, Event::Ready]
        .into_iter()
        .chain(events("list 2", 0))
    {
        service.read(Duration::ZERO, &event);
    }
    let all = once.split(", ").chain(repeated.split(", ").cycle());
    for (number, step) in (1..2000).zip(all) {
        events(step, number.into()).iter().for_each(|event| service.read(number * STEP, event));
        if let Some(verdict) = super::verdict(&service, number * STEP) {
            return verdict;
        }
    }
    panic!("no verdict: {steps}")
}

/// Each entry has steps, and the word of their verdict.
#[track_caller]
fn check(cases: &[(&str, &str)]) {
    let mut wrong = Vec::new();
    for (steps, expected) in cases {
        let found = word(&verdict(steps));
        if found != *expected {
            let steps = steps.replace("wait, ", "").replace("list 2, list 2, ", "");
            wrong.push(format!("{steps}: {found}, not {expected}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn each_rule_blames_its_bug_and_no_correct_service() {
    let lease = |ttl| format!("grant 1 7 {ttl}, register 1 7, renew 1 7, pause 1, {}", wait(ttl));
    let deposed = "grant 1 7 5, lock 1 7, work 1, pause 1, expire 1 7, b: grant 2 8 5, b: lock 2 8";
    check(&[
        ("watch 1 1, pause 1", "watch-on-lost-member"),
        ("watch 2 1, pause 1", "passed"),
        (&format!("watch 1 1, pause 1, {}closed 1 1, watch 2 2", wait(13)), "passed"),
        (&format!("watch 1 1, pause 1, {}closed 1 1, watch 2 2", wait(31)), "watch-on-lost-member"),
        (&format!("watch 1 1, pause 1 | {}list 2", wait(20)), "passed"),
        ("watch 1 1, kill 1, closed 1 1", "watch-abandoned"),
        ("watch 1 1, pause 1, cancel 1 1", "unproved"),
        ("watch 1 1, pause 1, cancel 1 1, put 2", "needs-probe"),
        ("watch 1 1, kill 1, closed 1 1, list 2", "needs-probe"),
        ("watch 1 1, kill 1, closed 1 1, watch-present 2 2", "needs-probe"),
        ("watch 1 1, kill 1, closed 1 1, list 2, watch-present 2 2", "passed"),
        ("watch 2 1, kill 1 | compacted 2 1, watch 2 1", "compacted-watch-repeated"),
        ("watch 2 1, kill 1, compacted 2 1, watch 2 2 9", "needs-probe"),
        ("watch 2 1, kill 1, compacted 2 1, watch 2 2 9, list 2", "passed"),
        ("watch 2 1, kill 1, compacted 2 1, list 2, watch 2 2 9", "passed"),
        ("watch 2 1, kill 1, compacted 2 1, count 2, watch 2 2 9", "needs-probe"),
        ("watch 1 1, kill 1, closed 1 1, list 2, change 2, watch-present 2 2", "needs-probe"),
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
        (&format!("{}expire 1 7", lease(5)), "dead-lease-not-replaced"),
        (&format!("{}expire 1 7, grant 2 8 5 | renew 2 8", lease(5)), "dead-lease-not-replaced"),
        (&format!("{}expire 1 7, grant 2 8 5, register 2 8 | renew 2 8", lease(5)), "passed"),
        (
            &format!("{}grant 2 8 5, {}expire 1 7 | renew 2 8", lease(3), "renew 2 8, ".repeat(20)),
            "dead-lease-not-replaced",
        ),
        (&format!("{deposed} | work 2, b: work 2, b: renew 2 8"), "former-lock-holder"),
        (&format!("{deposed}, work 2 | list 2, b: work 2, b: renew 2 8"), "passed"),
        (
            &format!("grant 1 7 60, register 1 7, renew 1 7, pause 1, {}renew 2 7", wait(40)),
            "passed",
        ),
        ("grant 1 7 5, register 1 7, pause 1, expire 1 7, list 2", "passed"),
        ("kill 1, list 2 | holds", "passed"),
        ("holds, kill 1, list 2", "unproved"),
        ("kill 1, list 2, holds-slowly", "unproved"),
        ("kill 1, list 2, hangs | holds", "unproved"),
        ("kill 1, list 2, holds, violated | holds", "invariant"),
        ("violated, holds, kill 1, list 2 | holds", "invariant"),
        ("kill 1, stall, violated | holds", "invariant"),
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
    ]);
}

#[test]
fn a_guess_is_a_warning_with_a_probe_and_fails_only_if_the_probe_confirms_it() {
    let gap = "watch 1 1, kill 1, closed 1 1, unnamed: change 2";
    let resumed = "watch-present 2 2";
    let led = "grant 1 7 5, lock 1 7, watch 1 1, kill 1, closed 1 1, expire 1 7, grant 2 9 5";
    let published = "grant 1 7 5, lock 1 7, register 1 7, kill 1, expire 1 7, grant 2 9 5";
    let successor = "b: grant 2 8 5, b: lock 2 8";
    let renewals = "renew 2 9, b: renew 2 8";
    check(&[
        (&format!("{gap}, {resumed}"), "needs-probe"),
        (&format!("{gap}, {resumed} | good"), "warning"),
        (&format!("{gap}, {resumed} | bad"), "probe"),
        // The probe has written in the gap, and has failed.
        (&format!("{gap}, bad-slowly, {resumed} | good"), "watch-gap"),
        (&format!("{gap}, bad-slowly, get 2, {resumed} | good"), "warning"),
        (&format!("{gap}, bad-slowly, {resumed}, unnamed: change 2 | good"), "warning"),
        (&format!("{gap}, bad-slowly, watch 2 2 1 | good"), "passed"),
        (&format!("{gap}, {}bad-slowly, {resumed} | good", wait(2)), "warning"),
        ("watch 1 1, pause 1, cancel 1 1, put 2 | good", "warning"),
        ("watch 1 1, pause 1, put 2 | good", "watch-on-lost-member"),
        ("watch 1 1, kill 1, closed 1 1, put 2 | good", "watch-abandoned"),
        ("grant 1 7 5, lock 1 7, watch 1 1, revoke 1 7, pause 1, put 2", "watch-on-lost-member"),
        ("watch 1 1, pause 1, closed 1 1, put 2 | lose 1 *", "requests-to-lost-member"),
        // A watch may end with its lock, unless waiters have it too, or the client gets the lock again.
        (&format!("{led}, {successor} | {renewals}"), "passed"),
        (&format!("b: watch 2 5, {led}, {successor} | {renewals}"), "watch-abandoned"),
        (&format!("{led}, lock 2 9 | renew 2 9"), "watch-abandoned"),
        (&format!("{published}, {successor} | {renewals}"), "needs-probe"),
        (&format!("{published}, {successor}, b: register 2 8 | {renewals}"), "passed"),
        (&format!("{published}, lock 2 9 | renew 2 9"), "needs-probe"),
        (&format!("{published}, lock 2 9, register 2 9 | renew 2 9"), "passed"),
    ]);
}

#[test]
fn a_pass_waits_for_rare_requests_and_for_leases_that_are_being_replaced() {
    let reads = "list 2, ".repeat(19);
    let replaced = "grant 1 7 5, register 1 7, renew 1 7, pause 1";
    let renewals = "renew 2 8, ".repeat(20);
    check(&[
        (&format!("job 1, pause 1 | {reads}job 2"), "passed"),
        (
            &format!("job 1, pause 1 | {reads}job 2, {reads}job 3, {reads}lose-job 1"),
            "requests-to-lost-member",
        ),
        // Its first write at the lost member comes after the deadline, and is repeated.
        (
            &format!(
                "job 1, pause 1, {}retry | {reads}job 2",
                format!("{reads}{reads}{reads}job 2, ").repeat(3)
            ),
            "passed",
        ),
        // Each retry has a new key.
        (&format!("job 1, pause 1 | {reads}job 2, {reads}lose-job 1, job 2"), "needs-probe"),
        (&format!("job 1, pause 1 | good, {reads}job 2, {reads}lose-job 1, job 2"), "warning"),
        (&format!("job 1, pause 1, lose-job 1, job 2 | {reads}job 2"), "passed"),
        // Its reads still go to the lost member, and its writes do so only by chance.
        (
            &format!(
                "job 1, pause 1 | {}lose-job 1, {reads}job 2",
                format!("retry, {reads}job 2, ").repeat(5)
            ),
            "requests-to-lost-member",
        ),
        (
            &format!("{replaced}, grant 2 8 5, renew 2 7, {renewals}expire 2 7 | renew 2 8"),
            "dead-lease-not-replaced",
        ),
        (
            &format!("{replaced}, renew 2 7, grant 2 8 5, {renewals}expire 2 7 | renew 2 8"),
            "dead-lease-not-replaced",
        ),
        (&format!("{replaced}, grant 2 8 5 | renew 2 7, renew 2 8"), "passed"),
    ]);
}

#[test]
fn a_pass_has_the_time_to_recover_and_what_was_checked() {
    let outage = "wait, ".repeat(79);
    for (steps, expected) in [
        (format!("watch 1 1, pause 1, {outage}watch 2 2"), "answers, 1 watch"),
        (format!("put 1, kill 1, {outage}put 2 | put 2 *"), "answers, regular requests"),
        (format!("operator, good, kill 1, {outage}bad | good"), "the probe"),
    ] {
        let ScenarioVerdict::Passed(Pass { time, checked, .. }) = verdict(&steps) else {
            panic!("{steps}")
        };
        assert_eq!((time, &*checked.to_string()), (Duration::from_secs(20), expected));
    }
}

#[test]
fn a_download_of_kubernetes_does_not_count_as_the_start_of_a_service() {
    let at = Duration::from_secs;
    let mut service = ServiceModel::default();
    let expected = Expected { within: at(30), ..Expected::default() };
    let start = [Event::Expected(expected)].into_iter().chain(events("kill 1", 1));
    for event in start.chain([Event::Started]) {
        service.read(Duration::ZERO, &event);
    }
    service.read(at(10), &Event::Download(DownloadEvent::Started));
    assert_eq!(super::verdict(&service, at(90)), None);
    service.read(at(100), &Event::Download(DownloadEvent::Done));
    // The ten seconds before the download count, so twenty are left.
    assert_eq!(super::verdict(&service, at(119)), None);
    assert_eq!(super::verdict(&service, at(121)).as_ref().map(word), Some("not-ready"));
}
