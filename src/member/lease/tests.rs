use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::error::Error;
use crate::pb::leasepb;

const NEVER: Duration = Duration::ZERO;
const INTERVAL: Duration = Duration::from_secs(300);

fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

fn key(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// A lessor with leases of `(id, ttl)`.
fn lessor(leases: &[(i64, i64)]) -> Lessor {
    let mut lessor = Lessor::default();
    for (id, ttl) in leases {
        lessor.grant(*id, *ttl).unwrap();
    }
    lessor
}

/// The leader's [`Expiry`] at time zero, with all leases of `lessor`.
fn leading(lessor: &Lessor, interval: Duration) -> Expiry {
    let mut expiry = Expiry::new(interval);
    for lease in lessor.iter() {
        expiry.schedule(lease, Duration::ZERO, Duration::ZERO);
    }
    expiry
}

#[test]
fn the_shortest_ttl_outlives_an_election() {
    let with = |heartbeat_ms, ticks| min_ttl_secs(Duration::from_millis(heartbeat_ms), ticks);
    assert_eq!(with(100, 10), 2);
    assert_eq!(with(100, 7), 1);
    assert_eq!(with(500, 10), 8);
    assert_eq!(with(10, 3), 1);
}

// etcd #14239: a lease with a negative id makes the members' states differ.
#[test]
fn a_grant_needs_a_free_id() {
    let mut lessor = lessor(&[(7, 60)]);
    assert_eq!(lessor.grant(7, 60), Err(Error::LeaseExists));
    assert_eq!(lessor.grant(0, 60), Err(Error::LeaseNotFound));
    assert_eq!(lessor.grant(8, MAX_TTL_SECS + 1), Err(Error::LeaseTtlTooLarge));
    assert_eq!(lessor.grant(-8, 60), Ok(()));
    assert_eq!(lessor.iter().map(Lease::id).collect::<Vec<_>>(), [-8, 7]);
    assert_eq!(lessor.iter_after(Some(-8)).map(Lease::id).collect::<Vec<_>>(), [7]);
}

#[test]
fn a_key_hangs_on_one_lease() {
    let mut lessor = lessor(&[(7, 60), (8, 60)]);
    lessor.attach(&key("b"), 7).unwrap();
    lessor.attach(&key("a"), 7).unwrap();
    lessor.attach(&key("c"), 7).unwrap();
    lessor.attach(&key("b"), 8).unwrap();
    assert_eq!(lessor.attach(&key("a"), 9), Err(Error::LeaseNotFound));
    assert_eq!(lessor.lease_of(b"a"), 7);
    assert_eq!(lessor.lease_of(b"b"), 8);
    lessor.attach(&key("c"), 0).unwrap();
    assert_eq!(lessor.lease_of(b"c"), 0);
    assert_eq!(lessor.revoke(7), Ok(vec![key("a")]));
    assert_eq!(lessor.revoke(7), Err(Error::LeaseNotFound));
    assert_eq!(lessor.lease_of(b"a"), 0);
    assert_eq!(lessor.revoke(8), Ok(vec![key("b")]));
    assert_eq!(lessor, Lessor::default());
}

#[test]
fn what_is_stored_comes_back() {
    let mut before = lessor(&[(7, 60), (-8, 90)]);
    before.attach(&key("a"), 7).unwrap();
    assert!(before.set_remaining(-8, 30).is_some());
    assert!(before.set_remaining(9, 30).is_none());
    let records: Vec<leasepb::Lease> = before.iter().map(Lease::to_record).collect();
    let mut after = Lessor::restore(records);
    assert_eq!(after.lease_of(b"a"), 0);
    after.attach(&key("a"), 7).unwrap();
    assert_eq!(after, before);
}

#[test]
fn a_lease_is_due_at_its_deadline_and_again_until_forgotten() {
    let lessor = lessor(&[(7, 10), (8, 5)]);
    let mut expiry = leading(&lessor, NEVER);
    assert_eq!(expiry.expired(secs(5) - Duration::from_nanos(1), 9), Vec::<i64>::new());
    assert_eq!(expiry.remaining(7, secs(4)), Some(secs(6)));
    assert_eq!(expiry.expired(secs(10), 1), [8]);
    assert_eq!(expiry.expired(secs(10), 9), [7]);
    assert_eq!(expiry.remaining(8, secs(10)), Some(Duration::ZERO));
    assert_eq!(expiry.renew(8, secs(10)), Renewal::Expired);
    assert_eq!(expiry.expired(secs(12), 9), Vec::<i64>::new());
    expiry.forget(8);
    assert_eq!(expiry.expired(secs(13), 9), [7]);
    assert_eq!(expiry.renew(8, secs(13)), Renewal::NotFound);
    assert_eq!(expiry.remaining(8, secs(13)), None);
    expiry.forget(7);
    assert_eq!(expiry.entries.len(), 0);
}

#[test]
fn a_keepalive_starts_the_ttl_afresh() {
    let lessor = lessor(&[(7, 10)]);
    let mut expiry = leading(&lessor, NEVER);
    assert_eq!(expiry.renew(7, secs(9)), Renewal::Renewed { ttl_secs: 10 });
    assert_eq!(expiry.expired(secs(18), 9), Vec::<i64>::new());
    assert_eq!(expiry.expired(secs(19), 9), [7]);
}

#[test]
fn the_longest_ttl_lasts_as_long() {
    const LONGEST_SECS: u64 = 9_000_000_000;
    let mut expiry = leading(&lessor(&[(7, LONGEST_SECS as i64)]), NEVER);
    assert_eq!(expiry.expired(secs(LONGEST_SECS - 1), 9), Vec::<i64>::new());
    assert_eq!(expiry.expired(secs(LONGEST_SECS), 9), [7]);
}

#[test]
fn a_lease_gets_its_first_deadline_once() {
    let lessor = lessor(&[(7, 10)]);
    let mut expiry = Expiry::new(INTERVAL);
    let lease = lessor.get(7).unwrap();
    assert_eq!(expiry.renew(7, secs(1)), Renewal::NotFound);
    expiry.schedule(lease, secs(100), secs(1));
    expiry.schedule(lease, secs(105), secs(1));
    assert_eq!(expiry.remaining(7, secs(100)), Some(secs(11)));
}

#[test]
fn a_keepalive_right_after_taking_over_takes_nothing_back() {
    let lessor = lessor(&[(7, 10)]);
    let mut expiry = Expiry::new(INTERVAL);
    // At 100.9 s, the previous leader may have told a client that its lease has ten seconds.
    expiry.schedule(lessor.get(7).unwrap(), secs(100), secs(1));
    assert_eq!(expiry.renew(7, secs(100)), Renewal::Renewed { ttl_secs: 10 });
    assert_eq!(expiry.expired(Duration::from_millis(110_999), 9), Vec::<i64>::new());
    assert_eq!(expiry.renew(7, secs(105)), Renewal::Renewed { ttl_secs: 10 });
    assert_eq!(expiry.expired(Duration::from_millis(114_999), 9), Vec::<i64>::new());
    assert_eq!(expiry.expired(secs(115), 9), [7]);
}

/// All remaining TTLs up to `until`, with the second in which each was due.
fn checkpoints(expiry: &mut Expiry, from: u64, until: u64) -> Vec<(u64, i64, i64)> {
    let at = |second| {
        let due = expiry.due_checkpoints(secs(second), 9);
        due.into_iter().map(move |(id, left)| (second, id, left)).collect::<Vec<_>>()
    };
    (from..=until).flat_map(at).collect()
}

#[test]
fn a_lease_that_nobody_renews_has_its_remainder_committed() {
    // TTLs of half an hour, one minute, and one too short for a lease checkpoint.
    let lessor = lessor(&[(7, 1800), (8, 60), (9, 2)]);
    let mut expiry = leading(&lessor, INTERVAL);
    let left = [
        (24, 8, 36),
        (48, 8, 12),
        (300, 7, 1500),
        (600, 7, 1200),
        (900, 7, 900),
        (1200, 7, 600),
        (1500, 7, 300),
    ];
    assert_eq!(checkpoints(&mut expiry, 0, 5000), left);
}

#[test]
fn leases_share_the_entry_that_has_their_remainders() {
    let leases: Vec<(i64, i64)> = (1..=5).map(|id| (id, 3600)).collect();
    let lessor = lessor(&leases);
    let mut expiry = Expiry::new(INTERVAL);
    for lease in lessor.iter() {
        // Grant the leases at intervals of nine seconds.
        expiry.schedule(lease, secs(9 * lease.id().unsigned_abs()), NEVER);
    }
    let moments: BTreeSet<u64> =
        checkpoints(&mut expiry, 0, 3600).into_iter().map(|(second, ..)| second).collect();
    assert_eq!(moments.len(), 11, "{moments:?}");
}

#[test]
fn a_lease_that_is_kept_alive_costs_no_writes() {
    let lessor = lessor(&[(1, 2), (2, 10), (3, 60), (4, 800)]);
    let mut expiry = leading(&lessor, INTERVAL);
    for tick in 0..20_000 {
        // etcd's client checks twice a second for leases of which a third of the TTL has passed.
        let now = Duration::from_millis(tick * 500);
        for lease in lessor.iter() {
            let third = lease.ttl_secs().unsigned_abs() * 1000 / 3 / 500 + 1;
            if tick % third == 0 {
                let renewed = Renewal::Renewed { ttl_secs: lease.ttl_secs() };
                assert_eq!(expiry.renew(lease.id(), now), renewed);
            }
        }
        assert_eq!(expiry.due_checkpoints(now, 9), []);
    }
    // A leadership transfer commits none either.
    assert_eq!(expiry.final_checkpoints(secs(10_000), None, 9), []);
}

#[test]
fn a_client_that_renews_late_costs_one_write() {
    let lessor = lessor(&[(7, 60)]);
    let mut expiry = leading(&lessor, secs(300));
    let mut written = 0;
    // Renew after half of the TTL.
    for now in (30..3000).step_by(30) {
        written += checkpoints(&mut expiry, now - 29, now).len();
        if let Renewal::CommitFirst { token } = expiry.renew(7, secs(now)) {
            expiry.renewal_committed(7, token);
            assert_eq!(expiry.renew(7, secs(now)), Renewal::Renewed { ttl_secs: 60 });
        }
    }
    assert_eq!(written, 1);
}

#[test]
fn a_leader_that_stops_hands_over_what_is_left() {
    let lessor = lessor(&[(-5, 10), (6, 10), (7, 100), (8, 100), (9, 100)]);
    let mut expiry = leading(&lessor, INTERVAL);
    assert_eq!(
        expiry.final_checkpoints(Duration::from_millis(999), None, 9),
        [],
        "nothing is over"
    );
    expiry.renew(8, secs(20));
    expiry.renew(9, secs(10));
    let now = Duration::from_millis(44_500);
    // Leases -5 and 6 have expired, but their revocation may not be committed any more. The client
    // of lease 8 is expected to renew it. The client of lease 9 is late with its keepalive.
    assert_eq!(expiry.final_checkpoints(now, None, 3), [(-5, 1), (6, 1), (7, 56)]);
    assert_eq!(expiry.final_checkpoints(now, Some(7), 3), [(9, 66)]);
    assert!(matches!(expiry.renew(7, now), Renewal::CommitFirst { .. }));
    assert_eq!(expiry.renew(8, now), Renewal::Renewed { ttl_secs: 100 });
}

/// Simulates leaders that each lead for `uptime`. Returns how long a lease of `ttl_secs` lives.
fn lives_for(ttl_secs: i64, extend: Duration, uptime: Duration, in_order: bool) -> Duration {
    let mut lessor = lessor(&[(7, ttl_secs)]);
    let tick = Duration::from_millis(100);
    let mut lived = Duration::ZERO;
    while lived < 20 * secs(ttl_secs.unsigned_abs()) {
        let mut expiry = Expiry::new(INTERVAL);
        // The member's clock does not start when it becomes leader.
        let began = Duration::from_millis(12_345);
        expiry.schedule(lessor.get(7).unwrap(), began, extend);
        let mut now = began;
        while now < began + uptime {
            now += tick;
            lived += tick;
            if !expiry.expired(now, 9).is_empty() {
                return lived;
            }
            for (id, left) in expiry.due_checkpoints(now, 9) {
                lessor.set_remaining(id, left);
            }
        }
        if in_order {
            for (id, left) in expiry.final_checkpoints(now, None, 9) {
                lessor.set_remaining(id, left);
            }
        }
    }
    panic!("a lease of {ttl_secs} s lives for ever when leaders stay for {uptime:?}");
}

#[test]
fn a_lease_ends_however_often_leaders_change() {
    for extend in [1, 10].map(secs) {
        for ttl_secs in [15_i64, 60, 3600] {
            let ttl = secs(ttl_secs.unsigned_abs());
            for uptime_ms in [1_000, 1_500, 4_000, 7_300, 60_000, 1_000_000] {
                let uptime = Duration::from_millis(uptime_ms);
                let lived = lives_for(ttl_secs, extend, uptime, true);
                // Remaining TTLs are whole seconds, so each leader change may add one second.
                let changes = u32::try_from(ttl.as_secs() * 1000 / uptime_ms).unwrap() + 2;
                let most = 2 * ttl.min(changes * secs(1)) + ttl + extend;
                assert!(ttl <= lived && lived <= most, "{ttl:?} {uptime:?}: {lived:?}");
            }
            // Leaders that crash must lead until the first remaining TTL is committed. After that,
            // up to half of the elapsed time is lost.
            let uptime = extend + (ttl / 3 + secs(1)).min(INTERVAL) * 6 / 5 + secs(2);
            let lived = lives_for(ttl_secs, extend, uptime, false);
            assert!(ttl <= lived && lived <= 3 * ttl + extend, "{ttl:?} {uptime:?}: {lived:?}");
        }
    }
}

#[test]
fn no_checkpoints_without_an_interval() {
    let lessor = lessor(&[(7, MAX_TTL_SECS)]);
    let mut expiry = leading(&lessor, NEVER);
    assert_eq!(expiry.due_checkpoints(secs(1_000_000), 9), []);
    assert_eq!(expiry.renew(7, secs(1_000_000)), Renewal::Renewed { ttl_secs: MAX_TTL_SECS });
}

#[test]
fn a_new_leader_goes_by_the_committed_remainder() {
    let mut lessor = lessor(&[(7, 1000)]);
    lessor.set_remaining(7, 400);
    let mut expiry = Expiry::new(INTERVAL);
    expiry.schedule(lessor.get(7).unwrap(), secs(50), secs(1));
    assert_eq!(expiry.remaining(7, secs(50)), Some(secs(400)), "no extension");
    assert!(matches!(expiry.renew(7, secs(60)), Renewal::CommitFirst { .. }));
}

// etcd #17132: the third leader restarts the whole TTL of a lease.
#[test]
fn the_committed_remainder_outlives_any_number_of_leaders() {
    let mut lessor = lessor(&[(7, 1000)]);
    lessor.set_remaining(7, 400);
    for leader in 1..=4 {
        let now = secs(50 * leader);
        let mut expiry = Expiry::new(INTERVAL);
        expiry.schedule(lessor.get(7).unwrap(), now, secs(1));
        assert_eq!(expiry.remaining(7, now), Some(secs(400)), "leader {leader}");
        lessor = Lessor::restore(lessor.iter().map(Lease::to_record));
    }
}

#[test]
fn a_renewal_takes_back_what_the_log_holds() {
    let lessor = lessor(&[(7, 1000)]);
    let mut expiry = leading(&lessor, INTERVAL);
    assert_eq!(expiry.due_checkpoints(secs(300), 9), [(7, 700)]);
    let Renewal::CommitFirst { token } = expiry.renew(7, secs(400)) else { panic!() };
    assert_eq!(expiry.remaining(7, secs(400)), Some(secs(600)), "nothing has changed yet");
    // Another remaining TTL is proposed before the first one is cancelled.
    assert_eq!(expiry.due_checkpoints(secs(600), 9), [(7, 400)]);
    expiry.renewal_committed(7, token);
    let Renewal::CommitFirst { token: second } = expiry.renew(7, secs(601)) else { panic!() };
    assert_ne!(token, second);
    expiry.renewal_committed(7, second);
    expiry.renewal_committed(7, token);
    assert_eq!(expiry.renew(7, secs(602)), Renewal::Renewed { ttl_secs: 1000 });
    assert_eq!(expiry.remaining(7, secs(602)), Some(secs(1000)));
}

#[derive(Debug, Clone)]
enum Action {
    Grant(i64),
    Revoke(i64),
    Attach(u8, i64),
    Detach(u8),
}

fn any_action() -> impl Strategy<Value = Action> {
    let id = || 0..6_i64;
    prop_oneof![
        2 => id().prop_map(Action::Grant),
        1 => id().prop_map(Action::Revoke),
        6 => (0..8_u8, id()).prop_map(|(key, id)| Action::Attach(key, id)),
        2 => (0..8_u8).prop_map(Action::Detach),
    ]
}

#[derive(Debug, Clone)]
enum Tick {
    /// Grants or schedules a lease of this TTL.
    Grant(i64, i64),
    Renew(i64),
    Forget(i64),
    Pass(u64),
    Expired(usize),
}

fn any_tick() -> impl Strategy<Value = Tick> {
    let id = || 1..8_i64;
    prop_oneof![
        3 => (id(), 2..30_i64).prop_map(|(id, ttl)| Tick::Grant(id, ttl)),
        3 => id().prop_map(Tick::Renew),
        1 => id().prop_map(Tick::Forget),
        4 => (0..5000_u64).prop_map(Tick::Pass),
        3 => (1..4_usize).prop_map(Tick::Expired),
    ]
}

proptest! {
    #[test]
    fn the_lessor_does_what_two_plain_maps_do(actions in prop::collection::vec(any_action(), 0..80)) {
        let mut lessor = Lessor::default();
        let mut ids = BTreeSet::new();
        let mut owner: BTreeMap<u8, i64> = BTreeMap::new();
        for action in actions {
            match action {
                Action::Grant(id) => {
                    prop_assert_eq!(lessor.grant(id, 10).is_ok(), id != 0 && ids.insert(id));
                }
                Action::Revoke(id) => {
                    let known = ids.remove(&id);
                    let keys: Vec<Bytes> = owner
                        .iter()
                        .filter(|(_, lease)| **lease == id)
                        .map(|(key, _)| Bytes::from(vec![*key]))
                        .collect();
                    owner.retain(|_, lease| *lease != id);
                    prop_assert_eq!(lessor.revoke(id).ok(), known.then_some(keys));
                }
                Action::Attach(key, id) => {
                    let known = id == 0 || ids.contains(&id);
                    prop_assert_eq!(lessor.attach(&Bytes::from(vec![key]), id).is_ok(), known);
                    if id == 0 {
                        owner.remove(&key);
                    } else if known {
                        owner.insert(key, id);
                    }
                }
                Action::Detach(key) => {
                    lessor.detach(&[key]);
                    owner.remove(&key);
                }
            }
            for key in 0..8_u8 {
                prop_assert_eq!(lessor.lease_of(&[key]), owner.get(&key).copied().unwrap_or(0));
            }
            prop_assert_eq!(lessor.iter().map(|lease| lease.key_count()).sum::<usize>(), owner.len());
            for (lease, start) in lessor.iter().flat_map(|lease| (0..9).map(move |start| (lease, start))) {
                let first = owner.range(start..).find(|(_, id)| **id == lease.id()).map(|(key, _)| *key);
                prop_assert_eq!(lease.first_key_from(&vec![start].into()).map(|key| key[0]), first);
            }
            prop_assert!(lessor.iter().map(Lease::id).eq(ids.iter().copied()));
            prop_assert_eq!(lessor.iter().len(), ids.len());
        }
    }

    /// Compares [`Expiry`] with deadlines in a plain map that is searched linearly.
    #[test]
    fn expiry_does_what_a_plain_map_does(ticks in prop::collection::vec(any_tick(), 0..120)) {
        let mut now = Duration::ZERO;
        let mut expiry = Expiry::new(NEVER);
        // id -> (TTL, deadline, time of the next report)
        let mut plain: BTreeMap<i64, (i64, Duration, Duration)> = BTreeMap::new();
        for tick in ticks {
            match tick {
                Tick::Grant(id, ttl) => {
                    expiry.schedule(lessor(&[(id, ttl)]).get(id).unwrap(), now, Duration::ZERO);
                    let deadline = now + secs(ttl.unsigned_abs());
                    plain.entry(id).or_insert((ttl, deadline, deadline));
                }
                Tick::Renew(id) => {
                    let expected = match plain.get_mut(&id) {
                        None => Renewal::NotFound,
                        Some((_, deadline, _)) if *deadline <= now => Renewal::Expired,
                        Some((ttl, deadline, report)) => {
                            *deadline = now + secs(ttl.unsigned_abs());
                            *report = *deadline;
                            Renewal::Renewed { ttl_secs: *ttl }
                        }
                    };
                    prop_assert_eq!(expiry.renew(id, now), expected);
                }
                Tick::Forget(id) => {
                    expiry.forget(id);
                    plain.remove(&id);
                }
                Tick::Pass(millis) => now += Duration::from_millis(millis),
                Tick::Expired(max) => {
                    let mut due: Vec<(Duration, i64)> = plain
                        .iter()
                        .filter(|(_, (_, _, report))| *report <= now)
                        .map(|(id, (_, _, report))| (*report, *id))
                        .collect();
                    due.sort();
                    due.truncate(max);
                    let due: Vec<i64> = due.into_iter().map(|(_, id)| id).collect();
                    for id in &due {
                        plain.get_mut(id).unwrap().2 = now + expiry::REVOKE_RETRY;
                    }
                    prop_assert_eq!(expiry.expired(now, max), due);
                }
            }
            prop_assert_eq!(expiry.entries.len(), plain.len());
            for (id, (_, deadline, _)) in &plain {
                prop_assert_eq!(expiry.remaining(*id, now), Some(deadline.saturating_sub(now)));
            }
        }
    }
}
