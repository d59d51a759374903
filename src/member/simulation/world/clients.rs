//! The clients write, read, watch and keep leases alive through random members.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;

use super::super::Failure;
use super::super::judge::{Asked, Cursor, Ended, Op};
use super::event::{Event, Turn};
use super::lease_event::{Lease, Timing};
use super::machine::Watching;
use super::{Focus, MS, World};
use crate::error::Error;
use crate::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::pb::etcdserverpb::watch_request::RequestUnion;
use crate::pb::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchProgressRequest,
    WatchRequest, request_op,
};
use crate::pb::kvorumpb::command::Request;
use crate::pb::mvccpb::KeyValue;
use crate::state::answer::Answer as _;
use crate::state::{Outcome, Response};
use crate::values::Kv;

/// Time limit for an operation that must succeed.
const PATIENT_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    pub(super) fn client(&mut self) {
        if self.calm {
            return self.write_last();
        }
        let next = self.random.below(self.nature.op_us * 2);
        self.schedule(next, Event::Client);
        if self.nature.focus == Focus::Progress {
            return self.write_large();
        }
        let member = self.random.index(self.machines.len());
        if self.machines[member].life.is_none() {
            return;
        }
        let key = Bytes::from(format!("k{}", self.random.below(self.nature.keys)));
        if self.random.chance(self.nature.reads) {
            self.read(member, key, true);
            return;
        }
        let tag = self.next_tag;
        match self.random.below(80) {
            0..=29 => {
                let lease = match self.leases.last() {
                    Some(lease) if self.random.chance(200) => lease.id,
                    _ => 0,
                };
                self.propose(member, Asked::Write, Request::Put(put(key, tag, lease)));
            }
            30..=39 => self.propose(member, Asked::Write, Request::Txn(compare_and_put(key, tag))),
            40..=45 => self.propose(member, Asked::Write, Request::Txn(delete(key, tag))),
            46..=49 => self.read(member, key, false),
            50..=54 => {
                let (id, ttl) = (tag as i64, self.random.between(1, 4) as i64);
                self.leases.push(Lease { id, ttl });
                let asked = Asked::Grant { id, ttl };
                self.propose(member, asked, Request::LeaseGrant(LeaseGrantRequest { ttl, id }));
            }
            55..=63 => self.keep_alive(member),
            64 => {
                if let Some(&Lease { id, .. }) = self.leases.last() {
                    let request = Request::LeaseRevoke(LeaseRevokeRequest { id });
                    self.propose(member, Asked::Untagged, request);
                }
            }
            65..=66 => {
                let back = self.random.below(20) as i64;
                let revision = (self.judge.revision() - back).max(1);
                let request = CompactionRequest { revision, physical: false };
                self.propose(member, Asked::Untagged, Request::Compaction(request));
            }
            67..=70 => self.watch(member),
            71 => {
                if let Some(life) = &mut self.machines[member].life {
                    life.defragment();
                    self.turn_later(member, Turn::Checkpoint, 0);
                }
            }
            72 => self.transfer_leadership(member),
            _ => self.ask_for_progress(member),
        }
    }

    /// After the last fault, a write and a read must succeed through every member.
    fn write_last(&mut self) {
        let end = self.judge.last_index();
        let has_leader = self
            .members()
            .all(|machine| machine.life.as_ref().is_some_and(|life| life.role().has_leader()));
        if self.wrote_last && self.last_writes.is_empty() {
            return;
        }
        if !has_leader || !self.ops.is_empty() {
            self.judge.note(end);
            self.schedule(200 * MS, Event::Client);
            return;
        }
        self.wrote_last = true;
        let is_member = |member: &usize| self.is_member(&self.machines[*member]);
        let members: Vec<usize> = (0..self.machines.len()).filter(is_member).collect();
        for member in members {
            let tag = self.next_tag;
            self.last_writes.push(tag);
            let request = Request::Put(put(Bytes::from_static(b"last"), tag, 0));
            self.propose(member, Asked::Write, request);
            self.last_writes.push(self.next_tag);
            self.read(member, Bytes::from_static(b"last"), true);
        }
    }

    pub(super) fn propose(&mut self, member: usize, asked: Asked, request: Request) {
        let Some(life) = &self.machines[member].life else { return };
        let proposer = Arc::clone(&life.proposer);
        self.ask(member, asked, async move { proposer.propose(request).await });
    }

    /// Sends a request to a member, and records its outcome.
    pub(super) fn ask(
        &mut self,
        member: usize,
        asked: Asked,
        answer: impl Future<Output = Outcome> + Send + 'static,
    ) {
        self.begin(member, asked, async move {
            match answer.await {
                Err(error) if error.is_ambiguous() => Ended::GaveUp,
                Err(Error::TooManyRequests | Error::DeadlineExceeded) => Ended::Failed,
                outcome => Ended::Outcome(outcome.map(loaded)),
            }
        });
    }

    fn read(&mut self, member: usize, key: Bytes, linearizable: bool) {
        let Some(life) = &self.machines[member].life else { return };
        let (proposer, state) = (Arc::clone(&life.proposer), Arc::clone(&life.shared.state));
        let cache = Arc::clone(&life.read_cache);
        self.begin(member, Asked::Read { key: key.clone(), linearizable }, async move {
            if linearizable && proposer.read_barrier().await.is_err() {
                return Ended::GaveUp;
            }
            let state = state.blocking_read();
            let revision = state.store().revision();
            let version = state.store().get(&key, revision);
            let value = version.and_then(|version| {
                let kv = match &version.kv {
                    Kv::Memory(kv) => kv.clone(),
                    Kv::Disk(place) => cache.get(place).unwrap_or_else(|| {
                        let kv = place.read().expect("a record that can be read");
                        cache.offer(place, &kv);
                        kv
                    }),
                };
                KeyValue::decode(kv).ok().map(|record| record.value)
            });
            Ended::Read { applied: state.applied().index, revision, value }
        });
    }

    /// Starts an operation at a running member. Its result arrives in `done`.
    pub(super) fn begin(
        &mut self,
        member: usize,
        asked: Asked,
        answer: impl Future<Output = Ended> + Send + 'static,
    ) {
        let tag = self.next_tag;
        self.next_tag += 1;
        let at = (member, self.machines[member].boots);
        let after = self.judge.acknowledged;
        let unheard = self.is_unheard(member).then_some(self.crashes);
        self.ops.insert(tag, Op { tag, asked, began_us: self.now, after, at, unheard });
        let wait = self.random.below(MS);
        self.turn_later(member, Turn::Tasks, wait);
        let time_limit = if self.calm || self.nature.focus == Focus::Progress {
            PATIENT_TIMEOUT
        } else {
            Duration::from_millis(self.random.between(50, 4000))
        };
        let done = Arc::clone(&self.done);
        let Some(life) = &mut self.machines[member].life else { return };
        life.spawn(async move {
            let ended = tokio::time::timeout(time_limit, answer).await.unwrap_or(Ended::GaveUp);
            done.lock().push((tag, ended));
        });
    }

    /// Sends a keepalive, usually to the member that the client takes for the leader.
    fn keep_alive(&mut self, member: usize) {
        let Some(life) = &self.machines[member].life else { return };
        let role = life.role();
        let leader = if self.random.chance(800) { self.member_of(role.leader) } else { None };
        let member = leader.unwrap_or(member);
        if self.machines[member].life.is_none() || self.leases.is_empty() {
            return;
        }
        let recent = self.random.index(self.leases.len().min(3));
        let lease = self.leases[self.leases.len() - 1 - recent];
        self.send_keepalive(member, lease, Timing::AtOnce);
    }

    /// Lets the leader do the same as before a normal stop, see `Engine::transfer_leadership`.
    fn transfer_leadership(&mut self, member: usize) {
        let leader = self.machines[member].life.as_ref().map_or(0, |life| life.role().leader);
        let Some(leader) = self.member_of(leader) else { return };
        let Some(life) = &mut self.machines[leader].life else { return };
        let (proposer, leases) = (Arc::clone(&life.proposer), Arc::clone(&life.shared.leases));
        life.spawn(async move {
            leases.checkpoint_before_transfer(&proposer).await;
            proposer.transfer_leadership().await;
        });
    }

    /// Watches all keys, starting at the current revision, the next one, or a random earlier one.
    fn watch(&mut self, member: usize) {
        let compact = self.judge.compact_revision();
        let revision = self.judge.revision();
        let start = match self.random.below(4) {
            0 => 0,
            1 => revision + 1,
            _ => self.random.between(0, revision.unsigned_abs() + 1) as i64,
        };
        let start = if self.random.chance(900) && start != 0 { start.max(compact) } else { start };
        let start = start.max(0);
        let progress_notify = self.random.chance(500);
        let machine = &mut self.machines[member];
        let Some(life) = &mut machine.life else { return };
        let stream = life.hub.open_stream(None);
        let everything = Bytes::from_static(b"\0");
        let create = WatchCreateRequest {
            key: everything.clone(),
            range_end: everything,
            start_revision: start,
            progress_notify,
            ..WatchCreateRequest::default()
        };
        let requests = stream.requests.clone();
        life.spawn(async move {
            let request_union = Some(RequestUnion::CreateRequest(create));
            let _ = requests.send(WatchRequest { request_union }).await;
        });
        machine.watching = Some(Watching { stream, start, cursor: Cursor::default() });
        let wait = self.random.below(MS);
        self.turn_later(member, Turn::Tasks, wait);
    }

    fn ask_for_progress(&mut self, member: usize) {
        let machine = &mut self.machines[member];
        let (Some(life), Some(watching)) = (&mut machine.life, &machine.watching) else { return };
        let requests = watching.stream.requests.clone();
        life.spawn_now(async move {
            let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
            let _ = requests.send(WatchRequest { request_union }).await;
        });
        let wait = self.random.below(5 * MS);
        self.turn_later(member, Turn::Tasks, wait);
    }

    /// Passes the answers received by a member's clients to the judge.
    pub(super) fn hear(&mut self, member: usize) -> Result<(), Failure> {
        let now = self.now;
        let machine = &mut self.machines[member];
        if let Some(Watching { stream, start, cursor }) = &mut machine.watching {
            while let Some(response) = stream.responses.try_recv() {
                self.judge.watched(cursor, *start, &response)?;
            }
            if cursor.ended {
                machine.watching = None;
            }
        }
        let done = mem::take(&mut *self.done.lock());
        for (tag, ended) in done {
            let Some(op) = self.ops.remove(&tag) else { continue };
            if let Some(position) = self.last_writes.iter().position(|last| *last == tag) {
                if !matches!(ended, Ended::Outcome(Ok(_)) | Ended::Read { .. }) {
                    // A member that installs a snapshot gives up its waiting requests. Try again.
                    self.wrote_last = false;
                    self.schedule(200 * MS, Event::Client);
                }
                self.last_writes.remove(position);
            }
            self.judge.ended(&op, ended, now, self.crashes)?;
        }
        Ok(())
    }
}

