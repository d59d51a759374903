//! Compares the members' states every second while entries are applied.
//!
//! ```text
//! index    …1000    2048    3310             milestones, and the newest index of recent rounds
//! own      …1000 ✓  2048 ✓  3310 ✓
//! peer 7   …1000 ✓  2048 ✓  3310 ✓
//! peer 9   …1000 ✓  2048 ✗   –               2048 differs: alarm for 9. 3310: 9 only lags behind
//! ```
//!
//! Each member asks the others for their rolling hashes ([`crate::state::rolling`]) at indexes that
//! it has applied, and compares them with its own. If hashes differ, a majority decides which is
//! right, as in etcd's check of compaction hashes. The CORRUPT alarm is raised for the members with
//! another hash. A member that finds itself among them stops at once, so that it no longer serves
//! clients or leads. There may be no majority: the cluster has two members, or the others do not
//! answer for [`UNDECIDED_ROUNDS`]. Then the alarm is raised for member 0, which means the whole
//! cluster, and no member stops.
//!
//! An alarm alone does not stop a member: any client can raise one, and it may be older than the
//! state. While an alarm names a member, that member repeatedly compares all its data with the
//! others' ([`super::hash_checks`]) and stops if a majority has different data. A member that starts
//! does this before it serves clients.
//!
//! While any CORRUPT alarm is active, all members refuse writes. Operators replace the named member
//! and disarm the alarm. If they disarm it too early, it is raised again.
//!
//! The rolling hash is a chain: each hash covers all entries before it. So a member that agreed at
//! an index is not asked for that index again.
//!
//! A *milestone* is the hash at a multiple of 1024. Members keep milestones longer than other hashes, so that they can
//! be compared even when they are far apart.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::vote::{Vote, vote};
use crate::engine::Engine;
use crate::error::advice::re_add;
use crate::os::task;
use crate::pb::etcdserverpb::AlarmType;
use crate::pb::kvorumpb::RollingHashesRequest;
use crate::runtime::stop_file::StopFile;
use crate::snapshot::rolling_hashes::At;

/// Time between two rounds. A round without new entries sends no requests.
const INTERVAL: Duration = Duration::from_secs(1);
/// Number of recent rounds whose newest index is compared, for members that lag behind.
const SAMPLES_MAX: usize = 32;
/// Number of milestones that are compared, for members that lag further behind.
const MILESTONES_MAX: usize = 32;
/// Timeout of a call to another member.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of undecided rounds before the check stops waiting for members that have not answered.
const UNDECIDED_ROUNDS: u32 = 10;
/// Interval at which a member that the CORRUPT alarm names compares all its data. The comparison
/// reads all data.
const VERIFY_ALARM_INTERVAL: Duration = Duration::from_secs(60);
/// How long a starting member waits for enough answers before it serves clients anyway. If it never
/// served, nobody could disarm the alarm.
const VERIFY_AT_START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a corrupt member waits for its own alarm before it stops.
const ALARM_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of a round.
#[derive(Debug, PartialEq, Eq)]
enum RoundResult {
    /// No hashes differ.
    Agreed,
    /// The hash of these members at the index differs from the hash of a majority.
    Diverged { index: u64, members: Vec<u64> },
    /// The hashes at the index differ, and none has a majority. `all` tells whether all members
    /// have answered.
    Undecided { index: u64, all: bool },
}

/// The hashes that a member returned, by index.
type HashesByIndex = BTreeMap<u64, u64>;

/// The highest index at which each other member is known to agree.
type AgreedUpTo = BTreeMap<u64, u64>;

