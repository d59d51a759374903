//! One server of a client, and whether it does its work.
//!
//! A member that is paused or cut off from its peers still accepts connections. With TLS 1.3, so does a server
//! that refuses the client's certificate. A member whose disk hangs even answers, and reports a leader, but it
//! applies nothing. Only a linearizable read finds all of these. The health check reads the list of members,
//! which is short and needs no permission for a key.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_member::error::Error;
use kvorum_member::os::{paused_clock, task};
use kvorum_member::pb::etcdserverpb::{MemberListRequest, MemberListResponse, RangeRequest};
use kvorum_member::pb::rpc;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::errors::{error_of, is_broken, is_other_protocol};
use super::link::Purpose;
use super::server::{Remote, Repeats, Session};
use super::single_flight::SingleFlight;
use super::unusable::{Check, Unusable};

/// Pause before a failed request is repeated.
pub const RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// A health check fails after this time, so that the next one can begin. Other endpoints are tried much earlier.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// `None` if the check has timed out.
type CheckResult = Option<Result<(), Status>>;

/// What a server must be able to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// It answers.
    Answer,
    /// It also knows a leader.
    Leader,
    /// It also applies what the cluster commits.
    Work,
}

/// What is known about a server.
#[derive(Debug, Clone)]
enum Health {
    /// It has not been used yet.
    Unknown,
    /// At this time, it has answered a request that needs no leader.
    Answers(Instant),
    /// At this time, it has completed a request that needs the cluster.
    Works(Instant),
    /// It has failed a request that needs the cluster. It may still answer others.
    Stalled(Unusable),
    /// It does not answer at all.
    Unreachable(Unusable),
}

/// See the module documentation.
pub struct Endpoint {
    /// Its URL.
    pub url: String,
    /// The connection to it.
    pub remote: Remote,
    /// The connection of the health checks. A failed check dials only that of the calls again, because the checks
    /// of a stream must stay on the stream's connection.
    checked: Purpose,
    health: Mutex<Health>,
    answer_check: SingleFlight<CheckResult>,
    leader_check: SingleFlight<CheckResult>,
    work_check: SingleFlight<CheckResult>,
}

impl std::fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut fields = f.debug_struct("Endpoint");
        fields.field("url", &self.url).field("health", &*self.health.lock()).finish_non_exhaustive()
    }
}

impl Endpoint {
    pub(super) fn new(url: String, remote: Remote) -> Endpoint {
        Endpoint {
            url,
            remote,
            checked: Purpose::Calls,
            health: Mutex::new(Health::Unknown),
            answer_check: SingleFlight::default(),
            leader_check: SingleFlight::default(),
            work_check: SingleFlight::default(),
        }
    }

    /// The same server as its connection for watches reaches it, with a health of its own.
    pub(in crate::client) fn of_watches(&self) -> Endpoint {
        let link = self.remote.link.only(Purpose::Watches);
        let endpoint = Endpoint::new(self.url.clone(), self.remote.sibling(link));
        Endpoint { checked: Purpose::Watches, ..endpoint }
    }

    /// See [`Link::redial`](super::Link::redial).
    pub(in crate::client) fn redial(&self, purpose: Purpose) {
        self.remote.link.redial(purpose);
    }

    /// Makes a health check, or joins one that is in progress. Returns whether it has passed.
    pub async fn check(&self, need: Need) -> bool {
        let flight = match need {
            Need::Answer => &self.answer_check,
            Need::Leader => &self.leader_check,
            Need::Work => &self.work_check,
        };
        let _slow = paused_clock::slow_down();
        let check = flight.join(|| {
            let check = timeout(CHECK_TIMEOUT, send_check(self.remote.clone(), need));
            Box::pin(async { check.await.ok() })
        });
        match check.await {
            Some(Ok(())) => {
                self.note_answer(need);
                return true;
            }
            Some(Err(status)) if error_of(&status) == Error::NoLeader => {
                let why = Unusable::new(format!("{} has no leader", self.url), Check::Leader);
                self.note_stall(why);
            }
            Some(Err(status)) => self.note_failure(&status),
            None => self.note_silence(need),
        }
        if self.is_stalled() && self.checked == Purpose::Calls {
            self.redial(Purpose::Calls);
        }
        false
    }

    /// Whether the server answers that it has no leader.
    pub async fn lacks_leader(&self) -> bool {
        let checked = timeout(CHECK_TIMEOUT, send_check(self.remote.clone(), Need::Leader)).await;
        matches!(checked, Ok(Err(status)) if error_of(&status) == Error::NoLeader)
    }

