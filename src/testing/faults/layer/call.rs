//! What a unary call asks for: its keys, and whether it writes.

use std::sync::Arc;

use bytes::Bytes;
use crc32c::crc32c;
use kvorum_member::pb::etcdserverpb::compare::{CompareResult, TargetUnion};
use kvorum_member::pb::etcdserverpb::request_op::Request;
use kvorum_member::pb::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseRevokeRequest, MemberListRequest, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};
use kvorum_member::pb::v3electionpb::{CampaignRequest, ProclaimRequest, ResignRequest};
use kvorum_member::pb::v3lockpb::{LockRequest, UnlockRequest};

use super::wire::decode;
use crate::actions::method::{Method, Methods};
use crate::trace::seen::{Put, Request as Described};

/// A request.
#[derive(Default)]
pub(super) struct Call {
    /// What the report needs.
    pub(super) described: Arc<Described>,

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
    pub(super) fn read(method: Method, frame: &Bytes) -> Option<Call> {
        let (mut call, mut described) = (Call::default(), Described::default());
        (described.method, described.is_write) = (method, !method.only_reads());
        // A saved trace must not help to guess a password.
        described.checksum = if method == Method::Authenticate { 0 } else { crc32c(frame) };
        match method {
            Method::Range => {
                let range: RangeRequest = decode(frame)?;
                described.is_serializable = range.serializable;
                call.add(&mut described, Request::RequestRange(range), None);
            }
            Method::Put => call.add(
                &mut described,
                Request::RequestPut(decode::<PutRequest>(frame)?),
                Some(true),
            ),
            Method::DeleteRange => {
                call.add(
                    &mut described,
                    Request::RequestDeleteRange(decode::<DeleteRangeRequest>(frame)?),
                    None,
                );
            }
            Method::Txn => {
                let txn: TxnRequest = decode(frame)?;
                described.is_write = false;
                described.is_serializable = true;
                described.has_comparison = !txn.compare.is_empty();
                described.writes_otherwise = txn
                    .failure
                    .iter()
                    .any(|one| !matches!(one.request, Some(Request::RequestRange(_))));
                call.lock_lease = lock_lease(&txn);
                described.swap = is_swap(&txn).then_some(described.checksum);
                call.add_txn(&mut described, txn, [Some(true), Some(false)]);
            }
            Method::Compact => call.number = decode::<CompactionRequest>(frame)?.revision,
            Method::LeaseRevoke => call.number = decode::<LeaseRevokeRequest>(frame)?.id,
            Method::MemberList => {
                described.is_serializable = !decode::<MemberListRequest>(frame)?.linearizable
            }
            Method::Lock => {
                let LockRequest { name, lease } = decode(frame)?;
                call.ask_for_lock(&mut described, &name, lease);
            }
            Method::Campaign => {
                let CampaignRequest { name, lease, .. } = decode(frame)?;
                call.ask_for_lock(&mut described, &name, lease);
            }
            Method::Unlock => release(&mut described, decode::<UnlockRequest>(frame)?.key),
            Method::Resign => release(&mut described, decode::<ResignRequest>(frame)?.leader?.key),
            Method::Proclaim => {
                described
                    .ranges
                    .push((decode::<ProclaimRequest>(frame)?.leader?.key, Bytes::new()));
            }
            _ => {}
        }
        call.has_revision |= method == Method::Compact;
        Some(Call { described: Arc::new(described), ..call })
    }

    pub(super) fn is(&self, methods: &Methods) -> bool {
        methods.selects(self.described.method, self.described.is_write)
    }

    /// `branches` has [`Put::branch`] of its two lists.
    fn add_txn(&mut self, described: &mut Described, txn: TxnRequest, branches: [Option<bool>; 2]) {
        described.ranges.extend(txn.compare.into_iter().map(|one| (one.key, one.range_end)));
        for (operations, branch) in [txn.success, txn.failure].into_iter().zip(branches) {
            operations
                .into_iter()
                .filter_map(|one| one.request)
                .for_each(|one| self.add(described, one, branch));
        }
    }

    fn add(&mut self, described: &mut Described, request: Request, branch: Option<bool>) {
        let range = match request {
            Request::RequestRange(range) => {
                described.is_serializable &= range.serializable;
                self.has_revision |= range.revision > 0;
                described.is_count =
                    range.count_only && (described.is_count || described.read.is_empty());
                described.read.push((range.key.clone(), range.range_end.clone()));
                (range.key, range.range_end)
            }
            Request::RequestPut(put) => {
                described.is_write = true;

                described.put.push(Put {
                    key: put.key.clone(),
                    value: put.value,
                    lease: put.lease,
                    branch,
                });
                (put.key, Bytes::new())
            }
            Request::RequestDeleteRange(delete) => {
                described.is_write = true;
                described.deleted.push(delete.key.clone());
                (delete.key, delete.range_end)
            }
            // The decoder limits the depth.
            Request::RequestTxn(txn) => return self.add_txn(described, txn, [None; 2]),
        };
        described.ranges.push(range);
    }

    fn ask_for_lock(&mut self, described: &mut Described, name: &[u8], lease: i64) {
        let key = Bytes::from([name, format!("/{lease:x}").as_bytes()].concat());
        described.has_comparison = true;
        described.put.push(Put {
            key: key.clone(),
            value: Bytes::new(),
            lease,
            branch: Some(true),
        });
        described.ranges.push((key, Bytes::new()));
        self.lock_lease = Some(lease);
    }
}

fn release(described: &mut Described, key: Bytes) {
    described.deleted.push(key.clone());
    described.ranges.push((key, Bytes::new()));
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
