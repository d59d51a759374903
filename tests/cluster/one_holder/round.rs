//! The random steps of one seed on one lock, and their checks.

use std::time::Duration;

use kvorum::Client;
use kvorum::client::{Guard, Session, SortOrder, SortTarget};
use kvorum::testing::Cluster;
use kvorum_member::random::Rng;
use test_common::cluster::address;
use test_common::json_call::JsonCall;
use test_support::wait::{soon, until};
use tokio::task::JoinHandle;

use super::calls::{self, Method, Outcome, Protocol};

const MEMBERS: usize = 3;
const CONTENDERS: usize = 5;
/// This contender uses the library. The others use the services.
const OF_LIBRARY: usize = 0;
/// Odd seeds let several calls share a lease.
const CALLS_PER_SHARED_LEASE_MAX: usize = 3;
/// Steps before the first release, and after it.
const BLOCKED_STEPS: usize = 25;
const OPEN_STEPS: usize = 150;
const STEP_PAUSE_MAX_MS: usize = 12;
const SECOND_CALL_TIMEOUT: Duration = Duration::from_millis(50);
/// No lease expires during a test.
const TTL_SECS: i64 = 3600;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Call,
    GiveUp,
    /// Starts another call with the lease of a waiting one, and gives it up.
    SecondCallTimesOut,
    /// Gives a call up, and repeats it on another member.
    Retry,
    /// Isolates a follower, or ends its isolation.
    Partition,
    Release,
}

struct Call {
    contender: usize,
    member: usize,
    task: JoinHandle<Outcome>,
}

/// A contender that was told that it has the lock.
struct Holder {
    contender: usize,
    guard: Option<Guard>,
}

pub(super) struct Round<'a> {
    cluster: &'a Cluster,
    leader: usize,
    /// A client of the leader, which is never isolated.
    client: Client,
    rng: Rng,
    name: String,
    /// The session of each contender, which has its lease.
    sessions: Vec<Session>,
    calls_per_lease_max: usize,
    calls: Vec<Call>,
    /// How many calls each contender has made.
    calls_made: [usize; CONTENDERS],
    holder: Option<Holder>,
    holders: usize,
    isolated: Option<usize>,
}