    /// Repeats the health check until it passes.
    pub(in crate::client) async fn passed(&self, need: Need) {
        while !self.check(need).await {
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// Returns when a health check that begins now is overdue. It has `overdue_after`, and more on a slow link.
    pub(super) async fn overdue(&self, overdue_after: Duration) {
        // While bytes arrive, the answer may only be waiting behind them.
        let silent = async {
            let mut before = self.remote.link.received_bytes();
            loop {
                sleep(overdue_after).await;
                let now = self.remote.link.received_bytes();
                if now == before {
                    return;
                }
                before = now;
            }
        };
        // If a later request on the same connection is answered or fails, the link is not the cause.
        let overtaken = async {
            sleep(overdue_after).await;
            if self.check(Need::Answer).await {
                sleep(overdue_after).await;
            }
        };
        tokio::select! {
            biased;
            () = silent => {}
            () = overtaken => {}
        }
    }

    /// Whether it has met this need within this time, and has not failed since.
    pub(super) fn has_met(&self, need: Need, within: Duration) -> bool {
        match *self.health.lock() {
            Health::Works(at) => at.elapsed() < within,
            Health::Answers(at) => need == Need::Answer && at.elapsed() < within,
            Health::Unknown | Health::Stalled(_) | Health::Unreachable(_) => false,
        }
    }

    /// Why it cannot be used, if its last request has failed.
    pub fn problem(&self) -> Option<Unusable> {
        match &*self.health.lock() {
            Health::Stalled(why) | Health::Unreachable(why) => Some(why.clone()),
            Health::Unknown | Health::Answers(_) | Health::Works(_) => None,
        }
    }

    pub(in crate::client) fn is_stalled(&self) -> bool {
        matches!(*self.health.lock(), Health::Stalled(_))
    }

    /// Notes that it has completed a request with this need.
    pub(super) fn note_answer(&self, need: Need) {
        let mut health = self.health.lock();
        if need == Need::Work {
            *health = Health::Works(Instant::now());
        } else if !matches!(*health, Health::Works(_) | Health::Stalled(_)) {
            // Those two states say more than this answer.
            *health = Health::Answers(Instant::now());
        }
    }

    /// Notes that a request has failed because of the server or the connection.
    pub(super) fn note_failure(&self, status: &Status) {
        let why = Unusable::of(&self.url, status);
        if !is_broken(status) {
            return self.note_stall(why);
        }
        let mut health = self.health.lock();
        // A server that refuses a certificate can reset the connection before its reason is read.
        if let Health::Unreachable(earlier) = &*health
            && earlier.check == Some(Check::Certificate)
            && why.check == Some(Check::Endpoints)
        {
            return;
        }
        *health = Health::Unreachable(why);
    }

    /// Notes that a request with this need has got no answer in time.
    pub(super) fn note_silence(&self, need: Need) {
        let why = Unusable::new(format!("{} does not answer", self.url), Check::Runs);
        match need {
            Need::Answer => *self.health.lock() = Health::Unreachable(why),
            Need::Leader | Need::Work => self.note_stall(why),
        }
    }

    fn note_stall(&self, why: Unusable) {
        *self.health.lock() = Health::Stalled(why);
    }
}

/// Fails only if the server does not meet the need. Other errors are left to the user's request.
async fn send_check(remote: Remote, need: Need) -> Result<(), Status> {
    let marked = remote.for_health_checks();
    let session = match need {
        Need::Answer => marked.anonymous(),
        Need::Leader => marked.anonymous().needing_leader(true),
        Need::Work => marked.with_current_token().needing_leader(true),
    };
    let checked = match need {
        Need::Answer | Need::Leader => {
            session.call(rpc::HEALTH_CHECK.path, Bytes::new()).await.map(drop)
        }
        Need::Work => read_linearizably(&session).await,
    };
    let Err(status) = checked else { return Ok(()) };
    if is_broken(&status) {
        return Err(status);
    }
    if need == Need::Answer {
        return Ok(());
    }
    match error_of(&status) {
        // The server looks at the token after the read, so the check has passed. Without a new token, a
        // client that only watches would fill the server's log with refusals.
        Error::InvalidAuthToken | Error::AuthOldRevision => {
            if session.may_repeat(&status, &mut Repeats::default()) {
                task::spawn(log_in(remote));
            }
            Ok(())
        }
        Error::LearnerUnsupported => Err(status),
        error if error.is_temporary() || is_other_protocol(&status) => Err(status),
        _ => Ok(()),
    }
}

async fn read_linearizably(session: &Session<'_>) -> Result<(), Status> {
    let request = MemberListRequest { linearizable: true }.encode_to_vec();
    let list = session.call(rpc::MEMBER_LIST.path, request.into()).await?;
    let header = MemberListResponse::decode(list).ok().and_then(|list| list.header);
    if header.is_some_and(|header| header.cluster_id != 0) {
        return Ok(());
    }
    // etcd's gRPC proxy has answered with a list of its own. It does pass on the read of a key. The user may
    // lack the permission for that key, which the server checks after the read.
    let read = RangeRequest { key: "health".into(), count_only: true, ..RangeRequest::default() };
    session.call(rpc::RANGE.path, read.encode_to_vec().into()).await.map(drop)
}

async fn log_in(remote: Remote) {
    // After a failure, the next call logs in, and reports the error.
    let _ = timeout(CHECK_TIMEOUT, remote.log_in()).await;
}
