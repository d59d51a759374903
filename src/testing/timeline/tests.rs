use super::*;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn act(timeline: &mut Timeline, at: u64, action: &str, member: Option<&str>) {
    let index = timeline.record_action(ms(at), &action.parse().unwrap(), member.map(str::to_owned));
    timeline.record_effect(index, ms(at + 1), Ok(()));
}

fn state(at: u64, state: State, is_leader: bool, term: u64) -> MemberState {
    MemberState { at: ms(at), state, is_leader, term }
}

/// Three members for five seconds. The leader m1 is killed after one second and restarted after
/// three. The others have a leader after 300 ms.
pub(crate) fn leader_is_killed() -> Timeline {
    let mut timeline =
        Timeline::new("etcd 3.7.4", "at 1s: kill leader, after 2s restart all".to_owned(), 1);
    act(&mut timeline, 1000, "kill leader", Some("m1"));
    act(&mut timeline, 3000, "restart all", None);
    for at in (0..5000).step_by(10) {
        let is_down = (1000..3000).contains(&at);
        let run = |is_down| if is_down { State::Down } else { State::Running };
        let term = if at < 1300 { 2 } else { 3 };
        let of_m1 = if at < 3000 { 2 } else { 3 };
        timeline.record_member("m1", state(at, run(is_down), at < 1000, of_m1));
        timeline.record_member("m2", state(at, State::Running, at >= 1300, term));
        timeline.record_member("m3", state(at, State::Running, false, term));
        for member in ["m1", "m2", "m3"] {
            let result = if is_down && member == "m1" {
                Err("the member <m1> is down".to_owned())
            } else {
                Ok(())
            };
            let waits = member != "m1" && (1000..1300).contains(&at);
            let answered = ms(if waits { 1300 } else { at + 1 });
            timeline.record_request(WRITES, Some(member), ms(at), answered, result.clone());
            timeline.record_request(READS, Some(member), ms(at), answered, result);
        }
    }
    timeline.finish(ms(5000));
    timeline
}

#[test]
fn each_action_has_the_time_without_answers() {
    let timeline = leader_is_killed();
    let expected = |kind: &str| Unavailable {
        requests: kind.to_owned(),
        cluster: ms(300),
        members: vec![
            ("m1".to_owned(), ms(2001)),
            ("m2".to_owned(), ms(300)),
            ("m3".to_owned(), ms(300)),
        ],
    };
    assert_eq!(timeline.unavailable(0), [expected(WRITES), expected(READS)]);
    for unavailable in timeline.unavailable(1) {
        assert_eq!((unavailable.cluster, unavailable.members.len()), (ms(0), 0));
    }
    assert_eq!(timeline.longest_outage(WRITES), ms(300));
    assert_eq!(timeline.longest_outage("unknown"), ms(0));
}

#[test]
fn leaders_are_listed_once_for_each_term() {
    let timeline = leader_is_killed();
    let first = Leader { at: ms(0), member: "m1".to_owned(), term: 2 };
    let second = Leader { at: ms(1300), member: "m2".to_owned(), term: 3 };
    assert_eq!(timeline.leaders(), [first, second.clone()]);
    assert_eq!(timeline.leader_after(0), Some(&second));
    assert_eq!(timeline.leader_after(1), None);
    // States are stored when they change.
    assert_eq!(timeline.members()[0].states.len(), 3);
    assert_eq!(timeline.members()[2].states.len(), 2);
}

#[test]
fn failed_and_slow_requests_in_a_row_are_one_disturbance() {
    let found = leader_is_killed().disturbances();
    assert_eq!(found.len(), 6, "{found:?}");
    let of_m1 = found.iter().find(|one| one.member.as_deref() == Some("m1")).unwrap();
    assert_eq!((of_m1.from, of_m1.to, of_m1.count), (ms(1000), ms(2991), 200));
    assert_eq!(of_m1.error.as_deref(), Some("the member <m1> is down"));
    let of_m2 = found.iter().find(|one| one.member.as_deref() == Some("m2")).unwrap();
    // The last requests of the outage are answered within the limit.
    assert_eq!((of_m2.count, of_m2.slowest, of_m2.error.as_deref()), (25, ms(300), None));
}

/// The outages of requests with these times: sent, answered, success.
fn outages(requests: &[(u64, u64, bool)]) -> Vec<(u64, u64)> {
    let mut timeline = Timeline::default();
    for (sent, answered, succeeds) in requests {
        let result = if *succeeds { Ok(()) } else { Err("timeout".to_owned()) };
        timeline.record_request("own", None, ms(*sent), ms(*answered), result);
    }
    timeline.finish(ms(10_000));
    let millis = |time: Duration| time.as_millis() as u64;
    let outages = timeline.outages("own");
    outages.iter().map(|outage| (millis(outage.from), millis(outage.to))).collect()
}

