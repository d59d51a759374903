//! `--drain-after-leader-loss`: decides when a member sends its clients to the others.
//!
//! A member drains when it has been unable to serve for the flag's time, unless it knows that no other member can.
//!
//! ```text
//!                  it lacks a need                   others may have it, for the flag's time
//!   able ──────────────────────────────▶ unable ─────────────────────────────────────────────▶ draining
//!     ▲                                    │    ◀───────────────────────────────────────────      │
//!     │                                    │         no other has it, for the flag's time         │
//!     └────────────────────────────────────┴──────────── it has the need again ───────────────────┘
//! ```
//!
//! This rule runs once for each [`Need`], because a member with a full disk can still serve most calls. [`self_test`]
//! finds out what this member lacks. Only then does it ask the others ([`survey`]).
//!
//! `src/member/runtime/drain.rs` decides which calls a member that drains may refuse.

mod self_test;
mod survey;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, MissedTickBehavior, interval};

use self::survey::Survey;
use super::Engine;
use crate::runtime::drain::DrainSignals;

/// The time between two questions to another member.
const QUESTION_INTERVAL: Duration = Duration::from_millis(100);

/// What a member needs to serve its clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    /// A leader that gets its requests, and whose entries it applies in time.
    WorkingLeader,
    DiskSpace,
}

/// The task that decides.
struct Drain {
    engine: Engine,
    /// The flag's time.
    after: Duration,
    signals: DrainSignals,
}

impl Engine {
    /// Sets `signals` by the rule of this module, with the flag's time `after`. Returns when the member stops.
    #[doc(hidden)]
    pub async fn drain_while_unable(self, after: Duration, signals: DrainSignals) {
        let mut stopped = self.shared().published.stopped.subscribe();
        let drain = Drain { engine: self, after, signals };
        let decide = async {
            // A member that starts serves no clients before it has a leader.
            drain.engine.until_leader_is(|leader| leader != 0).await;
            tokio::join!(drain.follow(Need::WorkingLeader), drain.follow(Need::DiskSpace))
        };
        tokio::select! {
            _ = decide => {}
            _ = stopped.wait_for(|has_stopped| *has_stopped) => {}
        }
    }
}

impl Drain {
    /// Applies the rule to one need.
    async fn follow(&self, need: Need) -> Infallible {
        loop {
            self.engine.until_lacking(need).await;
            tokio::select! {
                () = self.engine.until_having(need) => {}
                never = self.drain_while_others_may_serve(need) => match never {},
            }
            if self.set(need, false) {
                tracing::info!(?need, "the cause of the drain is gone, serving its calls again");
            }
        }
    }

    /// Keeps asking the other voters. Begins or ends the drain when their answers have called for that for the flag's
    /// time.
    async fn drain_while_others_may_serve(&self, need: Need) -> Infallible {
        let (this, peers) = (self.engine.member_id(), self.engine.peers());
        let mut survey = Survey::of(need);
        let mut asked = BTreeSet::new();
        let mut questions = FuturesUnordered::new();
        let mut rounds = interval(QUESTION_INTERVAL);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_draining = false;
        // The last time at which the answers agreed with `is_draining`.
        let mut agreed_at = Instant::now();
        loop {
            tokio::select! {
                // After a pause of this member, the answers that have arrived count first.
                biased;
                Some((voter, answer)) = questions.next() => {
                    asked.remove(&voter);
                    survey.record(voter, answer);
                    continue;
                }
                _ = rounds.tick() => {}
            }
            let outline = self.engine.outline();
            let voters: Vec<u64> = outline.members.voters().map(|voter| voter.id).collect();
            for &voter in &voters {
                if voter != this && asked.insert(voter) {
                    questions.push(async move { (voter, peers.ask_ability(voter).await) });
                }
            }
            if survey.others_may_serve(&voters, this, self.engine.leader_id()) == is_draining {
                agreed_at = Instant::now();
            } else if agreed_at.elapsed() >= self.after {
                agreed_at = Instant::now();
                is_draining = !is_draining;
                self.set(need, is_draining);
                if is_draining {
                    self.warn_of_drain(need);
                } else {
                    tracing::info!(?need, "no other member can serve either, keeping the clients");
                }
            }
        }
    }

    /// Sets whether the member drains for lack of `need`. Returns whether that has changed.
    fn set(&self, need: Need, is_draining: bool) -> bool {
        let has_changed = self.signals.causes.send_if_modified(|draining| {
            let field = match need {
                Need::WorkingLeader => &mut draining.lacks_leader,
                Need::DiskSpace => &mut draining.lacks_space,
            };
            std::mem::replace(field, is_draining) != is_draining
        });
        if has_changed {
            let is_on = self.signals.causes.borrow().is_on();
            self.signals.is_on.send_replace(is_on);
            self.engine.metrics().kvorum_server_draining.set(is_on.into());
        }
        has_changed
    }

    fn warn_of_drain(&self, need: Need) {
        let after = self.after;
        match need {
            Need::WorkingLeader if self.engine.has_leader() => tracing::warn!(
                ?after,
                "requests to the leader do not complete, sending clients to the other members; \
                 check whether this member is behind, and the MTU and the firewall of its network"
            ),
            Need::WorkingLeader => tracing::warn!(
                ?after,
                "no working leader, sending clients to the other members; check the network \
                 between the members, and that a majority of them runs"
            ),
            Need::DiskSpace => tracing::warn!(
                ?after,
                "the disk is almost full, sending clients to the other members; free space there \
                 or use a larger disk"
            ),
        }
    }
}
