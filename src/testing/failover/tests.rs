//! The choice of scenarios, and the time before their faults.

use std::time::Duration;

use super::Scenario;
use super::advice::{Advisor, GivenFlags};
use super::scenario::ScenarioFault;
use super::summary::{Outcome, Summary};
use super::survey::{is_warm, profile};
use crate::model::hints::Circumstances;
use crate::model::tests::{STEP, events};
use crate::model::{MissingEvidence, ServiceModel};
use crate::rules::failover::{Cause, ScenarioVerdict, verdict};
use crate::state::State;
use crate::timeline::Timeline;
use crate::trace::seen::Library;
use crate::trace::{Event, Expected, InstanceExit, Profile, Reader, RequestGroup};

#[test]
fn a_fault_waits_for_the_lock_that_the_service_usually_takes() {
    let at = Duration::from_secs;
    let profile = Profile { has_lock: true, settling: at(5), ..Profile::default() };
    let mut service = ServiceModel::default();
    for event in
        [Event::Expected(Expected { profile, ..Expected::default() }), Event::Started, Event::Ready]
    {
        service.read(at(0), &event);
    }
    assert!(!is_warm(&service, at(15), false));
    events("lock 1 7", 1).iter().for_each(|event| service.read(at(15), event));
    assert!(!is_warm(&service, at(16), false) && is_warm(&service, at(17), false));
}

#[test]
fn an_operator_is_cut_off_only_if_another_instance_can_take_its_lease() {
    for (control_planes, has_lease_object, reason) in
        [(2, true, None), (1, true, Some("--clients")), (2, false, Some("leader election"))]
    {
        let profile =
            Profile { is_operator: true, control_planes, has_lease_object, ..Profile::default() };
        let found = ScenarioFault::CutOff.pointless(&profile);
        assert_eq!(found.is_some(), reason.is_some(), "{found:?}");
        assert!(found.unwrap_or_default().contains(reason.unwrap_or_default()), "{found:?}");
    }
    assert_eq!(ScenarioFault::CutOff.pointless(&Profile::default()), None);
}