/// Compares the hashes of `this` member, newest first, with the answers of the others. `agreed` has the highest index
/// at which each of them matched in earlier rounds. The newest index at which a majority outvotes a member decides the
/// result.
fn judge(
    this: u64,
    own: &[At],
    others: &[u64],
    agreed: &AgreedUpTo,
    answers: &BTreeMap<u64, HashesByIndex>,
) -> RoundResult {
    let members = others.len().saturating_add(1);
    let mut verdict = RoundResult::Agreed;
    for At { index, hash } in own {
        let mut hashes = vec![(this, *hash)];
        for other in others {
            let answered = answers.get(other).and_then(|answer| answer.get(index)).copied();
            // The hashes form a chain: a member that agreed at this index or a later one has the same hash.
            let has_agreed = agreed.get(other).is_some_and(|upto| upto >= index);
            if let Some(theirs) = answered {
                hashes.push((*other, theirs));
            } else if has_agreed {
                hashes.push((*other, *hash));
            }
        }
        let all = hashes.len() == members;
        match vote(members, &hashes) {
            Vote::Equal => {}
            Vote::Outvoted(members) => return RoundResult::Diverged { index: *index, members },
            // The loop goes on, because an older index may still have a majority. The first undecided index is kept as
            // the fallback. One that all members answered for replaces it, because `act_on` need not wait then.
            Vote::NoMajority if all || verdict == RoundResult::Agreed => {
                verdict = RoundResult::Undecided { index: *index, all };
            }
            Vote::NoMajority => {}
        }
    }
    verdict
}

/// Records the highest index at which each member agreed.
fn note_agreed(agreed: &mut AgreedUpTo, own: &[At], answers: &BTreeMap<u64, HashesByIndex>) {
    for (other, answer) in answers {
        let equal = own.iter().filter(|at| answer.get(&at.index) == Some(&at.hash));
        if let Some(newest) = equal.map(|at| at.index).max() {
            let upto = agreed.entry(*other).or_default();
            *upto = newest.max(*upto);
        }
    }
}

/// The state that is kept between rounds.
#[derive(Default)]
struct Rounds {
    /// How often the state had been replaced by another member's snapshot.
    replaced: u64,
    /// The newest index and hash of each recent round.
    samples: VecDeque<At>,
    agreed: AgreedUpTo,
    /// Number of consecutive undecided rounds.
    undecided: u32,
    /// The members that were already reported in the log.
    logged: BTreeSet<u64>,
}

