//! `--drain-after-leader-loss`: decides when a member sends its clients to the others.
//!
//! A member drains when it has been unable to serve for the flag's time, unless it knows that no other member can.
//!
//! ```text
//!          no leader, or a failed test                others may serve, for the flag's time
//!   able ──────────────────────────────▶ unable ─────────────────────────────────────────────▶ draining
//!     ▲                                    │    ◀───────────────────────────────────────────      │
//!     │                                    │          no other can, for the flag's time           │
//!     └────────────────────────────────────┴──────────────── a test passes ───────────────────────┘
//! ```
//!
//! A *test* checks the free space, and makes a linearizable read. So a leader that appears for a moment and delivers no
//! entries changes nothing. Only a member that is unable asks the others ([`survey`]).
//!
//! `src/runtime/drain.rs` decides which calls a member that drains may refuse.

mod survey;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use self::survey::Survey;
use super::Engine;
use crate::pb::kvorumpb::CanServeResponse;

/// A test fails after this number of election timeouts. On a thin link, one large write can delay a read for seconds.
const TEST_TIMEOUTS: u32 = 3;
/// The time between two tests of a member that is unable, and between two questions to another member.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Whether a test also sends large packets to the leader. A wrong MTU drops only those.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LargePackets {
    Always,
    /// A dropped packet blocks the connection, and so the read, until the connection is replaced.
    AfterSlowRead,
}

impl Engine {
    /// Sets `draining` by the rule of this module, with the flag's time `after`. Returns when the member stops.
    pub(crate) async fn drain_while_unable(self, after: Duration, draining: watch::Sender<bool>) {
        let mut stopped = self.shared().published.stopped.subscribe();
        let decide = async {
            // A member that starts serves no clients before it has a leader.
            self.until_leader_is(|leader| leader != 0).await;
            loop {
                self.until_unable().await;
                tokio::select! {
                    () = self.until_able() => {}
                    never = self.drain_while_others_may_serve(after, &draining) => match never {},
                }
                if self.set_draining(&draining, false) {
                    tracing::info!("this member can serve again, serving all clients");
                }
            }
        };
        tokio::select! {
            () = decide => {}
            _ = stopped.wait_for(|has_stopped| *has_stopped) => {}
        }
    }

    /// The answer to a member that is unable. The read has much less time than that member's own, so that two slow
    /// members do not send their clients to each other.
    pub(crate) async fn can_serve(&self) -> CanServeResponse {
        let can_serve = self.has_leader()
            && !self.shared().shortage.is_present()
            && timeout(self.limits().election_timeout / 2, self.parts.proposer.read_barrier())
                .await
                == Ok(Ok(()));
        CanServeResponse { can_serve, leader: self.shared().published.role.borrow().leader }
    }

    async fn until_leader_is(&self, is_wanted: impl Fn(u64) -> bool) {
        let mut role = self.shared().published.role.subscribe();
        // The wait cannot fail, because the sender lives as long as the engine.
        let _ = role.wait_for(|role| is_wanted(role.leader)).await;
    }

    async fn until_unable(&self) {
        let failure = async {
            while self.passes_test(LargePackets::AfterSlowRead).await {
                sleep(self.limits().election_timeout / 2).await;
            }
        };
        tokio::select! {
            () = failure => {}
            () = self.until_leader_is(|leader| leader == 0) => {}
        }
    }

    async fn until_able(&self) {
        loop {
            // Without a leader the read would only time out.
            self.until_leader_is(|leader| leader != 0).await;
            let leader = self.shared().published.role.borrow().leader;
            tokio::select! {
                has_passed = self.passes_test(LargePackets::Always) => {
                    if has_passed {
                        return;
                    }
                    sleep(RETRY_INTERVAL).await;
                }
                // A call to the former leader must not delay the test with the next one.
                () = self.until_leader_is(|current| current != leader) => {}
            }
        }
    }

    async fn passes_test(&self, large_packets: LargePackets) -> bool {
        if self.shared().shortage.is_present() {
            return false;
        }
        let election_timeout = self.limits().election_timeout;
        let test = async {
            let began = Instant::now();
            if self.parts.proposer.read_barrier().await.is_err() {
                return false;
            }
            let was_quick = began.elapsed() < election_timeout;
            let role = *self.shared().published.role.borrow();
            if role.is_leader || (was_quick && large_packets == LargePackets::AfterSlowRead) {
                return true;
            }
            self.parts.peers.large_call_reaches(role.leader).await
        };
        timeout(TEST_TIMEOUTS * election_timeout, test).await == Ok(true)
    }

    /// Keeps asking the other voters, and begins or ends the drain when their answers have called for that for `after`.
    async fn drain_while_others_may_serve(
        &self,
        after: Duration,
        draining: &watch::Sender<bool>,
    ) -> Infallible {
        let (this, peers) = (self.member_id(), &self.parts.peers);
        let mut survey = Survey::default();
        let mut asked = BTreeSet::new();
        let mut questions = FuturesUnordered::new();
        let mut rounds = interval(RETRY_INTERVAL);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The last time at which the answers agreed with `draining`.
        let mut agreed_at = Instant::now();
        loop {
            tokio::select! {
                // After a pause of this member, the answers that have arrived count first.
                biased;
                Some((voter, ability)) = questions.next() => {
                    asked.remove(&voter);
                    survey.record(voter, ability);
                    continue;
                }
                _ = rounds.tick() => {}
            }
            let voters: Vec<u64> = self.outline().members.voters().map(|voter| voter.id).collect();
            for &voter in &voters {
                if voter != this && asked.insert(voter) {
                    questions.push(async move { (voter, peers.ask_ability(voter).await) });
                }
            }
            let leader = self.shared().published.role.borrow().leader;
            let must_drain = survey.others_may_serve(&voters, this, leader);
            if must_drain == *draining.borrow() {
                agreed_at = Instant::now();
            } else if agreed_at.elapsed() >= after {
                agreed_at = Instant::now();
                self.set_draining(draining, must_drain);
                self.log_decision(must_drain, after);
            }
        }
    }

    /// Returns the previous value.
    fn set_draining(&self, draining: &watch::Sender<bool>, is_draining: bool) -> bool {
        self.metrics().kvorum_server_draining.set(is_draining.into());
        draining.send_replace(is_draining)
    }

    fn log_decision(&self, drains: bool, after: Duration) {
        if !drains {
            tracing::info!("no other member can serve either, keeping the clients");
        } else if !self.has_leader() {
            tracing::warn!(
                ?after,
                "no working leader, sending clients to the other members; check the network \
                 between the members, and that a majority of them runs"
            );
        } else if let Some(reason) = self.disk_shortage() {
            tracing::warn!(
                ?after,
                "writes are refused, sending clients to the other members: {reason}"
            );
        } else {
            tracing::warn!(
                ?after,
                "requests to the leader do not complete, sending clients to the other members; \
                 check whether this member is behind, and the MTU and the firewall of its network"
            );
        }
    }
}