impl Round<'_> {
    /// Returns how many times a contender has got the lock.
    pub(super) async fn run(cluster: &Cluster, seed: u64) -> usize {
        let leader = cluster.leader().await.unwrap();
        let client = cluster.client(leader);
        let mut sessions = Vec::new();
        for _ in 0..CONTENDERS {
            sessions.push(client.session(TTL_SECS).await.unwrap());
        }
        let name = format!("lock-{seed}");
        let mut round = Round {
            cluster,
            leader,
            client: client.clone(),
            rng: Rng::new(seed),
            name: name.clone(),
            sessions,
            calls_per_lease_max: if seed.is_multiple_of(2) {
                1
            } else {
                CALLS_PER_SHARED_LEASE_MAX
            },
            calls: Vec::new(),
            calls_made: [0; CONTENDERS],
            holder: None,
            holders: 0,
            isolated: None,
        };

        // While another client holds the lock, no call can succeed at the moment at which it is given up.
        let blocking = client.session(TTL_SECS).await.unwrap();
        let blocker = client.mutex(&name).lock(&blocking).await.unwrap();
        round.check_leaving_without_faults().await;
        let steps = [
            Step::Call,
            Step::Call,
            Step::GiveUp,
            Step::SecondCallTimesOut,
            Step::Retry,
            Step::Partition,
        ];
        round.take_steps(&steps, BLOCKED_STEPS).await;
        round.give_up_all().await;
        round.heal().await;
        round.until_no_contender_is_queued().await;
        assert_eq!(round.holders, 0, "a contender got the lock beside its holder");
        blocker.release().await.unwrap();

        let steps =
            [&steps[..], &[Step::Call, Step::Partition, Step::Release, Step::Release]].concat();
        round.take_steps(&steps, OPEN_STEPS).await;
        round.heal().await;
        soon("the turn of each waiting call", round.serve_all()).await;
        round.holders
    }

    /// A member waits some seconds for a client that has closed only its sending side. Clients that leave later must
    /// be gone before that one.
    async fn check_leaving_without_faults(&mut self) {
        self.take_steps(&[Step::Call], CONTENDERS).await;
        let lease = self.client.lease_grant(TTL_SECS).await.unwrap();
        let leader = address(self.cluster, self.leader);
        let mut reading = JsonCall::enter(&leader, "lock/lock", &self.name, lease.id()).await;
        until("the key of the half-closed client", || async {
            self.queue().await.contains(&lease.id()).then_some(())
        })
        .await;
        reading.half_close().await;
        self.give_up_all().await;
        self.until_no_contender_is_queued().await;
        assert!(
            self.queue().await.contains(&lease.id()),
            "clients that had left stayed in the queue"
        );
        lease.revoke().await.unwrap();
    }

    async fn take_steps(&mut self, choices: &[Step], count: usize) {
        for _ in 0..count {
            let step = self.rng.pick(choices);
            // Each step draws the same numbers, so that the timing does not change the later steps.
            let mut rng = Rng::new(self.rng.next());
            self.take_step(step, &mut rng).await;
            tokio::time::sleep(Duration::from_millis(rng.below(STEP_PAUSE_MAX_MS) as u64)).await;
            self.collect_outcomes().await;
        }
    }

    async fn take_step(&mut self, step: Step, rng: &mut Rng) {
        match step {
            Step::Call => self.call(rng.below(CONTENDERS), rng.below(MEMBERS), rng),
            Step::GiveUp | Step::SecondCallTimesOut | Step::Retry if self.calls.is_empty() => {}
            Step::GiveUp => self.give_up(rng.below(self.calls.len())).await,
            Step::SecondCallTimesOut => {
                let waiting = self.calls.len();
                self.call(self.calls[rng.below(waiting)].contender, rng.below(MEMBERS), rng);
                if self.calls.len() > waiting {
                    tokio::time::sleep(SECOND_CALL_TIMEOUT).await;
                    self.give_up(waiting).await;
                }
            }
            Step::Retry => self.retry(rng.below(self.calls.len()), rng).await,
            Step::Partition if self.isolated.is_some() => self.heal().await,
            Step::Partition => self.isolate_follower(rng).await,
            Step::Release => self.release().await,
        }
    }

    fn call(&mut self, contender: usize, member: usize, rng: &mut Rng) {
        if self.calls_of(contender) >= self.calls_per_lease_max {
            return;
        }
        let protocol = match contender {
            OF_LIBRARY => Protocol::Library,
            _ => rng.pick(&[Protocol::Grpc, Protocol::GrpcOnOwnConnection, Protocol::Json]),
        };
        let method = rng.pick(&[Method::Lock, Method::Campaign]);
        println!("{contender} calls {method:?} by {protocol:?} at member {member}");
        let session = &self.sessions[contender];
        let task = calls::start(self.cluster, member, (protocol, method), &self.name, session);
        self.calls_made[contender] += 1;
        self.calls.push(Call { contender, member, task });
    }

    fn calls_of(&self, contender: usize) -> usize {
        self.calls.iter().filter(|call| call.contender == contender).count()
    }

    async fn give_up(&mut self, index: usize) {
        let Call { contender, member, task } = self.calls.remove(index);
        println!("{contender} gives up at member {member}");
        task.abort();
        if let Ok(outcome) = task.await {
            self.record(contender, outcome).await;
        }
    }

    async fn give_up_all(&mut self) {
        while !self.calls.is_empty() {
            self.give_up(0).await;
        }
    }

    async fn retry(&mut self, index: usize, rng: &mut Rng) {
        let Call { contender, member, .. } = self.calls[index];
        self.give_up(index).await;
        self.call(contender, (member + 1 + rng.below(MEMBERS - 1)) % MEMBERS, rng);
    }

    /// Prefers the member of the oldest call, whose turn comes soon. The clients of that member retry.
    async fn isolate_follower(&mut self, rng: &mut Rng) {
        let of_oldest = self.calls.iter().map(|call| call.member).find(|at| *at != self.leader);
        let follower = of_oldest.unwrap_or((self.leader + 1) % MEMBERS);
        println!("isolate member {follower}");
        self.cluster.isolate(follower).await.unwrap();
        self.isolated = Some(follower);
        while let Some(index) = self.calls.iter().position(|call| call.member == follower) {
            self.retry(index, rng).await;
        }
    }

    async fn heal(&mut self) {
        let Some(isolated) = self.isolated.take() else { return };
        println!("heal");
        self.cluster.heal().await.unwrap();
        // This write follows those that the member has held back, so the next check sees their effects.
        self.cluster.client(isolated).put("healed", "").await.unwrap();
    }

    async fn collect_outcomes(&mut self) {
        while let Some(index) = self.calls.iter().position(|call| call.task.is_finished()) {
            let Call { contender, task, .. } = self.calls.remove(index);
            self.record(contender, task.await.unwrap()).await;
        }
        self.check_holder().await;
    }

    async fn record(&mut self, contender: usize, outcome: Outcome) {
        let guard = match outcome {
            Ok(guard) => guard,
            Err(error) => {
                println!("{contender} fails: {error}");
                let is_key_gone =
                    error.contains("session is expired") || error.contains("not leader");
                assert!(
                    is_key_gone && self.calls_made[contender] > 1,
                    "only another call with the same lease can make a call fail"
                );
                return;
            }
        };
        println!("{contender} holds the lock");
        match &self.holder {
            Some(holder) => assert_eq!(holder.contender, contender, "two hold the lock"),
            None => {
                self.holder = Some(Holder { contender, guard });
                self.holders += 1;
            }
        }
        self.check_holder().await;
    }

    async fn check_holder(&self) {
        if let Some(holder) = &self.holder {
            let lease = self.sessions[holder.contender].lease_id();
            let first = self.queue().await.first().copied();
            assert_eq!(first, Some(lease), "the key of holder {} is not first", holder.contender);
        }
    }

    /// Lets the holder release the lock. Without a holder, the first contender withdraws if it has given up: it may
    /// have got the lock at that moment.
    async fn release(&mut self) {
        let Some(contender) = self.holder.as_ref().map(|holder| holder.contender) else {
            let Some(first) = self.queue().await.first().copied() else { return };
            let owner =
                self.sessions.iter().position(|session| session.lease_id() == first).unwrap();
            if owner != OF_LIBRARY && self.calls_of(owner) == 0 {
                println!("{owner} withdraws");
                self.unlock(owner).await;
            }
            return;
        };
        println!("{contender} releases");
        // The tasks of a session take turns, but calls of the services with one lease hold the lock together.
        if contender != OF_LIBRARY {
            while let Some(index) = self.calls.iter().position(|call| call.contender == contender) {
                self.give_up(index).await;
            }
        }
        self.check_holder().await;
        match self.holder.take().unwrap().guard {
            Some(guard) => drop(guard),
            None => self.unlock(contender).await,
        }
    }

    async fn unlock(&self, contender: usize) {
        let key = format!("{}/{:x}", self.name, self.sessions[contender].lease_id());
        self.client.delete(key).await.unwrap();
    }

    async fn serve_all(&mut self) {
        while !self.calls.is_empty() || self.holder.is_some() {
            tokio::time::sleep(Duration::from_millis(STEP_PAUSE_MAX_MS as u64)).await;
            self.collect_outcomes().await;
            self.release().await;
        }
    }

    /// The leases of the keys, from the first to the last.
    async fn queue(&self) -> Vec<i64> {
        let keys = self.client.get_prefix(format!("{}/", self.name));
        let keys = keys.sort(SortTarget::Create, SortOrder::Ascend).await.unwrap().kvs;
        keys.iter().map(|key| key.lease).collect()
    }

    async fn until_no_contender_is_queued(&self) {
        until("the keys of clients that have left to go", || async {
            let queue = self.queue().await;
            let is_queued = self.sessions.iter().any(|session| queue.contains(&session.lease_id()));
            (!is_queued).then_some(())
        })
        .await;
    }
}
