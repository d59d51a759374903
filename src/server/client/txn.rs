//! Transactions: their conditions, their requests and their responses.

use bytes::Bytes;
use kvorum_member::error::Error;
use kvorum_member::invariant::Must as _;
use kvorum_member::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum_member::pb::etcdserverpb::request_op::Request;
use kvorum_member::pb::etcdserverpb::response_op::Response;
use kvorum_member::pb::etcdserverpb::{self as pb, RangeRequest, RequestOp, TxnRequest};
use kvorum_member::state::check;

use super::data::{Data, copy};
use super::kv::{Delete, DeleteResponse, Get, GetPrefix, GetResponse, Put, PutResponse};
use super::{prefix_range, range, revision};

request! {
    /// The request of [`Client::txn`](super::Client::txn): if all conditions added by `when` hold,
    /// it executes the requests added by `then`, else those added by `otherwise`.
    ///
    /// Each method call adds one condition or request. Requests are executed in order, and a read
    /// sees the writes before it. A key can be written only once.
    ///
    /// Conditions are linearizable, also in a transaction without requests, and also on etcd. They can
    /// be stale only if the transaction has requests, and all of them are `serializable()` reads.
    ///
    /// The call fails with [`Error::DuplicateKey`], [`Error::TooManyOps`] or the error of one of
    /// its requests. It then changes nothing.
    Txn(TxnRequest) -> TxnResponse
}

impl Txn {
    /// Adds a condition. A transaction without conditions succeeds.
    pub fn when(mut self, compare: Compare) -> Txn {
        self.request.compare.push(compare.0);
        self
    }

    /// Adds a request that is executed if all conditions hold.
    pub fn then(mut self, request: impl Into<Op>) -> Txn {
        self.request.success.push(request.into().0);
        self
    }

    /// Adds a request that is executed if a condition does not hold.
    pub fn otherwise(mut self, request: impl Into<Op>) -> Txn {
        self.request.failure.push(request.into().0);
        self
    }

    /// Sends it, and lets the client repeat it like a read.
    pub(super) async fn run_idempotent(self) -> Result<TxnResponse, Error> {
        TxnResponse::decode(self.connection.idempotent_txn(self.request).await?)
    }

    async fn run(self) -> Result<TxnResponse, Error> {
        if check::txn_only_compares(&self.request) {
            return self.run_comparisons().await;
        }
        TxnResponse::decode(self.connection.txn(self.request).await?)
    }

    /// Sends a transaction that only compares. etcd would answer it from one member's state, which can be stale,
    /// so this adds a linearizable read and drops its response.
    async fn run_comparisons(mut self) -> Result<TxnResponse, Error> {
        // A read of a compared key needs no further permission.
        let key = self.request.compare.first().must("the transaction compares").key.clone();
        let read = RangeRequest { key, count_only: true, ..RangeRequest::default() };
        self.request.failure.push(RequestOp { request: Some(Request::RequestRange(read)) });
        let mut response = self.connection.txn(self.request).await?;
        response.responses.clear();
        TxnResponse::decode(response)
    }
}

/// A request in a transaction: created from a [`Get`], [`GetPrefix`], [`Put`], [`Delete`] or
/// [`Txn`].
#[derive(Debug, Clone)]
pub struct Op(RequestOp);

/// Implements the conversion from requests to [`Op`].
macro_rules! operations {
    ($($request:ident => $variant:ident;)+) => {$(
        impl From<$request> for Op {
            fn from(request: $request) -> Op {
                Op(RequestOp { request: Some(Request::$variant(request.request)) })
            }
        }
    )+};
}

operations! {
    Get => RequestRange;
    GetPrefix => RequestRange;
    Put => RequestPut;
    Delete => RequestDeleteRange;
    Txn => RequestTxn;
}

/// The response to a transaction.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TxnResponse {
    /// The revision of the transaction, or the newest revision if it wrote nothing.
    pub revision: i64,
    /// Whether all conditions held.
    pub succeeded: bool,
    /// The responses to the executed requests, in order.
    pub responses: Vec<OpResponse>,
}

/// The response to one request of a transaction.
#[derive(Debug, Clone, PartialEq)]
pub enum OpResponse {
    /// The response to a [`Get`] or [`GetPrefix`].
    Get(GetResponse),
    /// The response to a [`Put`].
    Put(PutResponse),
    /// The response to a [`Delete`].
    Delete(DeleteResponse),
    /// The response to a [`Txn`].
    Txn(TxnResponse),
}