#[test]
fn a_group_runs_once_unless_its_members_are_named() {
    for (list, expected) in [
        ("kill", "kill-leader"),
        ("kill-m1,kill-m2,kill-m3", "kill-m1 kill-m2 kill-m3"),
        ("kill,-kill-m1", "kill-m2 kill-m3"),
        ("-kill,-pause,-isolate,-start,-restart,-majority", "cut-off-instance expired-tokens"),
        (
            "+stale,-kill,-pause,-isolate,-start,-restart,-majority,-tokens",
            "stale-member cut-off-instance",
        ),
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
fn only_the_probes_that_fail_during_the_fault_are_kept_for_the_result() {
    let mut fault = events("kill 1", 1);
    let recovering = fault.split_off(fault.len() - 1);
    let failure = || events("bad", 2);
    let mut service = ServiceModel::default();
    for (second, step) in (1..).zip([failure(), fault, failure(), failure(), recovering, failure()])
    {
        step.iter().for_each(|event| service.read(Duration::from_secs(second), event));
    }
    let failed = service.probes.failed_during_fault.unwrap();
    assert_eq!((failed.count, &*failed.last_output), (2, "stale"));
}

#[test]
fn no_hint_asks_for_what_the_user_has_done_or_cannot_do() {
    let advisor = |library, has_moved, given| Advisor {
        fault: ScenarioFault::Isolate,
        client: Circumstances { library, lost: Some(State::Running), has_moved },
        given,
        has_lock: false,
    };
    let none = GivenFlags::default();
    let all = GivenFlags { probe: true, ready: true, invariant: true, supervised: true };
    let probe = Cause::Probe { failed: 3, all: 3, output: String::new(), suspects: Vec::new() };
    let exit = Cause::Exit(InstanceExit { name: None, code: 1 });
    let setting = "WithRequireLeader";
    assert!(advisor(Library::Go, false, none).for_cause(&probe).contains(setting));
    assert!(!advisor(Library::Go, true, none).for_cause(&probe).contains(setting));
    for library in [Library::Go, Library::Operator] {
        assert!(advisor(library, true, none).for_cause(&exit).contains("--supervised"));
        assert!(!advisor(library, true, all).for_cause(&exit).contains("--supervised"));
    }
    assert!(
        !advisor(Library::Go, true, all).for_missing(&MissingEvidence::Start).contains("--ready")
    );
    assert!(
        !advisor(Library::Go, true, all).for_missing(&MissingEvidence::Answer).contains("--probe")
    );
    let operator = advisor(Library::Operator, false, none);
    for hint in [operator.for_missing(&MissingEvidence::Answer), operator.for_cause(&Cause::Silent)]
    {
        assert!(!hint.contains("endpoints"), "{hint}");
    }
}

#[test]
fn the_survey_waits_until_a_rare_request_is_known_to_be_regular() {
    for (seconds, length, is_regular) in [
        (&[5, 10, 15][..], 15, true),
        (&[10, 20, 30], 30, true),
        (&[7], 23, false),
        (&[], 12, false),
    ] {
        let mut service = ServiceModel::default();
        [Event::Started, Event::Ready].iter().for_each(|event| service.read(Duration::ZERO, event));
        let (second, found) = (1..60)
            .find_map(|second| {
                let now = Duration::from_secs(second);
                let step = if seconds.contains(&second) { "job 1" } else { "list 1" };
                events(step, second).iter().for_each(|event| service.read(now, event));
                Some((second, profile(&service, now)?))
            })
            .unwrap();
        let interval = found.interval(&RequestGroup::Writes("done/".into()));
        assert_eq!((second, interval.is_some()), (length, is_regular), "{seconds:?}");
    }
}

/// The result of a scenario with a probe. The steps in `repeated` go on until there is a verdict.
fn summary_of(once: &str, repeated: &str) -> Summary {
    let within = Duration::from_secs(5);
    let mut service = ServiceModel::default();
    let mut timeline = Timeline::new("kvorum", String::new(), 1);
    let expected = Expected { within, has_probe: true, ..Expected::default() };
    let start = vec![Event::Expected(expected), Event::Started, Event::Ready];
    let steps = (1..1000).zip(once.split(", ").chain(repeated.split(", ").cycle()));
    for (number, step) in
        (0..).zip([start].into_iter().chain(steps.map(|(number, step)| events(step, number))))
    {
        let now = number * STEP;
        for event in step {
            service.read(now, &event);
            timeline.read(now, &event);
        }
        let Some(verdict) = verdict(&service, now) else { continue };
        timeline.finish(now);
        let scenario = Scenario::select("kill").unwrap()[0];
        return Summary {
            outcomes: vec![Outcome { timeline, ..Outcome::of(scenario, verdict) }],
            program: String::new(),
            within,
            given: GivenFlags { probe: true, ..GivenFlags::default() },
            length: now,
            command: String::new(),
            repeat: String::new(),
        };
    }
    panic!("no verdict: {once}")
}

#[test]
fn the_warning_and_the_summary_name_a_probe_that_repairs_a_gap() {
    let gap = "watch 1 1, kill 1, closed 1 1, unnamed: change 2, watch-present 2 2";
    for (probe, mentions) in [("unnamed: change 2, good", 2), ("good", 0)] {
        let text = summary_of(gap, probe).to_string();
        assert_eq!(text.matches("The probe rewrites \"jobs/1\"").count(), mentions, "{text}");
        assert!(
            text.contains("may keep stale data") && text.contains("a new key each time"),
            "{text}"
        );
        assert!(!text.contains("harmless"), "{text}");
    }
}

#[test]
fn a_failed_check_has_its_time_its_last_lines_and_a_mark_in_the_picture() {
    let summary = summary_of("list 2, holds, kill 1, holds", "violated");
    for text in [summary.to_string(), summary.to_json(), summary.to_junit()] {
        assert!(text.contains("UTC, 0.5 s after `kill m1`") && text.contains("a leads"), "{text}");
    }
    let page = summary.to_html();
    assert!(
        page.contains(">invariant</text>") && page.contains("failed at 1.25 s: a leads"),
        "{page}"
    );
    assert!(!page.contains("<leads>"), "{page}");

    let text = summary_of("list 2, kill 1, list 2", "bad").to_string();
    assert!(text.contains("UTC, 0.5 s after `kill m1`. It last failed at"), "{text}");
}

#[test]
fn the_page_lists_failures_first_and_the_terminal_keeps_the_order_of_the_run() {
    let mut summary = summary_of("list 2, holds, kill 1, holds", "violated");
    let passed = summary_of("list 2, kill 1, list 2", "good").outcomes.remove(0).verdict;
    assert!(matches!(passed, ScenarioVerdict::Passed(_)), "{passed:?}");
    let untested = ScenarioVerdict::Untested("no reason".to_owned());
    for (group, verdict) in [("isolate", untested), ("pause", passed)] {
        summary.outcomes.insert(0, Outcome::of(Scenario::select(group).unwrap()[0], verdict));
    }
    let places = |text: &str, before: &str| {
        ["kill", "isolate", "pause"]
            .map(|name| text.find(&format!("{before}{name}-leader")).unwrap())
    };
    let page = summary.to_html();
    assert!(places(&page, "<a href=\"#").is_sorted(), "{page}");
    assert!(places(&page, "<h2 id=\"").is_sorted(), "{page}");
    assert!(!page.contains("<pre></pre>"), "{page}");
    assert!(places(&summary.to_string(), "\n").iter().rev().is_sorted(), "{summary}");
}
