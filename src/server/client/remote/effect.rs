//! Which requests a client may send again when it does not know whether they have arrived.

use kvorum_member::pb::etcdserverpb::request_op::Request;
use kvorum_member::pb::etcdserverpb::{RangeRequest, TxnRequest};
use kvorum_member::pb::rpc;

/// The methods that never change anything.
const READS: [&str; 11] = [
    rpc::RANGE.path,
    rpc::LEASE_TIME_TO_LIVE.path,
    rpc::LEASE_LEASES.path,
    rpc::MEMBER_LIST.path,
    rpc::STATUS.path,
    rpc::HASH_KV.path,
    rpc::AUTH_STATUS.path,
    rpc::USER_GET.path,
    rpc::USER_LIST.path,
    rpc::ROLE_GET.path,
    rpc::ROLE_LIST.path,
];

/// What a request does. A transaction has the highest effect of its parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// A read that needs no leader.
    LocalRead,
    /// Any other read.
    Read,
    /// A write that has no effect if it is repeated.
    IdempotentWrite,
    /// Any other write.
    Write,
}

impl Effect {
    /// The highest effect that a request to the method with this path can have.
    pub fn of_method(path: &str) -> Effect {
        if READS.contains(&path) { Effect::Read } else { Effect::Write }
    }

    /// Whether the request may be sent again.
    pub fn is_repeatable(self) -> bool {
        self != Effect::Write
    }

    pub(in crate::client) fn of_range(range: &RangeRequest) -> Effect {
        if range.serializable { Effect::LocalRead } else { Effect::Read }
    }

    pub(in crate::client) fn of_txn(txn: &TxnRequest) -> Effect {
        let parts = txn.success.iter().chain(&txn.failure).map(|part| match &part.request {
            Some(Request::RequestRange(range)) => Effect::of_range(range),
            _ => Effect::Write,
        });
        parts.max().unwrap_or(Effect::LocalRead)
    }
}

#[cfg(test)]
mod tests {
    use kvorum_member::pb::etcdserverpb::{PutRequest, RequestOp};

    use super::*;

    /// A transaction that is retried after a lost response would be applied twice.
    #[test]
    fn a_transaction_with_a_write_anywhere_is_a_write() {
        let txn = |success: &Request, failure: &Request| {
            let branch = |request: &Request| vec![RequestOp { request: Some(request.clone()) }];
            TxnRequest { compare: Vec::new(), success: branch(success), failure: branch(failure) }
        };
        let read = Request::RequestRange(RangeRequest::default());
        let put = Request::RequestPut(PutRequest::default());
        assert_eq!(Effect::of_txn(&txn(&read, &read)), Effect::Read);
        for write in [Request::RequestTxn(txn(&read, &put)), put] {
            assert_eq!(Effect::of_txn(&txn(&write, &read)), Effect::Write);
            assert_eq!(Effect::of_txn(&txn(&read, &write)), Effect::Write);
        }
    }
}