impl TxnResponse {
    fn decode(response: pb::TxnResponse) -> Result<TxnResponse, Error> {
        let part = |op: pb::ResponseOp| {
            Ok(match op.response.ok_or(Error::Corrupt)? {
                Response::ResponseRange(response) => {
                    OpResponse::Get(GetResponse::decode(response)?)
                }
                Response::ResponsePut(response) => OpResponse::Put(PutResponse::decode(response)?),
                Response::ResponseDeleteRange(response) => {
                    OpResponse::Delete(DeleteResponse::decode(response)?)
                }
                Response::ResponseTxn(response) => OpResponse::Txn(TxnResponse::decode(response)?),
            })
        };
        Ok(TxnResponse {
            revision: revision(response.header),
            succeeded: response.succeeded,
            responses: response.responses.into_iter().map(part).collect::<Result<_, Error>>()?,
        })
    }
}

/// A condition of a transaction, for example `Compare::version("key").equal(1)`.
///
/// For a key that does not exist, all numbers are 0 and every comparison of the value is false.
#[derive(Debug, Clone, PartialEq)]
pub struct Compare(pb::Compare);

/// The attribute of a key to compare. Its methods set the operator and the value to compare with.
#[derive(Debug, Clone)]
#[must_use = "a comparison needs something to compare with"]
pub struct Comparison<T> {
    key: Bytes,
    range_end: Bytes,
    target: CompareTarget,
    union: fn(T) -> TargetUnion,
}

impl Compare {
    /// The key's value.
    pub fn value<K>(key: impl Data<K>) -> Comparison<Bytes> {
        Comparison::new(key.into_data(), CompareTarget::Value, TargetUnion::Value)
    }

    /// The number of puts since the key was created.
    pub fn version<K>(key: impl Data<K>) -> Comparison<i64> {
        Comparison::new(key.into_data(), CompareTarget::Version, TargetUnion::Version)
    }

    /// The revision that created the key, or 0 if the key does not exist.
    pub fn create_revision<K>(key: impl Data<K>) -> Comparison<i64> {
        Comparison::new(key.into_data(), CompareTarget::Create, TargetUnion::CreateRevision)
    }

    /// The revision of the last put of the key.
    pub fn mod_revision<K>(key: impl Data<K>) -> Comparison<i64> {
        Comparison::new(key.into_data(), CompareTarget::Mod, TargetUnion::ModRevision)
    }

    /// The lease that the key is attached to.
    pub fn lease<K>(key: impl Data<K>) -> Comparison<i64> {
        Comparison::new(key.into_data(), CompareTarget::Lease, TargetUnion::Lease)
    }
}

impl<T> Comparison<T> {
    fn new(key: Bytes, target: CompareTarget, union: fn(T) -> TargetUnion) -> Comparison<T> {
        Comparison { key, range_end: Bytes::new(), target, union }
    }

    /// Compares each key that begins with this one. If there is none, compares a key that does not exist.
    pub fn prefix(mut self) -> Comparison<T> {
        (self.key, self.range_end) = prefix_range(self.key);
        self
    }

    /// Like [`Comparison::prefix`], for the keys from this one up to, but not including, `to`.
    pub fn up_to(mut self, to: impl AsRef<[u8]>) -> Comparison<T> {
        (self.key, self.range_end) = range(self.key, copy(to));
        self
    }

    /// True if the attribute equals `to`.
    pub fn equal<V>(self, to: impl Data<V, T>) -> Compare {
        self.compare(CompareResult::Equal, to.into_data())
    }

    /// True if the attribute differs from `to`.
    pub fn not_equal<V>(self, to: impl Data<V, T>) -> Compare {
        self.compare(CompareResult::NotEqual, to.into_data())
    }

    /// True if the attribute is greater than `than`.
    pub fn greater<V>(self, than: impl Data<V, T>) -> Compare {
        self.compare(CompareResult::Greater, than.into_data())
    }

    /// True if the attribute is less than `than`.
    pub fn less<V>(self, than: impl Data<V, T>) -> Compare {
        self.compare(CompareResult::Less, than.into_data())
    }

    fn compare(self, result: CompareResult, with: T) -> Compare {
        Compare(pb::Compare {
            result: result.into(),
            target: self.target.into(),
            key: self.key,
            range_end: self.range_end,
            target_union: Some((self.union)(with)),
        })
    }
}