#[test]
fn unavailable_is_how_long_a_client_waits_for_success() {
    // Rare requests are no outage.
    assert_eq!(outages(&[(0, 1, true), (5000, 5001, true), (9999, 10_000, true)]), []);
    // A slow request.
    assert_eq!(outages(&[(0, 1, true), (100, 400, true), (500, 501, true)]), [(100, 400)]);
    // Failures, until the next success.
    let failures = [(100, 101, false), (200, 201, false), (300, 301, true)];
    assert_eq!(outages(&failures), [(100, 301)]);
    // One request gets stuck, and the next one succeeds at once.
    assert_eq!(outages(&[(100, 2100, false), (120, 121, true)]), []);
    // Two outages, and one that lasts until the end.
    let several = [(0, 100, true), (100, 101, true), (200, 300, true), (9000, 9001, false)];
    assert_eq!(outages(&several), [(0, 100), (200, 300), (9000, 10_000)]);
    // Overlapping requests are one outage.
    assert_eq!(outages(&[(0, 100, true), (40, 200, true), (60, 200, true)]), [(0, 200)]);
}

/// The outages of a cluster with m1 and m2, without answers from 1000 to 1500 ms and from 4000 to
/// 4500 ms. `m3` exists from `added` to `removed`.
fn outages_with_m3(added: u64, removed: u64) -> Vec<(u64, u64)> {
    let mut timeline = Timeline::default();
    for at in (0..6000).step_by(10) {
        let now = if at < removed { State::Running } else { State::Removed };
        if at >= added {
            timeline.record_member("m3", state(at, now, false, 2));
        }
        let exists = (added..removed).contains(&at);
        for member in ["m1", "m2", "m3"].into_iter().take(if exists { 3 } else { 2 }) {
            let answered = match at {
                1000..1500 => 1500,
                4000..4500 => 4500,
                _ => at + 1,
            };
            timeline.record_request(WRITES, Some(member), ms(at), ms(answered), Ok(()));
        }
    }
    timeline.finish(ms(6000));
    let millis = |time: Duration| time.as_millis() as u64;
    let outages = timeline.outages(WRITES);
    outages.iter().map(|outage| (millis(outage.from), millis(outage.to))).collect()
}

#[test]
fn outages_stay_when_members_are_added_or_removed() {
    let expected = [(1000, 1500), (4000, 4500)];
    assert_eq!(outages_with_m3(0, 6000), expected);
    assert_eq!(outages_with_m3(2000, 6000), expected, "added after an outage");
    assert_eq!(outages_with_m3(0, 3000), expected, "removed before an outage");
    assert_eq!(outages_with_m3(1200, 4200), expected, "added and removed during outages");
}

#[test]
fn an_outage_of_a_removed_member_ends_with_its_removal() {
    let mut timeline = Timeline::default();
    timeline.record_member("m1", state(0, State::Running, false, 2));
    timeline.record_member("m1", state(500, State::Removed, false, 2));
    timeline.record_request(WRITES, Some("m1"), ms(100), ms(101), Err("down".to_owned()));
    timeline.record_request(WRITES, Some("m2"), ms(100), ms(101), Ok(()));
    timeline.finish(ms(2000));
    let outage = Outage { from: ms(100), to: ms(500), action: None };
    assert_eq!(timeline.series()[0].outages, [outage]);
    assert_eq!(timeline.outages(WRITES), []);
}

#[test]
fn an_outage_belongs_to_the_last_action_before_it() {
    let mut timeline = Timeline::default();
    for (at, text) in [(100, "partition m1 m2 m3"), (500, "heal"), (900, "isolate m1")] {
        act(&mut timeline, at, text, None);
    }
    act(&mut timeline, 1100, "heal", None);
    // The second one was sent before the action, the last one after it. Both end after `heal`.
    for (sent, answered) in [(20, 80), (95, 600), (700, 800), (905, 1200)] {
        timeline.record_request(WRITES, Some("m1"), ms(sent), ms(answered), Ok(()));
    }
    timeline.finish(ms(2000));
    let actions = timeline.outages(WRITES).iter().map(|outage| outage.action).collect::<Vec<_>>();
    assert_eq!(actions, [None, Some(0), Some(1), Some(2)]);
}

#[test]
fn an_action_without_an_effect_has_an_error() {
    let mut timeline = Timeline::default();
    timeline.record_action(ms(1), &"kill leader".parse().unwrap(), None);
    timeline.finish(ms(2));
    assert!(timeline.actions()[0].error.as_ref().unwrap().contains("no effect"));
}

#[test]
fn requests_beyond_the_limit_are_counted() {
    let mut timeline = Timeline { recorded: MAX_REQUESTS - 1, ..Timeline::default() };
    for _ in 0..3 {
        timeline.record_request("own", None, ms(0), ms(1), Ok(()));
    }
    assert_eq!((timeline.series[0].counts().all, timeline.not_recorded()), (1, 2));
}
