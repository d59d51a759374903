//! The choice of scenarios, and the time before their faults.

use std::time::Duration;

use super::Scenario;
use super::survey::is_warm;
use crate::testing::model::ServiceModel;
use crate::testing::model::tests::events;
use crate::testing::trace::{Event, Expected, Profile, Reader};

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
