//! Finds out whether this member has what it needs to serve its clients.
//!
//! Hearing a leader is not enough. So a *test* makes a linearizable read, and in doubt also sends the leader large
//! packets. A leader that appears for a moment and delivers no entries does not pass it.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::{Engine, Need};
use crate::pb::kvorumpb::CanServeResponse;

/// A test fails after this number of election timeouts. On a thin link, one large write can delay a read for seconds.
const TEST_TIMEOUTS: u32 = 5;
/// The time between a failed test and the next one, and between two looks at the free space.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// When a test also sends large packets to the leader. A wrong MTU drops only those.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LargePackets {
    Always,
    /// A dropped packet blocks the connection, and so the read, until the connection is replaced.
    AfterSlowRead,
}

impl Engine {
    /// The answer to a member that is unable. The read has much less time than that member's own, so that two slow
    /// members do not send their clients to each other.
    #[doc(hidden)]
    pub async fn can_serve(&self) -> CanServeResponse {
        let limit = self.limits().election_timeout / 2;
        let read = self.parts.proposer.read_barrier();
        CanServeResponse {
            has_working_leader: self.has_leader() && timeout(limit, read).await == Ok(Ok(())),
            has_space: !self.shared().shortage.is_present(),
            leader: self.leader_id(),
        }
    }

    pub(super) async fn until_lacking(&self, need: Need) {
        match need {
            Need::WorkingLeader => tokio::select! {
                () = self.until_test_fails() => {}
                () = self.until_leader_is(|leader| leader == 0) => {}
            },
            Need::DiskSpace => self.until_shortage_is(true).await,
        }
    }

    pub(super) async fn until_having(&self, need: Need) {
        match need {
            Need::WorkingLeader => self.until_test_passes().await,
            Need::DiskSpace => self.until_shortage_is(false).await,
        }
    }

    async fn until_shortage_is(&self, is_present: bool) {
        while self.shared().shortage.is_present() != is_present {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn until_test_fails(&self) {
        while self.passes_test(LargePackets::AfterSlowRead).await {
            sleep(self.limits().election_timeout / 2).await;
        }
    }

    async fn until_test_passes(&self) {
        loop {
            // Without a leader the read would only time out.
            self.until_leader_is(|leader| leader != 0).await;
            let leader = self.leader_id();
            tokio::select! {
                has_passed = self.passes_test(LargePackets::Always) => {
                    if has_passed {
                        return;
                    }
                    sleep(POLL_INTERVAL).await;
                }
                // A call to the former leader must not delay the test with the next one.
                () = self.until_leader_is(|current| current != leader) => {}
            }
        }
    }

    async fn passes_test(&self, large_packets: LargePackets) -> bool {
        let election_timeout = self.limits().election_timeout;
        let test = async {
            let began = Instant::now();
            if self.parts.proposer.read_barrier().await.is_err() {
                return false;
            }
            if large_packets == LargePackets::AfterSlowRead && began.elapsed() < election_timeout {
                return true;
            }
            let leader = self.leader_id();
            leader == self.member_id() || self.peers().large_call_reaches(leader).await
        };
        timeout(TEST_TIMEOUTS * election_timeout, test).await == Ok(true)
    }
}