/// The value contains the operation's tag.
pub(super) fn put(key: Bytes, tag: u64, lease: i64) -> PutRequest {
    PutRequest {
        key,
        value: Bytes::copy_from_slice(&tag.to_be_bytes()),
        lease,
        prev_kv: tag.is_multiple_of(3),
        ..Default::default()
    }
}

fn op(request: request_op::Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Writes the key if it has few versions, otherwise reads it.
fn compare_and_put(key: Bytes, tag: u64) -> TxnRequest {
    let compare = Compare {
        result: CompareResult::Less as i32,
        target: CompareTarget::Version as i32,
        key: key.clone(),
        target_union: Some(TargetUnion::Version(3)),
        ..Compare::default()
    };
    let range = RangeRequest { key: key.clone(), ..RangeRequest::default() };
    TxnRequest {
        compare: vec![compare],
        success: vec![op(request_op::Request::RequestPut(put(key, tag, 0)))],
        failure: vec![op(request_op::Request::RequestRange(range))],
    }
}

/// Deletes the key, and writes its tag to another key.
fn delete(key: Bytes, tag: u64) -> TxnRequest {
    let gone = DeleteRangeRequest { key, prev_kv: true, ..DeleteRangeRequest::default() };
    let mark = put(Bytes::from_static(b"deleted"), tag, 0);
    TxnRequest {
        compare: Vec::new(),
        success: vec![
            op(request_op::Request::RequestDeleteRange(gone)),
            op(request_op::Request::RequestPut(mark)),
        ],
        failure: Vec::new(),
    }
}

/// Reads the records of a response, as a member does before it answers its client.
fn loaded(mut response: Response) -> Response {
    let mut load = |kv: &mut Kv| *kv = kv.read().expect("a record that can be read").into();
    match &mut response {
        Response::Put(answer) => answer.visit(&mut load),
        Response::DeleteRange(answer) => answer.visit(&mut load),
        Response::Txn(answer) => answer.visit(&mut load),
        _ => {}
    }
    response
}