impl Engine {
    /// Compares this member with the others until the future is dropped or the member has to stop.
    #[doc(hidden)]
    pub async fn compare_states(self) {
        let mut rounds = Rounds::default();
        // While a CORRUPT alarm names this member, it compares all its data periodically. `next_verification` is the
        // time of the next comparison. It is `None` without an alarm, so that a new alarm is verified at once. An
        // alarm from before the start can wait, because `verify_alarm_at_start` handles it.
        let mut next_verification =
            self.is_named_corrupt().then(|| Instant::now() + VERIFY_ALARM_INTERVAL);
        let mut ticks = interval(INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.parts.shared.fatal.get().is_none() {
            ticks.tick().await;
            self.compare(&mut rounds).await;
            if !self.is_named_corrupt() {
                next_verification = None;
            } else if next_verification.is_none_or(|at| at <= Instant::now()) {
                self.verify_alarm().await;
                next_verification = Some(Instant::now() + VERIFY_ALARM_INTERVAL);
            }
        }
    }

    /// The rolling hash of all entries up to an index, if it is still stored.
    #[doc(hidden)]
    pub fn rolling_hash(&self, index: u64) -> Option<u64> {
        self.parts.shared.rolling_hashes.get(index)
    }

    /// Whether the CORRUPT alarm is active for this member.
    fn is_named_corrupt(&self) -> bool {
        self.is_alarm_active(AlarmType::Corrupt, self.member_id())
    }

    /// Checks a CORRUPT alarm that names this member before the member serves clients. Stops the
    /// member if a majority has different data. Gives up if too few others answer.
    #[doc(hidden)]
    pub async fn verify_alarm_at_start(&self) {
        if !self.is_named_corrupt() {
            return;
        }
        let verification = async {
            // The rolling hash also covers leases and members, which HashKV does not.
            self.compare(&mut Rounds::default()).await;
            let is_stopped = || self.parts.shared.fatal.get().is_some();
            // Retry until the member stops, enough members have answered, or the alarm is disarmed.
            while !is_stopped() && !self.verify_alarm().await && self.is_named_corrupt() {
                sleep(INTERVAL).await;
            }
        };
        // If the time runs out, serve anyway: writes are refused while the alarm is active.
        let limit = self.peers().timeouts().nested(VERIFY_AT_START_TIMEOUT);
        let _ = timeout(limit, verification).await;
    }

    /// Compares all data with the others, because the CORRUPT alarm names this member. Stops the
    /// member if a majority has different data. Returns whether enough members answered.
    async fn verify_alarm(&self) -> bool {
        let is_outvoted = self.is_outvoted().await;
        match is_outvoted {
            Some(true) => self.stop_as_corrupt("its data differs from the data of a majority"),
            Some(false) => tracing::warn!(
                "the CORRUPT alarm names this member, but no majority has different data: disarm \
                 the alarm (etcdctl alarm disarm)"
            ),
            None => tracing::warn!(
                "the CORRUPT alarm names this member, but too few members answered to check its \
                 data: start the other members"
            ),
        }
        is_outvoted.is_some()
    }

    /// Stops this member with a fatal error that tells the operator how to replace it.
    fn stop_as_corrupt(&self, why: &str) {
        let this = self.member_id();
        self.parts.shared.fatal.raise(
            "self-check",
            format!(
                "the data of this member is corrupt: {why}. To repair it, {}. Then disarm the alarm \
                 (`etcdctl alarm disarm`)",
                re_add(this)
            ),
        );
    }

    /// Runs one round: fetches the peers' rolling hashes, compares them with this member's, and acts on the result.
    async fn compare(&self, rounds: &mut Rounds) {
        let hashes = &self.parts.shared.rolling_hashes;
        let replaced = hashes.replaced();
        // `replaced` counts the installed snapshots. Each one invalidates the results of earlier rounds.
        if rounds.replaced != replaced {
            *rounds = Rounds { replaced, ..Rounds::default() };
        }
        // The newest hash becomes a sample. Samples of recent rounds are kept, so that a lagging member can be compared
        // once it has applied their indexes.
        if let Some(newest) = hashes.newest()
            && rounds.samples.back() != Some(&newest)
        {
            if rounds.samples.len() >= SAMPLES_MAX {
                rounds.samples.pop_front();
            }
            rounds.samples.push_back(newest);
        }
        let this = self.member_id();
        let others = self.other_members();
        rounds.agreed.retain(|id, _| others.contains(id));
        // Compare only the indexes that some member has not yet agreed on, newest first.
        let all_agree_upto = others
            .iter()
            .map(|id| rounds.agreed.get(id).copied().unwrap_or_default())
            .min()
            .unwrap_or(u64::MAX);
        let mut own = hashes.milestones(all_agree_upto, MILESTONES_MAX);
        own.extend(rounds.samples.iter().filter(|at| at.index > all_agree_upto));
        own.sort_unstable_by_key(|at| std::cmp::Reverse(at.index));
        own.dedup();
        if own.is_empty() {
            return;
        }
        let answers = self.fetch_rolling_hashes(&own, &others, &rounds.agreed).await;
        // If a snapshot was installed during the calls, `own` is stale.
        if hashes.replaced() != rounds.replaced {
            return;
        }
        let verdict = judge(this, &own, &others, &rounds.agreed, &answers);
        note_agreed(&mut rounds.agreed, &own, &answers);
        self.act_on(verdict, rounds).await;
    }

    /// Asks each peer for its hashes at the indexes of `own` that it has not yet agreed on. Omits peers that do not
    /// respond.
    async fn fetch_rolling_hashes(
        &self,
        own: &[At],
        others: &[u64],
        agreed: &AgreedUpTo,
    ) -> BTreeMap<u64, HashesByIndex> {
        let mut calls = JoinSet::new();
        for other in others.iter().copied() {
            let upto = agreed.get(&other).copied().unwrap_or_default();
            let indexes: Vec<u64> =
                own.iter().map(|at| at.index).filter(|index| *index > upto).collect();
            // Skip members that are not connected: the call would take long, and a later round asks
            // them.
            if indexes.is_empty() || self.parts.peers.active_since(other).is_none() {
                continue;
            }
            let Some(mut client) = self.parts.peers.client(other) else { continue };
            let limit = self.peers().timeouts().exchange(CALL_TIMEOUT);
            calls.spawn(async move {
                let request = RollingHashesRequest { indexes };
                let answered = timeout(limit, client.rolling_hashes(request)).await;
                let hashes = answered.ok()?.ok()?.into_inner().hashes;
                Some((other, hashes.into_iter().map(|at| (at.index, at.hash)).collect()))
            });
        }
        calls.join_all().await.into_iter().flatten().collect()
    }

    /// Logs a difference and raises the CORRUPT alarm. Stops this member if a majority has a different state.
    async fn act_on(&self, verdict: RoundResult, rounds: &mut Rounds) {
        let this = self.member_id();
        match verdict {
            RoundResult::Agreed => {
                rounds.undecided = 0;
                rounds.logged.clear();
            }
            RoundResult::Diverged { index, members } => {
                rounds.undecided = 0;
                for member in &members {
                    if rounds.logged.insert(*member) {
                        let member = format!("{member:x}");
                        tracing::error!(
                            member,
                            index,
                            "the state of a member differs from the state of a majority: remove \
                             the member (etcdctl member remove), move its data directory aside, add it \
                             again, and disarm the alarm (etcdctl alarm disarm)"
                        );
                    }
                }
                if members.contains(&this) {
                    // This file prevents a restart until an operator acts: this member may have applied writes that the
                    // others have lost.
                    let dir = self.parts.shared.member_dir.clone();
                    let _ = task::spawn_blocking(move || StopFile::Diverged.write(dir.as_deref()))
                        .await;
                    // Raise this member's own alarm first: nothing else may be able to raise it
                    // after the member has stopped.
                    let limit = self.peers().timeouts().exchange(ALARM_TIMEOUT);
                    let _ = timeout(limit, self.raise_corrupt(this)).await;
                    let why =
                        format!("its state at entry {index} differs from the state of a majority");
                    return self.stop_as_corrupt(&why);
                }
                for member in members {
                    self.raise_corrupt(member).await;
                }
            }
            RoundResult::Undecided { index, all } => {
                rounds.undecided += 1;
                // Unless all members have answered, a later round may still find a majority.
                if !all && rounds.undecided < UNDECIDED_ROUNDS {
                    return;
                }
                // Member 0 means the whole cluster.
                if rounds.logged.insert(0) {
                    tracing::error!(
                        index,
                        "the states of the members differ, and none has a majority: start the members \
                         that are down. If all run, compare their keys, save a snapshot of the right \
                         member, and restore all members from it"
                    );
                }
                self.raise_corrupt(0).await;
            }
        }
    }

    /// Raises the CORRUPT alarm for a member unless it is already active; 0 means the whole
    /// cluster.
    pub(super) async fn raise_corrupt(&self, member_id: u64) {
        if self.is_alarm_active(AlarmType::Corrupt, member_id) {
            return;
        }
        if let Err(error) = self.raise_alarm(AlarmType::Corrupt, member_id).await {
            let member = format!("{member_id:x}");
            tracing::warn!(
                member,
                %error,
                "cannot raise the CORRUPT alarm; retrying later. Check that a majority of the \
                 members is running"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: [At; 3] =
        [At { index: 30, hash: 3 }, At { index: 20, hash: 2 }, At { index: 10, hash: 1 }];

    /// The verdict of member 1 for these answers of the others.
    fn judged(others: &[u64], answers: &[(u64, &[(u64, u64)])]) -> RoundResult {
        judged_after(&[], others, answers)
    }

    fn judged_after(
        agreed: &[(u64, u64)],
        others: &[u64],
        answers: &[(u64, &[(u64, u64)])],
    ) -> RoundResult {
        let answers = answers.iter().map(|(id, pairs)| (*id, pairs.iter().copied().collect()));
        judge(1, &OWN, others, &agreed.iter().copied().collect(), &answers.collect())
    }

    fn diverged(index: u64, members: &[u64]) -> RoundResult {
        RoundResult::Diverged { index, members: members.to_vec() }
    }

    #[test]
    fn members_that_are_behind_or_away_are_not_accused() {
        assert_eq!(judged(&[], &[]), RoundResult::Agreed);
        assert_eq!(judged(&[2, 3], &[]), RoundResult::Agreed);
        assert_eq!(judged(&[2, 3], &[(2, &[(10, 1)]), (3, &[])]), RoundResult::Agreed);
        assert_eq!(
            judged(&[2, 3], &[(2, &[(10, 1), (20, 2)]), (3, &[(30, 3)])]),
            RoundResult::Agreed
        );
        // An index that was not asked for is ignored.
        assert_eq!(judged(&[2, 3], &[(2, &[(15, 9)]), (3, &[(15, 8)])]), RoundResult::Agreed);
    }

    // etcd #14828: the cluster is corrupt, but it is unknown which member is.
    #[test]
    fn a_majority_names_the_others() {
        let right: &[(u64, u64)] = &[(10, 1), (20, 2), (30, 3)];
        let wrong: &[(u64, u64)] = &[(10, 1), (20, 7), (30, 8)];
        assert_eq!(judged(&[2, 3], &[(2, right), (3, wrong)]), diverged(30, &[3]));
        // This member is wrong.
        assert_eq!(judged(&[2, 3], &[(2, wrong), (3, wrong)]), diverged(30, &[1]));
        // The wrong member also lags behind, or a right one does.
        assert_eq!(judged(&[2, 3], &[(2, right), (3, &[(20, 7)])]), diverged(20, &[3]));
        assert_eq!(judged(&[2, 3], &[(2, &[(20, 2)]), (3, wrong)]), diverged(20, &[3]));
        // Two members are wrong, with different hashes.
        let other: &[(u64, u64)] = &[(30, 9)];
        let five = [(2, right), (3, right), (4, wrong), (5, other)];
        assert_eq!(judged(&[2, 3, 4, 5], &five), diverged(30, &[4, 5]));
        // The majority is counted over all members, not only over those that answered.
        let some = [(2, right), (4, wrong)];
        let undecided = RoundResult::Undecided { index: 30, all: false };
        assert_eq!(judged(&[2, 3, 4, 5], &some), undecided);
    }

    #[test]
    fn who_agreed_later_agreed_before() {
        let wrong: &[(u64, u64)] = &[(20, 7)];
        let undecided = RoundResult::Undecided { index: 20, all: false };
        assert_eq!(judged(&[2, 3], &[(3, wrong)]), undecided);
        assert_eq!(judged_after(&[(2, 25)], &[2, 3], &[(3, wrong)]), diverged(20, &[3]));
        assert_eq!(judged_after(&[(2, 15)], &[2, 3], &[(3, wrong)]), undecided);

        let mut agreed = AgreedUpTo::from([(2, 20)]);
        let answer = |pairs: &[(u64, u64)]| pairs.iter().copied().collect::<HashesByIndex>();
        let answers = [(2, answer(&[(10, 1)])), (3, answer(&[(10, 1), (30, 7)])), (4, answer(&[]))];
        note_agreed(&mut agreed, &OWN, &answers.into_iter().collect());
        assert_eq!(agreed, AgreedUpTo::from([(2, 20), (3, 10)]));
    }

    #[test]
    fn without_a_majority_nobody_is_named() {
        let wrong: &[(u64, u64)] = &[(10, 1), (20, 7)];
        let all = RoundResult::Undecided { index: 20, all: true };
        assert_eq!(judged(&[2], &[(2, wrong)]), all);
        assert_eq!(judged(&[2, 3], &[(2, wrong), (3, &[(20, 8)])]), all);
    }
}
