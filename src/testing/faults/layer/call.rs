//! What a unary call asks for: its keys, and whether it writes.

use bytes::Bytes;
use crc32c::crc32c;

use super::wire::decode;
use crate::pb::etcdserverpb::compare::{CompareResult, TargetUnion};
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseRevokeRequest, MemberListRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use crate::pb::v3electionpb::{CampaignRequest, ProclaimRequest, ResignRequest};
use crate::pb::v3lockpb::{LockRequest, UnlockRequest};
use crate::testing::faults::selector::READ_METHODS;
use crate::testing::timeline::clients::{Put, Request as Described};

/// A request.
#[derive(Default)]
pub(super) struct Call {
    /// What the report needs.
    pub(super) described: Described,

    /// Whether it reads or compacts at a revision that it names.
    pub(super) has_revision: bool,
    /// Whether it has the header that demands a leader, and whether it has a token.
    pub(super) requires_leader: bool,
    pub(super) has_token: bool,
    /// The lease of the lock that it asks for.
    pub(super) lock_lease: Option<i64>,
    /// The lease that it revokes, or the revision that it compacts.
    pub(super) number: i64,
}

impl Call {
    /// `None` if the frame has no request of this method. The server refuses that.
    pub(super) fn read(method: &'static str, frame: &Bytes) -> Option<Call> {
        let mut call = Call::default();
        (call.described.method, call.described.is_write) =
            (method, !READ_METHODS.contains(&method));
        call.described.checksum = crc32c(frame);
        match method {
            "range" => {
                let range: RangeRequest = decode(frame)?;
                call.described.is_serializable = range.serializable;
                call.add(Request::RequestRange(range), None);
            }
            "put" => call.add(Request::RequestPut(decode::<PutRequest>(frame)?), Some(true)),
            "delete-range" => {
                call.add(Request::RequestDeleteRange(decode::<DeleteRangeRequest>(frame)?), None);
            }
            "txn" => {
                let txn: TxnRequest = decode(frame)?;
                call.described.is_write = false;
                call.described.is_serializable = true;
                call.described.has_comparison = !txn.compare.is_empty();
                call.described.writes_otherwise = txn
                    .failure
                    .iter()
                    .any(|one| !matches!(one.request, Some(Request::RequestRange(_))));
                call.lock_lease = lock_lease(&txn);
                call.described.swap = is_swap(&txn).then_some(call.described.checksum);
                call.add_txn(txn, [Some(true), Some(false)]);
            }
            "compact" => call.number = decode::<CompactionRequest>(frame)?.revision,
            "lease-revoke" => call.number = decode::<LeaseRevokeRequest>(frame)?.id,
            "member-list" => {
                call.described.is_serializable = !decode::<MemberListRequest>(frame)?.linearizable
            }
            "lock" => {
                let LockRequest { name, lease } = decode(frame)?;
                call.ask_for_lock(&name, lease);
            }
            "campaign" => {
                let CampaignRequest { name, lease, .. } = decode(frame)?;
                call.ask_for_lock(&name, lease);
            }
            "unlock" => call.release(decode::<UnlockRequest>(frame)?.key),
            "resign" => call.release(decode::<ResignRequest>(frame)?.leader?.key),
            "proclaim" => {
                call.described
                    .ranges
                    .push((decode::<ProclaimRequest>(frame)?.leader?.key, Bytes::new()));
            }
            _ => {}
        }
        call.has_revision |= method == "compact";
        Some(call)
    }

    /// Whether `method` of a selector means it: `write`, `read`, `any`, or its own method.
    pub(super) fn is(&self, method: &str) -> bool {
        let Described { is_write, method: own, .. } = self.described;
        match method {
            "write" => is_write,
            "read" => !is_write && ["range", "txn"].contains(&own),
            _ => method == "any" || method == own,
        }
    }

    /// `branches` has [`Put::branch`] of its two lists.
    fn add_txn(&mut self, txn: TxnRequest, branches: [Option<bool>; 2]) {
        self.described.ranges.extend(txn.compare.into_iter().map(|one| (one.key, one.range_end)));
        for (operations, branch) in [txn.success, txn.failure].into_iter().zip(branches) {
            operations
                .into_iter()
                .filter_map(|one| one.request)
                .for_each(|one| self.add(one, branch));
        }
    }

    fn add(&mut self, request: Request, branch: Option<bool>) {
        let range = match request {
            Request::RequestRange(range) => {
                self.described.is_serializable &= range.serializable;
                self.has_revision |= range.revision > 0;
                self.described.read.push((range.key.clone(), range.range_end.clone()));
                (range.key, range.range_end)
            }
            Request::RequestPut(put) => {
                self.described.is_write = true;

                self.described.put.push(Put {
                    key: put.key.clone(),
                    value: put.value,
                    lease: put.lease,
                    branch,
                });
                (put.key, Bytes::new())
            }
            Request::RequestDeleteRange(delete) => {
                self.described.is_write = true;
                self.described.deleted.push(delete.key.clone());
                (delete.key, delete.range_end)
            }
            // The decoder limits the depth.
            Request::RequestTxn(txn) => return self.add_txn(txn, [None; 2]),
        };
        self.described.ranges.push(range);
    }

    fn ask_for_lock(&mut self, name: &[u8], lease: i64) {
        let key = Bytes::from([name, format!("/{lease:x}").as_bytes()].concat());
        self.described.has_comparison = true;
        self.described.put.push(Put {
            key: key.clone(),
            value: Bytes::new(),
            lease,
            branch: Some(true),
        });
        self.described.ranges.push((key, Bytes::new()));
        self.lock_lease = Some(lease);
    }

    fn release(&mut self, key: Bytes) {
        self.described.deleted.push(key.clone());
        self.described.ranges.push((key, Bytes::new()));
    }
}

/// Whether a transaction compares a key that it puts, and does nothing if that fails.
fn is_swap(txn: &TxnRequest) -> bool {
    let is_compared = |one: &RequestOp| match &one.request {
        Some(Request::RequestPut(put)) => txn.compare.iter().any(|compare| compare.key == put.key),
        _ => false,
    };
    txn.failure.is_empty() && txn.success.iter().any(is_compared)
}

/// The lease of a transaction that creates a key with a lease if it is missing. Clients take locks so.
fn lock_lease(txn: &TxnRequest) -> Option<i64> {
    let Some(Request::RequestPut(put)) = &txn.success.first()?.request else { return None };
    let is_missing = txn.compare.iter().any(|compare| {
        use TargetUnion::{CreateRevision, ModRevision, Version};
        compare.key == put.key
            && compare.result == CompareResult::Equal as i32
            && matches!(
                compare.target_union,
                None | Some(CreateRevision(0) | ModRevision(0) | Version(0))
            )
    });
    (is_missing && put.lease != 0).then_some(put.lease)
}
